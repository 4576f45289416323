//! The Node objects of a simulation.
//!
//! Addresses come from the reserved range 240.0.0.0/4, to which no real node makes a route, so the
//! size of the cluster's pod range does not matter. A simulation has a /8 of it, and a node a /24:
//! the first address is its own, and the others are for its pods.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::Args;
use api::kinds::NODE;
use api::object::escape;
use api::{Key, Object, time};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::view::{Node, Taint};

/// The first byte of a simulation's addresses.
pub(crate) const NETWORKS: RangeInclusive<u8> = 240..=254;
const CONDITIONS: [(&str, &str, &str); 4] = [
    ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
    ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
    ("PIDPressure", "False", "KubeletHasSufficientPID"),
    ("Ready", "True", "KubeletReady"),
];

pub(crate) fn name(prefix: &str, nth: u16) -> String {
    format!("{prefix}-{nth:05}")
}

/// What the nodes have in common. They are numbered from 1.
pub(crate) struct Template {
    pub(crate) args: Args,
    /// One of [`NETWORKS`].
    pub(crate) network: u8,
    /// Whether pods must ask for a simulated node.
    pub(crate) is_tainted: bool,
}

impl Template {
    pub(crate) fn address(&self, nth: u16) -> Ipv4Addr {
        let [high, low] = nth.to_be_bytes();
        Ipv4Addr::new(self.network, high, low, 1)
    }

    /// A Node without its status.
    pub(crate) fn node(&self, nth: u16) -> Object {
        let args = &self.args;
        let name = name(&self.args.prefix, nth);
        let mut node = Object::new(&NODE, &Key::cluster(&name));
        node.set_label(Node::SIMULATED_LABEL, &args.prefix);
        node.set_label("kubernetes.io/hostname", &name);
        node.set_label("kubernetes.io/os", "linux");
        node.set_label("kubernetes.io/arch", "amd64");
        node.set_label("node.kubernetes.io/exclude-from-external-load-balancers", "true");
        if let Some(zones) = args.zones {
            node.set_label(Node::ZONE_LABEL, &format!("zone-{}", (nth - 1) % zones + 1));
        }
        args.label.iter().for_each(|(key, value)| node.set_label(key, value));
        let mut taints = Vec::from_iter(args.taint.iter().map(Taint::to_value));
        if self.is_tainted {
            taints.push(json!({"key": Node::SIMULATED_LABEL, "effect": "NoSchedule"}));
            // Their health must not decide whether the pods of real nodes are evicted.
            node.set_label("node.kubernetes.io/exclude-disruption", "true");
        }
        let range = format!("{}/24", self.address(nth) & Ipv4Addr::new(255, 255, 255, 0));
        let id = format!("simulated://{name}");
        node.set(
            "/spec",
            json!({"podCIDR": range, "podCIDRs": [range], "providerID": id, "taints": taints}),
        );
        node
    }

    /// Sets the status of a healthy node.
    pub(crate) fn set_status(&self, node: &mut Object, nth: u16, now: Timestamp) {
        let args = &self.args;
        let pods = self.args.max_pods.to_string();
        let basic = [
            ("cpu", &*args.cpu),
            ("memory", &args.memory),
            ("pods", &pods),
            ("ephemeral-storage", "1Ti"),
        ];
        let others = args.resource.iter().map(|(name, amount)| (name.as_str(), amount.as_str()));
        for (name, amount) in basic.into_iter().chain(others) {
            node.set(&format!("/status/capacity/{}", escape(name)), amount);
            node.set(&format!("/status/allocatable/{}", escape(name)), amount);
        }
        for (kind, status, reason) in CONDITIONS {
            set_condition(
                node,
                Condition { kind, status, reason, message: "the node is simulated" },
                now,
            );
            let mut condition = node.condition(kind).cloned().unwrap_or_default();
            condition["lastHeartbeatTime"] = Value::from(time::seconds(now));
            node.set_condition(condition);
        }
        let addresses = json!([
            {"type": "InternalIP", "address": self.address(nth)},
            {"type": "Hostname", "address": node.name()},
        ]);
        node.set("/status/addresses", addresses);
        let info = json!({
            "kubeletVersion": "v1.37.0",
            "containerRuntimeVersion": concat!("simulated://", env!("CARGO_PKG_VERSION")),
            "operatingSystem": node.label("kubernetes.io/os"),
            "architecture": node.label("kubernetes.io/arch"),
        });
        node.set("/status/nodeInfo", info);
    }
}
