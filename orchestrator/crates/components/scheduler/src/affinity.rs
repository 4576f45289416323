//! Affinity and anti-affinity between pods. *Pure.*
//!
//! Terms work both ways. For a term of the incoming pod, a [`Counter`] has the selected pods of each
//! domain. For each distinct term of the placed pods, [`PlacedTerms`] has the pods of each domain
//! that carry it. A node is then one lookup for each term.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::counters::{Counter, NodeFilter, PodSelector, Query, Subject};
use super::decide::Reason;
use super::domains::{Count, DomainCounts, Domains};
use super::filter::Evicted;
use super::fingerprint::{Fingerprint, fingerprint, of_all};
use super::snapshot::Snapshot;
use controller_runtime::selectors::SelectorIndex;
use controller_runtime::view::{Pod, PodAffinityTerm};

/// The score that a domain gains when a pod in it has a required affinity to the incoming pod.
const REQUIRED_WEIGHT: i64 = 1;
/// Where the index has the terms that select in several namespaces.
const ANY_NAMESPACE: &str = "";

/// The distinct terms of the placed pods.
#[derive(Debug, Clone, Default)]
pub(super) struct PlacedTerms {
    terms: BTreeMap<Fingerprint, PlacedTerm>,
    index: SelectorIndex<Fingerprint>,
}

#[derive(Debug, Clone)]
struct PlacedTerm {
    id: Fingerprint,
    selector: PodSelector,
    /// `None` for a required anti-affinity.
    weight: Option<i64>,
    /// The pods that carry it, in all and by domain.
    pods: i64,
    counts: DomainCounts,
}

impl PlacedTerms {
    pub(super) fn add(
        &mut self,
        domains: &Domains,
        slot: usize,
        pod: &Pod,
        more: Count,
        generation: u64,
    ) {
        for new in terms_of(pod, generation) {
            let id = new.id;
            let term = self.terms.entry(id).or_insert(new);
            if let (0, Some(labels)) = (term.pods, &term.selector.labels) {
                let namespace = term.selector.only_namespace().unwrap_or(ANY_NAMESPACE);
                self.index.insert(id, namespace, labels.clone());
            }
            term.pods += more.all;
            term.counts.add(domains, slot, more, generation);
            if term.pods == 0 {
                self.terms.remove(&id);
                self.index.remove(&id);
            }
        }
    }

    fn selecting(&self, snapshot: &Snapshot, pod: &Pod) -> impl Iterator<Item = &PlacedTerm> {
        let mut ids = self.index.matching(&pod.meta.namespace, &pod.meta.labels);
        ids.extend(self.index.matching(ANY_NAMESPACE, &pod.meta.labels));
        ids.sort_unstable();
        ids.dedup();
        let terms = ids.into_iter().map(|id| &self.terms[&id]);
        terms.filter(move |term| term.selector.matches(snapshot, pod))
    }
}

/// All terms of a pod, with nothing counted yet.
fn terms_of(pod: &Pod, generation: u64) -> impl Iterator<Item = PlacedTerm> {
    let needs = pod.spec.affinity.pod_affinity.required.iter().map(|term| (term, REQUIRED_WEIGHT));
    let scoring = preferences(pod).chain(needs).map(|(term, weight)| (term, Some(weight)));
    let repelling = pod.spec.affinity.pod_anti_affinity.required.iter().map(|term| (term, None));
    scoring.chain(repelling).map(move |(term, weight)| {
        let selector = PodSelector::new(term, pod);
        let key = fingerprint(&term.topology_key);
        let id = fingerprint((&selector, key, weight));
        PlacedTerm { id, selector, weight, pods: 0, counts: DomainCounts::new(key, generation) }
    })
}

fn preferences(pod: &Pod) -> impl Iterator<Item = (&PodAffinityTerm, i64)> {
    let sides = [(&pod.spec.affinity.pod_affinity, 1), (&pod.spec.affinity.pod_anti_affinity, -1)];
    sides.into_iter().flat_map(|(side, sign)| {
        side.preferred.iter().map(move |term| (&term.pod_affinity_term, sign * term.weight))
    })
}

/// The topology domains that attract or repel an incoming pod.
pub(super) struct InterPodAffinity<'a> {
    snapshot: &'a Snapshot,
    /// The pod satisfies its own terms, so it may be the first of its group.
    selects_itself: bool,
    /// The pod's own terms.
    required: Vec<Arc<Counter>>,
    avoided: Vec<Arc<Counter>>,
    preferred: Vec<(Arc<Counter>, i64)>,
    /// The terms of placed pods that select it.
    repelling: Vec<&'a PlacedTerm>,
    scoring: Vec<&'a PlacedTerm>,
}

