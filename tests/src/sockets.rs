//! Sockets in the network namespaces of pods and machines.
//!
//! A test holds both ends of a connection. So it needs no program in the pod, sees the source
//! address that the server sees, and notices a single lost packet.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};

use crate::process::poll_interval;

/// The kernel repeats a SYN after a second, so a connection whose SYN is lost fails.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(950);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// A network namespace, by the file that holds it.
#[derive(Debug, Clone)]
pub struct Namespace(pub PathBuf);

impl Namespace {
    /// The network namespace of a process.
    pub fn of_process(pid: i32) -> Self {
        Self(format!("/proc/{pid}/ns/net").into())
    }

    /// Runs `work` in the namespace. A socket stays in the namespace that it was opened in.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(&self.0).expect("the namespace exists");
        let entered = || {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("root may enter it");
            work()
        };
        std::thread::scope(|scope| scope.spawn(entered).join().expect("the work does not panic"))
    }

    /// Listens at an address of the namespace. With port 0 the kernel chooses one.
    pub fn listen(&self, address: IpAddr, port: u16) -> TcpListener {
        let listener = self.within(|| TcpListener::bind((address, port)));
        listener.unwrap_or_else(|error| panic!("cannot listen at {address}: {error}"))
    }

    /// Makes one attempt to connect from the namespace.
    pub fn connect(&self, target: SocketAddr) -> io::Result<TcpStream> {
        self.within(|| TcpStream::connect_timeout(&target, CONNECT_TIMEOUT))
    }
}

/// Both ends of a TCP connection.
pub struct Connection {
    client: TcpStream,
    server: TcpStream,
    /// The client's address, as the server sees it.
    pub source: IpAddr,
}

impl Connection {
    /// Connects to `target`, which must lead to `listener`. Nothing else may connect to it meanwhile.
    pub fn open(from: &Namespace, target: SocketAddr, listener: &TcpListener) -> io::Result<Self> {
        let client = from.connect(target)?;

        listener.set_nonblocking(true)?;
        let start = Instant::now();
        loop {
            match listener.accept() {
                Ok((server, source)) => return Ok(Self { client, server, source: source.ip() }),
                Err(error) if start.elapsed() > TRANSFER_TIMEOUT => return Err(error),
                Err(_) => std::thread::sleep(poll_interval(start)),
            }
        }
    }

    /// Sends `payload`, which must fit the sockets' buffers, in each direction. The server begins,
    /// because a packet of the client could restore a translation that the kernel has forgotten.
    pub fn exchange(&self, payload: &[u8]) -> io::Result<()> {
        self.exchange_within(TRANSFER_TIMEOUT, payload)
    }

    /// [`Self::exchange`] that bears a pause of this length.
    pub fn exchange_within(&self, timeout: Duration, payload: &[u8]) -> io::Result<()> {
        let Self { client, server, .. } = self;
        for (mut writer, mut reader) in [(server, client), (client, server)] {
            writer.set_write_timeout(Some(timeout))?;
            writer.write_all(payload)?;

            reader.set_read_timeout(Some(timeout))?;
            reader.read_exact(&mut vec![0; payload.len()])?;
        }
        Ok(())
    }
}
