//! The ports that the cluster itself needs at its machines' addresses, which neither a Service nor a
//! pod's `hostPort` gets. Pure.
//!
//! A Service's rules come before any program that listens, and also catch the packets that leave a
//! node. So each proxy spares the ports of all machines, not only its own. It learns the API
//! server's port from the slice `kubernetes`, and takes the others to be those of its own machine.
//! The masters' sockets for Gateways are named in the slices of the Gateways' Services.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use super::ingress_ports::ServedPorts;
use super::plan::{Frontend, Protocol, Service, ServicePort};
use super::reservations::Port;
use api::{IpRange, Ips, Key};
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::Node;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::{Cache, exposure};

/// The label of a master's node.
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The port of the Service `kubernetes`.
const API_SERVICE_PORT: u16 = 443;
/// The range from which masters take the ports for Gateways, and the label of their slices.
const GATEWAY_PORTS: Range<u16> = 29_000..30_000;
const GATEWAY_LABEL: (&str, &str) =
    ("endpointslice.kubernetes.io/managed-by", "gateway.orchestrator.local");

/// What only this machine's settings tell of the cluster's own ports. `None` is unknown or unused.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClusterPorts {
    pub kubelet: Option<u16>,
    /// The UDP port of the pod network: that of vxlan or of WireGuard.
    pub vxlan: Option<u16>,
    /// Set on a master, also while it is alone and has not opened the port.
    pub store_peers: Option<u16>,
    /// Where the store of this master listens for clients.
    pub store_clients: Option<SocketAddr>,
    /// Where the API server of this master listens, if not at all addresses.
    pub bound_api: Option<SocketAddr>,
    /// The address that the masters share.
    pub api_vip: Option<IpAddr>,
}

impl ClusterPorts {
    /// The component of this machine that needs the port. The API server is not among them: it
    /// listens all the time.
    pub(super) fn owner_of(&self, (protocol, port): Port) -> Option<Owner> {
        match protocol {
            Protocol::Tcp if self.kubelet == Some(port) => Some(Owner::Kubelet),
            Protocol::Tcp if self.store_peers == Some(port) => Some(Owner::Store),
            Protocol::Udp if self.vxlan == Some(port) => Some(Owner::PodNetwork),
            _ => None,
        }
    }

    /// Whether a port of this node would catch the store's clients.
    fn is_of_store_clients(&self, Frontend { address, protocol, port, .. }: Frontend) -> bool {
        self.store_clients.is_some_and(|store| {
            (protocol, port) == (Protocol::Tcp, store.port())
                && (address.is_unspecified()
                    || store.ip().is_unspecified()
                    || store.ip() == address)
        })
    }
}

/// The component that a port belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    ApiServer,
    Store,
    Kubelet,
    PodNetwork,
    Gateway,
    Ingress,
}

impl Owner {
    /// Its name within a sentence.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::ApiServer => "the API server",
            Self::Store => "the masters' store",
            Self::Kubelet => "the kubelet",
            Self::PodNetwork => "the pod network",
            Self::Gateway => "a Gateway",
            Self::Ingress => "the ingress controller",
        }
    }

    fn is_on_all_nodes(self) -> bool {
        matches!(self, Self::Kubelet | Self::PodNetwork | Self::Ingress)
    }
}

/// Finds the frontends at which a Service, or a pod with host ports, would take such a port.
pub(super) struct Conflicts {
    ports: ClusterPorts,
    is_master: bool,
    /// The ClusterIP and the port of the Service `kubernetes`.
    api_service: Option<Frontend>,
    slices: Cache<EndpointSlice>,
    nodes: Cache<Node>,
    gateway_slices: KeyIndex<Port>,
    pub(super) ingress: ServedPorts,
    /// The Services that use the number of such a port, whose plans depend on the machines'
    /// addresses.
    pub(super) dependents: BTreeSet<String>,
}

impl Conflicts {
    pub(super) fn new(
        ports: ClusterPorts,
        is_master: bool,
        service_cidr: IpRange,
        slices: Cache<EndpointSlice>,
        nodes: Cache<Node>,
    ) -> Self {
        let api_service =
            service_cidr.nth(1).map(|ip| Frontend::new(ip, Protocol::Tcp, API_SERVICE_PORT));
        let gateway_slices = KeyIndex::of(&slices, gateway_ports);
        Self {
            ports,
            is_master,
            api_service,
            slices,
            nodes,
            gateway_slices,
            ingress: ServedPorts::default(),
            dependents: BTreeSet::new(),
        }
    }

