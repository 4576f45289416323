//! Step 1: listening sockets, which hand their connections to `receive`. Both have a runtime of their
//! own, so that neither traffic nor the control plane waits in the other's queues.

mod udp;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Type};
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::capacity::{THREAD_NAME, costs};
use crate::receive;
use crate::route::inspect::OpenPorts;
use crate::socket::stream::socket;
use crate::tables::port::Port;
use crate::upstream::endpoint::SharedBackend;

const BACKLOG: u32 = 4096;
/// `TCP_USER_TIMEOUT`: the kernel drops a peer that neither reads nor answers keep-alive probes.
const UNRESPONSIVE_MS: u32 = 120_000;
/// The pause between two connections while the tasks of shed clients have yet to end.
const ACCEPT_PAUSE: Duration = Duration::from_millis(1);
/// How often idle connections to backends are looked at.
const SWEEP: Duration = Duration::from_secs(5);

/// The proxy's threads. Dropping it closes all connections.
pub(crate) struct Server {
    runtime: Option<Runtime>,
    ports: Arc<OpenPorts>,
}

/// Dropping it frees the port. Requests under way are finished.
pub struct Socket {
    pub(crate) address: SocketAddr,
    pub(crate) is_udp: bool,
    _closed: DropGuard,
}

impl Server {
    pub(crate) fn start(ports: Arc<OpenPorts>) -> io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Ok(Self { runtime: Some(builder.thread_name(THREAD_NAME).enable_all().build()?), ports })
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("only dropping takes it")
    }

    /// From now on, closes the connections to these backends that have been idle too long.
    pub(crate) fn sweep(&self, backends: impl Fn() -> Vec<Arc<SharedBackend>> + Send + 'static) {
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

    pub(crate) fn listen_tcp(&self, address: SocketAddr, served: Port) -> io::Result<Socket> {
        let _entered = self.runtime().enter();
        let socket = socket(address)?;
        socket.set_reuseaddr(true)?;
        setsockopt(&socket, sockopt::TcpUserTimeout, &UNRESPONSIVE_MS)?;
        if address.is_ipv6() {
            // `::` is to take IPv4 too, whatever `net.ipv6.bindv6only` says.
            socket2::SockRef::from(&socket).set_only_v6(false)?;
        }
        if served.ingresses.is_none() {
            allow_absent_address(&socket);
        }
        socket.bind(address)?;
        let address = socket.local_addr()?;
        let closed = CancellationToken::new();
        let listener = socket.listen(BACKLOG)?;

        let served = Arc::new(served);
        self.ports.add_port(&served, closed.clone());
        self.runtime().spawn(accept(listener, served, closed.clone()));
        Ok(Socket { address, is_udp: false, _closed: closed.drop_guard() })
    }

    pub(crate) fn listen_udp(&self, address: SocketAddr, served: Port) -> io::Result<Socket> {
        let _entered = self.runtime().enter();
        let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        allow_absent_address(&socket);
        socket.bind(&address.into())?;
        socket.set_nonblocking(true)?;
        let socket = std::net::UdpSocket::from(socket);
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

/// Lets a Gateway's socket bind an address that the machine lacks for now: the pod network may start
/// later, and an address from a router advertisement may expire.
fn allow_absent_address(socket: &impl AsFd) {
    // Where the kernel lacks the option, `bind` reports a missing address.
    let _ = setsockopt(socket, sockopt::IpFreebind, &true);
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
                let _ = receive::serve(port, stream, peer, admission.account(), closed).await;
            })
        });
        if capacity.is_backed_up() {
            sleep(ACCEPT_PAUSE).await;
        }
    }
    connections
}
