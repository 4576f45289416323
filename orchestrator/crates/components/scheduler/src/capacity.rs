//! The free space that CSI drivers publish, indexed so that a node visits only its own. *Pure.*
//!
//! As upstream, each claim is compared with the published space alone. Claims that are being
//! provisioned are not subtracted, so a driver may still [refuse](super::refusals) a node. See
//! <https://kubernetes.io/docs/concepts/storage/storage-capacity/>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::selector::{Operator, Requirement};
use api::{Key, Quantity};
use controller_runtime::view::CsiStorageCapacity;

/// The "resource" that a node lacks when a driver has no room there.
pub(super) const RESOURCE: &str = "storage-capacity";

/// A storage class, and a label that a node needs in order to reach the space, if there is one.
type Segment = (String, Option<(String, String)>);

#[derive(Debug, Clone, Default)]
pub(super) struct Capacities(BTreeMap<Segment, BTreeMap<Key, Arc<CsiStorageCapacity>>>);

impl Capacities {
    pub(super) fn insert(&mut self, key: &Key, capacity: &Arc<CsiStorageCapacity>) {
        for segment in segments(capacity) {
            self.0.entry(segment).or_default().insert(key.clone(), Arc::clone(capacity));
        }
    }

    pub(super) fn remove(&mut self, key: &Key, capacity: &CsiStorageCapacity) {
        for segment in segments(capacity) {
            let Some(capacities) = self.0.get_mut(&segment) else { continue };
            capacities.remove(key);
            if capacities.is_empty() {
                self.0.remove(&segment);
            }
        }
    }

    /// The largest space of a class in which a node with these labels can get a volume of `size`.
    pub(super) fn largest_fitting(
        &self,
        class: &str,
        size: Quantity,
        labels: &BTreeMap<String, String>,
    ) -> Option<&CsiStorageCapacity> {
        let own_labels = labels.iter().map(|(key, value)| Some((key.clone(), value.clone())));
        own_labels
            .chain([None])
            .filter_map(|label| self.0.get(&(class.to_owned(), label)))
            .flat_map(BTreeMap::values)
            .inspect(|_| controller_runtime::visits::add(1))
            .filter(|it| it.volume_size_max().is_some_and(|limit| limit >= size))
            .filter(|it| it.node_topology.as_ref().is_some_and(|nodes| nodes.matches_map(labels)))
            .max_by_key(|it| it.capacity)
            .map(Arc::as_ref)
    }
}

/// The segments under which every node that reaches this space finds it.
fn segments(capacity: &CsiStorageCapacity) -> Vec<Segment> {
    let class = &capacity.storage_class_name;
    let Some(topology) = &capacity.node_topology else { return Vec::new() };

    let lists_values =
        |label: &&Requirement| matches!(label.operator, Operator::Equals | Operator::In);
    // Many nodes share a zone or a region, so any other label narrows the search more.
    let is_wide =
        |label: &&Requirement| label.key.ends_with("zone") || label.key.ends_with("region");
    let labels = topology.requirements.iter().filter(lists_values);
    let Some(label) = labels.min_by_key(is_wide) else { return vec![(class.clone(), None)] };
    let segment = |value: &String| (class.clone(), Some((label.key.clone(), value.clone())));
    label.values.iter().map(segment).collect()
}
