//! Listening and connecting, on TCP ports and Unix sockets. Both give a byte stream and the name of
//! the remote end; the layers above do not know which it was.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};
use store_config::{ListenAddress, ListenConfig, Url};
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::time::Instant;
use tokio_util::either::Either;

/// Connections that may wait to be accepted; the kernel has its own bound below or above.
const BACKLOG: u32 = 1024;

/// TCP keepalive, with etcd's figures: the idle time before the first probe. The kernel notices a
/// vanished client some minutes later.
const KEEPALIVE_IDLE_SECONDS: u32 = 30;
/// The time between TCP keepalive probes.
const KEEPALIVE_INTERVAL_SECONDS: u32 = 15;

/// How long binding is retried while the address is in use. A server that is shutting down closes
/// its listeners first.
const BIND_RETRY_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between attempts to bind.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// A listening socket.
pub enum Listener {
    /// A port, and the address as the URL has it.
    Tcp(TcpListener, IpAddr),
    /// A Unix socket. The file is removed first: once the listener is closed, another server may
    /// have put its own file there.
    Unix { _file: SocketFile, listener: UnixListener },
}

/// One connection, as the acceptor hands it to a worker's runtime.
pub(crate) enum Socket {
    /// A TCP connection.
    Tcp(std::net::TcpStream),
    /// A Unix socket connection.
    Unix(std::os::unix::net::UnixStream),
}

/// One connection, on the runtime that serves it.
pub(crate) type Stream = Either<TcpStream, UnixStream>;

/// Any connection: plain, TLS or a pipe. HTTP runs on a boxed one, so that it is compiled only once.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// Connects to what another server listens on.
pub(crate) async fn connect(url: &Url, from: Option<IpAddr>) -> io::Result<Stream> {
    if let Some(place) = url.host_and_port() {
        let stream = match from {
            Some(from) => connect_from(place, SocketAddr::new(from, 0)).await?,
            None => TcpStream::connect(place).await?,
        };
        stream.set_nodelay(true)?;
        return Ok(Either::Left(stream));
    }
    match url.place().map_err(io::Error::other)? {
        ListenAddress::Unix(path) => UnixStream::connect(path).await.map(Either::Right),
        ListenAddress::Tcp(address) => TcpStream::connect(address).await.map(Either::Left),
    }
}

/// Takes a stream from the runtime that has polled it so far. Works in place, for one inside TLS.
pub(crate) fn move_to_current_runtime(stream: &mut Stream) -> io::Result<()> {
    let socket = match stream {
        Either::Left(stream) => Socket::Tcp(stream.as_fd().try_clone_to_owned()?.into()),
        Either::Right(stream) => Socket::Unix(stream.as_fd().try_clone_to_owned()?.into()),
    };
    *stream = socket.into_stream()?;
    Ok(())
}

/// Waits for the next byte, and leaves it unread. `None` at the end of the stream.
pub(crate) async fn peek(stream: &Stream) -> io::Result<Option<u8>> {
    let mut byte = [0];
    let count = match stream {
        Either::Left(stream) => stream.peek(&mut byte).await?,
        Either::Right(stream) => {
            let peek = || Ok(recv(stream.as_raw_fd(), &mut byte, MsgFlags::MSG_PEEK)?);
            stream.async_io(Interest::READABLE, peek).await?
        }
    };
    Ok((count > 0).then_some(byte[0]))
}

impl Listener {
    /// Binds the address of a URL; the error names the URL. Retries briefly while the address is in
    /// use, because its owner may be exiting, as when a server is restarted without waiting.
    pub async fn bind(url: &Url, config: &ListenConfig) -> Result<Self, String> {
        let failed = |error: &dyn std::fmt::Display| format!("cannot listen on {url}: {error}");
        let address = listen_address(url).await.map_err(|error| failed(&error))?;
        let began = Instant::now();
        loop {
            match Self::bind_now(&address, config) {
                Err(error)
                    if error.kind() == io::ErrorKind::AddrInUse
                        && began.elapsed() < BIND_RETRY_TIMEOUT =>
                {
                    tokio::time::sleep(BIND_RETRY_INTERVAL).await;
                }
                bound => return bound.map_err(|error| failed(&error)),
            }
        }
    }

