//! ReplicaSets, Deployments and their like as their controllers see them.
//!
//! The pod template stays JSON: controllers copy it whole and compare it whole, and only the
//! kubelet reads what is inside.

use jiff::Timestamp;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::{Meta, View, or_default, time};
use api::LabelSelector;

/// A condition of any kind of object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The condition's `type`.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// `True`, `False` or `Unknown`.
    #[serde(default)]
    pub status: String,
    /// The reason, in one CamelCase word.
    #[serde(default, deserialize_with = "or_default")]
    pub reason: String,
    /// The reason, as a sentence.
    #[serde(default, deserialize_with = "or_default")]
    pub message: String,
    /// When `status` last changed.
    #[serde(rename = "lastTransitionTime", default, deserialize_with = "time")]
    pub transition: Option<Timestamp>,
    /// When the condition last changed, or a node last reported it; only some kinds have this.
    #[serde(rename = "lastUpdateTime", alias = "lastHeartbeatTime")]
    #[serde(default, deserialize_with = "time")]
    pub update: Option<Timestamp>,
}

impl Condition {
    /// Whether the condition's status is `True`.
    pub fn is_true(&self) -> bool {
        self.status == "True"
    }
}

/// A ReplicaSet.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ReplicaSet {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default)]
    pub spec: ReplicaSetSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: ReplicaSetStatus,
}

/// The spec of a ReplicaSet.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaSetSpec {
    /// The desired number of pods.
    pub replicas: i64,
    /// A pod counts as available when it has been ready for so long.
    #[serde(deserialize_with = "or_default")]
    pub min_ready_seconds: i64,
    /// Selects the ReplicaSet's pods.
    pub selector: LabelSelector,
    /// The pod template.
    pub template: Value,
}

impl Default for ReplicaSetSpec {
    fn default() -> Self {
        Self {
            replicas: 1,
            min_ready_seconds: 0,
            selector: LabelSelector::default(),
            template: Value::Null,
        }
    }
}

/// The status of a ReplicaSet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaSetStatus {
    /// Pods.
    #[serde(deserialize_with = "or_default")]
    pub replicas: i64,
    /// Pods with all labels of the template.
    #[serde(deserialize_with = "or_default")]
    pub fully_labeled_replicas: i64,
    /// Ready pods.
    #[serde(deserialize_with = "or_default")]
    pub ready_replicas: i64,
    /// Pods ready for long enough.
    #[serde(deserialize_with = "or_default")]
    pub available_replicas: i64,
    /// Terminating pods.
    #[serde(deserialize_with = "or_default")]
    pub terminating_replicas: i64,
    /// The generation this status is about.
    #[serde(deserialize_with = "or_default")]
    pub observed_generation: i64,
    /// Conditions.
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
}

/// A ReplicationController: a ReplicaSet whose selector is a map of labels.
#[derive(Debug, Clone, Default)]
pub struct ReplicationController(pub ReplicaSet);

impl<'de> Deserialize<'de> for ReplicationController {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Value::deserialize(deserializer)?;
        if let Some(selector) = value.pointer_mut("/spec/selector") {
            *selector = json!({"matchLabels": selector.take()});
        }
        ReplicaSet::deserialize(value).map(Self).map_err(D::Error::custom)
    }
}

impl View for ReplicationController {
    fn meta(&self) -> &Meta {
        &self.0.meta
    }

    fn meta_mut(&mut self) -> &mut Meta {
        &mut self.0.meta
    }
}

/// A Deployment.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Deployment {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default)]
    pub spec: DeploymentSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: DeploymentStatus,
}

/// The spec of a Deployment.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeploymentSpec {
    /// The desired number of pods.
    pub replicas: i64,
    /// How long a pod must be ready before it counts as available.
    #[serde(deserialize_with = "or_default")]
    pub min_ready_seconds: i64,
    /// Selects the Deployment's pods and ReplicaSets.
    pub selector: LabelSelector,
    /// The pod template.
    pub template: Value,
    /// How pods are replaced.
    #[serde(deserialize_with = "or_default")]
    pub strategy: Strategy,
    /// Old ReplicaSets to keep for a rollback.
    pub revision_history_limit: Option<usize>,
    /// No roll-out while set.
    #[serde(deserialize_with = "or_default")]
    pub paused: bool,
    /// After so many seconds without progress it is said to have failed.
    pub progress_deadline_seconds: Option<i64>,
}

impl Default for DeploymentSpec {
    fn default() -> Self {
        Self {
            replicas: 1,
            min_ready_seconds: 0,
            selector: LabelSelector::default(),
            template: Value::Null,
            strategy: Strategy::default(),
            revision_history_limit: None,
            paused: false,
            progress_deadline_seconds: None,
        }
    }
}

/// How pods are replaced by those of a new template.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Strategy {
    /// `RollingUpdate`, or `Recreate` for Deployments and `OnDelete` for the others.
    #[serde(rename = "type", deserialize_with = "or_default")]
    pub kind: String,
    /// Bounds of a rolling update.
    #[serde(deserialize_with = "or_default")]
    pub rolling_update: RollingUpdate,
}

/// Bounds of a rolling update. The default of an absent bound depends on the kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RollingUpdate {
    /// Pods above the desired number.
    pub max_surge: Option<IntOrPercent>,
    /// Pods below the desired number.
    pub max_unavailable: Option<IntOrPercent>,
    /// Pods of a StatefulSet with a smaller ordinal keep the old template.
    pub partition: Option<i64>,
}

/// An `IntOrString` that is a number or a percentage.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum IntOrPercent {
    /// So many.
    Count(i64),
    /// `25%`.
    Percent(String),
}

impl IntOrPercent {
    /// The absolute number, with a percentage taken of `whole`.
    pub fn of(&self, whole: i64, round_up: bool) -> i64 {
        match self {
            Self::Count(count) => (*count).max(0),
            Self::Percent(text) => {
                let percent: i64 = text.trim_end_matches('%').parse().unwrap_or(0).max(0);
                let hundredths = percent.saturating_mul(whole.max(0));
                if round_up { hundredths.saturating_add(99) / 100 } else { hundredths / 100 }
            }
        }
    }
}

/// The status of a Deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeploymentStatus {
    /// Pods.
    #[serde(deserialize_with = "or_default")]
    pub replicas: i64,
    /// Pods of the newest template.
    #[serde(deserialize_with = "or_default")]
    pub updated_replicas: i64,
    /// Ready pods.
    #[serde(deserialize_with = "or_default")]
    pub ready_replicas: i64,
    /// Pods ready for long enough.
    #[serde(deserialize_with = "or_default")]
    pub available_replicas: i64,
    /// Pods missing.
    #[serde(deserialize_with = "or_default")]
    pub unavailable_replicas: i64,
    /// Terminating pods.
    #[serde(deserialize_with = "or_default")]
    pub terminating_replicas: i64,
    /// The generation this status is about.
    #[serde(deserialize_with = "or_default")]
    pub observed_generation: i64,
    /// Raised when two templates hash to one name.
    pub collision_count: Option<i64>,
    /// Conditions.
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
}

view!(ReplicaSet, Deployment);
