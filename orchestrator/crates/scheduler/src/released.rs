//! Released methods that the scheduler does not call. Only this crate can define them.

use std::sync::Arc;
use std::time::Instant;

use crate::decide::PendingReason;
use crate::pending::{ClusterEvent, SchedulingQueue};
use crate::snapshot::Snapshot;
use api::Key;
use controller_runtime::view::released::Pod;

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
    /// Counts an assumed or bound pod on a node.
    pub fn add_pod(&mut self, pod: &Arc<Pod>, node: &str) {
        self.assign(&Arc::new(Pod::clone(pod).into()), node);
        let slot = self.placed.get(&pod.meta.uid).expect("it was just assigned").slot;
        self.residents[slot].insert(pod.meta.uid.clone(), Arc::clone(pod));
    }

    /// Every placed pod, with its slot.
    pub fn placed(&self) -> impl Iterator<Item = (usize, &Pod)> {
        self.placed.iter().filter_map(|placed| {
            let pod = self.residents[placed.slot].get(&placed.pod.meta.uid)?;
            Some((placed.slot, &**pod))
        })
    }

    /// The placed pods with pod affinity or anti-affinity.
    pub fn placed_with_affinity(&self) -> impl Iterator<Item = (usize, &Pod)> {
        self.placed().filter(|(_, pod)| pod.affinity.is_about_pods())
    }

    /// The former name of [`Self::add_pod`].
    #[deprecated(note = "renamed to `add_pod`")]
    pub fn place(&mut self, pod: &Arc<Pod>, node: &str) {
        self.add_pod(pod, node)
    }
}
