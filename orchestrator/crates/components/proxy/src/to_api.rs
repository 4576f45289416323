//! The way of the Service `kubernetes` under WireGuard. Pure.
//!
//! Its slice names the masters' private addresses, which other sites cannot reach. It has to stay
//! so, because machines find the masters by it. So a node translates the Service to the masters'
//! link addresses instead. The masters share a network, and follow the slice as it is.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::cluster_ports::is_master;
use super::plan::{Endpoint, ServicePort, Slice};
use api::{HasFamily as _, WIREGUARD_KEY};
use controller_runtime::exposure;
use controller_runtime::view::Node;

/// The name of the Service in the dirty set.
pub(super) const SERVICE: &str = "default/kubernetes";

/// Replaces the masters' addresses in a slice with their link addresses. A master that is no node
/// has none, and stays only while no other is left.
pub(super) fn lead_over_link(slice: &mut Slice, nodes: &[Arc<Node>]) {
    let over_link = |endpoint: &Endpoint| {
        let address = nodes.iter().find_map(|node| link_of_master(node, endpoint.address))?;
        Some(Endpoint { address, ..endpoint.clone() })
    };
    let linked: Vec<_> = slice.endpoints.iter().filter_map(over_link).collect();
    if !linked.is_empty() {
        slice.endpoints = linked;
    }
}

/// The link address of `node`, if that is the master at `private` and has its link. A node at
/// another site may have the same private address.
fn link_of_master(node: &Node, private: IpAddr) -> Option<IpAddr> {
    let family = private.family();
    let is_there = exposure::addresses_of(node)?.get(family) == Some(private);
    let has_link = node.meta.annotation(WIREGUARD_KEY).is_some();
    if is_master(node) && is_there && has_link {
        exposure::link_addresses(node)?.get(family)
    } else {
        None
    }
}

/// Leads from a master's link address to its API server, which listens only at `socket`.
pub(super) fn to_bound_socket(own: &Node, socket: SocketAddr) -> Option<Slice> {
    let link = exposure::link_addresses(own)?.get(socket.ip().family())?;
    Some(Slice {
        ports: vec![ServicePort::at(vec![link], socket.port())],
        endpoints: vec![Endpoint::local(socket.ip())],
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(nth: u8, address: &str, role: &str, key: &str) -> Arc<Node> {
        let node = json!({
            "metadata": {"labels": {format!("node-role.kubernetes.io/{role}"): ""},
                "annotations": {key: "key"}},
            "spec": {"podCIDR": format!("10.244.{nth}.0/24")},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        });
        Arc::new(serde_json::from_value(node).expect("a node"))
    }

    #[test]
    fn the_service_leads_to_the_masters_that_have_a_link_or_else_to_the_others() {
        let nodes = [
            node(7, "10.0.0.1", "home", WIREGUARD_KEY),
            node(1, "10.0.0.1", "control-plane", WIREGUARD_KEY),
            node(2, "10.0.0.2", "control-plane", "starting"),
        ];
        let endpoint = |address: &str| Endpoint::local(address.parse().expect("an address"));
        let endpoints = |addresses: &str| addresses.split(' ').map(endpoint).collect::<Vec<_>>();

        for (published, expected) in [
            ("10.0.0.1 10.0.0.2 10.0.0.3", "10.244.1.1"),
            ("10.0.0.2 10.0.0.3", "10.0.0.2 10.0.0.3"),
        ] {
            let mut slice = Slice { endpoints: endpoints(published), ..Slice::default() };
            lead_over_link(&mut slice, &nodes);
            assert_eq!(slice.endpoints, endpoints(expected));
        }
    }
}
