//! A node as scheduler and controllers see it.

use serde::Deserialize;
use serde_json::{Value, json};

use super::workload::Condition;
use super::{Meta, Toleration, View, or_default, time};
use api::resources::ResourceList;

/// A node.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Node {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default, deserialize_with = "or_default")]
    pub spec: NodeSpec,
    /// What it reports.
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
    /// The range of its pods.
    #[serde(rename = "podCIDR", default, deserialize_with = "or_default")]
    pub pod_cidr: String,
    /// The cloud provider's name for its machine.
    #[serde(rename = "providerID", default, deserialize_with = "or_default")]
    pub provider_id: String,
}

/// What a node reports.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct NodeStatus {
    /// Each has a `type` and an `address`.
    #[serde(default, deserialize_with = "or_default")]
    pub addresses: Vec<Value>,
    /// What pods may use.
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
    /// Its tags and digests.
    #[serde(deserialize_with = "or_default")]
    pub names: Vec<String>,
    /// Its size.
    pub size_bytes: i64,
}

/// A taint: it repels pods that do not tolerate it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Taint {
    /// Its key.
    pub key: String,
    /// Its value.
    #[serde(default, deserialize_with = "or_default")]
    pub value: String,
    /// Its effect.
    pub effect: Effect,
    /// When it was set.
    #[serde(default, deserialize_with = "time")]
    pub time_added: Option<jiff::Timestamp>,
}

/// The effect of a taint on pods that do not tolerate it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Effect {
    /// Not placed there.
    #[default]
    NoSchedule,
    /// Rather placed elsewhere.
    PreferNoSchedule,
    /// Not placed there, and evicted if there.
    NoExecute,
}

impl Effect {
    /// Its name in the API.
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

    /// Its zone, if it has one.
    pub fn zone(&self) -> Option<&str> {
        self.meta.labels.get(Self::ZONE_LABEL).map(String::as_str).filter(|zone| !zone.is_empty())
    }

    /// A condition by its type.
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.kind == kind)
    }
}

impl Toleration {
    /// Whether it tolerates `taint`.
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