impl<'a> InterPodAffinity<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, pod: &Pod) -> Self {
        let count = |term: &PodAffinityTerm, selectors| {
            let subject = Subject::Matching(selectors);
            let key = fingerprint(&term.topology_key);
            Query { subject, key, nodes: NodeFilter::default() }.count(snapshot)
        };
        let alone = |term| count(term, vec![PodSelector::new(term, pod)]);
        // As upstream, only a pod that matches all required terms satisfies any of them.
        let required = &pod.spec.affinity.pod_affinity.required;
        let all = Vec::from_iter(required.iter().map(|term| PodSelector::new(term, pod)));
        let (repelling, scoring) =
            snapshot.terms.selecting(snapshot, pod).partition(|term| term.weight.is_none());
        Self {
            snapshot,
            selects_itself: all.iter().all(|selector| selector.matches(snapshot, pod)),
            required: required.iter().map(|term| count(term, all.clone())).collect(),
            avoided: pod.spec.affinity.pod_anti_affinity.required.iter().map(alone).collect(),
            preferred: preferences(pod).map(|(term, weight)| (alone(term), weight)).collect(),
            repelling,
            scoring,
        }
    }

    /// Why the pod may not go to a node.
    pub(super) fn filter(&self, slot: usize, evicted: &Evicted<'_>) -> Option<Reason> {
        let domains = &self.snapshot.domains;
        let mut is_near = true;
        let mut is_first = self.selects_itself;
        for counter in &self.required {
            let Some(here) = counter.counts.at(domains, slot) else {
                return Some(Reason::PodAffinity);
            };
            let has_company = here.certain > evicted.counted_by(counter.id);
            is_near &= has_company;
            is_first &= !has_company && counter.counts.occupied == usize::from(here.certain > 0);
        }
        let is_taken = |id, counts: &DomainCounts| {
            counts.at(domains, slot).is_some_and(|here| here.all > evicted.counted_by(id))
        };
        if !is_near && !is_first {
            Some(Reason::PodAffinity)
        } else if self.avoided.iter().any(|counter| is_taken(counter.id, &counter.counts)) {
            Some(Reason::PodAntiAffinity)
        } else {
            let is_repelled = self.repelling.iter().any(|term| is_taken(term.id, &term.counts));
            is_repelled.then_some(Reason::ExistingAntiAffinity)
        }
    }

    /// A node's score: the weights of the matching affinity terms minus those of anti-affinity
    /// terms.
    pub(super) fn score(&self, slot: usize) -> i64 {
        let own = self.preferred.iter().map(|(counter, weight)| (&counter.counts, *weight));
        let theirs = self.scoring.iter().filter_map(|term| Some((&term.counts, term.weight?)));
        let domains = &self.snapshot.domains;
        own.chain(theirs)
            .filter_map(|(counts, weight)| Some(counts.at(domains, slot)?.certain * weight))
            .sum()
    }

    /// Whether the filter has no term to check.
    pub(super) fn allows_all(&self) -> bool {
        self.counters().next().is_none() && self.repelling.is_empty()
    }

    /// The counters that the filter reads.
    pub(super) fn counters(&self) -> impl Iterator<Item = &Arc<Counter>> {
        self.required.iter().chain(&self.avoided)
    }

    /// The ids of the terms by which another pod repels this one.
    pub(super) fn repelling_terms(&self, other: &Pod) -> impl Iterator<Item = Fingerprint> {
        let ids = terms_of(other, 0).map(|term| term.id);
        ids.filter(|id| self.repelling.iter().any(|term| term.id == *id))
    }

    /// Equal for pods that the filter treats alike.
    pub(super) fn shape(&self, pod: &Pod) -> Fingerprint {
        let own = of_all(self.counters().map(|counter| counter.id));
        // Equal pods must stay equal when the labels of a namespace change. So this has the
        // namespace and the match of labels, and not `selects_itself`.
        let namespace = (!self.allows_all()).then_some(&pod.meta.namespace);
        let matches_itself = pod.spec.affinity.pod_affinity.required.iter().all(|term| {
            PodSelector::new(term, pod)
                .labels
                .is_some_and(|selector| selector.matches_map(&pod.meta.labels))
        });
        let theirs = of_all(self.repelling.iter().map(|term| term.id));
        fingerprint((own, self.required.len(), namespace, matches_itself, theirs))
    }

    /// Changes when the filter may judge an unchanged node differently. Without evictions it only
    /// matters which domains are empty.
    pub(super) fn version(&self, with_evictions: bool) -> Fingerprint {
        let own = self.counters().map(|counter| &counter.counts);
        let all = own.chain(self.repelling.iter().map(|term| &term.counts));
        let changed = all
            .map(|counts| if with_evictions { counts.changed } else { counts.occupancy_changed });
        let occupied = self.required.iter().map(|counter| counter.counts.occupied.min(2));
        fingerprint((of_all(changed), of_all(occupied), self.selects_itself))
    }
}
