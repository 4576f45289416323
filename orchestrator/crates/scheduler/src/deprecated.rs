//! Aliases that keep released names compiling.

use std::sync::Arc;
use std::time::Instant;

use crate::decide::{PendingReason, schedule_pod};
use crate::pending::{ClusterEvent, SchedulingQueue};
use crate::snapshot::{NodeAttributes, Requests, Snapshot, non_zero_requests};
use api::Key;
use controller_runtime::view::Pod;

// Enums are re-exported, because variants cannot be imported through a type alias.
#[deprecated(note = "renamed to `PendingReason`")]
#[doc(hidden)]
pub use crate::decide::PendingReason as Waiting;
#[deprecated(note = "renamed to `ClusterEvent`")]
#[doc(hidden)]
pub use crate::pending::ClusterEvent as Change;

/// The former name of [`SchedulingQueue`].
#[deprecated(note = "renamed to `SchedulingQueue`")]
pub type Pending = SchedulingQueue;

/// The former name of [`NodeAttributes`].
#[deprecated(note = "renamed to `NodeAttributes`")]
pub type Traits = NodeAttributes;

/// The former name of [`schedule_pod`].
#[deprecated(note = "renamed to `schedule_pod`")]
pub fn decide(snapshot: &Snapshot, pod: &Pod) -> Result<usize, PendingReason> {
    schedule_pod(snapshot, pod)
}

/// The former name of [`non_zero_requests`].
#[deprecated(note = "renamed to `non_zero_requests`")]
pub fn scored(requests: &Requests) -> (i64, i64) {
    non_zero_requests(requests)
}

impl PendingReason {
    /// The former name of [`Self::may_be_resolved_by`].
    #[deprecated(note = "renamed to `may_be_resolved_by`")]
    pub fn is_helped_by(&self, event: ClusterEvent) -> bool {
        self.may_be_resolved_by(event)
    }
}

impl SchedulingQueue {
    /// The former name of [`Self::add_unschedulable`].
    #[deprecated(note = "renamed to `add_unschedulable`")]
    pub fn waits(&mut self, key: &Key, why: PendingReason, now: Instant) {
        self.add_unschedulable(key, why, now)
    }

    /// The former name of [`Self::add_backoff`].
    #[deprecated(note = "renamed to `add_backoff`")]
    pub fn failed(&mut self, key: &Key, now: Instant) {
        self.add_backoff(key, now)
    }

    /// The former name of [`Self::requeue_on`].
    #[deprecated(note = "renamed to `requeue_on`")]
    pub fn wake(&mut self, event: ClusterEvent, now: Instant) {
        self.requeue_on(event, now)
    }
}

impl Snapshot {
    /// The former name of [`Self::add_pod`].
    #[deprecated(note = "renamed to `add_pod`")]
    pub fn place(&mut self, pod: &Arc<Pod>, node: &str) {
        self.add_pod(pod, node)
    }
}
