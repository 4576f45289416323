//! Shares the watch hub between threads: a lock around it, and a waker for each stream.
//!
//! The lock is std's, for unwind safety: a handler's panic is caught, and only poisoning keeps the
//! member from going on with a half-changed hub.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use store_engine::command::{Revision, RevisionEvents};
use store_engine::engine::View;
use store_engine::fault::Fault;
use tokio::sync::Notify;

use crate::watch::{Audience, Group, Hub, StreamId};

/// More events than this are neither matched under the hub's lock nor encoded on a connection's thread.
pub(super) const FEW_EVENTS_MAX: usize = 4096;

/// The hub and its streams' wakers. Locked only briefly, never across an await.
#[derive(Debug)]
pub struct SharedHub {
    inner: Mutex<Inner>,
    /// Signalled when the hub's revision advances.
    published: Notify,
    /// Events sent, for the metrics.
    sent: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) hub: Hub,
    /// The waker of each open stream, indexed by its id.
    wake: Vec<Option<Arc<Notify>>>,
}

impl SharedHub {
    pub fn new(revision: Revision) -> Self {
        let inner = Inner { hub: Hub::new(revision), wake: Vec::new() };
        Self { inner: Mutex::new(inner), published: Notify::new(), sent: AtomicU64::new(0) }
    }

    /// Hands applied revisions to all watchers; called in log order, before the writers get their
    /// responses. Streams are woken when the lock is free again, or they would wait for it.
    pub fn publish(&self, changes: Vec<Arc<RevisionEvents>>) {
        let Some(last) = changes.last().map(|revised| revised.revision) else { return };
        if !self.advance(last) {
            self.distribute(changes);
        }
        self.published.notify_waiters();
    }

    /// If there are no watchers, advances the revision without events and returns true. Later
    /// watchers read history.
    fn advance(&self, revision: Revision) -> bool {
        let hub = &mut self.lock().hub;
        let is_unwatched = hub.counts().0 == 0;
        if is_unwatched {
            hub.advance(revision);
        }
        is_unwatched
    }

    fn distribute(&self, changes: Vec<Arc<RevisionEvents>>) {
        let groups: Vec<_> =
            changes.into_iter().map(|revised| Arc::new(Group::new(revised))).collect();
        let is_small = |group: &Arc<Group>| group.events().len() <= FEW_EVENTS_MAX;
        for batch in groups.chunk_by(|left, right| is_small(left) && is_small(right)) {
            if is_small(&batch[0]) {
                self.change(|hub, wake| hub.publish(batch, wake));
            } else {
                let audience = self.lock().hub.audience();
                self.distribute_large(audience, &batch[0]);
            }
        }
    }

    fn distribute_large(&self, mut audience: Audience, group: &Arc<Group>) {
        audience.pick(group);
        self.change(|hub, wake| hub.publish_to(audience, group, wake));
    }

    /// Hands the view's newest revision, a large delete, to the watchers. Only the events that they
    /// want are read.
    pub fn publish_large_delete(&self, view: &View) -> Result<(), Fault> {
        if !self.advance(view.revision()) {
            let watched = self.lock().hub.watched();
            let group = Arc::new(Group::new(Arc::new(view.deleted(&watched)?)));
            let mut audience = self.lock().hub.audience();
            audience.restrict_to(&watched);
            self.distribute_large(audience, &group);
        }
        self.published.notify_waiters();
        Ok(())
    }

    /// Whether any watcher wants previous values.
    pub fn wants_previous(&self) -> bool {
        self.lock().hub.wants_previous()
    }

    /// Skips the revisions that an installed snapshot has brought.
    pub fn jump(&self, revision: Revision) {
        self.change(|hub, wake| hub.jump(revision, wake));
        self.published.notify_waiters();
    }

    /// Changes the hub, and then wakes the streams that the change names.
    fn change(&self, change: impl FnOnce(&mut Hub, &mut Vec<StreamId>)) {
        let mut streams = Vec::new();
        let wake: Vec<Arc<Notify>> = {
            let mut inner = self.lock();
            change(&mut inner.hub, &mut streams);
            streams.iter().filter_map(|stream| inner.wake.get(stream.0)?.clone()).collect()
        };
        wake.iter().for_each(|notify| notify.notify_one());
    }

    /// Waits until the hub has reached a revision that readers already see, which takes a moment.
    pub(super) async fn wait_for_revision(&self, revision: Revision) {
        loop {
            let published = self.published.notified();
            if self.lock().hub.revision() >= revision {
                return;
            }
            published.await;
        }
    }

    /// The numbers of watchers and of streams.
    pub(crate) fn counts(&self) -> (usize, usize) {
        self.lock().hub.counts()
    }

    /// The numbers of lagging watchers and of events that wait to be sent.
    pub(crate) fn backlog(&self) -> (usize, usize) {
        self.lock().hub.backlog()
    }

    /// Events sent since the start.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Counts events that are sent to a client.
    pub(super) fn sending(&self, events: usize) {
        self.sent.fetch_add(events as u64, Ordering::Relaxed);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("a panic under this lock ends the process")
    }

    /// Opens a stream. Returns its id and its waker.
    pub(super) fn open(&self) -> (StreamId, Arc<Notify>) {
        let mut inner = self.lock();
        let stream = inner.hub.open();
        let notify = Arc::new(Notify::new());
        if inner.wake.len() <= stream.0 {
            inner.wake.resize(stream.0 + 1, None);
        }
        inner.wake[stream.0] = Some(Arc::clone(&notify));
        (stream, notify)
    }

    pub(super) fn close(&self, stream: StreamId) {
        let mut inner = self.lock();
        inner.hub.close(stream);
        inner.wake[stream.0] = None;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Goal: a client that has read a revision finds the hub at that revision.
    #[tokio::test]
    async fn the_hub_is_waited_for() {
        let watching = SharedHub::new(Revision(4));
        watching.wait_for_revision(Revision(4)).await;
        let mut reached = Box::pin(watching.wait_for_revision(Revision(5)));
        assert!(reached.as_mut().now_or_never().is_none(), "it is not published");
        let events = Vec::new();
        watching.publish(vec![Arc::new(RevisionEvents {
            revision: Revision(5),
            events,
            bare: false,
        })]);
        reached.await;
    }
}
