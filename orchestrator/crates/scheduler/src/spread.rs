//! Topology spread constraints: counts the matching pods in each domain. *Pure.*

use std::collections::BTreeMap;

use super::affinity::selects;
use super::decide::{Reason, untolerated};
use super::snapshot::Snapshot;
use api::selector::LabelSelector;
use client::view::{Node, Pod, TopologySpreadConstraint};

/// The `maxSkew` of upstream's default constraints.
const NODE_SKEW: i64 = 3;
const ZONE_SKEW: i64 = 5;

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
            // With and without the nominated pods, which must not raise the minimum.
            let (mut counts, mut certain) = (BTreeMap::<&str, i64>::new(), BTreeMap::new());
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
                    let domain = traits.labels[&term.topology_key].as_str();
                    let (all, sure) =
                        (counts.entry(domain).or_default(), certain.entry(domain).or_insert(0));
                    for other in staying.filter(|other| selects(snapshot, term, pod, other)) {
                        *all += 1;
                        *sure += i64::from(!snapshot.is_nominated(other));
                    }
                }
            }
            let least = certain.values().min().filter(|_| counts.len() >= constraint.min_domains);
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
    pub(super) fn spread_count(&self, labels: &BTreeMap<String, String>) -> Option<i64> {
        let part = |one: &ConstraintCounts<'_>| {
            Some(weighted(one.count(labels)?, one.counts.len(), one.constraint.max_skew))
        };
        self.0.iter().map(part).sum::<Option<f64>>().map(round)
    }
}

impl ConstraintCounts<'_> {
    fn count(&self, labels: &BTreeMap<String, String>) -> Option<i64> {
        let domain = labels.get(&self.constraint.term.topology_key)?;
        Some(self.counts.get(domain.as_str()).copied().unwrap_or(0))
    }
}

/// For a pod without constraints: the pods of its owner spread over nodes and zones.
pub(super) struct DefaultSpread<'a> {
    snapshot: &'a Snapshot,
    owner: &'a str,
    /// How many nodes are feasible.
    nodes: usize,
    /// The owner's pods in each zone that has a feasible node. Nodes without a zone share one.
    zones: BTreeMap<Option<&'a str>, i64>,
}

impl<'a> DefaultSpread<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, pod: &'a Pod, feasible: &[usize]) -> Option<Self> {
        let owner = &pod.meta.controller().filter(|_| pod.spread.is_empty())?.uid;
        let mut zones: BTreeMap<_, _> =
            feasible.iter().map(|slot| (zone(snapshot, *slot), 0)).collect();
        for slot in snapshot.nodes() {
            if let Some(count) = snapshot.owners[slot].get(owner)
                && let Some(sum) = zones.get_mut(&zone(snapshot, slot))
                && pod.selects_node(&snapshot.names[slot], &snapshot.traits[slot].labels)
            {
                *sum += count;
            }
        }
        Some(Self { snapshot, owner, nodes: feasible.len(), zones })
    }

    /// The weighted count of the owner's pods on a feasible node and in its zone.
    pub(super) fn spread_count(&self, slot: usize) -> i64 {
        let here = self.snapshot.owners[slot].get(self.owner).copied().unwrap_or(0);
        let zone = zone(self.snapshot, slot);
        let around = zone.map_or(0.0, |_| weighted(self.zones[&zone], self.zones.len(), ZONE_SKEW));
        round(weighted(here, self.nodes, NODE_SKEW) + around)
    }
}

fn zone(snapshot: &Snapshot, slot: usize) -> Option<&str> {
    snapshot.traits[slot].labels.get(Node::ZONE_LABEL).map(String::as_str)
}

fn weighted(pods: i64, domains: usize, max_skew: i64) -> f64 {
    pods as f64 * ((domains + 2) as f64).ln() + (max_skew - 1) as f64
}

#[expect(clippy::cast_possible_truncation, reason = "a few times a number of pods")]
fn round(count: f64) -> i64 {
    count.round() as i64
}
