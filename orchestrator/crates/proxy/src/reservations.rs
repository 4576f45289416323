//! Reserves this node's ports for load balancers and for the way to the ingress proxies, and reports
//! the result in the Node (see [`client::exposure`]).
//!
//! Each port is reserved with a socket that is never read. So the cluster cannot take a port from a
//! program or another cluster, nor lose its port to them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use tokio::sync::watch;

use super::RETRY;
use super::plan::{Frontend, Protocol};
use api::kinds::NODE;
use api::{Key, Object};
use client::exposure::ReservedPorts;
use client::view::Node;
use client::{Api, Cache};
use registry::Part;

pub(super) type Port = (Protocol, u16);

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The ports of each load balancer, by its Service.
    wanted: BTreeMap<String, Vec<Port>>,
    sockets: BTreeMap<Frontend, Option<OwnedFd>>,
}

/// The TCP ports of the cluster's ingress proxies.
#[derive(Debug, Default)]
pub(super) struct IngressPorts {
    /// No node gives them to a load balancer.
    pub(super) taken: BTreeSet<u16>,
    /// Those that this node is to forward.
    pub(super) forwarded: BTreeSet<u16>,
}

impl Reservations {
    /// Sets the ports that a Service needs, and returns whether they have changed.
    pub(super) fn want(&mut self, service: &str, ports: Vec<Port>) -> bool {
        if ports.is_empty() {
            return self.wanted.remove(service).is_some();
        }
        self.wanted.insert(service.to_owned(), ports.clone()) != Some(ports)
    }

    /// Opens and closes sockets. A load balancer gets all its ports at `address`, or none.
    pub(super) fn sync(
        &mut self,
        address: Option<Ipv4Addr>,
        ingress: &IngressPorts,
    ) -> ReservedPorts {
        let everywhere = |port: &u16| Frontend::new(Ipv4Addr::UNSPECIFIED, Protocol::Tcp, *port);
        let forwarded: Vec<Frontend> = ingress.forwarded.iter().map(everywhere).collect();
        let at = |ports: &Vec<Port>| {
            let socket = |&(protocol, port): &Port| Some(Frontend::new(address?, protocol, port));
            ports.iter().filter_map(socket).collect::<Vec<_>>()
        };
        let balancers: Vec<Vec<Frontend>> = self.wanted.values().map(at).collect();
        let is_taken =
            |one: &Frontend| one.protocol == Protocol::Tcp && ingress.taken.contains(&one.port);
        // Close first: a port may pass from a load balancer to the ingress proxies, or back.
        let free = balancers.iter().flatten().filter(|one| !is_taken(one));
        let needed: BTreeSet<&Frontend> = free.chain(&forwarded).collect();
        self.sockets.retain(|socket, _| needed.contains(socket));

        let (mut report, mut held) = (ReservedPorts::default(), BTreeSet::new());
        for socket in forwarded {
            match self.open(socket) {
                Ok(()) => _ = report.ingress.insert(name(&socket)),
                Err(why) => _ = report.refused.insert(name(&socket), why),
            }
            held.insert(socket);
        }
        for sockets in balancers {
            let refusal = sockets.iter().find_map(|socket| {
                let why = match is_taken(socket) {
                    true => "Address already in use by the ingress controller".to_owned(),
                    false => self.open(*socket).err()?,
                };
                Some((name(socket), why))
            });
            if refusal.is_none() {
                report.load_balancers.extend(sockets.iter().map(name));
                held.extend(sockets);
            }
            report.refused.extend(refusal);
        }
        self.sockets.retain(|socket, _| held.contains(socket));
        report
    }

    fn open(&mut self, socket: Frontend) -> Result<(), String> {
        if let std::collections::btree_map::Entry::Vacant(entry) = self.sockets.entry(socket) {
            entry.insert(bind(socket).map_err(|error| error.to_string())?);
        }
        Ok(())
    }
}

fn name(socket: &Frontend) -> String {
    ReservedPorts::name(socket.protocol.name(), socket.port)
}

fn bind(Frontend { address, protocol, port, .. }: Frontend) -> io::Result<Option<OwnedFd>> {
    Ok(match protocol {
        Protocol::Tcp => Some(TcpListener::bind((address, port))?.into()),
        Protocol::Udp => Some(UdpSocket::bind((address, port))?.into()),
        // An SCTP socket would load that module into the kernel.
        Protocol::Sctp => None,
    })
}

/// Writes each new result into the Node, unless it is there already.
pub(super) async fn report(
    api: Api,
    nodes: Cache<Node>,
    key: Key,
    mut results: watch::Receiver<ReservedPorts>,
) -> Infallible {
    while results.changed().await.is_ok() {
        let ports = results.borrow_and_update().clone();
        if nodes.get(&key).is_none_or(|node| ReservedPorts::of(&node) == ports) {
            continue;
        }
        let write = |node: &mut Object| {
            ports.write(node);
            Ok(())
        };
        if let Err(error) = api.modify(&NODE, &key, Part::Main, write).await {
            logging::warn!(%error, "cannot report the ports that this node has reserved");
            tokio::time::sleep(RETRY).await;
            results.mark_changed();
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Option<Ipv4Addr> = Some(Ipv4Addr::LOCALHOST);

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
        let report = reservations.sync(HERE, &ingress);
        assert!(report.load_balancers.is_empty() && reservations.sockets.is_empty());
        assert!(report.refused[&format!("TCP/{used}")].contains("in use"), "{report:?}");

        drop(listener);
        assert_eq!(reservations.sync(HERE, &ingress).load_balancers.len(), 2);
        assert!(TcpListener::bind(("127.0.0.1", free)).is_err(), "no program can take it");

        let ingress = IngressPorts { taken: [free].into(), ..ingress };
        let report = reservations.sync(HERE, &ingress);
        assert!(report.refused[&format!("TCP/{free}")].contains("ingress controller"));
        assert!(reservations.sockets.is_empty());
    }
}
