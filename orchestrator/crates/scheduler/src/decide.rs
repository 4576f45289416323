//! Where a pod goes, or why it cannot go anywhere. Pure: the same pod and snapshot give the same
//! answer, whatever the order in which nodes were learnt.
//!
//! *Filters* take out the nodes that cannot run the pod, in upstream's order, so that a node is
//! counted under the same reason as there. *Scores* rank the rest: each part gives 0 to 100 and has
//! upstream's weight.
//!
//! | part | weight | likes |
//! |---|---|---|
//! | least allocated | 1 | what stays free |
//! | balanced | 1 | cpu and memory used more alike with the pod than without |
//! | taints | 3 | few `PreferNoSchedule` taints the pod does not endure |
//! | node affinity | 2 | the pod's preferred terms |
//! | spread | 2 | its soft spread constraints; without any constraint, few pods of its owner |
//! | pod affinity | 2 | preferred terms of the pod and of those around it |
//!
//! Equal totals go to the node with fewer pods, then to the first by name.

use std::collections::BTreeMap;
use std::fmt;

use super::affinity::Affinities;
use super::pending::Change;
use super::snapshot::{HostPort, Requests, Snapshot, Traits, scored};
use super::spread::Spreading;
use super::volumes::Claims;
use api::resources::scalar;
use client::view::{Effect, Pod, Taint};

const WEIGHT_TAINTS: i64 = 3;
const WEIGHT_AFFINITY: i64 = 2;
const WEIGHT_SPREAD: i64 = 2;
/// The most one part gives.
const FULL: i64 = 100;

/// Why a node cannot run a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// It is cordoned.
    Unschedulable,
    /// It has a taint the pod does not endure.
    Taint,
    /// Node selector or required affinity.
    Affinity,
    /// A host port is taken.
    Ports,
    /// It runs as many pods as it may.
    TooManyPods,
    /// It has too little of a resource.
    Insufficient(String),
    /// Another pod has a `ReadWriteOncePod` claim of the pod.
    ClaimInUse,
    /// It cannot mount a bound volume.
    VolumeAffinity,
    /// No volume can be bound or made there.
    NoVolume,
    /// It lacks the topology key of a spread constraint.
    SpreadLabel,
    /// Its domain would get too many of these pods.
    Spread,
    /// The pods that the pod needs are not near it.
    PodAffinity,
    /// A pod that the pod avoids is near it.
    PodAntiAffinity,
    /// A pod near it avoids the pod.
    ExistingAntiAffinity,
    /// It has no pod of lower priority to preempt.
    NoVictims,
    /// It could not run the pod if it were empty.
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

/// Why a pod must wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Waiting {
    /// No node can run it.
    Nodes {
        /// How many nodes there are.
        nodes: usize,
        /// How many nodes each reason rules out.
        reasons: BTreeMap<Reason, usize>,
    },
    /// A claim of it is of no use on any node.
    Claim {
        /// How many nodes there are.
        nodes: usize,
        /// What is wrong.
        why: String,
    },
    /// It has a node, for which its claims are being bound.
    Volumes,
    /// Its gates are not lifted.
    Gated,
    /// Part of it cannot be read, so nobody knows what it asks for.
    Malformed(String),
}

impl fmt::Display for Waiting {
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

impl Waiting {
    /// Whether such a change could change the answer.
    pub fn is_helped_by(&self, change: Change) -> bool {
        match self {
            Self::Gated | Self::Malformed(_) => false,
            _ if change == Change::Nodes => true,
            Self::Claim { .. } | Self::Volumes => change == Change::Storage,
            Self::Nodes { reasons, .. } => reasons.keys().any(|one| one.is_helped_by(change)),
        }
    }
}

impl Reason {
    fn is_helped_by(&self, change: Change) -> bool {
        match self {
            Self::Unschedulable
            | Self::NoVictims
            | Self::Unresolvable
            | Self::Taint
            | Self::Affinity
            | Self::SpreadLabel => false,
            Self::Ports | Self::TooManyPods | Self::Insufficient(_) | Self::ClaimInUse => {
                change == Change::Room
            }
            Self::VolumeAffinity | Self::NoVolume => change == Change::Storage,
            Self::Spread
            | Self::PodAffinity
            | Self::PodAntiAffinity
            | Self::ExistingAntiAffinity => matches!(change, Change::Room | Change::Pods),
        }
    }
}

/// A pod and what it asks of a node, worked out once for all nodes.
struct Ask<'a> {
    pod: &'a Pod,
    requests: Requests,
    ports: Vec<HostPort>,
    claims: Claims<'a>,
    spreading: Spreading<'a>,
    affinities: Affinities<'a>,
}

