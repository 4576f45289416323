//! StatefulSets and DaemonSets as their controllers see them, and the templates they have had.

use serde::Deserialize;
use serde_json::Value;

use super::workload::{Condition, Strategy};
use super::{Meta, View, or_default};
use api::LabelSelector;

/// A StatefulSet.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct StatefulSet {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default)]
    pub spec: StatefulSetSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: StatefulSetStatus,
}

/// The spec of a StatefulSet.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StatefulSetSpec {
    /// The desired number of pods.
    pub replicas: i64,
    /// A pod counts as available when it has been ready for so long.
    #[serde(deserialize_with = "or_default")]
    pub min_ready_seconds: i64,
    /// Selects the StatefulSet's pods.
    pub selector: LabelSelector,
    /// The pod template.
    pub template: Value,
    /// The headless Service under which its pods have names.
    #[serde(deserialize_with = "or_default")]
    pub service_name: String,
    /// `Parallel` when pods need not wait for each other.
    #[serde(deserialize_with = "or_default")]
    pub pod_management_policy: String,
    /// How pods are replaced.
    #[serde(deserialize_with = "or_default")]
    pub update_strategy: Strategy,
    /// The ordinal of the first pod.
    #[serde(deserialize_with = "or_default")]
    pub ordinals: Ordinals,
    /// Templates of the claims that each pod gets.
    #[serde(deserialize_with = "or_default")]
    pub volume_claim_templates: Vec<Value>,
    /// Whether those claims are deleted with their pods.
    #[serde(deserialize_with = "or_default")]
    pub persistent_volume_claim_retention_policy: ClaimRetentionPolicy,
    /// Templates to keep beside those in use; all if negative.
    pub revision_history_limit: i64,
}

/// What happens to the claims of removed pods: `Retain` or `Delete`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimRetentionPolicy {
    /// When the StatefulSet is deleted.
    pub when_deleted: String,
    /// When the StatefulSet is scaled down.
    pub when_scaled: String,
}

/// Where the pods of a StatefulSet are counted from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Ordinals {
    /// The first.
    pub start: i64,
}

impl Default for StatefulSetSpec {
    fn default() -> Self {
        Self {
            replicas: 1,
            min_ready_seconds: 0,
            selector: LabelSelector::default(),
            template: Value::Null,
            service_name: String::new(),
            pod_management_policy: String::new(),
            update_strategy: Strategy::default(),
            ordinals: Ordinals::default(),
            volume_claim_templates: Vec::new(),
            persistent_volume_claim_retention_policy: ClaimRetentionPolicy::default(),
            revision_history_limit: 10,
        }
    }
}

/// The status of a StatefulSet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StatefulSetStatus {
    /// Pods.
    #[serde(deserialize_with = "or_default")]
    pub replicas: i64,
    /// Ready pods.
    #[serde(deserialize_with = "or_default")]
    pub ready_replicas: i64,
    /// Pods ready for long enough.
    #[serde(deserialize_with = "or_default")]
    pub available_replicas: i64,
    /// Pods of the template that all had before the update.
    #[serde(deserialize_with = "or_default")]
    pub current_replicas: i64,
    /// Pods of the newest template.
    #[serde(deserialize_with = "or_default")]
    pub updated_replicas: i64,
    /// The template that all had before the update.
    #[serde(deserialize_with = "or_default")]
    pub current_revision: String,
    /// The newest template.
    #[serde(deserialize_with = "or_default")]
    pub update_revision: String,
    /// The generation this status is about.
    #[serde(deserialize_with = "or_default")]
    pub observed_generation: i64,
    /// Raised when two templates hash to one name.
    pub collision_count: Option<i64>,
    /// Conditions.
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
}

/// A DaemonSet.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct DaemonSet {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default)]
    pub spec: DaemonSetSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: DaemonSetStatus,
}

/// The spec of a DaemonSet.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DaemonSetSpec {
    /// A pod counts as available when it has been ready for so long.
    #[serde(deserialize_with = "or_default")]
    pub min_ready_seconds: i64,
    /// Selects the DaemonSet's pods.
    pub selector: LabelSelector,
    /// The pod template.
    pub template: Value,
    /// How pods are replaced.
    #[serde(deserialize_with = "or_default")]
    pub update_strategy: Strategy,
    /// Templates to keep beside those in use.
    pub revision_history_limit: i64,
}

impl Default for DaemonSetSpec {
    fn default() -> Self {
        Self {
            min_ready_seconds: 0,
            selector: LabelSelector::default(),
            template: Value::Null,
            update_strategy: Strategy::default(),
            revision_history_limit: 10,
        }
    }
}

/// The status of a DaemonSet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DaemonSetStatus {
    /// Nodes that should run a pod.
    #[serde(deserialize_with = "or_default")]
    pub desired_number_scheduled: i64,
    /// Nodes that should run a pod and have one.
    #[serde(deserialize_with = "or_default")]
    pub current_number_scheduled: i64,
    /// Nodes that have a pod and should not.
    #[serde(deserialize_with = "or_default")]
    pub number_misscheduled: i64,
    /// Nodes whose pod is ready.
    #[serde(deserialize_with = "or_default")]
    pub number_ready: i64,
    /// Nodes whose pod has been ready for long enough.
    #[serde(deserialize_with = "or_default")]
    pub number_available: i64,
    /// Nodes without such a pod.
    #[serde(deserialize_with = "or_default")]
    pub number_unavailable: i64,
    /// Nodes whose pod is of the newest template.
    #[serde(deserialize_with = "or_default")]
    pub updated_number_scheduled: i64,
    /// The generation this status is about.
    #[serde(deserialize_with = "or_default")]
    pub observed_generation: i64,
    /// Raised when two templates hash to one name.
    pub collision_count: Option<i64>,
}

/// A template that a StatefulSet or DaemonSet has had.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ControllerRevision {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The patch that brings the template back.
    #[serde(default)]
    pub data: Value,
    /// The latest has the highest.
    #[serde(default)]
    pub revision: i64,
}

view!(StatefulSet, DaemonSet, ControllerRevision);
