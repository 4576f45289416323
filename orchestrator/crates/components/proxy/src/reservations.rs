//! Reserves this node's ports for load balancers and for the way to the ingress proxies, and reports
//! the result in the Node (see [`controller_runtime::exposure`]).
//!
//! Each port is reserved with a socket that only a `relay` reads. So the cluster cannot take a port
//! from a program or another cluster, nor lose its port to them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::sys::socket::{Shutdown, setsockopt, shutdown, sockopt};
use tokio::sync::watch;

use super::ingress_ports::SHARE_PORTS;
use super::plan::{Frontend, Protocol};
use super::{ClusterPorts, RETRY};
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::{IpFamily, Key, Object};
use controller_runtime::exposure::ReservedPorts;
use controller_runtime::view::Node;
use controller_runtime::{Api, Cache, visits};

pub(super) type Port = (Protocol, u16);

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The ports of each load balancer, by its Service.
    wanted: BTreeMap<String, Vec<Port>>,
    /// The Services whose ports have changed or were refused.
    pending: BTreeSet<String>,
    /// The sockets of each Service that has got its ports.
    granted: BTreeMap<String, Vec<Frontend>>,
    /// The sockets of load balancers. Several Services may ask for one port.
    sockets: BTreeMap<Frontend, Shared>,
    forwarded: BTreeMap<u16, OwnedFd>,
    addresses: Vec<IpAddr>,
    has_ipv6: bool,
    /// The ports of the ingress proxies.
    taken: BTreeSet<u16>,
    cluster_ports: ClusterPorts,
}

#[derive(Debug)]
struct Shared {
    _socket: Option<OwnedFd>,
    users: usize,
}

/// The TCP ports of the cluster's ingress proxies.
#[derive(Debug, Default)]
pub(super) struct IngressPorts {
    /// No node gives them to a load balancer.
    pub(super) taken: BTreeSet<u16>,
    /// The ports that this node is to forward.
    pub(super) forwarded: BTreeSet<u16>,
}

impl Reservations {
    pub(super) fn new(cluster_ports: ClusterPorts, has_ipv6: bool) -> Self {
        Self { cluster_ports, has_ipv6, ..Self::default() }
    }

    /// Sets the ports that a Service needs, and returns whether they have changed.
    pub(super) fn want(&mut self, service: &str, ports: Vec<Port>) -> bool {
        let has_changed = match ports.is_empty() {
            true => self.wanted.remove(service).is_some(),
            false => self.wanted.insert(service.to_owned(), ports.clone()) != Some(ports),
        };
        self.pending.extend(has_changed.then(|| service.to_owned()));
        has_changed
    }

    /// Opens and closes sockets, and updates the `report` of the last sync. A load balancer gets all
    /// its ports at all `addresses`, or none. Returns the Services whose sockets have changed.
    pub(super) fn sync(
        &mut self,
        addresses: &[IpAddr],
        ingress: &IngressPorts,
        report: &mut ReservedPorts,
    ) -> Vec<String> {
        if addresses != self.addresses || ingress.taken != self.taken {
            self.addresses = addresses.to_vec();
            self.taken = ingress.taken.clone();
            self.pending.extend(self.wanted.keys().cloned());
        }
        report.refused.clear();
        // In this order, a port can pass from the ingress proxies to a load balancer, and back.
        self.forwarded.retain(|port, _| ingress.forwarded.contains(port));
        let changed = self.sync_load_balancers(report);
        report.ingress.clear();
        for &port in &ingress.forwarded {
            let name = ReservedPorts::name(Protocol::Tcp.name(), port);
            let open = || listen_everywhere(port, self.has_ipv6).map(OwnedFd::from);
            match self.forwarded.remove(&port).map_or_else(open, Ok) {
                Ok(held) => {
                    self.forwarded.insert(port, held);
                    report.ingress.insert(name);
                }
                Err(why) => _ = report.refused.entry(name).or_insert_with(|| why.to_string()),
            }
        }
        changed
    }

    /// The addresses at which this node holds the ports of a load balancer.
    pub(super) fn addresses_of(&self, service: &str) -> &[IpAddr] {
        if self.granted.contains_key(service) { &self.addresses } else { &[] }
    }