impl<'a> Ask<'a> {
    fn new(snapshot: &'a Snapshot, pod: &'a Pod) -> Result<Self, Waiting> {
        if let Some(why) = &pod.meta.malformed {
            return Err(Waiting::Malformed(why.clone()));
        }
        if !pod.gates.is_empty() {
            return Err(Waiting::Gated);
        }
        let unusable = |why| Waiting::Claim { nodes: snapshot.nodes().count(), why };
        Ok(Self {
            pod,
            requests: Requests::from(&pod.requests),
            ports: HostPort::of_pod(pod),
            claims: Claims::new(snapshot, pod).map_err(unusable)?,
            spreading: Spreading::new(snapshot, pod, "DoNotSchedule"),
            affinities: Affinities::new(snapshot, pod),
        })
    }
}

/// The node for `pod`, by its slot.
pub fn decide(snapshot: &Snapshot, pod: &Pod) -> Result<usize, Waiting> {
    let ask = Ask::new(snapshot, pod)?;
    let mut feasible = Vec::new();
    let mut reasons = BTreeMap::new();
    let mut nodes = 0;
    for slot in snapshot.nodes() {
        nodes += 1;
        let against = filter(snapshot, slot, &ask);
        feasible.extend(against.is_empty().then_some(slot));
        against.into_iter().for_each(|reason| *reasons.entry(reason).or_insert(0) += 1);
    }
    // Pods were preempted for that room.
    let nominated = feasible.iter().copied().find(|slot| snapshot.names[*slot] == pod.nominated);
    nominated.or_else(|| best(snapshot, &ask, &feasible)).ok_or(Waiting::Nodes { nodes, reasons })
}

/// Why one node cannot run the pod; empty if it can.
pub(super) fn obstacles(snapshot: &Snapshot, slot: usize, pod: &Pod) -> Vec<Reason> {
    Ask::new(snapshot, pod)
        .map_or_else(|_| vec![Reason::Unresolvable], |ask| filter(snapshot, slot, &ask))
}

/// The nodes on which other pods are what is in the way.
pub(super) fn resolvable(snapshot: &Snapshot, pod: &Pod) -> Vec<usize> {
    let Ok(ask) = Ask::new(snapshot, pod) else { return Vec::new() };
    let resolves = |slot: &usize| {
        filter(snapshot, *slot, &ask).iter().all(|reason| match reason {
            Reason::Insufficient(name) => {
                scalar(&pod.requests, name) <= snapshot.capacity(*slot, name)
            }
            Reason::PodAffinity => false,
            _ => reason.is_helped_by(Change::Room),
        })
    };
    snapshot.nodes().filter(resolves).collect()
}

fn filter(snapshot: &Snapshot, slot: usize, ask: &Ask<'_>) -> Vec<Reason> {
    let verdict = fits_traits(snapshot, slot, ask.pod).or_else(|| {
        let taken = |port: &HostPort| snapshot.ports[slot].iter().any(|one| one.conflicts(port));
        ask.ports.iter().any(taken).then_some(Reason::Ports)
    });
    let mut against: Vec<Reason> = match verdict {
        Some(reason) => vec![reason],
        None => lacking(snapshot, slot, &ask.requests),
    };
    if against.is_empty() {
        let labels = &snapshot.traits[slot].labels;
        let reason = ask.claims.bindings(&snapshot.names[slot], labels).err();
        against.extend(
            reason
                .or_else(|| ask.spreading.filter(labels))
                .or_else(|| ask.affinities.filter(labels)),
        );
    }
    against
}

fn fits_traits(snapshot: &Snapshot, slot: usize, pod: &Pod) -> Option<Reason> {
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
pub(super) fn untolerated<'a>(traits: &'a Traits, pod: &Pod) -> Option<&'a Taint> {
    let mut hard = traits.taints.iter().filter(|taint| taint.effect != Effect::PreferNoSchedule);
    hard.find(|taint| !pod.tolerations.iter().any(|one| one.tolerates(taint)))
}

/// The resources a node has too little of. A pod that asks for none of a resource fits even where
/// the node is overfull.
fn lacking(snapshot: &Snapshot, slot: usize, requests: &Requests) -> Vec<Reason> {
    let mut reasons = Vec::new();
    if snapshot.pods.free(slot) < 1 {
        reasons.push(Reason::TooManyPods);
    }
    for (name, wanted, free) in [
        ("cpu", requests.cpu_milli, snapshot.cpu.free(slot)),
        ("memory", requests.memory, snapshot.memory.free(slot)),
        ("ephemeral-storage", requests.ephemeral, snapshot.ephemeral.free(slot)),
    ] {
        if wanted > 0 && wanted > free {
            reasons.push(Reason::Insufficient(name.to_owned()));
        }
    }
    for (name, &wanted) in &requests.extended {
        let used = snapshot.extended[slot].get(name).copied().unwrap_or(0);
        if wanted > 0 && wanted > snapshot.capacity(slot, name) - used {
            reasons.push(Reason::Insufficient(name.clone()));
        }
    }
    reasons
}