    fn bind_now(address: &ListenAddress, config: &ListenConfig) -> io::Result<Self> {
        match address {
            ListenAddress::Tcp(address) => {
                bind_port(*address, config).map(|listener| Self::Tcp(listener, address.ip()))
            }
            ListenAddress::Unix(path) => bind_unix(path),
        }
    }

    /// The port's address; a socket in the file system has none.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener, ip) => {
                listener.local_addr().ok().map(|bound| SocketAddr::new(*ip, bound.port()))
            }
            Self::Unix { .. } => None,
        }
    }

    /// Waits for a connection.
    pub(crate) async fn accept(&self) -> io::Result<Socket> {
        match self {
            Self::Tcp(listener, _) => {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                keep_alive(&stream)?;
                stream.into_std().map(Socket::Tcp)
            }
            Self::Unix { listener, .. } => listener.accept().await?.0.into_std().map(Socket::Unix),
        }
    }
}

impl Socket {
    /// Registers the socket with the current runtime.
    pub(crate) fn into_stream(self) -> io::Result<Stream> {
        match self {
            Self::Tcp(stream) => TcpStream::from_std(stream).map(Either::Left),
            Self::Unix(stream) => UnixStream::from_std(stream).map(Either::Right),
        }
    }

    /// The remote address, for log lines.
    pub(crate) fn remote(&self) -> String {
        match self {
            Self::Tcp(stream) => match stream.peer_addr() {
                // An IPv4 client of a dual-stack port is shown with its IPv4 address.
                Ok(peer) => SocketAddr::new(peer.ip().to_canonical(), peer.port()).to_string(),
                Err(_) => "gone".to_owned(),
            },
            Self::Unix(_) => "local".to_owned(),
        }
    }
}

/// The address to bind. `localhost` is resolved as its clients will resolve it, if that is possible.
async fn listen_address(url: &Url) -> Result<ListenAddress, String> {
    if let Some(name @ ("localhost", _)) = url.host_and_port()
        && let Some(address) = tokio::net::lookup_host(name).await.ok().and_then(pick_loopback)
    {
        return Ok(ListenAddress::Tcp(address));
    }
    url.place()
}

/// The first loopback address, preferring IPv4 as Go does.
fn pick_loopback(addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    addresses.filter(|address| address.ip().is_loopback()).min_by_key(SocketAddr::is_ipv6)
}

async fn connect_from(to: (&str, u16), from: SocketAddr) -> io::Result<TcpStream> {
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    for to in tokio::net::lookup_host(to).await?.filter(|to| to.is_ipv4() == from.is_ipv4()) {
        let socket = if from.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.bind(from)?;
        match socket.connect(to).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_SECONDS)?;
    Ok(())
}

/// Binds a TCP port. `0.0.0.0` and `[::]` both mean all addresses of both families, as in Go. On a
/// host without IPv6 the address is bound as written.
fn bind_port(address: SocketAddr, config: &ListenConfig) -> io::Result<TcpListener> {
    const NO_IPV6: Option<i32> = Some(Errno::EAFNOSUPPORT as i32);
    if address.ip().is_unspecified() {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
        match bind_address(both, config) {
            Err(error) if error.raw_os_error() == NO_IPV6 => {}
            bound => return bound,
        }
    }
    bind_address(address, config)
}

fn bind_address(address: SocketAddr, config: &ListenConfig) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Go, and so etcd, always sets it; without it a restart would wait out the old connections.
    socket.set_reuseaddr(true)?;
    if config.reuse_port {
        socket.set_reuseport(true)?;
    }
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a Unix socket. A stale socket file is replaced; a socket with a listener, or a file of
/// another type, is not.
fn bind_unix(path: &Path) -> io::Result<Listener> {
    match std::fs::symlink_metadata(path) {
        Ok(meta) if !meta.file_type().is_socket() => {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "a file is in the way: the path exists and is not a socket",
            ));
        }
        Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
            return Err(io::Error::from(io::ErrorKind::AddrInUse));
        }
        Ok(_) => std::fs::remove_file(path)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(path)?;
    Ok(Listener::Unix { _file: SocketFile(path.to_owned()), listener })
}

