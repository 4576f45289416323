//! The scheduling algorithm: picks a pod's node, or explains why none fits. Pure: the same pod and
//! snapshot give the same result, in whatever order the nodes were added.
//!
//! *Filters* remove the nodes that cannot run the pod. They run in upstream's order, so a node is
//! rejected for the same reason as there. *Scores* rank the feasible nodes: each gives 0 to 100 and
//! has upstream's weight.
//!
//! | score | weight | prefers |
//! |---|---|---|
//! | least allocated | 1 | more free cpu and memory |
//! | balanced | 1 | cpu and memory used more alike with the pod than without |
//! | taints | 3 | few `PreferNoSchedule` taints that are not tolerated |
//! | node affinity | 2 | the pod's preferred terms |
//! | spread | 2 | its soft spread constraints; without any, few pods of its owner on the node and in its zone |
//! | pod affinity | 2 | preferred terms of the pod and of those around it |
//! | image locality | 1 | nodes that have its images |
//!
//! Equal totals go to the node with fewer pods, then to the first by name.

use std::collections::BTreeMap;
use std::fmt;

use super::affinity::InterPodAffinity;
use super::attach_limits::{self, AttachLimits};
use super::pending::ClusterEvent;
use super::snapshot::{HostPort, NodeAttributes, Requests, Snapshot, non_zero_requests};
use super::spread::{DefaultSpread, TopologySpread};
use super::volumes::Claims;
use api::resources::scalar;
use client::view::{Effect, Pod, Taint};

pub use crate::deprecated::Waiting;
#[expect(deprecated, reason = "keeps the released path")]
pub use crate::deprecated::decide;

const WEIGHT_TAINTS: i64 = 3;
const WEIGHT_AFFINITY: i64 = 2;
const WEIGHT_SPREAD: i64 = 2;
/// The highest value of one score, upstream's `MaxNodeScore`.
const FULL: i64 = 100;

/// Why a node cannot run a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The node is cordoned.
    Unschedulable,
    /// The node has an untolerated taint.
    Taint,
    /// The node does not match the node selector or the required node affinity.
    Affinity,
    /// A host port is taken.
    Ports,
    /// The node has reached its pod limit.
    TooManyPods,
    /// The node has too little of this resource.
    Insufficient(String),
    /// Another pod uses one of the pod's `ReadWriteOncePod` claims.
    ClaimInUse,
    /// The node does not match the node affinity of a bound volume.
    VolumeAffinity,
    /// No volume can be bound or provisioned for the node.
    NoVolume,
    /// The node lacks the topology key of a spread constraint.
    SpreadLabel,
    /// The pod would exceed `maxSkew` in the node's domain.
    Spread,
    /// The node does not satisfy the pod's required pod affinity.
    PodAffinity,
    /// The node violates the pod's required anti-affinity.
    PodAntiAffinity,
    /// The pod would violate the required anti-affinity of an existing pod.
    ExistingAntiAffinity,
    /// The node has no pod of lower priority to preempt.
    NoVictims,
    /// Preemption cannot help: the pod would not fit even on the empty node.
    Unresolvable,
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unschedulable => formatter.write_str("node(s) were unschedulable"),
            Self::Taint => formatter.write_str("node(s) had untolerated taint(s)"),
            Self::Affinity => {
                formatter.write_str("node(s) didn't match Pod's node affinity/selector")
            }
            Self::Ports => {
                formatter.write_str("node(s) didn't have free ports for the requested pod ports")
            }
            Self::NoVictims => formatter.write_str("No preemption victims found for incoming pod"),
            Self::Unresolvable => formatter.write_str("Preemption is not helpful for scheduling"),
            Self::TooManyPods => formatter.write_str("Too many pods"),
            Self::Insufficient(resource) if resource == attach_limits::RESOURCE => {
                formatter.write_str("node(s) exceed max volume count")
            }
            Self::Insufficient(resource) => write!(formatter, "Insufficient {resource}"),
            Self::ClaimInUse => formatter.write_str(
                "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access \
                 mode already in-use by another pod",
            ),
            Self::VolumeAffinity => {
                formatter.write_str("node(s) didn't match PersistentVolume's node affinity")
            }
            Self::NoVolume => {
                formatter.write_str("node(s) didn't find available persistent volumes to bind")
            }
            Self::SpreadLabel => formatter.write_str(
                "node(s) didn't match pod topology spread constraints (missing required label)",
            ),
            Self::Spread => {
                formatter.write_str("node(s) didn't match pod topology spread constraints")
            }
            Self::PodAffinity => formatter.write_str("node(s) didn't match pod affinity rules"),
            Self::PodAntiAffinity => {
                formatter.write_str("node(s) didn't match pod anti-affinity rules")
            }
            Self::ExistingAntiAffinity => {
                formatter.write_str("node(s) didn't satisfy existing pods anti-affinity rules")
            }
        }
    }
}