    /// The sockets of the ports that lead to the ingress proxies.
    pub(super) fn forwarded(&self) -> impl Iterator<Item = (u16, &OwnedFd)> {
        self.forwarded.iter().map(|(port, socket)| (*port, socket))
    }

    /// Sockets are released last, so that a port which is still wanted is never free.
    fn sync_load_balancers(&mut self, report: &mut ReservedPorts) -> Vec<String> {
        let mut changed = Vec::new();
        let mut released = Vec::new();
        let mut granted = Vec::new();
        visits::add(self.pending.len());
        for service in std::mem::take(&mut self.pending) {
            let before = self.granted.remove(&service).unwrap_or_default();
            released.extend(&before);
            let Some(ports) = self.wanted.get(&service) else { continue };
            let sockets = Vec::from_iter(ports.iter().flat_map(|&(protocol, port)| {
                self.addresses.iter().map(move |address| Frontend::new(*address, protocol, port))
            }));
            let mut numbered = sockets.iter().enumerate();
            if let Some((nth, why)) =
                numbered.find_map(|(nth, port)| Some((nth, self.open(*port).err()?)))
            {
                report.refused.insert(name(&sockets[nth]), why);
                released.extend(&sockets[..nth]);
                changed.extend((!before.is_empty()).then(|| service.clone()));
                self.pending.insert(service);
            } else {
                granted.extend(sockets.iter().map(name));
                changed.extend((before != sockets).then(|| service.clone()));
                self.granted.insert(service, sockets);
            }
        }
        for socket in released {
            let shared = self.sockets.get_mut(&socket).expect("it was opened");
            shared.users -= 1;
            if shared.users == 0 {
                self.sockets.remove(&socket);
                report.load_balancers.remove(&name(&socket));
            }
        }
        report.load_balancers.extend(granted);
        changed
    }

    fn open(&mut self, socket: Frontend) -> Result<(), String> {
        if socket.protocol == Protocol::Tcp && self.taken.contains(&socket.port) {
            return Err(format!(
                "Address already in use by the ingress controller; to give the port to another \
                 controller, start a master with --disable ingress, or annotate its IngressClass \
                 with {SHARE_PORTS}=NAMESPACE"
            ));
        }
        // Some of these are opened only when a second machine joins.
        if let Some(owner) = self.cluster_ports.owner_of((socket.protocol, socket.port)) {
            return Err(format!("Address already in use by {}", owner.name()));
        }
        match self.sockets.entry(socket) {
            Entry::Occupied(entry) => entry.into_mut().users += 1,
            Entry::Vacant(entry) => {
                let bound = bind(socket, self.has_ipv6).map_err(|error| error.to_string())?;
                entry.insert(Shared { _socket: bound, users: 1 });
            }
        }
        Ok(())
    }
}

fn name(socket: &Frontend) -> String {
    ReservedPorts::name(socket.protocol.name(), socket.port)
}

fn bind(socket: Frontend, has_ipv6: bool) -> io::Result<Option<OwnedFd>> {
    let Frontend { address, protocol, port, .. } = socket;
    Ok(match protocol {
        Protocol::Tcp if has_ipv6 => Some(hold_tcp_port(address, port)?),
        // With IPv4 alone no client reaches the socket. It listens, so that `ss -l` shows its owner.
        Protocol::Tcp => Some(TcpListener::bind((address, port))?.into()),
        Protocol::Udp => Some(UdpSocket::bind((address, port))?.into()),
        // An SCTP socket would load that module into the kernel.
        Protocol::Sctp => None,
    })
}

/// The socket keeps the port, but refuses connections. Clients reach it where no rule translates the
/// address, as in a family that the Service lacks, and only a refusal makes them try their next one.
fn hold_tcp_port(address: IpAddr, port: u16) -> io::Result<OwnedFd> {
    // SO_REUSEADDR gets the port despite connections in TIME_WAIT. Left on, it would let others bind
    // the port once this socket no longer listens.
    let socket = TcpListener::bind((address, port))?;
    setsockopt(&socket, sockopt::ReuseAddr, &false)?;
    shutdown(socket.as_raw_fd(), Shutdown::Read)?;
    Ok(socket.into())
}

