//! TCP connections that stay open through the events. None uses an address that an event changes.
//!
//! Each machine's pod has four to each other machine: to both its pods, directly and by their Services.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener};
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use tests::pod::PAYLOAD;
use tests::sockets::Connection;

use super::in_parallel;
use super::lab::{HELD_PORT, Island, Lab, Pod};
use super::paths::in_turn;
use crate::seeds::{PATIENCE, patiently};

/// Between two exchanges on a connection that is kept busy.
const PAUSE: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Connections(Vec<Held>);

struct Held {
    /// The indexes of the client's machine, and of the server's.
    ends: [usize; 2],
    label: String,
    connection: Connection,
}

impl Connections {
    /// Connects the machines that have no connections yet. `reaches_host_network` says for a client
    /// and a server whether the latter's pod with `hostNetwork` is included.
    pub(super) fn open_missing(
        &mut self,
        lab: &Lab,
        reaches_host_network: impl Fn(usize, usize) -> bool + Sync,
    ) {
        let indexes = 0..lab.hosts.len();
        let is_missing = |from, to| from != to && self.0.iter().all(|held| held.ends != [from, to]);
        let opened = in_parallel(indexes.clone(), |to| {
            let clients: Vec<_> = indexes.clone().filter(|from| is_missing(*from, to)).collect();
            let pods = lab.hosts[to].pods();
            let mut opened = open_to(lab, &clients, to, &pods.web);

            let clients = clients.into_iter().filter(|from| reaches_host_network(*from, to));
            opened.extend(open_to(lab, &clients.collect::<Vec<_>>(), to, &pods.host));
            opened
        });
        self.0.extend(opened.into_iter().flatten());
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Closes those of a machine whose pods are about to end.
    pub(super) fn close_at(&mut self, index: usize) {
        self.0.retain(|held| !held.ends.contains(&index));
    }

    /// Exchanges data on each connection whose ends are in one of the islands.
    pub(super) fn exchange(&self, islands: &[Island], when: &str) {
        let is_connected = |held: &&Held| {
            islands.iter().any(|island| held.ends.iter().all(|end| island.hosts.contains(end)))
        };
        in_parallel(self.0.iter().filter(is_connected), |held| held.exchange(when));
    }

    /// Keeps data flowing on all connections during `work`. Returns the longest pause on any of them.
    pub(super) fn keep_busy(&self, when: &str, work: impl FnOnce() + Send) -> Duration {
        thread::scope(|scope| {
            let worker = scope.spawn(work);
            let pauses = in_parallel(&self.0, |held| {
                let mut longest = Duration::ZERO;
                while !worker.is_finished() {
                    longest = longest.max(held.exchange(when));
                    thread::sleep(PAUSE);
                }
                longest
            });
            worker.join().unwrap_or_else(|panic| resume_unwind(panic));
            pauses.into_iter().max().unwrap_or_default()
        })
    }
}

impl Held {
    /// Returns how long it took.
    fn exchange(&self, when: &str) -> Duration {
        let start = Instant::now();
        if let Err(error) = self.connection.exchange_within(PATIENCE, PAYLOAD.as_bytes()) {
            panic!("connection: {} breaks {when}: {error}", self.label);
        }
        start.elapsed()
    }
}

/// Connects the pod of each client to `server`, which runs on the machine `to`.
fn open_to(lab: &Lab, clients: &[usize], to: usize, server: &Pod) -> Vec<Held> {
    let listener = server.network.listen(Ipv6Addr::UNSPECIFIED.into(), HELD_PORT);
    listener.set_nonblocking(true).expect("it is a socket");

    let mut opened = Vec::new();
    for &from in clients {
        let client = &lab.hosts[from].pods().web;
        let direct = in_turn(&server.addresses, from + to);
        let by_service = in_turn(&lab.services[&server.app], from + to + 1);
        for address in [direct, by_service] {
            let label = format!("{} to {} at {address}", client.app, server.app);
            let connection = patiently(|| open(client, address, &listener));
            let connection =
                connection.unwrap_or_else(|| panic!("connection: {label} does not open"));

            let source = connection.source.to_canonical();
            let is_kept = client.addresses.contains(&source);
            // At a machine's own address, a pod may appear with that of its node.
            let may_differ = lab.network.own_addresses(to).contains(&direct);
            assert!(is_kept || may_differ, "connection: {label} comes from {source}");
            opened.push(Held { ends: [from, to], label, connection });
        }
    }
    opened
}

fn open(client: &Pod, address: IpAddr, listener: &TcpListener) -> Option<Connection> {
    // An attempt that has timed out may still have arrived.
    while listener.accept().is_ok() {}

    let target = SocketAddr::new(address, HELD_PORT);
    let connection = Connection::open(&client.network, target, listener).ok()?;
    connection.exchange(PAYLOAD.as_bytes()).ok()?;
    Some(connection)
}
