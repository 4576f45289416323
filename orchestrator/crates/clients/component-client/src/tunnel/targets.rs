//! The addresses to which a node connects for a master. *Pure.*
//!
//! Whoever may write an EndpointSlice or use a `proxy` subresource chooses the address. That must
//! not open the node's own services or its network to them.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use object_model::validate::error::list;
use object_model::{HasFamily as _, IpRange, IpRanges};

/// The addresses that a node lets masters reach.
#[derive(Debug, Clone)]
pub struct Targets {
    /// The node's name, by which its pods outside `pods` are looked up.
    pub node: String,
    /// The node's kubelet, at the address and port that the Node reports.
    pub kubelet: SocketAddr,
    /// The node's pod CIDRs.
    pub pods: IpRanges,
}

impl Targets {
    /// Whether an address is the kubelet's, or one that only a pod can have.
    pub(super) fn contains(&self, target: SocketAddr) -> bool {
        // The first address of a range is the node's own, on the bridge.
        let ip = target.ip();
        let is_of_pod =
            |range: IpRange| range.nth(1).is_some_and(|node| node < ip) && ip < range.last();
        target == self.kubelet || self.pods.get(ip.family()).is_some_and(is_of_pod)
    }

    /// The API path that lists the node's pods that may have this address. It finds the pods outside
    /// the pod CIDRs: those with `hostNetwork`, and those whose address is from a CNI plugin's range.
    pub(super) fn pods_at(&self, ip: IpAddr) -> String {
        let of_node = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", self.node);
        match self.pods.secondary() {
            // No field selector matches a pod's second address.
            Some(range) if range.family() == ip.family() => of_node,
            _ => format!("{of_node},status.podIP%3D{ip}"),
        }
    }
}

/// Whether the address is one of the pod's.
pub(super) fn has_address(pod: &Value, ip: IpAddr) -> bool {
    let listed = list(&pod["status"]["podIPs"]).iter().map(|entry| &entry["ip"]);
    let mut all = listed.chain([&pod["status"]["podIP"]]).filter_map(Value::as_str);
    all.any(|address| address.parse() == Ok(ip))
}

/// Whether a port at a pod's address belongs to the pod. With `hostNetwork` only the ports that it
/// declares do: any other may be a service of the machine.
pub(super) fn has_port(pod: &Value, port: u16) -> bool {
    if matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) {
        return false;
    }
    if pod["spec"]["hostNetwork"] != true {
        return true;
    }

    let containers = ["containers", "initContainers"].map(|which| list(&pod["spec"][which]));
    let mut declared =
        containers.into_iter().flatten().flat_map(|container| list(&container["ports"]));
    declared.any(|entry| entry["containerPort"] == port && entry["protocol"] == "TCP")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_kubelet_and_the_addresses_of_pods_are_contained() {
        let targets = Targets {
            node: "n".into(),
            kubelet: "192.0.2.1:10250".parse().expect("an address"),
            pods: "10.244.3.0/24,fd00:3::/64".parse().expect("a range"),
        };
        let contains = |target: &str| targets.contains(target.parse().expect("an address"));
        for own in ["192.0.2.1:10250", "10.244.3.2:80", "10.244.3.254:1", "[fd00:3::2]:80"] {
            assert!(contains(own), "{own}");
        }
        for other in ["192.0.2.1:22", "192.0.2.2:10250", "10.244.3.1:53", "10.244.4.2:80"] {
            assert!(!contains(other), "{other}");
        }
        for other in ["[fd00:3::1]:53", "[fd00:4::2]:80", "[::1]:22", "[::ffff:10.244.3.1]:53"] {
            assert!(!contains(other), "{other}");
        }
    }

    #[test]
    fn a_pod_in_the_nodes_network_has_only_the_ports_that_it_declares() {
        let ports = json!([
            {"containerPort": 80, "protocol": "TCP"},
            {"containerPort": 53, "protocol": "UDP"},
        ]);
        let reached = |host_network: bool, phase: &str| {
            let spec = json!({"hostNetwork": host_network, "containers": [{"ports": ports}]});
            [80, 53, 22]
                .map(|port| has_port(&json!({"spec": spec, "status": {"phase": phase}}), port))
        };
        assert_eq!(reached(true, "Running"), [true, false, false]);
        assert_eq!(reached(false, "Running"), [true; 3]);
        assert_eq!(reached(true, "Succeeded"), [false; 3]);
    }
}