/// Why a pod stays pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PendingReason {
    /// No node passes the filters, upstream's `FitError`.
    Nodes {
        /// How many nodes there are.
        nodes: usize,
        /// How many nodes each reason rules out.
        reasons: BTreeMap<Reason, usize>,
    },
    /// One of the pod's claims is unusable on every node.
    Claim {
        /// How many nodes there are.
        nodes: usize,
        /// The problem with the claim.
        why: String,
    },
    /// A node is chosen, and the pod's claims are being bound.
    Volumes,
    /// The pod has scheduling gates.
    Gated,
    /// The pod cannot be parsed completely, so its requirements are unknown.
    Malformed(String),
}

impl fmt::Display for PendingReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes { nodes: 0, .. } => {
                formatter.write_str("no nodes available to schedule pods")
            }
            Self::Nodes { nodes, reasons } => {
                let mut texts: Vec<String> =
                    reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
                texts.sort();
                write!(formatter, "0/{nodes} nodes are available: {}.", texts.join(", "))
            }
            Self::Claim { nodes, why } => {
                write!(formatter, "0/{nodes} nodes are available: {why}.")
            }
            Self::Volumes => formatter.write_str("waiting for volumes to be bound"),
            Self::Gated => {
                formatter.write_str("Scheduling is blocked due to non-empty scheduling gates")
            }
            Self::Malformed(why) => write!(formatter, "the pod cannot be read: {why}"),
        }
    }
}

impl PendingReason {
    /// Whether the event could make the pod schedulable, like upstream's queueing hints.
    pub fn may_be_resolved_by(&self, event: ClusterEvent) -> bool {
        match self {
            Self::Gated | Self::Malformed(_) => false,
            _ if event == ClusterEvent::Nodes => true,
            Self::Claim { .. } | Self::Volumes => event == ClusterEvent::Storage,
            Self::Nodes { reasons, .. } => reasons.keys().any(|one| one.may_be_resolved_by(event)),
        }
    }
}

impl Reason {
    fn may_be_resolved_by(&self, event: ClusterEvent) -> bool {
        match self {
            Self::Unschedulable
            | Self::NoVictims
            | Self::Unresolvable
            | Self::Taint
            | Self::Affinity
            | Self::SpreadLabel => false,
            Self::Insufficient(resource) if resource == attach_limits::RESOURCE => {
                matches!(event, ClusterEvent::Room | ClusterEvent::Storage)
            }
            Self::Ports | Self::TooManyPods | Self::Insufficient(_) | Self::ClaimInUse => {
                event == ClusterEvent::Room
            }
            Self::VolumeAffinity | Self::NoVolume => event == ClusterEvent::Storage,
            Self::Spread
            | Self::PodAffinity
            | Self::PodAntiAffinity
            | Self::ExistingAntiAffinity => {
                matches!(event, ClusterEvent::Room | ClusterEvent::Pods)
            }
        }
    }
}

/// A pod and its requirements, computed once per scheduling cycle for all nodes.
struct CycleState<'a> {
    pod: &'a Pod,
    requests: Requests,
    ports: Vec<HostPort>,
    claims: Claims<'a>,
    attach_limits: AttachLimits<'a>,
    topology_spread: TopologySpread<'a>,
    affinities: InterPodAffinity<'a>,
}

impl<'a> CycleState<'a> {
    fn new(snapshot: &'a Snapshot, pod: &'a Pod) -> Result<Self, PendingReason> {
        if let Some(why) = &pod.meta.malformed {
            return Err(PendingReason::Malformed(why.clone()));
        }
        if !pod.gates.is_empty() {
            return Err(PendingReason::Gated);
        }
        let unusable = |why| PendingReason::Claim { nodes: snapshot.nodes().count(), why };
        Ok(Self {
            pod,
            requests: Requests::from(&pod.requests),
            ports: HostPort::of_pod(pod),
            claims: Claims::new(snapshot, pod).map_err(unusable)?,
            attach_limits: AttachLimits::new(snapshot, pod),
            topology_spread: TopologySpread::new(snapshot, pod, "DoNotSchedule"),
            affinities: InterPodAffinity::new(snapshot, pod),
        })
    }
}

/// Filters and scores the nodes, and returns the slot of the best node for `pod`.
pub fn schedule_pod(snapshot: &Snapshot, pod: &Pod) -> Result<usize, PendingReason> {
    let cycle = CycleState::new(snapshot, pod)?;
    let mut feasible = Vec::new();
    let mut reasons = BTreeMap::new();
    let mut nodes = 0;
    for slot in snapshot.nodes() {
        nodes += 1;
        let failures = filter(snapshot, slot, &cycle);
        feasible.extend(failures.is_empty().then_some(slot));
        failures.into_iter().for_each(|reason| *reasons.entry(reason).or_insert(0) += 1);
    }
    // Prefer the nominated node: pods were preempted there to make room.
    let nominated = feasible.iter().copied().find(|slot| snapshot.names[*slot] == pod.nominated);
    nominated
        .or_else(|| select_host(snapshot, &cycle, &feasible))
        .ok_or(PendingReason::Nodes { nodes, reasons })
}

