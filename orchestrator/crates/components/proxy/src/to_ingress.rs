//! The way from a node's ports to the ingress proxies on the masters. Pure.
//!
//! The kernel translates the ports, unless the proxies ask for a relay. A relay always crosses the
//! pod network. A translation does so under WireGuard, which encrypts nothing else. There the node
//! also catches what it and its pods send to the published addresses of other machines.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::plan::{Endpoint, Service, ServicePort, Slice};
use super::relay::{Master, Masters};
use api::{HasFamily as _, IpFamily, Ips, Key};
use controller_runtime::Cache;
use controller_runtime::exposure::{self, IngressServer, ReservedPorts};
use controller_runtime::view::Node;
use controller_runtime::view::discovery::EndpointSlice;

/// Lists the public addresses of Ingresses, with their ports, on a proxy's slice. The summary of a
/// Node tells neither whether it accepts connections nor whether it forwards the ports.
const ENTRANCES: &str = "orchestrator.local/entrances";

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
            let Some(address) = self.link_addresses(server).map(Ips::primary) else { continue };
            let master =
                Master { address: (address, port).into(), reads_header: server.accepts_relays };
            if server.is_ready { &mut masters.ready } else { &mut masters.others }.push(master);
        }
        masters
    }

    /// Leads each reserved port to the proxies that have it.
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

        let slice = |server: &IngressServer| Slice {
            ports: server.ports.values().map(target).collect(),
            endpoints: self.endpoints(server),
        };
        let slices: Vec<_> = self.servers.iter().map(slice).collect();

        // As an external address without endpoints, one of a family that no proxy has refuses clients.
        let mut external = own_addresses;
        for endpoint in slices.iter().flat_map(|slice| &slice.endpoints) {
            external.retain(|address| address.family() != endpoint.address.family());
        }
        (Service { ports: ports.collect(), external, ..Service::default() }, slices)
    }

    /// Leads the proxies' published addresses and the `entrances` over the link, with one slice for
    /// each port. A port that the `own` node serves or relays leads to that node.
    pub(super) fn published(
        &self,
        own: &Node,
        entrances: &BTreeSet<SocketAddr>,
        is_relayed: impl Fn(u16) -> bool,
    ) -> Vec<Slice> {
        let private = exposure::addresses_of(own).into_iter().flat_map(Ips::iter);
        let link = exposure::link_addresses(own).into_iter().flat_map(Ips::iter);

        let slice = |&port: &u16| {
            let mut servers: Vec<_> = self.servers.iter().collect();
            servers.retain(|server| server.ports.values().any(|number| *number == port));

            let is_served_here = servers.iter().any(|server| runs_on(server, own));
            let endpoints: Vec<_> = if is_served_here || is_relayed(port) {
                link.clone().map(Endpoint::local).collect()
            } else {
                servers.iter().flat_map(|server| self.endpoints(server)).collect()
            };

            let mut addresses: Vec<_> =
                servers.iter().flat_map(|server| self.published_addresses(server)).collect();
            addresses.extend(entrances.iter().filter(|at| at.port() == port).map(SocketAddr::ip));
            addresses.retain(|address| {
                private.clone().all(|own| own != *address)
                    && endpoints.iter().any(|to| to.address.family() == address.family())
            });
            Slice { ports: vec![ServicePort::at(addresses, port)], endpoints }
        };
        let ports: BTreeSet<_> = self.servers.iter().flat_map(|it| it.ports.values()).collect();
        ports.into_iter().map(slice).collect()
    }

    /// In each family the external address of a proxy's machine, or else its private one.
    fn published_addresses(&self, server: &IngressServer) -> Vec<IpAddr> {
        let Some(node) = self.node_of(server) else { return Vec::new() };
        let both = [exposure::external_addresses_of(&node), exposure::addresses_of(&node)];
        let first = Ips::first_of_each(both.into_iter().flatten().flat_map(Ips::iter));
        first.into_iter().flat_map(Ips::iter).collect()
    }

    /// A proxy that is not ready is the last resort: its refusal is better than the silence of the
    /// reserving socket.
    fn endpoints(&self, server: &IngressServer) -> Vec<Endpoint> {
        let ready = server.is_ready;
        let endpoint = |address| Endpoint {
            ready,
            terminating: !ready,
            local: false,
            ..Endpoint::local(address)
        };
        self.translated_addresses(server).into_iter().map(endpoint).collect()
    }

    fn translated_addresses(&self, server: &IngressServer) -> Vec<IpAddr> {
        if self.has_wireguard {
            // A translated client looks like this node's relay, so its own header would be believed.
            if server.accepts_relays {
                return Vec::new();
            }
            return self.link_addresses(server).into_iter().flat_map(Ips::iter).collect();
        }

        // A proxy announces one address. In the other family it has that of its node.
        let node = self.nodes.get(&Key::cluster(&server.node));
        let of_node = node.as_deref().and_then(exposure::addresses_of).into_iter();
        let others =
            of_node.flat_map(Ips::iter).filter(|ip| ip.family() != server.address.family());
        others.chain([server.address]).collect()
    }

    fn link_addresses(&self, server: &IngressServer) -> Option<Ips> {
        exposure::link_addresses(&*self.node_of(server)?)
    }

    fn node_of(&self, server: &IngressServer) -> Option<Arc<Node>> {
        let by_address = || self.nodes.list().into_iter().find(|node| runs_on(server, node));
        self.nodes.get(&Key::cluster(&server.node)).or_else(by_address)
    }
}