/// Listens at all IPv4 addresses of the node, and in a cluster with IPv6 at all others too.
pub(super) fn listen_everywhere(port: u16, has_ipv6: bool) -> io::Result<TcpListener> {
    let family = if has_ipv6 { IpFamily::V6 } else { IpFamily::V4 };
    linux::tcp::listen((family.unspecified(), port).into())
}

/// Writes each new result into the Node, unless it is there already.
pub(super) async fn report(
    api: Api,
    nodes: Cache<Node>,
    key: Key,
    mut results: watch::Receiver<ReservedPorts>,
) -> ! {
    while results.changed().await.is_ok() {
        let ports = results.borrow_and_update().clone();
        if nodes.get(&key).is_none_or(|node| ReservedPorts::of(&node) == ports) {
            continue;
        }
        let write = |node: &mut Object| {
            ports.write(node);
            Ok(())
        };
        if let Err(error) = api.modify(&NODE, &key, Subresource::Main, write).await {
            tasks::retrying!("cannot report the ports that this node has reserved", error, RETRY);
            tokio::time::sleep(RETRY).await;
            results.mark_changed();
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, TcpStream};

    use super::*;

    const HERE: &[IpAddr] = &[IpAddr::V4(Ipv4Addr::LOCALHOST)];

    fn program() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        (listener, port)
    }

    #[test]
    fn a_load_balancer_gets_all_its_ports_or_none() {
        let ((listener, used), (_, free)) = (program(), program());
        let (mut reservations, ingress) = (Reservations::default(), IngressPorts::default());
        assert!(reservations.want("a/web", vec![(Protocol::Tcp, free), (Protocol::Tcp, used)]));
        let mut report = ReservedPorts::default();
        reservations.sync(HERE, &ingress, &mut report);
        assert!(report.load_balancers.is_empty() && reservations.sockets.is_empty());
        assert!(report.refused[&format!("TCP/{used}")].contains("in use"), "{report:?}");

        drop(listener);
        assert_eq!(reservations.sync(HERE, &ingress, &mut report), ["a/web"]);
        assert_eq!(reservations.addresses_of("a/web"), HERE);
        assert_eq!((report.load_balancers.len(), report.refused.len()), (2, 0));
        assert!(TcpListener::bind(("127.0.0.1", free)).is_err(), "no program can take it");

        let ingress = IngressPorts { taken: [free].into(), ..ingress };
        reservations.sync(HERE, &ingress, &mut report);
        let why = &report.refused[&format!("TCP/{free}")];
        assert!(why.contains("ingress controller") && why.contains("share-ports-with"), "{why}");
        assert!(report.load_balancers.is_empty() && reservations.sockets.is_empty());
    }

    #[test]
    fn with_two_families_a_reserved_port_refuses_clients() {
        let (_, port) = program();
        let _held = bind(Frontend::new(HERE[0], Protocol::Tcp, port), true).expect("it is free");
        assert!(TcpListener::bind((HERE[0], port)).is_err(), "no program can take it");
        assert!(TcpStream::connect((HERE[0], port)).is_err(), "no client waits at it");
    }

    #[test]
    fn a_change_visits_one_load_balancer_and_a_port_stays_until_its_last_goes() {
        for size in [100, 1000] {
            let (mut reservations, mut report) =
                (Reservations::default(), ReservedPorts::default());
            let mut change = |addresses: &[IpAddr], service: &str, port: Option<u16>| {
                let before = visits::total();
                reservations
                    .want(service, Vec::from_iter(port.map(|number| (Protocol::Sctp, number))));
                reservations.sync(addresses, &IngressPorts::default(), &mut report);
                (visits::total() - before, report.load_balancers.contains("SCTP/7"))
            };
            (0..size).for_each(|port| _ = change(HERE, &port.to_string(), Some(port)));
            let moved = &[IpAddr::from([127, 0, 0, 2]), Ipv6Addr::LOCALHOST.into()];
            assert_eq!(change(moved, "7", Some(7)), (size.into(), true));
            assert_eq!(change(moved, "twin", Some(7)), (1, true));
            assert_eq!(change(moved, "7", None), (1, true));
            assert_eq!(change(moved, "twin", Some(8)), (1, false));
        }
    }
}