    /// The frontends that the Service must not have. The nodes are visited only if it uses the
    /// number of one of the ports.
    pub(super) fn of(&mut self, name: &str, service: &Service) -> Vec<(Frontend, Owner)> {
        // A Gateway may take or leave such a port later.
        let mut frontends = outside_frontends(service).chain(node_frontends(service));
        if frontends.any(|frontend| GATEWAY_PORTS.contains(&frontend.port)) {
            self.dependents.insert(name.to_owned());
        }

        let api = self.slices.get(&api_slice());
        let api_port = api.as_deref().and_then(port_of).map(|port| (Protocol::Tcp, port));
        let owned = |frontend: Frontend| {
            let port = (frontend.protocol, frontend.port);
            let is_api = Some(port) == api_port || Some(frontend) == self.api_service;
            let owner = if is_api {
                Owner::ApiServer
            } else if !self.gateway_slices.first(&port, 1).is_empty() {
                Owner::Gateway
            } else if self.ingress.withholds(frontend, name) {
                Owner::Ingress
            } else {
                self.ports.owner_of(port)?
            };
            Some((frontend, owner))
        };
        let mut found = Vec::from_iter(outside_frontends(service).filter_map(owned));
        let mut certain = Vec::new();
        for frontend in node_frontends(service) {
            let store = || self.ports.is_of_store_clients(frontend).then_some(Owner::Store);
            match owned(frontend).map(|(_, owner)| owner).or_else(store) {
                Some(owner) if self.is_master || owner.is_on_all_nodes() => {
                    certain.push((frontend, owner));
                }
                // Its `hostIP` may be a master's, and would catch what this node sends there.
                Some(owner) => found.push((frontend, owner)),
                None => {}
            }
        }
        if found.is_empty() {
            return certain;
        }
        self.dependents.insert(name.to_owned());
        let servers = api.iter().flat_map(|slice| slice.endpoints.iter());
        let servers = servers.filter_map(|server| server.address().parse::<IpAddr>().ok());
        let mut masters = BTreeSet::from_iter(servers.chain(self.ports.api_vip));
        let mut others = BTreeSet::new();
        for node in self.nodes.list() {
            let addresses = if is_master(&node) { &mut masters } else { &mut others };
            addresses.extend(addresses_of(&node));
        }
        found.retain(|(frontend, owner)| {
            Some(*frontend) == self.api_service
                || self.ingress.is_bound(*frontend)
                || masters.contains(&frontend.address)
                || owner.is_on_all_nodes() && others.contains(&frontend.address)
        });
        [certain, found].concat()
    }
}

/// The slice that leads to the API servers.
pub(super) fn api_slice() -> Key {
    Key::namespaced("default", "kubernetes")
}

/// The port of the API servers in that slice.
pub(super) fn port_of(api: &EndpointSlice) -> Option<u16> {
    u16::try_from(api.ports.first()?["port"].as_u64()?).ok()
}

/// The ports of a master's sockets, if this is the slice of a Gateway.
pub(super) fn gateway_ports(slice: &EndpointSlice) -> Vec<Port> {
    if slice.meta.labels.get(GATEWAY_LABEL.0).is_none_or(|manager| manager != GATEWAY_LABEL.1) {
        return Vec::new();
    }
    let ports = slice.ports.iter().filter_map(|entry| {
        let number = u16::try_from(entry["port"].as_u64()?).ok()?;
        Some((Protocol::parse(entry["protocol"].as_str())?, number))
    });
    ports.filter(|(_, number)| GATEWAY_PORTS.contains(number)).collect()
}

pub(super) fn is_master(node: &Node) -> bool {
    node.meta.labels.contains_key(CONTROL_PLANE)
}

/// All addresses of a node, with its own on the pod network.
pub(super) fn addresses_of(node: &Node) -> Vec<IpAddr> {
    let entries = node.status.addresses.iter();
    let listed = entries.filter_map(|entry| entry["address"].as_str()?.parse().ok());
    listed.chain(exposure::link_addresses(node).into_iter().flat_map(Ips::iter)).collect()
}

fn outside_frontends(service: &Service) -> impl Iterator<Item = Frontend> {
    service.ports.iter().flat_map(|port| {
        let addresses = service.external.iter().chain(&port.balanced);
        addresses.map(|address| Frontend::new(*address, port.protocol, port.port))
    })
}

