//! A node as scheduler and controllers see it.

use serde::Deserialize;
use serde_json::{Value, json};

use super::workload::Condition;
use super::{Meta, Toleration, View, or_default, time};
use api::resources::ResourceList;
use api::{IpRange, IpRanges};

/// A node.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Node {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default, deserialize_with = "or_default")]
    pub spec: NodeSpec,
    /// The status that the kubelet reports.
    #[serde(default, deserialize_with = "or_default")]
    pub status: NodeStatus,
}

/// The spec of a node.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct NodeSpec {
    /// Takes no new pods.
    #[serde(default, deserialize_with = "or_default")]
    pub unschedulable: bool,
    /// Taints.
    #[serde(default, deserialize_with = "or_default")]
    pub taints: Vec<Taint>,
    /// The address range of the node's pods.
    #[serde(rename = "podCIDR", default, deserialize_with = "or_default")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs", default, deserialize_with = "or_default")]
    pod_cidrs: Vec<String>,
    /// The cloud provider's name for its machine.
    #[serde(rename = "providerID", default, deserialize_with = "or_default")]
    pub provider_id: String,
}

/// The pod ranges that a Node declares, the primary one first.
pub fn pod_cidrs(node: &Node) -> Option<IpRanges> {
    let declared = std::iter::once(&node.spec.pod_cidr).chain(&node.spec.pod_cidrs);
    IpRanges::first_of_each(declared.filter_map(|range| IpRange::lenient(range)))
}

/// The status that a node's kubelet reports.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct NodeStatus {
    /// Each has a `type` and an `address`.
    #[serde(default, deserialize_with = "or_default")]
    pub addresses: Vec<Value>,
    /// The resources that pods may use.
    #[serde(default, deserialize_with = "or_default")]
    pub allocatable: ResourceList,
    /// The machine's resources; used where `allocatable` is not reported.
    #[serde(default, deserialize_with = "or_default")]
    pub capacity: ResourceList,
    /// Conditions.
    #[serde(default, deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
    /// The container images that it has.
    #[serde(default, deserialize_with = "or_default")]
    pub images: Vec<NodeImage>,
}

/// A container image on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeImage {
    /// The image's tags and digests.
    #[serde(deserialize_with = "or_default")]
    pub names: Vec<String>,
    /// The image's size.
    pub size_bytes: i64,
}

/// A taint: it repels pods that do not tolerate it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Taint {
    /// The taint's key.
    pub key: String,
    /// The taint's value.
    #[serde(default, deserialize_with = "or_default")]
    pub value: String,
    /// The taint's effect.
    pub effect: Effect,
    /// When the taint was set.
    #[serde(default, deserialize_with = "time")]
    pub time_added: Option<jiff::Timestamp>,
}

/// The effect of a taint on pods that do not tolerate it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Effect {
    /// Pods are not scheduled to the node.
    #[default]
    NoSchedule,
    /// Rather placed elsewhere.
    PreferNoSchedule,
    /// Pods are not scheduled to the node, and running pods are evicted.
    NoExecute,
}

impl Effect {
    /// The effect's name in the API.
    pub fn text(self) -> &'static str {
        match self {
            Self::NoSchedule => "NoSchedule",
            Self::PreferNoSchedule => "PreferNoSchedule",
            Self::NoExecute => "NoExecute",
        }
    }
}

impl Taint {
    /// The taint as a node carries it, without its time.
    pub fn to_value(&self) -> Value {
        let mut value = json!({"key": self.key, "effect": self.effect.text()});
        if !self.value.is_empty() {
            value["value"] = self.value.as_str().into();
        }
        value
    }
}

impl Node {
    /// The label that names a node's zone.
    pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
    /// Marks a node of `orchestrator simulate`, which has no machine. Its value names the simulation.
    pub const SIMULATED_LABEL: &str = "orchestrator.local/simulated";

    /// The node's zone, if it has one.
    pub fn zone(&self) -> Option<&str> {
        self.meta.labels.get(Self::ZONE_LABEL).map(String::as_str).filter(|zone| !zone.is_empty())
    }

    /// A condition by its type.
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.kind == kind)
    }
}

impl Toleration {
    /// Whether the toleration tolerates `taint`.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        (self.effect.is_empty() || self.effect == taint.effect.text())
            && (self.key.is_empty() || self.key == taint.key)
            && match self.operator.as_str() {
                "Exists" => true,
                "" | "Equal" => !self.key.is_empty() && self.value == taint.value,
                _ => false,
            }
    }
}

view!(Node);
