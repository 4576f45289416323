//! Relays datagrams. Those of one client address form a flow, which has a socket of its own towards
//! one endpoint, so that the replies find their way back.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::HasFamily as _;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::capacity::{ANONYMOUS, Account, costs};
use crate::forward::balance;
use crate::rules::model::RouteKind;
use crate::tables::matching::Handler;
use crate::tables::port::Port;

/// A flow ends when its client has been silent for a whole period.
const IDLE: Duration = Duration::from_secs(60);
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

struct Flow {
    /// The task for the replies owns it, so that shedding the flow closes it.
    backend: Weak<UdpSocket>,
    endpoint: SocketAddr,
    is_active: bool,
    account: Arc<Account>,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.account.abort();
    }
}

struct Relay {
    socket: Arc<UdpSocket>,
    port: Arc<Port>,
    flows: HashMap<SocketAddr, Flow>,
    replies: JoinSet<()>,
}

pub(crate) async fn serve(socket: UdpSocket, port: Port) {
    let socket = Arc::new(socket);
    let port = Arc::new(port);
    let run = move || relay_datagrams(Arc::clone(&socket), Arc::clone(&port));
    tasks::restart_on_panic("a UDP listener of the ingress proxy", run).await;
}

async fn relay_datagrams(socket: Arc<UdpSocket>, port: Arc<Port>) {
    let mut relay = Relay { socket, port, flows: HashMap::new(), replies: JoinSet::new() };
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut periods = interval(IDLE);
    loop {
        tokio::select! {
            Some(_) = relay.replies.join_next() => relay.forget_shed_flows(),
            _ = periods.tick() => relay.flows.retain(|_, flow| std::mem::take(&mut flow.is_active)),
            received = relay.socket.recv_from(&mut buffer) => {
                let Ok((length, client)) = received else { continue };
                if let Some(flow) = relay.flow(client) && let Some(backend) = flow.backend.upgrade() {
                    flow.account.note_progress(length);
                    // A datagram may be lost, and the client knows that.
                    let _ = backend.send(&buffer[..length]).await;
                }
            }
        }
    }
}

impl Relay {
    /// Waits until they are half of all flows, so that a flood costs constant work for each.
    fn forget_shed_flows(&mut self) {
        if self.flows.len() > 2 * self.replies.len() {
            self.flows.retain(|_, flow| !flow.account.is_shed());
        }
    }

    /// The flow of a client. It gets a new one if the route no longer leads to its endpoint.
    fn flow(&mut self, client: SocketAddr) -> Option<&Flow> {
        let listener = self.port.listeners.any()?;
        let is_udp = |handler: &Handler| handler.origin.kind == RouteKind::Udp;
        let handler = self.port.find(&listener.listener.id, "", is_udp)?;
        let leads_to = |flow: &Flow| {
            let backends = handler.action.backends.iter().filter(|backend| backend.weight > 0);
            backends.flat_map(|it| &it.target).any(|target| target.current().has(flow.endpoint))
        };
        if !self.flows.get(&client).is_some_and(|flow| !flow.account.is_shed() && leads_to(flow)) {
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
        let capacity = self.port.shared.capacity();
        if capacity.is_backed_up() {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }

        let backend = std::net::UdpSocket::bind((endpoint.ip().family().unspecified(), 0))?;
        backend.connect(endpoint)?;
        backend.set_nonblocking(true)?;
        let backend = Arc::new(UdpSocket::from_std(backend)?);

        let account = capacity.admit(ANONYMOUS, costs::SOCKET, |admission| {
            let from = Arc::clone(&backend);
            let to = Arc::clone(&self.socket);
            self.replies.spawn(async move {
                // The buffer is held only for a moment, and never while waiting.
                while from.ready(Interest::READABLE).await.is_ok() && to.writable().await.is_ok() {
                    tokio::task::coop::consume_budget().await;
                    let mut reply = Vec::with_capacity(DATAGRAM_BYTES_MAX);
                    if let Ok(length) = from.try_recv_buf(&mut reply) {
                        admission.account().note_progress(length);
                        let _ = to.try_send_to(&reply, client);
                    }
                }
            })
        });
        Ok(Flow { backend: Arc::downgrade(&backend), endpoint, is_active: true, account })
    }
}
