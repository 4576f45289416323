//! The operator's settings for the node.

use std::collections::BTreeMap;

use crate::eviction::{Policy, Resource};
use api::Quantity;
use api::resources::{ResourceList, scalar};
use controller_runtime::view::Taint;
use node_host::{available, machine};

/// What the node offers to pods, and what it keeps for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The number of pods that the node takes.
    pub max_pods: u16,
    /// Labels of the Node, besides those that every kubelet sets.
    pub labels: BTreeMap<String, String>,
    /// Taints of the Node.
    pub taints: Vec<Taint>,
    /// The resources kept for the operating system: `cpu`, `memory`, `ephemeral-storage` and `pid`.
    pub system_reserved: ResourceList,
    /// The resources kept for the cluster's own processes, by the same names.
    pub kube_reserved: ResourceList,
    /// When pods are evicted.
    pub eviction: Policy,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            max_pods: 110,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            system_reserved: ResourceList::new(),
            kube_reserved: ResourceList::new(),
            eviction: Policy::default(),
        }
    }
}

impl NodeOptions {
    /// Whether the kubelet sets this label itself.
    pub fn is_own_label(name: &str) -> bool {
        super::labels("").iter().any(|(own, _)| *own == name)
    }

    /// Refuses reservations that leave nothing of this machine's CPU, memory or process ids.
    pub fn check_reservations(&self) -> Result<(), String> {
        let amounts = [
            ("cpu", machine::processors()),
            ("memory", available::memory().capacity),
            ("pid", available::pids().capacity),
        ];
        let capacity = amounts.map(|(name, units)| (name.to_owned(), Quantity::from_units(units)));
        let left = super::allocatable(self, capacity.into());

        match amounts.into_iter().find(|(name, units)| *units > 0 && scalar(&left, name) == 0) {
            Some((name @ "memory", bytes)) => Err(nothing_left(name, Resource::Memory.text(bytes))),
            Some((name, units)) => Err(nothing_left(name, units.to_string())),
            None => Ok(()),
        }
    }

    /// Both reservations of a resource together.
    pub(crate) fn reserved(&self, resource: &str) -> Quantity {
        let both = [&self.system_reserved, &self.kube_reserved];
        let amounts = both.into_iter().filter_map(|reserved| reserved.get(resource).copied());
        amounts.fold(Quantity::ZERO, Quantity::plus)
    }
}

fn nothing_left(resource: &str, capacity: String) -> String {
    format!("nothing is left for pods of this machine's {resource} ({capacity})")
}
