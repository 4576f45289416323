//! Connections to a Service that must survive a rolling upgrade.
//!
//! curl would hide two faults: it waits while the kernel repeats a lost SYN, and `testbox` closes
//! each connection after one answer. Here each client keeps a busy and an idle connection for the
//! whole run, and opens new ones that must succeed with their first packet.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::api;
use super::run::Report;
use crate::machines::Machines;
use crate::pod::Pod;
use crate::process::eventually;
use crate::sockets::{Connection, Namespace};

const PORT: u16 = 9000;
const PAYLOAD: &[u8] = b"still there";
/// The pause between two rounds through all clients.
const PAUSE: Duration = Duration::from_millis(20);

/// The only endpoint of a Service, and its clients.
pub(super) struct Connections {
    listener: TcpListener,
    clients: Vec<Client>,
}

struct Client {
    name: String,
    network: Namespace,
    target: SocketAddr,
    /// `None` once it has failed.
    busy: Option<Connection>,
    idle: Connection,
}

impl Connections {
    /// Connects to the ClusterIP from each machine and from a pod on it, and from outside to each
    /// machine's node port.
    pub(super) fn open(cluster: &Machines) -> Self {
        let server = Pod::start(cluster, "echo", &cluster.nodes[0]);
        let listener = server.network.listen(server.addresses[0], PORT);
        cluster.kubectl(&format!("expose pod echo --type=NodePort --port={PORT}"));
        let spec = &cluster.json("service echo")["spec"];
        let cluster_ip: IpAddr = api::text(&spec["clusterIP"]).parse().expect("an address");
        let service = SocketAddr::new(cluster_ip, PORT);
        let node_port: u16 = spec["ports"][0]["nodePort"].to_string().parse().expect("a port");

        let mut clients = Vec::new();
        for machine in cluster.all() {
            let node = machine.name();
            let pod = Pod::start(cluster, &format!("client-{node}"), machine);
            let outside = Namespace(cluster.world.path());
            for (name, network, target) in [
                (node.to_owned(), machine.network(), service),
                (format!("a pod on {node}"), pod.network, service),
                (format!("outside through {node}"), outside, (machine.address(), node_port).into()),
            ] {
                let what = format!("the Service answers from {name}");
                let open = || Connection::open(&network, target, &listener).ok();
                let busy = Some(eventually(&what, open));
                let idle = eventually(&what, open);
                clients.push(Client { name, network, target, busy, idle });
            }
        }
        Self { listener, clients }
    }

    /// Uses the connections until the sender of `ended` is dropped.
    pub(super) fn run(mut self, ended: &Receiver<()>, start: Instant) -> Report {
        let mut problems = Vec::new();
        let mut record = |which: &str, client: &str, error: io::Error| {
            let at = start.elapsed();
            problems.push(format!("at {at:.1?}, {which} connection from {client}: {error}"));
        };

        let mut opened = 0;
        while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            for client in &mut self.clients {
                let new = Connection::open(&client.network, client.target, &self.listener);
                match new.and_then(|new| new.exchange(PAYLOAD)) {
                    Ok(()) => opened += 1,
                    Err(error) => record("a new", &client.name, error),
                }
                if let Some(Err(error)) = client.busy.as_ref().map(|busy| busy.exchange(PAYLOAD)) {
                    record("the busy", &client.name, error);
                    client.busy = None;
                }
            }
        }

        for client in &self.clients {
            if let Err(error) = client.idle.exchange(PAYLOAD) {
                record("the idle", &client.name, error);
            }
        }
        let kept = 2 * self.clients.len();
        let failed = problems.len();
        let figure =
            format!("{opened} new and {kept} kept connections to a Service, {failed} failed");
        Report { figures: vec![figure], problems }
    }
}
