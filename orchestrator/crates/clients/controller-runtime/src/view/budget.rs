//! A PodDisruptionBudget.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{IntOrPercent, Meta, View, or_default};
use api::selector::LabelSelector;

/// How many of some pods may be away at once.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct PodDisruptionBudget {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default, deserialize_with = "or_default")]
    pub spec: BudgetSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: BudgetStatus,
}

/// The spec of a budget.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BudgetSpec {
    /// Pods that must stay.
    pub min_available: Option<IntOrPercent>,
    /// Or pods that may be away.
    pub max_unavailable: Option<IntOrPercent>,
    /// Selects the budget's pods; none without a selector.
    pub selector: Option<LabelSelector>,
}

/// The status of a budget.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BudgetStatus {
    /// Pods that may go now.
    pub disruptions_allowed: i64,
    /// When the eviction of each pod was granted that has not been seen to go.
    pub disrupted_pods: BTreeMap<String, String>,
}

impl PodDisruptionBudget {
    /// Whether the budget covers this pod.
    pub fn selects(&self, pod: &Meta) -> bool {
        self.meta.namespace == pod.namespace
            && self.spec.selector.as_ref().is_some_and(|selector| selector.matches_map(&pod.labels))
    }
}

view!(PodDisruptionBudget);
