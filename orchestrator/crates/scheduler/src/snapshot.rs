//! The cluster as the scheduler sees it: one row per node, one column per quantity.
//!
//! ```text
//!  slot     cpu (capacity, used)   memory   ephemeral   pods   traits (labels, taints, …)
//!   0  n1       4000   1200         …          …        110       …
//!   1  n2       8000      0         …          …        110       …
//!   2  –  (n3 is unknown, but two pods say they are on it)
//! ```
//!
//! A pass over thousands of nodes then reads a few integer arrays sequentially. The table is
//! updated incrementally and never rebuilt. Each placed pod is recorded by UID with its requests,
//! so adding it twice (assumed, then confirmed) or removing it is exact, in whatever order node and
//! pod events arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::images::Images;
use super::volumes::Storage;
use api::resources::ResourceList;
use api::{Key, Quantity};
pub(super) use client::view::HostPort;
use client::view::{Node, Pod, PodDisruptionBudget, Taint};

#[expect(deprecated, reason = "keeps the released path")]
pub use crate::deprecated::{Traits, scored};

/// The requests that scoring assumes for a pod without any. With zero, a node full of such pods
/// would score like an empty node.
const SCORED_CPU_MILLI: i64 = 100;
const SCORED_MEMORY: i64 = 200 << 20;
/// Resources with a column.
const COLUMNS: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pods"];
/// The pod limit of a node that reports none.
const PODS_DEFAULT: i64 = 110;

/// One resource across all nodes, indexed by slot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Column {
    /// The allocatable amount.
    pub capacity: Vec<i64>,
    /// The sum of the pods' requests.
    pub used: Vec<i64>,
}

impl Column {
    fn push(&mut self) {
        self.capacity.push(0);
        self.used.push(0);
    }

    /// The unrequested amount on a node.
    pub fn free(&self, slot: usize) -> i64 {
        self.capacity[slot] - self.used[slot]
    }
}

/// The attributes of a node that have no column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeAttributes {
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Taints.
    pub taints: Vec<Taint>,
    /// Takes no new pods.
    pub unschedulable: bool,
    /// Capacity of resources without a column.
    pub extended: BTreeMap<String, i64>,
}

/// A pod's resource requests, in the units of the columns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Requests {
    /// Thousandths of a core.
    pub cpu_milli: i64,
    /// Bytes of memory.
    pub memory: i64,
    /// Bytes of local disk.
    pub ephemeral: i64,
    /// Everything else, by resource name.
    pub extended: BTreeMap<String, i64>,
}

impl From<&ResourceList> for Requests {
    fn from(amounts: &ResourceList) -> Self {
        let units = |name: &str| amounts.get(name).copied().map_or(0, Quantity::units);
        Self {
            cpu_milli: amounts.get("cpu").copied().map_or(0, Quantity::milli),
            memory: units("memory"),
            ephemeral: units("ephemeral-storage"),
            extended: extended(amounts),
        }
    }
}

/// Amounts of resources without a column.
fn extended(amounts: &ResourceList) -> BTreeMap<String, i64> {
    let rest = amounts.iter().filter(|(name, _)| !COLUMNS.contains(&name.as_str()));
    rest.map(|(name, amount)| (name.clone(), amount.units())).collect()
}

/// A bound or assumed pod, with its node and the resources it takes.
#[derive(Debug, Clone)]
struct Placed {
    pod: Arc<Pod>,
    slot: usize,
    requests: Requests,
    scored: (i64, i64),
    ports: Vec<HostPort>,
    owner: Option<String>,
}