/// The sockets that the proxies list as [`ENTRANCES`]. The list of a proxy that is down may be
/// outdated, so it counts only while all are down.
pub(super) fn entrances(
    servers: &[IngressServer],
    slices: &Cache<EndpointSlice>,
) -> BTreeSet<SocketAddr> {
    let has_ready = servers.iter().any(|server| server.is_ready);
    let mut all = BTreeSet::new();
    for server in servers.iter().filter(|server| server.is_ready || !has_ready) {
        let Some(slice) = slices.get(&IngressServer::key(&server.node)) else { continue };
        let listed = slice.meta.annotation(ENTRANCES).unwrap_or_default().split(',');
        all.extend(listed.filter_map(|socket| socket.parse::<SocketAddr>().ok()));
    }
    all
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
    use crate::plan::{LINK, Plan};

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
    fn the_published_addresses_lead_to_a_link_address() {
        let nodes = nodes();
        let node = |name: &str| nodes.get(&Key::cluster(name)).expect("a node");
        let mut master = Node::clone(&node("m1"));
        master.status.addresses.push(json!({"type": "ExternalIP", "address": "198.51.100.1"}));
        nodes.put(master);

        let proxies = Proxies { servers: &[server("m1", 1)], nodes: &nodes, has_wireguard: true };
        for (own, is_relayed, expected) in [
            ("m1", false, "[198.51.100.1] to [10.244.1.1, fd00:1::1]"),
            ("m2", false, "[198.51.100.1, 2001:db8::1] to [10.244.1.1, fd00:1::1]"),
            ("m2", true, "[198.51.100.1, 2001:db8::1] to [10.244.2.1, fd00:2::1]"),
        ] {
            let Slice { ports, endpoints } =
                proxies.published(&node(own), &BTreeSet::new(), |_| is_relayed).remove(0);
            let targets: Vec<_> = endpoints.iter().map(|endpoint| endpoint.address).collect();
            assert_eq!(format!("{:?} to {targets:?}", ports[0].balanced), expected);
        }
    }

    #[test]
    fn a_workers_entrance_leads_over_the_link_unless_a_service_has_it() {
        let slices: Cache<EndpointSlice> = Cache::default();
        let mut slice = api::Object::new(&api::kinds::ENDPOINT_SLICE, &IngressServer::key("m1"));
        let servers = [server("m1", 1)];
        servers[0].write(&mut slice);
        slice.set_annotation(ENTRANCES, "198.51.100.7:80,198.51.100.8:443");
        slices.put(serde_json::from_value(slice.into_value()).expect("a slice"));

        let nodes = nodes();
        let own = nodes.get(&Key::cluster("m2")).expect("a node");
        let proxies = Proxies { servers: &servers, nodes: &nodes, has_wireguard: true };
        let over_link = proxies.published(&own, &entrances(&servers, &slices), |_| false);
        let ports = over_link[0].ports.clone();
        assert_eq!(format!("{:?}", ports[0].balanced), "[192.0.2.1, 2001:db8::1, 198.51.100.7]");

        let service = Service { ports, ..Service::default() };
        let mut plan = Plan::default();
        plan.set(LINK, Some(&service), &over_link);
        assert!(!plan.set("a/web", Some(&service), &[]).is_empty(), "the Service takes over");
        assert!(plan.set(LINK, Some(&service), &over_link).is_empty(), "and keeps the addresses");
        assert!(plan.set("a/web", None, &[]).again.contains(LINK));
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
