//! Relays datagrams. Those of one client address form a flow, which has a socket of its own towards
//! one endpoint, so that the replies find their way back.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::interval;

use super::balance;
use super::matching::Handler;
use super::model::RouteKind;
use super::port::Port;

/// Flows of one socket. The datagrams of further clients are dropped.
const FLOWS_MAX: usize = 16_384;
/// A flow ends when its client has been silent for a whole period.
const IDLE: Duration = Duration::from_secs(60);
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

struct Flow {
    backend: Arc<UdpSocket>,
    endpoint: SocketAddr,
    is_active: bool,
    replies: AbortHandle,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.replies.abort();
    }
}

struct Relay {
    socket: Arc<UdpSocket>,
    port: Port,
    flows: HashMap<SocketAddr, Flow>,
    replies: JoinSet<()>,
}

pub(super) async fn serve(socket: UdpSocket, port: Port) {
    let socket = Arc::new(socket);
    let mut relay = Relay { socket, port, flows: HashMap::new(), replies: JoinSet::new() };
    let (mut buffer, mut periods) = (vec![0; DATAGRAM_BYTES_MAX], interval(IDLE));
    loop {
        tokio::select! {
            Some(_) = relay.replies.join_next() => {}
            _ = periods.tick() => relay.flows.retain(|_, flow| std::mem::take(&mut flow.is_active)),
            received = relay.socket.recv_from(&mut buffer) => {
                let Ok((length, client)) = received else { continue };
                if let Some(flow) = relay.flow(client) {
                    // A datagram may be lost, and the client knows that.
                    let _ = flow.backend.send(&buffer[..length]).await;
                }
            }
        }
    }
}

impl Relay {
    /// The flow of a client. It gets a new one if the route no longer leads to its endpoint.
    fn flow(&mut self, client: SocketAddr) -> Option<&Flow> {
        let listener = self.port.listeners.any()?;
        let is_udp = |handler: &Handler| handler.origin.kind == RouteKind::Udp;
        let handler = self.port.find(&listener.listener.id, "", is_udp)?;
        let leads_to = |flow: &Flow| {
            let backends = handler.action.backends.iter().filter(|backend| backend.weight > 0);
            backends.flat_map(|it| &it.target).any(|target| target.current().has(flow.endpoint))
        };
        if !self.flows.get(&client).is_some_and(leads_to) {
            self.flows.remove(&client);
            let backend = balance::by_weight(&handler.action.backends, rand::random())?;
            let endpoint = backend.target.as_ref()?.current().next_address()?;
            let flow = self.open(client, endpoint).ok()?;
            self.flows.insert(client, flow);
        }
        let flow = self.flows.get_mut(&client)?;
        flow.is_active = true;
        Some(flow)
    }

    fn open(&mut self, client: SocketAddr, endpoint: SocketAddr) -> io::Result<Flow> {
        let permit = self.port.shared.permit(self.flows.len());
        let permit = permit.filter(|_| self.flows.len() < FLOWS_MAX);
        let permit = permit.ok_or(io::ErrorKind::QuotaExceeded)?;
        let backend = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        backend.connect(endpoint)?;
        backend.set_nonblocking(true)?;
        let backend = Arc::new(UdpSocket::from_std(backend)?);
        let (from, to) = (Arc::clone(&backend), Arc::clone(&self.socket));
        let replies = self.replies.spawn(async move {
            let _permit = permit;
            while from.ready(Interest::READABLE).await.is_ok() {
                // The buffer is held only for a moment: most flows are idle.
                let mut reply = Vec::with_capacity(DATAGRAM_BYTES_MAX);
                if from.try_recv_buf(&mut reply).is_ok() {
                    let _ = to.send_to(&reply, client).await;
                }
            }
        });
        Ok(Flow { backend, endpoint, is_active: true, replies })
    }
}
