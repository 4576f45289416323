//! Listening sockets. They and their connections have a runtime of their own, so that neither
//! traffic nor the control plane waits in the other's queues.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::capacity::costs;
use super::port::Port;
use super::upstream::SharedBackend;
use super::{connection, udp};

pub(super) const THREAD_NAME: &str = "ingress";
const BACKLOG: u32 = 4096;
/// `TCP_USER_TIMEOUT`: the kernel drops a peer that neither reads nor answers keep-alive probes.
const UNRESPONSIVE_MS: u32 = 120_000;
const KEEP_ALIVE_S: u32 = 60;
const KEEP_ALIVE_INTERVAL_S: u32 = 10;
/// `TCP_NOTSENT_LOWAT`: without it the kernel queues megabytes for a peer that does not read.
const UNSENT_BYTES_MAX: u32 = 32 << 10;
/// The pause between two connections while the tasks of shed clients have yet to end.
const ACCEPT_PAUSE: Duration = Duration::from_millis(1);
/// How often idle connections to backends are looked at.
const SWEEP: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    pub(super) fn default_port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }
}

/// The proxy's threads. Dropping it closes all connections.
pub(super) struct Server {
    runtime: Option<Runtime>,
}

/// Dropping it frees the port. Requests under way are finished.
pub(super) struct Socket {
    pub(super) address: SocketAddr,
    pub(super) is_udp: bool,
    _closed: DropGuard,
}

impl Server {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Ok(Self { runtime: Some(builder.thread_name(THREAD_NAME).enable_all().build()?) })
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("only dropping takes it")
    }

    /// From now on, closes the connections to these backends that have been idle too long.
    pub(super) fn sweep(&self, backends: impl Fn() -> Vec<Arc<SharedBackend>> + Send + 'static) {
        self.runtime().spawn(async move {
            loop {
                sleep(SWEEP).await;
                for backend in backends() {
                    for endpoint in &backend.current().endpoints {
                        endpoint.close_idle();
                        tokio::task::yield_now().await;
                    }
                }
            }
        });
    }

    pub(super) fn listen_tcp(&self, address: SocketAddr, served: Port) -> io::Result<Socket> {
        let _entered = self.runtime().enter();
        let socket = socket(address)?;
        socket.set_reuseaddr(true)?;
        setsockopt(&socket, sockopt::TcpUserTimeout, &UNRESPONSIVE_MS)?;
        if address.is_ipv6() {
            // `::` is to take IPv4 too, whatever `net.ipv6.bindv6only` says.
            socket2::SockRef::from(&socket).set_only_v6(false)?;
        }
        socket.bind(address)?;
        let address = socket.local_addr()?;
        let closed = CancellationToken::new();
        let listener = socket.listen(BACKLOG)?;

        let served = Arc::new(served);
        served.shared.config.traffic.live.add_port(&served, closed.clone());
        self.runtime().spawn(accept(listener, served, closed.clone()));
        Ok(Socket { address, is_udp: false, _closed: closed.drop_guard() })
    }

    pub(super) fn listen_udp(&self, address: SocketAddr, served: Port) -> io::Result<Socket> {
        let _entered = self.runtime().enter();
        let socket = std::net::UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let closed = CancellationToken::new();
        let serving = udp::serve(UdpSocket::from_std(socket)?, served);
        self.runtime().spawn(closed.clone().run_until_cancelled_owned(serving));
        Ok(Socket { address, is_udp: true, _closed: closed.drop_guard() })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A socket with the options for client and backend connections. Accepted sockets inherit them.
pub(super) fn socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    setsockopt(&socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_S)?;
    setsockopt(&socket, sockopt::TcpKeepInterval, &KEEP_ALIVE_INTERVAL_S)?;
    // Some sandboxed kernels lack the option, and must serve all the same.
    let _ = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Ok(socket)
}

/// Whether data waits for the peer's window. After an orderly close the kernel would keep it,
/// outside of the budget. From this call on, the socket is writable only when all is sent.
pub(super) fn has_unsent(stream: &TcpStream) -> bool {
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(1);
    poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
}

async fn accept(socket: TcpListener, port: Arc<Port>, closed: CancellationToken) {
    let admit = || admit_until_closed(&socket, &port, &closed);
    let mut connections =
        tasks::restart_on_panic("a TCP listener of the ingress proxy", admit).await;

    drop(socket);
    while connections.join_next().await.is_some() {}
}

/// Returns the connections that are still open when the port closes.
async fn admit_until_closed(
    socket: &TcpListener,
    port: &Arc<Port>,
    closed: &CancellationToken,
) -> JoinSet<()> {
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            () = closed.cancelled() => break,
            accepted = base::accept::next(socket) => accepted,
        };

        let capacity = port.shared.capacity();
        let peer = peer.ip().to_canonical();
        capacity.admit(peer, costs::SOCKET, |admission| {
            let port = Arc::clone(port);
            let closed = closed.clone();
            let tracked = port.shared.connections.token();
            connections.spawn(async move {
                let _tracked = tracked;
                let _ = connection::serve(port, stream, peer, admission.account(), closed).await;
            })
        });
        if capacity.is_backed_up() {
            sleep(ACCEPT_PAUSE).await;
        }
    }
    connections
}
