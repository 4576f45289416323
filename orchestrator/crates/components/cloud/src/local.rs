//! The provider for machines outside any cloud. A load balancer is the Service's ports at the
//! addresses of the nodes, where the Service proxy takes the packets. Routes are kernel routes.
//!
//! The provider gives each port to one Service in the whole cluster. Each node reserves the port
//! for itself and reports whether it could, so a program that listens there keeps it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use parking_lot::Mutex;

use super::exposed_nodes::{ExposedNodes, is_ours, port_name};
use super::node::INSTANCE_TYPE;
use super::{Call, Instance, Provider};
use api::ip::is_public;
use api::{Cidr, HasFamily as _, IpRange, Key};
use controller_runtime::exposure::{self, ADDRESSES_MAX, PROVIDER};
use controller_runtime::view::{Node, Service, ip_families};
use pod_network::Route;

/// The load balancers, and the nodes that they can lead to.
#[derive(Default)]
struct State {
    /// The Service that has each port.
    owners: BTreeMap<String, Key>,
    balancers: BTreeMap<Key, LoadBalancer>,
    nodes: ExposedNodes,
}

struct LoadBalancer {
    ports: Vec<String>,
    /// The node that filled its list of addresses. Nodes with later names change nothing.
    last_node: Option<String>,
    /// The list has private addresses, which a public one displaces whatever its node's name.
    has_private: bool,
}

impl State {
    fn release(&mut self, service: &Key) {
        for port in self.balancers.remove(service).into_iter().flat_map(|balancer| balancer.ports) {
            self.owners.remove(&port);
        }
    }

    /// Gives the Service its ports, unless another Service or a program has one of them.
    fn ensure(&mut self, service: &Service, nodes: &[Arc<Node>]) -> io::Result<Vec<IpAddr>> {
        let key = service.meta.key();
        self.release(&key);
        for port in &service.spec.ports {
            if let Some(owner) = self.owners.get(&port_name(port)) {
                let why = format!("{} port {}: Service {owner} has it", port.protocol, port.port);
                return Err(io::Error::new(ErrorKind::AddrInUse, why));
            }
        }
        let found = addresses(service, nodes, &self.nodes);
        if found.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::WouldBlock) {
            let last = found.as_ref().ok().and_then(|all| all.get(ADDRESSES_MAX - 1));
            // A node with an endpoint displaces all nodes without one, whatever its name.
            let last = if service.spec.external_traffic_policy == "Local" { None } else { last };
            let last_node = last.map(|(node, _)| (*node).to_owned());
            let ports = Vec::from_iter(service.spec.ports.iter().map(port_name));
            self.owners.extend(ports.iter().map(|port| (port.clone(), key.clone())));
            let has_private = found.iter().flatten().any(|(_, address)| !is_public(*address));
            self.balancers.insert(key, LoadBalancer { ports, last_node, has_private });
        }
        Ok(found?.into_iter().map(|(_, address)| address).collect())
    }
}

/// The [`Provider`] that uses the nodes' own addresses, and this machine's routing table.
pub struct Local {
    node: String,
    address: IpAddr,
    /// The route metric that identifies this cluster's routes.
    metric: u32,
    has_routes: bool,
    state: Mutex<State>,
}

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Local {}

impl Local {
    /// The provider of this machine, which is `node` at `address`.
    pub fn new(node: &str, address: IpAddr, metric: u32) -> Self {
        Self { node: node.to_owned(), address, metric, has_routes: true, state: Mutex::default() }
    }

    /// The same, making routes only if `has_routes`: `up` has a pod network that makes them.
    pub fn with_routes(self, has_routes: bool) -> Self {
        Self { has_routes, ..self }
    }

    /// Whether this provider added the route. The cluster's other routes reject, or use loopback.
    fn is_node_route(&self, route: &Route) -> bool {
        route.metric == self.metric && route.link.as_ref().is_some_and(|link| link != "lo")
    }
}