/// The best of the nodes that can run the pod.
fn best(snapshot: &Snapshot, ask: &Ask<'_>, feasible: &[usize]) -> Option<usize> {
    if let [only] = feasible {
        return Some(*only);
    }
    let pod = ask.pod;
    let (cpu, memory) = scored(&ask.requests);
    let most = |part: &dyn Fn(usize) -> i64| feasible.iter().map(|&slot| part(slot)).max();
    let taints_most = most(&|slot| soft_taints(snapshot, slot, pod)).unwrap_or(0);
    let liked_most = most(&|slot| liked(snapshot, slot, pod)).unwrap_or(0);
    let soft = Spreading::new(snapshot, pod, "ScheduleAnyway");
    let owner = pod.meta.controller().filter(|_| pod.spread.is_empty());
    let crowding = |slot: usize| match owner {
        Some(owner) => Some(snapshot.owners[slot].get(&owner.uid).copied().unwrap_or(0)),
        None => soft.crowding(&snapshot.traits[slot].labels),
    };
    let crowding_most = most(&|slot| crowding(slot).unwrap_or(0)).unwrap_or(0);
    let company = |slot: usize| ask.affinities.score(&snapshot.traits[slot].labels);
    let company_least = feasible.iter().map(|&slot| company(slot)).min().unwrap_or(0);
    let company_range = most(&company).unwrap_or(0) - company_least;
    let total = |slot: usize| {
        let used = snapshot.scored[slot];
        let capacity = (snapshot.cpu.capacity[slot], snapshot.memory.capacity[slot]);
        let before = (snapshot.cpu.used[slot], snapshot.memory.used[slot]);
        let after = (before.0 + ask.requests.cpu_milli, before.1 + ask.requests.memory);
        least_allocated((used.0 + cpu, used.1 + memory), capacity)
            + (FULL / 2 + balanced(after, capacity) - balanced(before, capacity)) / 2
            + WEIGHT_TAINTS * (FULL - share(soft_taints(snapshot, slot, pod), taints_most))
            + WEIGHT_AFFINITY * share(liked(snapshot, slot, pod), liked_most)
            + WEIGHT_SPREAD * crowding(slot).map_or(0, |own| FULL - share(own, crowding_most))
            + WEIGHT_AFFINITY * share(company(slot) - company_least, company_range)
    };
    let rank = |slot: usize| (-total(slot), snapshot.pods.used[slot]);
    let ranked = feasible.iter().map(|&slot| (rank(slot), slot));
    ranked
        .min_by(|(one, a), (other, b)| {
            one.cmp(other).then_with(|| snapshot.names[*a].cmp(&snapshot.names[*b]))
        })
        .map(|(_, slot)| slot)
}

/// `part` of `whole` in hundredths.
fn share(part: i64, whole: i64) -> i64 {
    if whole == 0 { 0 } else { part * FULL / whole }
}

fn soft_taints(snapshot: &Snapshot, slot: usize, pod: &Pod) -> i64 {
    let soft = |taint: &&Taint| taint.effect == Effect::PreferNoSchedule;
    let open = |taint: &&Taint| !pod.tolerations.iter().any(|one| one.tolerates(taint));
    let count = snapshot.traits[slot].taints.iter().filter(soft).filter(open).count();
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn liked(snapshot: &Snapshot, slot: usize, pod: &Pod) -> i64 {
    let terms = pod.affinity.node_affinity.preferred.iter();
    let (name, labels) = (&snapshot.names[slot], &snapshot.traits[slot].labels);
    terms.filter(|term| term.preference.holds(name, labels)).map(|term| term.weight).sum()
}

/// What would stay free of cpu and memory, in hundredths, on average.
fn least_allocated(used: (i64, i64), capacity: (i64, i64)) -> i64 {
    let part = |used: i64, capacity: i64| {
        if capacity <= 0 || used > capacity { 0 } else { share(capacity - used, capacity) }
    };
    i64::midpoint(part(used.0, capacity.0), part(used.1, capacity.1))
}

/// How alike cpu and memory would be used, in hundredths.
fn balanced(used: (i64, i64), capacity: (i64, i64)) -> i64 {
    let part = |used: i64, capacity: i64| {
        if capacity <= 0 { FULL } else { share(used, capacity).min(FULL) }
    };
    let apart = (part(used.0, capacity.0) - part(used.1, capacity.1)).abs();
    FULL - apart / 2
}
