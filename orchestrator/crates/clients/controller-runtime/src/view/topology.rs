//! Inter-pod affinity, anti-affinity and topology spread constraints.

use serde::Deserialize;

use super::or_default;
use api::selector::LabelSelector;

/// Affinity or anti-affinity towards other pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct PodAffinity {
    /// Terms that must all hold.
    #[serde(
        rename = "requiredDuringSchedulingIgnoredDuringExecution",
        deserialize_with = "or_default"
    )]
    pub required: Vec<PodAffinityTerm>,
    /// Terms that change a node's score.
    #[serde(
        rename = "preferredDuringSchedulingIgnoredDuringExecution",
        deserialize_with = "or_default"
    )]
    pub preferred: Vec<WeightedPodAffinityTerm>,
}

/// Selects pods, and names the node label that defines their topology domain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodAffinityTerm {
    /// Selects the other pods; none without a selector.
    pub label_selector: Option<LabelSelector>,
    /// Labels that the selected pods must share with the pod that has the term.
    pub match_label_keys: Vec<String>,
    /// Labels in which the selected pods must differ from the pod that has the term.
    pub mismatch_label_keys: Vec<String>,
    /// The namespaces to select pods in. Without names and selector, the pod's own.
    pub namespaces: Vec<String>,
    /// Further namespaces, by their labels.
    pub namespace_selector: Option<LabelSelector>,
    /// Nodes with the same value of this label are one domain.
    pub topology_key: String,
}

/// A term with a weight.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WeightedPodAffinityTerm {
    /// 1 to 100.
    pub weight: i64,
    /// The term.
    pub pod_affinity_term: PodAffinityTerm,
}

/// A topology spread constraint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopologySpreadConstraint {
    /// The pods that are counted, and the domains.
    #[serde(flatten)]
    pub term: PodAffinityTerm,
    /// How many more pods a domain may have than the emptiest.
    pub max_skew: i64,
    /// With fewer domains than this, the emptiest counts as having none.
    pub min_domains: usize,
    /// `DoNotSchedule` or `ScheduleAnyway`.
    pub when_unsatisfiable: String,
    /// With `Ignore`, nodes count that the pod does not select.
    pub node_affinity_policy: String,
    /// With `Honor`, only nodes count whose taints the pod tolerates.
    pub node_taints_policy: String,
}