/// The names and addresses of the ready nodes that have reserved all ports of the Service. A node
/// is listed once for each family that it shares with the Service.
fn addresses<'a>(
    service: &Service,
    nodes: &'a [Arc<Node>],
    exposed: &ExposedNodes,
) -> io::Result<Vec<(&'a str, IpAddr)>> {
    let unavailable = |why: &str| Err(io::Error::new(ErrorKind::AddrNotAvailable, why));
    let nodes = nodes.iter().filter(|node| is_ours(node));
    if nodes.clone().next().is_none() {
        return unavailable("there are no available nodes for LoadBalancer");
    }

    let families = ip_families(service);
    let mut addressed = nodes.filter_map(|node| Some((node, exposure::addresses_of(node)?)));
    let mut nodes = Vec::from_iter(addressed.clone().flat_map(|(node, addresses)| {
        families.iter().filter_map(move |family| Some((node, addresses.get(family)?)))
    }));
    if nodes.is_empty() && addressed.next().is_some() {
        return unavailable(&format!("no available node has an {families} address"));
    }

    let requested = &service.spec.load_balancer_ip;
    if requested.is_empty() {
        prefer_public(&mut nodes, |node| holds_ports(node, service, exposed));
    } else {
        nodes.retain_mut(|(node, address)| {
            let mut both = [Some(*address), on_internet(node, *address)].into_iter().flatten();
            both.find(|ip| requested.parse() == Ok(*ip)).map(|ip| *address = ip).is_some()
        });
    }
    if nodes.is_empty() && !requested.is_empty() {
        return unavailable("loadBalancerIP can only be the address of a node");
    }

    let published = service.status.load_balancer["ingress"].as_array();
    let mut addresses = Vec::new();
    let mut refusal = None;
    let mut is_waiting = false;
    for (node, address) in nodes.into_iter().filter(|(node, _)| exposure::is_ready(node)) {
        let reserved = exposed.reserved_ports(node);
        let refused = |port| Some((port, reserved.refused.get(&port_name(port))?));
        if holds_ports(node, service, exposed) {
            addresses.push((node.meta.name.as_str(), address));
        } else if let Some((port, why)) = service.spec.ports.iter().find_map(refused) {
            refusal = Some(format!("{} port {} of {address}: {why}", port.protocol, port.port));
        } else if published.into_iter().flatten().any(|point| point["ip"] == address.to_string()) {
            // It serves, and is about to answer for a new port.
            return Err(ErrorKind::WouldBlock.into());
        } else {
            is_waiting = true;
        }
        if addresses.len() == ADDRESSES_MAX {
            break;
        }
    }
    match refusal {
        _ if !addresses.is_empty() => Ok(addresses),
        // An address that a program has taken is withdrawn without waiting for the other nodes.
        Some(why) if !is_waiting || published.is_some() => {
            Err(io::Error::new(ErrorKind::AddrInUse, why))
        }
        _ => Err(ErrorKind::WouldBlock.into()),
    }
}

fn holds_ports(node: &Node, service: &Service, exposed: &ExposedNodes) -> bool {
    let reserved = exposed.reserved_ports(node);
    service.spec.ports.iter().all(|port| reserved.load_balancers.contains(&port_name(port)))
}

/// The address on the internet that leads to a node's `own`.
fn on_internet(node: &Node, own: IpAddr) -> Option<IpAddr> {
    exposure::internet_addresses_of(node)?.get(own.family())
}

/// Gives each node its address on the internet. In a family in which one of those `serves`, the nodes
/// without any are left out: their addresses would get into public DNS records.
fn prefer_public(nodes: &mut Vec<(&Arc<Node>, IpAddr)>, serves: impl Fn(&Node) -> bool) {
    let is_open = |(node, own): &&(&Arc<Node>, IpAddr)| {
        exposure::is_ready(node) && on_internet(node, *own).is_some() && serves(node)
    };
    let families: BTreeSet<_> = nodes.iter().filter(is_open).map(|(_, own)| own.family()).collect();
    nodes.retain_mut(|(node, address)| {
        let public = on_internet(node, *address);
        *address = public.unwrap_or(*address);
        public.is_some() || !families.contains(&address.family())
    });
}

impl Provider for Local {
    fn instance<'a>(&'a self, node: &'a Node) -> Call<'a, Option<Instance>> {
        // A Node without an address has no machine behind it, or not yet.
        let is_machine = exposure::address_of(node).is_some() && is_ours(node);
        let instance = (node.meta.name == self.node || is_machine).then(|| Instance {
            provider_id: format!("{PROVIDER}://{}", node.meta.name),
            labels: vec![(INSTANCE_TYPE, PROVIDER.to_owned())],
        });
        Box::pin(ready(Ok(instance)))
    }

