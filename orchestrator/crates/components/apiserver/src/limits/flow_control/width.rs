//! How many seats a list takes, or a watch that begins with the present objects.
//!
//! The estimate is the size of the last answer to a similar request. Unlike the size of the kind,
//! it tells one node's pods from all pods, and is known for extension servers too. Sizes are in a
//! hash table of fixed size, in which a collision only spoils an estimate.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::route::Query;
use api::rbac::Attributes;

const SLOTS: u16 = 4096;
const BYTES_PER_SEAT: usize = 100_000;
/// The most seats of a list: upstream's limit for a streamed list, which all of ours are.
const SEATS_MAX: usize = 10;

/// The sizes of recent lists.
pub(super) struct ListSizes {
    hasher: RandomState,
    bytes: Arc<[AtomicUsize]>,
}

/// The entry of similar requests in [`ListSizes`].
pub(super) struct ListSize {
    bytes: Arc<[AtomicUsize]>,
    slot: usize,
}

impl ListSizes {
    pub(super) fn new() -> Self {
        Self { hasher: RandomState::new(), bytes: (0..SLOTS).map(|_| 0.into()).collect() }
    }

    /// The entry for a request; `None` if the request lists no collection.
    pub(super) fn of(&self, request: &Attributes<'_>, query: &Query) -> Option<ListSize> {
        let is_list = match request.verb {
            "watch" => {
                query.flag("sendInitialEvents")
                    || matches!(query.get("resourceVersion"), None | Some("0"))
            }
            verb => verb == "list",
        };
        if !is_list || !request.name.is_empty() {
            return None;
        }

        let Attributes { verb, group, resource, namespace, path, .. } = *request;
        let has_parameters =
            ["labelSelector", "fieldSelector", "continue"].map(|name| query.get(name).is_some());
        let key = (verb, group, resource, namespace, path, has_parameters, query.get("limit"));
        let slot = usize::try_from(self.hasher.hash_one(key) % u64::from(SLOTS)).ok()?;
        Some(ListSize { bytes: Arc::clone(&self.bytes), slot })
    }
}

impl ListSize {
    pub(super) fn seats(&self) -> usize {
        self.bytes[self.slot].load(Relaxed).div_ceil(BYTES_PER_SEAT).clamp(1, SEATS_MAX)
    }

    pub(super) fn record(&self, bytes: usize) {
        self.bytes[self.slot].store(bytes, Relaxed);
    }
}
