//! Topology spread constraints: counts the matching pods in each domain. *Pure.*

use std::collections::BTreeMap;

use super::affinity::selects;
use super::decide::{Reason, untolerated};
use super::snapshot::Snapshot;
use api::selector::LabelSelector;
use client::view::{Pod, TopologySpreadConstraint};

/// The hard constraints of a pod, or its soft ones.
pub(super) struct TopologySpread<'a>(Vec<ConstraintCounts<'a>>);

struct ConstraintCounts<'a> {
    constraint: &'a TopologySpreadConstraint,
    /// By the value of the topology key.
    counts: BTreeMap<&'a str, i64>,
    /// The most matching pods that a domain may have and still take the incoming pod.
    allowed: i64,
}

impl<'a> TopologySpread<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, pod: &'a Pod, when_unsatisfiable: &str) -> Self {
        let constraints =
            || pod.spread.iter().filter(|one| one.when_unsatisfiable == when_unsatisfiable);
        let count = |constraint: &'a TopologySpreadConstraint| {
            let term = &constraint.term;
            // Upstream counts no pod for an empty selector.
            let empty = term.label_selector.as_ref().is_some_and(LabelSelector::is_everything)
                && term.match_label_keys.is_empty();
            let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
            for slot in snapshot.nodes() {
                let traits = &snapshot.traits[slot];
                if constraints().all(|one| traits.labels.contains_key(&one.term.topology_key))
                    && (constraint.node_affinity_policy == "Ignore"
                        || pod.selects_node(&snapshot.names[slot], &traits.labels))
                    && (constraint.node_taints_policy != "Honor"
                        || untolerated(traits, pod).is_none())
                {
                    let staying = snapshot.residents[slot]
                        .values()
                        .filter(|other| !empty && !other.meta.is_deleting());
                    let selected: i64 =
                        staying.map(|other| i64::from(selects(snapshot, term, pod, other))).sum();
                    *counts.entry(&traits.labels[&term.topology_key]).or_default() += selected;
                }
            }
            let least = counts.values().min().filter(|_| counts.len() >= constraint.min_domains);
            let allowed = least.unwrap_or(&0) + constraint.max_skew
                - i64::from(selects(snapshot, term, pod, pod));
            ConstraintCounts { constraint, counts, allowed }
        };
        Self(constraints().map(count).collect())
    }

    /// Why the pod may not go to a node with these labels.
    pub(super) fn filter(&self, labels: &BTreeMap<String, String>) -> Option<Reason> {
        self.0.iter().find_map(|one| match one.count(labels) {
            None => Some(Reason::SpreadLabel),
            Some(count) => (count > one.allowed).then_some(Reason::Spread),
        })
    }

    /// The weighted count of matching pods in a node's domains; `None` if it lacks a topology key.
    /// The weight grows with the number of domains.
    #[expect(clippy::cast_possible_truncation, reason = "a few times a number of pods")]
    pub(super) fn spread_count(&self, labels: &BTreeMap<String, String>) -> Option<i64> {
        let part = |one: &ConstraintCounts<'_>| {
            let weight = ((one.counts.len() + 2) as f64).ln();
            Some(one.count(labels)? as f64 * weight + (one.constraint.max_skew - 1) as f64)
        };
        Some(self.0.iter().map(part).sum::<Option<f64>>()?.round() as i64)
    }
}

impl ConstraintCounts<'_> {
    fn count(&self, labels: &BTreeMap<String, String>) -> Option<i64> {
        let domain = labels.get(&self.constraint.term.topology_key)?;
        Some(self.counts.get(domain.as_str()).copied().unwrap_or(0))
    }
}