/// Node ports and host ports.
fn node_frontends(service: &Service) -> impl Iterator<Item = Frontend> {
    service.ports.iter().flat_map(ServicePort::node_frontends)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::desired::PORTS;
    use crate::ingress_ports::SHARE_PORTS;
    use crate::plan::{Element, Plan};
    use api::IpFamily;
    use controller_runtime::exposure::IngressServer;

    /// A master at 192.0.2.1, a node at .2, a master that is no node at .3, and the shared address .4.
    fn conflicts() -> Conflicts {
        let (slices, nodes) = (Cache::default(), Cache::default());
        let api = json!({
            "metadata": {"namespace": "default", "name": "kubernetes"}, "addressType": "IPv4",
            "endpoints": [{"addresses": ["192.0.2.3"]}], "ports": [{"port": 6443}],
        });
        slices.put(serde_json::from_value(api).expect("a slice"));
        let labels = json!({(GATEWAY_LABEL.0): GATEWAY_LABEL.1});
        let gateway = json!({
            "metadata": {"namespace": "a", "name": "edge", "labels": labels},
            "addressType": "IPv4", "endpoints": [], "ports": [{"port": 29001, "protocol": "TCP"}],
        });
        slices.put(serde_json::from_value(gateway).expect("a slice"));
        for (ip, labels) in [("192.0.2.1", json!({CONTROL_PLANE: ""})), ("192.0.2.2", json!({}))] {
            let node: Value = json!({
                "metadata": {"name": ip, "labels": labels},
                "status": {"addresses": [{"type": "InternalIP", "address": ip}]},
            });
            nodes.put(serde_json::from_value(node).expect("a node"));
        }
        let ports = ClusterPorts {
            kubelet: Some(10250),
            vxlan: Some(8472),
            store_peers: Some(2380),
            store_clients: Some(([127, 0, 0, 1], 2379).into()),
            bound_api: None,
            api_vip: Some([192, 0, 2, 4].into()),
        };
        Conflicts::new(ports, true, "10.96.0.0/12".parse().expect("a range"), slices, nodes)
    }

    fn port(protocol: Protocol, port: u16) -> ServicePort {
        let node_addresses = vec![IpFamily::V4.unspecified()];
        ServicePort { protocol, port, node_addresses, ..ServicePort::default() }
    }

    #[test]
    fn a_port_is_spared_where_the_cluster_needs_it() {
        let addresses = Vec::from_iter((1..=5).map(|last| IpAddr::from([192, 0, 2, last])));
        for (protocol, number, spared) in [
            (Protocol::Tcp, 6443, &[1, 3, 4][..]),
            (Protocol::Tcp, 2380, &[1, 3, 4]),
            (Protocol::Tcp, 10250, &[1, 2, 3, 4]),
            (Protocol::Udp, 8472, &[1, 2, 3, 4]),
            (Protocol::Tcp, 29001, &[1, 3, 4]),
            (Protocol::Udp, 6443, &[]),
            (Protocol::Tcp, 443, &[]),
        ] {
            let (ports, external) = (vec![port(protocol, number)], addresses.clone());
            let balanced = ServicePort { balanced: addresses.clone(), ..port(protocol, number) };
            for service in [
                Service { ports, external, ..Service::default() },
                Service { ports: vec![balanced], ..Service::default() },
            ] {
                let mut conflicts = conflicts();
                let found = conflicts.of("a/web", &service);
                let found =
                    Vec::from_iter(found.iter().map(|(at, _)| api::ip::octets(at.address)[3]));
                assert_eq!(found, spared, "{protocol:?} {number}");
                assert_eq!(conflicts.dependents.is_empty(), spared.is_empty());
            }
        }
    }

    #[test]
    fn a_gateways_socket_is_spared_on_the_pod_network() {
        let mut conflicts = conflicts();
        let metadata = json!({"name": "master", "labels": {CONTROL_PLANE: ""}});
        let spec = json!({"podCIDR": "10.244.3.0/24", "podCIDRs": ["10.244.3.0/24"]});
        let master = json!({"metadata": metadata, "spec": spec});
        conflicts.nodes.put(serde_json::from_value(master).expect("a node"));

        let ports = vec![port(Protocol::Tcp, 29001)];
        let external = vec![[10, 244, 3, 1].into()];
        let service = Service { ports, external, ..Service::default() };
        assert_eq!(conflicts.of("a/web", &service).len(), 1);
    }

    #[test]
    fn a_host_port_is_withheld_where_the_cluster_needs_it() {
        for (protocol, number, host_ip, on_master, on_node) in [
            (Protocol::Tcp, 10250, None, true, true),
            (Protocol::Udp, 8472, Some([198, 51, 100, 1]), true, true),
            (Protocol::Tcp, 6443, None, true, false),
            (Protocol::Tcp, 6443, Some([192, 0, 2, 1]), true, true),
            (Protocol::Tcp, 443, Some([10, 96, 0, 1]), true, true),
            (Protocol::Tcp, 2380, None, true, false),
            (Protocol::Tcp, 2379, None, true, false),
            (Protocol::Tcp, 2379, Some([198, 51, 100, 1]), false, false),
            (Protocol::Tcp, 29001, None, true, false),
            (Protocol::Tcp, 29001, Some([192, 0, 2, 1]), true, true),
            (Protocol::Tcp, 29002, None, false, false),
            (Protocol::Tcp, 443, None, false, false),
        ] {
            let node_port = Some(number);
            let node_addresses = vec![IpAddr::from(host_ip.unwrap_or([0_u8; 4]))];
            let ports = vec![ServicePort { node_port, node_addresses, ..port(protocol, 8080) }];
            let pod = Service { ports, ..Service::default() };
            let is_withheld = [true, false].map(|is_master| {
                !Conflicts { is_master, ..conflicts() }.of("pod:a/web", &pod).is_empty()
            });
            assert_eq!(is_withheld, [on_master, on_node], "{protocol:?} {number} at {host_ip:?}");
        }
    }

    #[test]
    fn a_host_port_is_withheld_in_both_families() {
        let node_addresses = IpFamily::ALL.map(IpFamily::unspecified).into();
        let port = ServicePort { node_port: Some(10250), node_addresses, ..ServicePort::default() };
        let pod = Service { ports: vec![port], ..Service::default() };
        let found = conflicts().of("pod:a/web", &pod);
        assert_eq!(Vec::from_iter(found.iter().map(|(at, _)| at.family())), IpFamily::ALL);
    }

    /// The conflicts on the node `here` at 192.0.2.1, while this proxy has port 80.
    fn with_proxy(mut server: IngressServer) -> Conflicts {
        server.ports.insert("http".to_owned(), 80);
        let mut slice = api::Object::new(&api::kinds::ENDPOINT_SLICE, &IngressServer::key("one"));
        server.write(&mut slice);
        slice.set_annotation(SHARE_PORTS, "kube-system,traefik");
        let mut conflicts = conflicts();
        conflicts.slices.put(serde_json::from_value(slice.into_value()).expect("a slice"));
        conflicts.ingress = ServedPorts::new(&conflicts.slices, |server| server.node != "there");
        conflicts
    }

    #[test]
    fn an_ingress_proxy_at_one_address_leaves_its_port_free_at_the_others() {
        let [own, other, unlisted] = [1, 2, 5].map(|last| IpAddr::from([192, 0, 2, last]));
        let [any, loopback] = [IpFamily::V4.unspecified(), IpFamily::V4.loopback()];
        let host_ports = [any, loopback].map(|address| ServicePort {
            node_port: Some(80),
            node_addresses: vec![address],
            ..port(Protocol::Tcp, 8080)
        });
        let pod = Service { ports: host_ports.into(), ..Service::default() };
        let external = vec![own, other, unlisted];
        let service =
            Service { ports: vec![port(Protocol::Tcp, 80)], external, ..Service::default() };

        for (node, address, withheld) in [
            ("here", loopback, vec![any, loopback]),
            ("there", loopback, vec![]),
            ("here", unlisted, vec![any, unlisted]),
            ("there", other, vec![other]),
            ("", own, vec![any, own]),
        ] {
            let mut conflicts = with_proxy(IngressServer::new(node, address, false));
            let found = [conflicts.of("pod:a/web", &pod), conflicts.of("a/web", &service)].concat();
            let found = Vec::from_iter(found.iter().map(|(at, _)| at.address));
            assert_eq!(found, withheld, "{address} on {node:?}");
        }
    }

    #[test]
    fn a_port_of_the_ingress_proxy_is_only_for_the_namespaces_that_it_lists() {
        let mut conflicts = with_proxy(IngressServer::new("", [192, 0, 2, 1].into(), true));
        let external = Vec::from([1, 2, 5].map(|last| IpAddr::from([192, 0, 2, last])));
        let service =
            Service { ports: vec![port(Protocol::Tcp, 80)], external, ..Service::default() };
        assert_eq!(["a/web", "traefik/web"].map(|it| conflicts.of(it, &service).len()), [2, 0]);

        let ports = vec![ServicePort { node_port: Some(80), ..port(Protocol::Tcp, 8080) }];
        let pod = Service { ports, ..Service::default() };
        let names = ["pod:a/web", "pod:traefik/web", PORTS];
        assert_eq!(names.map(|it| conflicts.of(it, &pod).len()), [1, 0, 0]);
    }

    #[test]
    fn a_service_keeps_its_other_ports_at_the_address_of_the_api() {
        let (address, ports) = ([10, 96, 0, 1].into(), [443, 80].map(|it| port(Protocol::Tcp, it)));
        let mut service =
            Service { external: vec![address], ports: ports.into(), ..Service::default() };
        let at = |number| Frontend::new(address, Protocol::Tcp, number);
        assert_eq!(conflicts().of("a/web", &service), [(at(443), Owner::ApiServer)]);
        service.withheld.insert(at(443));
        assert_eq!(
            Plan::default().set("a/web", Some(&service), &[]).add,
            [Element::Closed(at(80))]
        );
    }
}
