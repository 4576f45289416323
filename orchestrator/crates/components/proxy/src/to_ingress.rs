//! The way from a node's ports to the ingress proxies on the masters. Pure.
//!
//! The kernel translates the ports, unless the proxies ask for a relay. A relay always crosses the
//! pod network. A translation does so under WireGuard, which encrypts nothing else.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::plan::{Endpoint, Service, ServicePort, Slice};
use super::relay::{Master, Masters};
use api::{HasFamily as _, IpFamily, Ips, Key};
use controller_runtime::Cache;
use controller_runtime::exposure::{self, IngressServer, ReservedPorts};
use controller_runtime::view::Node;

/// The proxies to which this node forwards.
pub(super) struct Proxies<'a> {
    pub(super) servers: &'a [IngressServer],
    pub(super) nodes: &'a Cache<Node>,
    pub(super) has_wireguard: bool,
}

impl Proxies<'_> {
    /// Whether the ports are relayed. Under WireGuard one proxy's wish is enough, since no
    /// translation may lead to that one.
    pub(super) fn need_relay(&self) -> bool {
        let mut wishes = self.servers.iter().map(|server| server.accepts_relays);
        if self.has_wireguard { wishes.any(|wish| wish) } else { wishes.all(|wish| wish) }
    }

    /// Where the relay of a port leads.
    pub(super) fn relayed(&self, port: u16) -> Masters {
        let mut masters = Masters::default();
        for server in self.servers.iter().filter(|it| it.ports.values().any(|own| *own == port)) {
            let Some(address) = self.pod_addresses(server).map(Ips::primary) else { continue };
            let master =
                Master { address: (address, port).into(), reads_header: server.accepts_relays };
            if server.is_ready { &mut masters.ready } else { &mut masters.others }.push(master);
        }
        masters
    }

    /// Leads each reserved port to the proxies that have it. Those that are not ready are the last
    /// resort: their refusal is better than the silence of the reserving socket.
    pub(super) fn translated(
        &self,
        own_addresses: Vec<IpAddr>,
        reserved: &ReservedPorts,
    ) -> (Service, Vec<Slice>) {
        let target = |&port: &u16| ServicePort {
            name: ReservedPorts::name("TCP", port),
            port,
            node_port: Some(port),
            node_addresses: IpFamily::ALL.map(IpFamily::unspecified).into(),
            ..ServicePort::default()
        };
        let numbers: BTreeSet<_> = self.servers.iter().flat_map(|it| it.ports.values()).collect();
        let ports =
            numbers.into_iter().map(target).filter(|port| reserved.ingress.contains(&port.name));

        let slice = |server: &IngressServer| {
            let ready = server.is_ready;
            let endpoint = |address| Endpoint {
                ready,
                terminating: !ready,
                local: false,
                ..Endpoint::local(address)
            };
            Slice {
                ports: server.ports.values().map(target).collect(),
                endpoints: self.translated_addresses(server).into_iter().map(endpoint).collect(),
            }
        };
        let slices: Vec<_> = self.servers.iter().map(slice).collect();

        // As an external address without endpoints, one of a family that no proxy has refuses clients.
        let mut external = own_addresses;
        for endpoint in slices.iter().flat_map(|slice| &slice.endpoints) {
            external.retain(|address| address.family() != endpoint.address.family());
        }
        (Service { ports: ports.collect(), external, ..Service::default() }, slices)
    }

    fn translated_addresses(&self, server: &IngressServer) -> Vec<IpAddr> {
        if self.has_wireguard {
            // A translated client looks like this node's relay, so its own header would be believed.
            if server.accepts_relays {
                return Vec::new();
            }
            return self.pod_addresses(server).into_iter().flat_map(Ips::iter).collect();
        }

        // A proxy announces one address. In the other family it has that of its node.
        let node = self.nodes.get(&Key::cluster(&server.node));
        let of_node = node.as_deref().and_then(exposure::addresses_of).into_iter();
        let others =
            of_node.flat_map(Ips::iter).filter(|ip| ip.family() != server.address.family());
        others.chain([server.address]).collect()
    }

    /// The addresses of a proxy's machine on the pod network.
    fn pod_addresses(&self, server: &IngressServer) -> Option<Ips> {
        let by_address = || self.nodes.list().into_iter().find(|node| runs_on(server, node));
        let node: Arc<Node> = self.nodes.get(&Key::cluster(&server.node)).or_else(by_address)?;
        exposure::link_addresses(&node)
    }
}

/// Whether a proxy is on this node's machine. One that runs alone names no node.
pub(super) fn runs_on(server: &IngressServer, node: &Node) -> bool {
    if !server.node.is_empty() {
        return server.node == node.meta.name;
    }
    exposure::addresses_of(node).is_some_and(|own| own.iter().any(|ip| ip == server.address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The masters `m1` and `m2`, with both families.
    fn nodes() -> Cache<Node> {
        let nodes = Cache::default();
        for nth in [1, 2] {
            let addresses = [format!("192.0.2.{nth}"), format!("2001:db8::{nth}")]
                .map(|address| json!({"type": "InternalIP", "address": address}));
            let node = json!({
                "metadata": {"name": format!("m{nth}")},
                "spec": {"podCIDRs": [format!("10.244.{nth}.0/24"), format!("fd00:{nth}::/64")]},
                "status": {"addresses": addresses},
            });
            nodes.put(serde_json::from_value(node).expect("a node"));
        }
        nodes
    }

    fn server(node: &str, last: u8) -> IngressServer {
        let mut server = IngressServer::new(node, [192, 0, 2, last].into(), true);
        server.ports.insert("http".to_owned(), 80);
        server
    }

    fn translated(proxies: &Proxies<'_>) -> String {
        let (_, slices) = proxies.translated(Vec::new(), &ReservedPorts::default());
        let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
        endpoints.map(|endpoint| endpoint.address.to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn under_wireguard_the_ports_lead_into_the_pod_network_or_nowhere() {
        for (server, has_wireguard, expected) in [
            (server("m1", 1), false, "2001:db8::1 192.0.2.1"),
            (server("m1", 1), true, "10.244.1.1 fd00:1::1"),
            (server("", 2), true, "10.244.2.1 fd00:2::1"),
            (server("unregistered", 3), false, "192.0.2.3"),
            (server("unregistered", 3), true, ""),
        ] {
            let proxies = Proxies { servers: &[server], nodes: &nodes(), has_wireguard };
            assert_eq!(translated(&proxies), expected);
            assert!(!proxies.need_relay());
        }
    }

    #[test]
    fn under_wireguard_no_client_is_translated_to_a_proxy_that_believes_headers() {
        let mut servers = [server("m1", 1), server("m2", 2)];
        servers[0].accepts_relays = true;
        let proxies = Proxies { servers: &servers, nodes: &nodes(), has_wireguard: true };

        assert!(proxies.need_relay());
        assert_eq!(translated(&proxies), "10.244.2.1 fd00:2::1");
        let master =
            |nth, reads_header| Master { address: ([10, 244, nth, 1], 80).into(), reads_header };
        assert_eq!(proxies.relayed(80).ready, [master(1, true), master(2, false)]);

        assert!(!Proxies { has_wireguard: false, ..proxies }.need_relay());
    }
}
