//! Which slice of a large Service holds which pod. *Pure.*
//!
//! A run may skip the pods that have not changed only if the slices are exactly as the last run
//! left them. After a start, a failed write or a write by anybody else, it compares all pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::plan::Scope;
use super::write::Written;
use controller_runtime::view::discovery::{EndpointSlice, SliceIndex, hash};

#[derive(Default)]
pub(super) struct Placement {
    /// The revision at which the last run left each slice; `None` unless it succeeded.
    expected: Option<BTreeMap<String, i64>>,
    /// The slices as `by_pod` knows them.
    indexed: Vec<Arc<EndpointSlice>>,
    by_pod: SliceIndex,
}

impl Placement {
    /// The scope of a run for these changed pods; `None` if it has to compare all.
    pub(super) fn scope(
        &mut self,
        slices: &[Arc<EndpointSlice>],
        pods: BTreeSet<String>,
    ) -> Option<Scope> {
        if self.expected.take()? != revisions(slices) {
            return None;
        }

        // Bring `by_pod` up to date, from the slices that have changed.
        let indexed = std::mem::replace(&mut self.indexed, slices.to_vec());
        let mut indexed =
            BTreeMap::from_iter(indexed.iter().map(|slice| (&slice.meta.name, slice)));
        for new in slices {
            let old = indexed.remove(&new.meta.name);
            if !old.is_some_and(|old| Arc::ptr_eq(old, new)) {
                self.by_pod.update(old, Some(new), pod_names);
            }
        }
        indexed.into_values().for_each(|gone| self.by_pod.update(Some(gone), None, pod_names));

        let holders = pods.iter().flat_map(|pod| self.by_pod.find(hash(pod)));
        Some(Scope { slices: holders.map(|key| key.name.clone()).collect(), pods })
    }

    /// Records that a run has brought `slices` up to date with these writes.
    pub(super) fn synced(&mut self, slices: &[Arc<EndpointSlice>], writes: Vec<Written>) {
        let expected = self.expected.insert(revisions(slices));
        for (name, revision) in writes {
            match revision {
                Some(revision) => expected.insert(name, revision),
                None => expected.remove(&name),
            };
        }
    }
}

fn revisions(slices: &[Arc<EndpointSlice>]) -> BTreeMap<String, i64> {
    slices.iter().map(|slice| (slice.meta.name.clone(), slice.meta.revision)).collect()
}

fn pod_names(slice: &EndpointSlice) -> BTreeSet<u64> {
    slice.endpoints.iter().map(|endpoint| hash(endpoint.target_ref.name)).collect()
}