/// Why one node cannot run the pod; empty if it can.
pub(super) fn run_filters(snapshot: &Snapshot, slot: usize, pod: &Pod) -> Vec<Reason> {
    CycleState::new(snapshot, pod)
        .map_or_else(|_| vec![Reason::Unresolvable], |cycle| filter(snapshot, slot, &cycle))
}

/// The nodes on which removing other pods could make the pod fit.
pub(super) fn preemption_candidates(snapshot: &Snapshot, pod: &Pod) -> Vec<usize> {
    let Ok(cycle) = CycleState::new(snapshot, pod) else { return Vec::new() };
    let resolves = |slot: &usize| {
        filter(snapshot, *slot, &cycle).iter().all(|reason| match reason {
            Reason::Insufficient(name) => {
                scalar(&pod.requests, name) <= snapshot.capacity(*slot, name)
            }
            Reason::PodAffinity => false,
            _ => reason.may_be_resolved_by(ClusterEvent::Room),
        })
    };
    snapshot.nodes().filter(resolves).collect()
}

fn filter(snapshot: &Snapshot, slot: usize, cycle: &CycleState<'_>) -> Vec<Reason> {
    let verdict = filter_attributes(snapshot, slot, cycle.pod).or_else(|| {
        let taken = |port: &HostPort| snapshot.ports[slot].iter().any(|one| one.conflicts(port));
        cycle.ports.iter().any(taken).then_some(Reason::Ports)
    });
    let mut failures: Vec<Reason> = match verdict {
        Some(reason) => vec![reason],
        None => insufficient_resources(snapshot, slot, &cycle.requests),
    };
    if failures.is_empty() {
        let labels = &snapshot.traits[slot].labels;
        let is_full = cycle.attach_limits.are_exceeded(snapshot, slot);
        failures.extend(
            is_full
                .then(|| Reason::Insufficient(attach_limits::RESOURCE.to_owned()))
                .or_else(|| cycle.claims.bindings(&snapshot.names[slot], labels).err())
                .or_else(|| cycle.topology_spread.filter(labels))
                .or_else(|| cycle.affinities.filter(labels)),
        );
    }
    failures
}

fn filter_attributes(snapshot: &Snapshot, slot: usize, pod: &Pod) -> Option<Reason> {
    let traits = &snapshot.traits[slot];
    let tolerated = |taint: &Taint| pod.tolerations.iter().any(|one| one.tolerates(taint));
    if traits.unschedulable {
        let cordon = Taint {
            key: "node.kubernetes.io/unschedulable".to_owned(),
            effect: Effect::NoSchedule,
            ..Taint::default()
        };
        if !tolerated(&cordon) {
            return Some(Reason::Unschedulable);
        }
    }
    if untolerated(traits, pod).is_some() {
        return Some(Reason::Taint);
    }
    (!pod.selects_node(&snapshot.names[slot], &traits.labels)).then_some(Reason::Affinity)
}

/// The first taint that keeps the pod off a node.
pub(super) fn untolerated<'a>(traits: &'a NodeAttributes, pod: &Pod) -> Option<&'a Taint> {
    let mut hard = traits.taints.iter().filter(|taint| taint.effect != Effect::PreferNoSchedule);
    hard.find(|taint| !pod.tolerations.iter().any(|one| one.tolerates(taint)))
}

/// The resources a node has too little of. A pod that does not request a resource fits even if the
/// node has overcommitted it.
fn insufficient_resources(snapshot: &Snapshot, slot: usize, requests: &Requests) -> Vec<Reason> {
    let mut reasons = Vec::new();
    if snapshot.pods.free(slot) < 1 {
        reasons.push(Reason::TooManyPods);
    }
    for (name, requested, free) in [
        ("cpu", requests.cpu_milli, snapshot.cpu.free(slot)),
        ("memory", requests.memory, snapshot.memory.free(slot)),
        ("ephemeral-storage", requests.ephemeral, snapshot.ephemeral.free(slot)),
    ] {
        if requested > 0 && requested > free {
            reasons.push(Reason::Insufficient(name.to_owned()));
        }
    }
    for (name, &requested) in &requests.extended {
        let used = snapshot.extended[slot].get(name).copied().unwrap_or(0);
        if requested > 0 && requested > snapshot.capacity(slot, name) - used {
            reasons.push(Reason::Insufficient(name.clone()));
        }
    }
    reasons
}