/// The nodes and the pods placed on them, as columns indexed by node slot.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// Names by slot.
    pub names: Vec<String>,
    /// Slots of nodes that exist; the others only hold pods whose node is unknown.
    pub alive: Vec<bool>,
    /// Thousandths of a core.
    pub cpu: Column,
    /// Bytes.
    pub memory: Column,
    /// Bytes.
    pub ephemeral: Column,
    /// Pods.
    pub pods: Column,
    /// The requested CPU and memory for scoring; see [`non_zero_requests`].
    pub scored: Vec<(i64, i64)>,
    /// Labels, taints and the other attributes without a column.
    pub traits: Vec<NodeAttributes>,
    /// Used resources without a column.
    pub extended: Vec<BTreeMap<String, i64>>,
    /// Host ports in use; a port is in use once only, since a second pod is refused.
    pub ports: Vec<Vec<HostPort>>,
    /// Pod counts by the UID of their controller.
    pub owners: Vec<BTreeMap<String, i64>>,
    /// Pods by their uid.
    pub residents: Vec<BTreeMap<String, Arc<Pod>>>,
    /// The labels of each namespace.
    pub(super) namespaces: BTreeMap<String, BTreeMap<String, String>>,
    pub(super) storage: Storage,
    pub(super) images: Images,
    /// The UIDs of the placed pods that still wait for their victims.
    nominated: BTreeSet<String>,
    pub(super) budgets: BTreeMap<Key, Arc<PodDisruptionBudget>>,
    /// The UIDs of the placed pods with pod affinity or anti-affinity.
    with_affinity: BTreeSet<String>,
    /// How many placed pods have each priority.
    priorities: BTreeMap<i32, i64>,
    slots: BTreeMap<String, usize>,
    vacant: Vec<usize>,
    placed: BTreeMap<String, Placed>,
}

