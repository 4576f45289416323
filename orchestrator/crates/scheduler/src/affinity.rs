//! Affinity and anti-affinity between pods. *Pure.*
//!
//! A *domain* is all nodes with one value of one label. One pass over the placed pods finds the
//! domains that the new pod needs, must avoid or prefers; each node is then a few lookups. A pod
//! without terms of its own passes only over the pods that have some.

use std::collections::{BTreeMap, BTreeSet};

use super::decide::Reason;
use super::snapshot::Snapshot;
use client::view::{Pod, PodAffinityTerm};

/// The score that a domain gains when a pod in it has a required affinity to the incoming pod.
const REQUIRED_WEIGHT: i64 = 1;

type Labels = BTreeMap<String, String>;
/// A topology key and its value.
type Domain<'a> = (&'a str, &'a str);

/// The topology domains that attract or repel an incoming pod.
#[derive(Default)]
pub(super) struct InterPodAffinity<'a> {
    required: &'a [PodAffinityTerm],
    /// The pod satisfies its own terms, so it may be the first of its group.
    selects_itself: bool,
    attracting: BTreeSet<Domain<'a>>,
    avoided: BTreeSet<Domain<'a>>,
    repelling: BTreeSet<Domain<'a>>,
    scores: BTreeMap<Domain<'a>, i64>,
}

impl<'a> InterPodAffinity<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, pod: &'a Pod) -> Self {
        let required = &pod.affinity.pod_affinity.required[..];
        let attracts = |other| required.iter().all(|term| selects(snapshot, term, pod, other));
        let mut this = Self { required, selects_itself: attracts(pod), ..Self::default() };
        let others: &mut dyn Iterator<Item = _> = match pod.affinity.is_about_pods() {
            true => &mut snapshot.placed(),
            false => &mut snapshot.placed_with_affinity(),
        };
        for (slot, other) in others.filter(|(slot, _)| snapshot.alive[*slot]) {
            let labels = &snapshot.traits[slot].labels;
            let hit = |term: &'a PodAffinityTerm, owner, target| {
                domain(term, labels).filter(|_| selects(snapshot, term, owner, target))
            };
            for (owner, target, forbidden) in
                [(pod, other, &mut this.avoided), (other, pod, &mut this.repelling)]
            {
                let anti = owner.affinity.pod_anti_affinity.required.iter();
                forbidden.extend(anti.filter_map(|term| hit(term, owner, target)));
            }
            if snapshot.is_nominated(other) {
                continue;
            }
            if attracts(other) {
                this.attracting.extend(required.iter().filter_map(|term| domain(term, labels)));
            }
            let needs =
                other.affinity.pod_affinity.required.iter().map(|term| (term, REQUIRED_WEIGHT));
            let theirs = preferences(other)
                .chain(needs)
                .map(|(term, weight)| (hit(term, other, pod), weight));
            let own = preferences(pod).map(|(term, weight)| (hit(term, pod, other), weight));
            for (domain, weight) in own.chain(theirs) {
                if let Some(domain) = domain {
                    *this.scores.entry(domain).or_default() += weight;
                }
            }
        }
        this
    }

    /// Why the pod may not go to a node with these labels.
    pub(super) fn filter(&self, labels: &Labels) -> Option<Reason> {
        let first = self.selects_itself && self.attracting.is_empty();
        let near =
            |term| domain(term, labels).is_some_and(|one| first || self.attracting.contains(&one));
        let within = |set: &BTreeSet<Domain<'_>>| {
            !set.is_empty() && domains(labels).any(|one| set.contains(&one))
        };
        if !self.required.iter().all(near) {
            Some(Reason::PodAffinity)
        } else if within(&self.avoided) {
            Some(Reason::PodAntiAffinity)
        } else {
            within(&self.repelling).then_some(Reason::ExistingAntiAffinity)
        }
    }

    /// A node's score: the weights of the matching affinity terms minus those of anti-affinity
    /// terms.
    pub(super) fn score(&self, labels: &Labels) -> i64 {
        if self.scores.is_empty() {
            return 0;
        }
        domains(labels).filter_map(|domain| self.scores.get(&domain).copied()).sum()
    }
}

/// Whether a term of `owner` selects `target`.
pub(super) fn selects(
    snapshot: &Snapshot,
    term: &PodAffinityTerm,
    owner: &Pod,
    target: &Pod,
) -> bool {
    let (owner, target) = (&owner.meta, &target.meta);
    let in_scope = term.namespaces.contains(&target.namespace)
        || match &term.namespace_selector {
            Some(selector) => selector
                .matches_map(snapshot.namespaces.get(&target.namespace).unwrap_or(&Labels::new())),
            None => term.namespaces.is_empty() && owner.namespace == target.namespace,
        };
    let shared =
        |key: &String| owner.labels.get(key).map(|own| target.labels.get(key) == Some(own));
    in_scope
        && term.label_selector.as_ref().is_some_and(|selector| selector.matches_map(&target.labels))
        && term.match_label_keys.iter().all(|key| shared(key) != Some(false))
        && term.mismatch_label_keys.iter().all(|key| shared(key) != Some(true))
}

fn preferences(pod: &Pod) -> impl Iterator<Item = (&PodAffinityTerm, i64)> {
    let sides = [(&pod.affinity.pod_affinity, 1), (&pod.affinity.pod_anti_affinity, -1)];
    sides.into_iter().flat_map(|(side, sign)| {
        side.preferred.iter().map(move |one| (&one.pod_affinity_term, sign * one.weight))
    })
}

fn domain<'a>(term: &'a PodAffinityTerm, labels: &'a Labels) -> Option<Domain<'a>> {
    Some((&term.topology_key, labels.get(&term.topology_key)?))
}

fn domains(labels: &Labels) -> impl Iterator<Item = Domain<'_>> {
    labels.iter().map(|(key, value)| (key.as_str(), value.as_str()))
}
