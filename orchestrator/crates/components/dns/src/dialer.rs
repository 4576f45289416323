//! Opens the sockets to one upstream server. Hickory knows a server only by its IP address, but a
//! link-local address means something only together with its link.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use hickory_resolver::net::runtime::{RuntimeProvider, TokioRuntimeProvider as Tokio};

type Opening<Socket> = Pin<Box<dyn Future<Output = io::Result<Socket>> + Send>>;

#[derive(Clone)]
pub(super) struct Dialer {
    server: SocketAddr,
    tokio: Tokio,
}

impl Dialer {
    pub(super) fn new(server: SocketAddr) -> Self {
        Self { server, tokio: Tokio::default() }
    }
}

impl RuntimeProvider for Dialer {
    type Handle = <Tokio as RuntimeProvider>::Handle;
    type Timer = <Tokio as RuntimeProvider>::Timer;
    type Udp = <Tokio as RuntimeProvider>::Udp;
    type Tcp = <Tokio as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> Self::Handle {
        self.tokio.create_handle()
    }

    fn connect_tcp(
        &self,
        _: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> Opening<Self::Tcp> {
        self.tokio.connect_tcp(self.server, local, timeout)
    }

    fn bind_udp(&self, local: SocketAddr, _: SocketAddr) -> Opening<Self::Udp> {
        let server = self.server;
        Box::pin(async move {
            let socket = tokio::net::UdpSocket::bind(local).await?;
            if matches!(server, SocketAddr::V6(server) if server.scope_id() > 0) {
                // This binds the socket to the link, also for datagrams that name no scope.
                socket.connect(server).await?;
            }
            Ok(socket)
        })
    }
}