/// The feasible node with the highest score.
fn select_host(snapshot: &Snapshot, cycle: &CycleState<'_>, feasible: &[usize]) -> Option<usize> {
    if let [only] = feasible {
        return Some(*only);
    }
    let pod = cycle.pod;
    let (cpu, memory) = non_zero_requests(&cycle.requests);
    let most = |part: &dyn Fn(usize) -> i64| feasible.iter().map(|&slot| part(slot)).max();
    let taints_max = most(&|slot| soft_taints(snapshot, slot, pod)).unwrap_or(0);
    let node_affinity_max = most(&|slot| node_affinity_score(snapshot, slot, pod)).unwrap_or(0);
    let soft = TopologySpread::new(snapshot, pod, "ScheduleAnyway");
    let by_default = DefaultSpread::new(snapshot, pod, feasible);
    let spread_count = |slot: usize| match &by_default {
        Some(spread) => Some(spread.spread_count(slot)),
        None => soft.spread_count(&snapshot.traits[slot].labels),
    };
    let spread_count_max = most(&|slot| spread_count(slot).unwrap_or(0)).unwrap_or(0);
    let pod_affinity_score = |slot: usize| cycle.affinities.score(&snapshot.traits[slot].labels);
    let pod_affinity_min = feasible.iter().map(|&slot| pod_affinity_score(slot)).min().unwrap_or(0);
    let pod_affinity_range = most(&pod_affinity_score).unwrap_or(0) - pod_affinity_min;
    let image_locality = snapshot.images.scorer(pod, snapshot.nodes().count());
    let total = |slot: usize| {
        let used = snapshot.scored[slot];
        let capacity = (snapshot.cpu.capacity[slot], snapshot.memory.capacity[slot]);
        let before = (snapshot.cpu.used[slot], snapshot.memory.used[slot]);
        let after = (before.0 + cycle.requests.cpu_milli, before.1 + cycle.requests.memory);
        least_allocated((used.0 + cpu, used.1 + memory), capacity)
            + (FULL / 2 + balanced(after, capacity) - balanced(before, capacity)) / 2
            + WEIGHT_TAINTS * (FULL - normalize(soft_taints(snapshot, slot, pod), taints_max))
            + WEIGHT_AFFINITY
                * normalize(node_affinity_score(snapshot, slot, pod), node_affinity_max)
            + WEIGHT_SPREAD
                * spread_count(slot).map_or(0, |own| FULL - normalize(own, spread_count_max))
            + WEIGHT_AFFINITY
                * normalize(pod_affinity_score(slot) - pod_affinity_min, pod_affinity_range)
            + image_locality(slot)
    };
    let rank = |slot: usize| (-total(slot), snapshot.pods.used[slot]);
    let ranked = feasible.iter().map(|&slot| (rank(slot), slot));
    ranked
        .min_by(|(one, a), (other, b)| {
            one.cmp(other).then_with(|| snapshot.names[*a].cmp(&snapshot.names[*b]))
        })
        .map(|(_, slot)| slot)
}

/// `part` as a percentage of `whole`.
fn normalize(part: i64, whole: i64) -> i64 {
    if whole == 0 { 0 } else { part * FULL / whole }
}

fn soft_taints(snapshot: &Snapshot, slot: usize, pod: &Pod) -> i64 {
    let soft = |taint: &&Taint| taint.effect == Effect::PreferNoSchedule;
    let open = |taint: &&Taint| !pod.tolerations.iter().any(|one| one.tolerates(taint));
    let count = snapshot.traits[slot].taints.iter().filter(soft).filter(open).count();
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn node_affinity_score(snapshot: &Snapshot, slot: usize, pod: &Pod) -> i64 {
    let terms = pod.affinity.node_affinity.preferred.iter();
    let (name, labels) = (&snapshot.names[slot], &snapshot.traits[slot].labels);
    terms.filter(|term| term.preference.holds(name, labels)).map(|term| term.weight).sum()
}

/// The `LeastAllocated` score: the mean percentage of CPU and memory that would stay free.
fn least_allocated(used: (i64, i64), capacity: (i64, i64)) -> i64 {
    let part = |used: i64, capacity: i64| {
        if capacity <= 0 || used > capacity { 0 } else { normalize(capacity - used, capacity) }
    };
    i64::midpoint(part(used.0, capacity.0), part(used.1, capacity.1))
}

/// The `BalancedAllocation` score: how evenly CPU and memory would be used, in percent.
fn balanced(used: (i64, i64), capacity: (i64, i64)) -> i64 {
    let part = |used: i64, capacity: i64| {
        if capacity <= 0 { FULL } else { normalize(used, capacity).min(FULL) }
    };
    let apart = (part(used.0, capacity.0) - part(used.1, capacity.1)).abs();
    FULL - apart / 2
}
