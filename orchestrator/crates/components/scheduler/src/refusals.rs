//! The nodes on which a provisioner has refused to make a claim's volume. *Pure.*
//!
//! A provisioner refuses by taking the annotation `selected-node` off the claim. Upstream remembers
//! nothing, and gets to another node by chance or by newer capacities. Our choice is deterministic,
//! so it would repeat for ever. A refusal rules no node out: it sends the node to the back of the
//! line, and so the feasible nodes take turns.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::search::FEASIBLE_NODES;
use controller_runtime::Change;
use controller_runtime::view::PersistentVolumeClaim;

/// The most nodes that are kept for one claim. Beyond that, searches find other nodes anyway.
const NODES_MAX: usize = FEASIBLE_NODES;

/// The nodes by the uid of the claim, the latest refusal last.
#[derive(Debug, Clone, Default)]
pub(super) struct Refusals(BTreeMap<String, VecDeque<String>>);

impl Refusals {
    pub(super) fn claim_changed(&mut self, change: &Change<'_, PersistentVolumeClaim>) {
        let Some(old) = change.old else { return };
        let is_waiting =
            |new: &&Arc<PersistentVolumeClaim>| new.meta.uid == old.meta.uid && !new.is_bound();
        let Some(new) = change.new.filter(is_waiting) else {
            self.0.remove(&old.meta.uid);
            return;
        };

        if let (Some(node), None) = (old.selected_node(), new.selected_node()) {
            let nodes = self.0.entry(new.meta.uid.clone()).or_default();
            nodes.retain(|other| other != node);
            if nodes.len() == NODES_MAX {
                nodes.pop_front();
            }
            nodes.push_back(node.to_owned());
        }
    }

    /// A node's place in a claim's line: 0 if it has not refused, and highest if it did so last.
    pub(super) fn place(&self, claim: &PersistentVolumeClaim, node: &str) -> usize {
        let Some(nodes) = self.0.get(&claim.meta.uid) else { return 0 };
        nodes.iter().position(|other| other == node).map_or(0, |index| index + 1)
    }
}
