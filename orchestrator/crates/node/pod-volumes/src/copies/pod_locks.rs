//! Locks on pods, so that only copies of volumes of the same pod wait for each other.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// The uids of the locked pods.
#[derive(Debug, Clone, Default)]
pub(super) struct PodLocks(watch::Sender<BTreeSet<String>>);

/// Unlocks its pods when it is dropped.
pub(super) struct PodGuard {
    locks: PodLocks,
    uids: BTreeSet<String>,
}

impl PodLocks {
    /// Locks all of these pods in one step, which rules out a deadlock.
    pub(super) async fn lock(&self, uids: BTreeSet<String>) -> PodGuard {
        let try_lock = |locked: &mut BTreeSet<String>| {
            let is_free = locked.is_disjoint(&uids);
            if is_free {
                locked.extend(uids.iter().cloned());
            }
            is_free
        };

        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(try_lock) {
            // The sender is `self`, so this cannot fail.
            let _ = changes.changed().await;
        }
        PodGuard { locks: self.clone(), uids }
    }

    pub(super) async fn wait_until(&self, uid: &str, is_locked: bool) {
        let _ = self.0.subscribe().wait_for(|uids| uids.contains(uid) == is_locked).await;
    }
}

impl Drop for PodGuard {
    fn drop(&mut self) {
        self.locks.0.send_modify(|locked| locked.retain(|uid| !self.uids.contains(uid)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_locks_of_the_same_pod_wait_for_each_other() {
        let locks = PodLocks::default();
        let lock = |uids: &str| locks.lock(uids.chars().map(String::from).collect()).boxed();
        let first = lock("a").await;
        let mut second = lock("ab");
        assert!((&mut second).now_or_never().is_none());
        assert!(lock("b").now_or_never().is_some());

        drop(first);
        let _second = second.await;
        assert!(lock("b").now_or_never().is_none());
    }
}