    fn ensure_load_balancer<'a>(
        &'a self,
        service: &'a Service,
        nodes: &'a [Arc<Node>],
    ) -> Call<'a, Vec<IpAddr>> {
        Box::pin(ready(self.state.lock().ensure(service, nodes)))
    }

    fn update_node(&self, name: &str, node: Option<&Arc<Node>>) -> Option<Vec<Key>> {
        let State { owners, balancers, nodes } = &mut *self.state.lock();
        let ports = nodes.update(name, node);
        let is_public = node.is_some_and(|node| exposure::internet_addresses_of(node).is_some());
        let reaches = |key: &&Key| {
            let LoadBalancer { last_node, has_private, .. } = &balancers[*key];
            last_node.as_deref().is_none_or(|last| name <= last) || (is_public && *has_private)
        };
        Some(ports.iter().filter_map(|port| owners.get(port)).filter(reaches).cloned().collect())
    }

    fn candidate_nodes(&self, service: &Service) -> Option<Vec<Arc<Node>>> {
        Some(self.state.lock().nodes.candidates(service))
    }

    fn checks_health(&self) -> bool {
        false
    }

    fn gives_way(&self) -> bool {
        true
    }

    fn begin_term(&self) {
        *self.state.lock() = State::default();
    }

    fn delete_load_balancer<'a>(&'a self, service: &'a Key) -> Call<'a, ()> {
        self.state.lock().release(service);
        Box::pin(ready(Ok(())))
    }

    fn has_routes(&self) -> bool {
        self.has_routes
    }

    fn routes(&self) -> Call<'_, Vec<Cidr>> {
        Box::pin(async {
            Ok(self.ip_routes().await?.into_iter().filter_map(IpRange::to_ipv4).collect())
        })
    }

    fn ensure_route<'a>(&'a self, node: &'a str, pods: Cidr, via: Ipv4Addr) -> Call<'a, bool> {
        self.ensure_ip_route(node, pods.into(), via.into())
    }

    fn delete_route(&self, pods: Cidr) -> Call<'_, ()> {
        self.delete_ip_route(pods.into())
    }

    fn ip_routes(&self) -> Call<'_, Vec<IpRange>> {
        Box::pin(async {
            let all = pod_network::list_routes().await.map_err(io::Error::other)?;
            Ok(all
                .iter()
                .filter(|route| self.is_node_route(route))
                .map(|route| route.range)
                .collect())
        })
    }

    fn ensure_ip_route<'a>(&'a self, node: &'a str, pods: IpRange, via: IpAddr) -> Call<'a, bool> {
        Box::pin(async move {
            if node == self.node || via == self.address {
                return Ok(false);
            }
            pod_network::route_via(pods, via, self.metric).await.map_err(io::Error::other)?;
            Ok(true)
        })
    }

    fn delete_ip_route(&self, pods: IpRange) -> Call<'_, ()> {
        Box::pin(async move {
            pod_network::remove_route_via(pods, self.metric).await.map_err(io::Error::other)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(last: u8, ready: &str, reserved: &Value) -> Arc<Node> {
        let annotations = json!({"orchestrator.local/reserved-ports": reserved.to_string()});
        let node = json!({"metadata": {"annotations": annotations}, "status": {
            "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{last}")}],
            "conditions": [{"type": "Ready", "status": ready}],
        }});
        Arc::new(serde_json::from_value(node).expect("a node"))
    }

    #[test]
    fn a_service_gets_the_addresses_of_its_families() {
        let holds = json!({"loadBalancers": ["TCP/80"]});
        let mut dual = Node::clone(&node(1, "True", &holds));
        dual.status.addresses.push(json!({"type": "InternalIP", "address": "fd00::1"}));
        let nodes = [Arc::new(dual), node(2, "True", &holds)];
        let outcome = |families: &[&str], nodes: &[_]| {
            let spec = json!({"ipFamilies": families, "ports": [{"protocol": "TCP", "port": 80}]});
            let service = serde_json::from_value(json!({"metadata": {}, "spec": spec}));
            match State::default().ensure(&service.expect("a Service"), nodes) {
                Ok(addresses) => format!("{addresses:?}"),
                Err(error) => error.to_string(),
            }
        };

        assert_eq!(outcome(&["IPv4"], &nodes), "[192.0.2.1, 192.0.2.2]");
        assert_eq!(outcome(&["IPv6", "IPv4"], &nodes), "[fd00::1, 192.0.2.1, 192.0.2.2]");
        assert_eq!(outcome(&["IPv6"], &nodes[1..]), "no available node has an IPv6 address");
    }

    #[test]
    fn private_addresses_are_published_only_if_there_is_no_public_one() {
        let translated = |own: &str, external: &str, is_public: bool, reserved: Value| {
            let mut node = Node::clone(&node(0, "True", &reserved));
            node.status.addresses = vec![
                json!({"type": "InternalIP", "address": own}),
                json!({"type": "ExternalIP", "address": external}),
            ];
            if is_public {
                node.meta.annotations.insert(exposure::PUBLIC_IP.into(), external.into());
            }
            Arc::new(node)
        };
        let holds = || json!({"loadBalancers": ["TCP/80"]});
        let home = || translated("192.168.1.10", "198.51.100.20", false, holds());
        let rented = |reserved| translated("10.0.0.5", "198.51.100.10", true, reserved);
        let outcome = |requested: &str, nodes: &[_]| {
            let spec =
                json!({"loadBalancerIP": requested, "ports": [{"protocol": "TCP", "port": 80}]});
            let service = serde_json::from_value(json!({"metadata": {}, "spec": spec}));
            let addresses = State::default().ensure(&service.expect("a Service"), nodes);
            format!("{:?}", addresses.unwrap_or_default())
        };

        let all = [home(), rented(holds()), node(1, "True", &holds())];
        assert_eq!(outcome("", &all), "[198.51.100.10, 192.0.2.1]");
        assert_eq!(outcome("", &all[..1]), "[192.168.1.10]");
        let taken = rented(json!({"refused": {"TCP/80": "in use"}}));
        assert_eq!(outcome("", &[home(), taken]), "[192.168.1.10]");
        for requested in ["192.168.1.10", "10.0.0.5", "198.51.100.10"] {
            assert_eq!(outcome(requested, &all), format!("[{requested}]"));
        }
        assert_eq!(outcome("198.51.100.20", &all), "[]", "a home's router lets nothing in");
    }

    #[test]
    fn only_ready_nodes_that_hold_the_ports_are_published() {
        let service = json!({"metadata": {}, "spec": {"ports": [{"protocol": "TCP", "port": 80}]}});
        let mut service: Service = serde_json::from_value(service).expect("a Service");
        let holds = json!({"loadBalancers": ["TCP/80"]});
        let nodes = [
            node(1, "True", &holds),
            node(2, "Unknown", &holds),
            node(3, "True", &json!({})),
            node(4, "True", &json!({"refused": {"TCP/80": "in use"}})),
        ];
        let outcome = |service: &Service, nodes: &[_]| {
            State::default().ensure(service, nodes).map_err(|error| error.kind())
        };
        assert_eq!(outcome(&service, &nodes), Ok(vec![IpAddr::from([192, 0, 2, 1])]));
        assert_eq!(outcome(&service, &nodes[1..]), Err(ErrorKind::WouldBlock));
        assert_eq!(outcome(&service, &nodes[3..]), Err(ErrorKind::AddrInUse));
        let mut foreign = Node::clone(&nodes[2]);
        foreign.spec.provider_id = "other://n".to_owned();
        let foreign = [Arc::new(foreign)];
        assert_eq!(outcome(&service, &foreign), Err(ErrorKind::AddrNotAvailable));
        service.status.load_balancer = json!({"ingress": [{"ip": "192.0.2.3"}]});
        assert_eq!(outcome(&service, &nodes), Err(ErrorKind::WouldBlock), "it keeps its address");
        service.spec.load_balancer_ip = "192.0.2.9".to_owned();
        assert_eq!(outcome(&service, &nodes), Err(ErrorKind::AddrNotAvailable));
    }
}