/// Removes the socket's file when it is closed.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Somebody may have removed it already; then there is nothing to do.
        let _ = std::fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;
    use store_config::Config;

    fn config() -> ListenConfig {
        Config::in_memory("x").listen
    }

    fn url(text: &str) -> Url {
        Url::parse(text).expect("a URL")
    }

    /// Why a place cannot be bound.
    async fn refusal(url: &Url, config: &ListenConfig) -> String {
        Listener::bind(url, config).await.err().expect("it must not be bound")
    }

    #[test]
    fn localhost_is_ipv6_only_where_it_has_no_ipv4_address() {
        let pick = |found: &[&str]| {
            let found = found.iter().map(|address| address.parse().expect("an address"));
            pick_loopback(found).map(|address| address.to_string())
        };
        assert_eq!(pick(&["[::1]:1"]).as_deref(), Some("[::1]:1"));
        assert_eq!(pick(&["[::1]:1", "127.0.0.1:1"]).as_deref(), Some("127.0.0.1:1"));
        assert_eq!(pick(&["192.0.2.1:1"]), None);
    }

    #[tokio::test]
    async fn a_port_is_one_listeners_unless_it_is_shared() {
        let alone = config();
        let first = Listener::bind(&url("http://127.0.0.1:0"), &alone).await.expect("any port");
        let port = url(&format!("http://{}", first.address().expect("a port has an address")));
        assert!(refusal(&port, &alone).await.contains("in use"));
        drop(first);
        let shared = ListenConfig { reuse_port: true, ..config() };
        let first = Listener::bind(&url("http://[::1]:0"), &shared).await.expect("any port");
        let port = url(&format!("http://{}", first.address().expect("a port has an address")));
        Listener::bind(&port, &shared).await.expect("beside the first");
        assert!(refusal(&port, &alone).await.contains("in use"));
    }

    /// Goal: all addresses are those of both families, whichever way they are written, and whoever
    /// vanishes from a connection is noticed.
    #[tokio::test]
    async fn all_addresses_are_ipv4s_and_ipv6s() {
        for place in ["http://0.0.0.0:0", "http://[::]:0"] {
            let listener = Listener::bind(&url(place), &config()).await.expect("any port");
            let address = listener.address().expect("a port has an address");
            assert_eq!(format!("http://{}", SocketAddr::new(address.ip(), 0)), place);
            for client in ["127.0.0.1", "::1"] {
                let ip: IpAddr = client.parse().expect("an address");
                let client = TcpStream::connect((ip, address.port())).await.expect("it listens");
                let socket = listener.accept().await.expect("a connection");
                assert_eq!(socket.remote(), client.local_addr().expect("connected").to_string());
                let Socket::Tcp(stream) = socket else { panic!("it came by a port") };
                assert!(getsockopt(&stream, sockopt::KeepAlive).expect("an option"));
            }
        }
    }

    #[tokio::test]
    async fn only_a_socket_that_nobody_answers_on_is_replaced() {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let path = dir.path().join("s");
        let place = url(&format!("unix://{}", path.display()));
        std::fs::write(&path, "precious").expect("written");
        assert!(refusal(&place, &config()).await.contains("a file is in the way"));
        assert_eq!(std::fs::read(&path).expect("it is there"), b"precious");
        std::fs::remove_file(&path).expect("removed");

        drop(std::os::unix::net::UnixListener::bind(&path).expect("bound"));
        let listener = Listener::bind(&place, &config()).await.expect("in the place of a dead one");
        assert!(refusal(&place, &config()).await.contains("in use"));
        let client = UnixStream::connect(&path).await.expect("it listens");
        let socket = listener.accept().await.expect("a connection");
        assert_eq!(socket.remote(), "local");
        socket.into_stream().expect("on this runtime");
        drop((listener, client));
        assert!(!path.exists(), "its file goes with it");
    }
}