impl Snapshot {
    fn slot(&mut self, name: &str) -> usize {
        if let Some(&slot) = self.slots.get(name) {
            return slot;
        }
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.names.push(String::new());
            self.alive.push(false);
            for column in [&mut self.cpu, &mut self.memory, &mut self.ephemeral, &mut self.pods] {
                column.push();
            }
            self.scored.push((0, 0));
            self.traits.push(NodeAttributes::default());
            self.extended.push(BTreeMap::new());
            self.ports.push(Vec::new());
            self.owners.push(BTreeMap::new());
            self.residents.push(BTreeMap::new());
            self.names.len() - 1
        });
        name.clone_into(&mut self.names[slot]);
        self.slots.insert(name.to_owned(), slot);
        slot
    }

    /// Gives a slot back once neither a node nor a pod needs it.
    fn release(&mut self, slot: usize) {
        if self.alive[slot] || self.pods.used[slot] > 0 {
            return;
        }
        assert!(self.ports[slot].is_empty() && self.owners[slot].is_empty());
        let name = std::mem::take(&mut self.names[slot]);
        self.slots.remove(&name);
        self.vacant.push(slot);
    }

    /// Adds or updates a node. Returns whether a pending pod might now fit.
    pub fn set_node(&mut self, node: &Node) -> bool {
        let slot = self.slot(&node.meta.name);
        self.images.set(slot, Some(node));
        let status = &node.status;
        let amount =
            |name: &str| status.allocatable.get(name).or_else(|| status.capacity.get(name));
        let numbers = [
            amount("cpu").map_or(0, |cpu| cpu.milli()),
            amount("memory").map_or(0, |memory| memory.units()),
            amount("ephemeral-storage").map_or(0, |disk| disk.units()),
            amount("pods").map_or(PODS_DEFAULT, |pods| pods.units()),
        ];
        let traits = NodeAttributes {
            labels: node.meta.labels.clone(),
            taints: node.spec.taints.clone(),
            // A malformed node may have taints that could not be parsed.
            unschedulable: node.spec.unschedulable || node.meta.malformed.is_some(),
            extended: extended(&status.allocatable),
        };
        let mut changed = !std::mem::replace(&mut self.alive[slot], true);
        for (column, number) in [
            &mut self.cpu.capacity,
            &mut self.memory.capacity,
            &mut self.ephemeral.capacity,
            &mut self.pods.capacity,
        ]
        .into_iter()
        .zip(numbers)
        {
            changed |= column[slot] != number;
            column[slot] = number;
        }
        changed |= self.traits[slot] != traits;
        self.traits[slot] = traits;
        changed
    }

    /// Forgets a node. Its pods stay counted, in case it comes back.
    pub fn remove_node(&mut self, name: &str) {
        if let Some(&slot) = self.slots.get(name) {
            self.alive[slot] = false;
            self.images.set(slot, None);
            self.release(slot);
        }
    }

    /// Counts an assumed or bound pod on a node.
    pub fn add_pod(&mut self, pod: &Arc<Pod>, node: &str) {
        self.remove_pod(&pod.meta.uid);
        let slot = self.slot(node);
        let requests = Requests::from(&pod.requests);
        let placed = Placed {
            pod: Arc::clone(pod),
            slot,
            scored: non_zero_requests(&requests),
            requests,
            ports: HostPort::of_pod(pod),
            owner: pod.meta.controller().map(|owner| owner.uid.clone()),
        };
        self.count(&placed, 1);
        self.ports[slot].extend(placed.ports.iter().cloned());
        self.residents[slot].insert(pod.meta.uid.clone(), Arc::clone(pod));
        if pod.affinity.is_about_pods() {
            self.with_affinity.insert(pod.meta.uid.clone());
        }
        self.placed.insert(pod.meta.uid.clone(), placed);
    }

    /// Counts a preemptor on the node that is being cleared for it.
    pub(super) fn nominate(&mut self, pod: &Arc<Pod>, node: &str) {
        self.add_pod(pod, node);
        self.nominated.insert(pod.meta.uid.clone());
    }

    /// Whether a placed pod is a preemptor, which may never arrive on its node. It can keep other
    /// pods away, but must not let one in.
    pub(super) fn is_nominated(&self, pod: &Pod) -> bool {
        self.nominated.contains(&pod.meta.uid)
    }

    /// Releases a pod's resources. Returns whether the pod was counted.
    pub fn remove_pod(&mut self, uid: &str) -> bool {
        let Some(placed) = self.placed.remove(uid) else { return false };
        self.count(&placed, -1);
        self.residents[placed.slot].remove(uid);
        self.with_affinity.remove(uid);
        self.nominated.remove(uid);
        for port in &placed.ports {
            let ports = &mut self.ports[placed.slot];
            let at =
                ports.iter().position(|one| one == port).expect("a placed pod's ports are listed");
            ports.swap_remove(at);
        }
        self.release(placed.slot);
        true
    }

    fn count(&mut self, placed: &Placed, sign: i64) {
        let slot = placed.slot;
        self.cpu.used[slot] += sign * placed.requests.cpu_milli;
        self.memory.used[slot] += sign * placed.requests.memory;
        self.ephemeral.used[slot] += sign * placed.requests.ephemeral;
        self.pods.used[slot] += sign;
        self.scored[slot].0 += sign * placed.scored.0;
        self.scored[slot].1 += sign * placed.scored.1;
        add(&mut self.priorities, &placed.pod.priority, sign);
        for (name, amount) in &placed.requests.extended {
            add(&mut self.extended[slot], name, sign * amount);
        }
        if let Some(owner) = &placed.owner {
            add(&mut self.owners[slot], owner, sign);
        }
    }

    /// How much of a resource the pods of a node may request.
    pub fn capacity(&self, slot: usize, resource: &str) -> i64 {
        match resource {
            "cpu" => self.cpu.capacity[slot],
            "memory" => self.memory.capacity[slot],
            "ephemeral-storage" => self.ephemeral.capacity[slot],
            _ => self.traits[slot].extended.get(resource).copied().unwrap_or(0),
        }
    }

    /// Every placed pod, with its slot.
    pub fn placed(&self) -> impl Iterator<Item = (usize, &Pod)> {
        self.placed.values().map(|placed| (placed.slot, &*placed.pod))
    }

    /// The placed pods with pod affinity or anti-affinity.
    pub fn placed_with_affinity(&self) -> impl Iterator<Item = (usize, &Pod)> {
        self.with_affinity
            .iter()
            .map(|uid| &self.placed[uid])
            .map(|placed| (placed.slot, &*placed.pod))
    }

    /// The lowest priority of any placed pod.
    pub fn lowest_priority(&self) -> Option<i32> {
        self.priorities.keys().next().copied()
    }

    /// Slots of the nodes that exist.
    pub fn nodes(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.names.len()).filter(|&slot| self.alive[slot])
    }
}

/// Adds to a sum, and removes the entry if it becomes zero.
pub(super) fn add<K: Ord + Clone>(sums: &mut BTreeMap<K, i64>, key: &K, amount: i64) {
    let sum = sums.entry(key.clone()).or_insert(0);
    *sum += amount;
    if *sum == 0 {
        sums.remove(key);
    }
}

/// A pod's CPU and memory requests for scoring, with defaults in place of zero.
pub fn non_zero_requests(requests: &Requests) -> (i64, i64) {
    let or = |amount: i64, least: i64| if amount > 0 { amount } else { least };
    (or(requests.cpu_milli, SCORED_CPU_MILLI), or(requests.memory, SCORED_MEMORY))
}
