//! Former names of released methods. Only this crate can define them.

use std::time::Instant;

use crate::decide::PendingReason;
use crate::pending::{ClusterEvent, SchedulingQueue};
use api::Key;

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
