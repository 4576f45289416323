//! Keeps a [`Cache`] equal to a range of the store: list, then watch, for as long as it runs.
//!
//! ```text
//!            ┌────────── compacted ───────────┐
//!            ▼                                │
//!  list at revision R ──▶ watch from R+1 ──▶ apply batches
//!                             ▲               │
//!                             └─ lost, pause ─┘  resumes behind the last applied revision
//! ```
//!
//! Failures of the store are retried here and never reach readers of the cache: they continue with
//! stale objects, and the compare-and-swap of every write protects them from the changes they
//! missed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::cache::{Cache, Event};
use super::events::{Recorder, Severity};
use super::view::{Meta, ObjectRef, View, read};
use api::Key;
use api::kinds::Kind;
use etcd::{EventKind, Range, Store, StoreError, WatchBatch, WatchFrom, prefix_end};
use registry::{codec, key};

/// Objects per page of a list.
const PAGE: i64 = 1000;
/// Bounds of the back-off after consecutive failures.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// One kind of object in the store, and the cache that shows it.
pub(super) struct Reflector<T> {
    pub(super) store: Store,
    pub(super) kind: Kind,
    pub(super) cache: Cache<T>,
    /// For Events about malformed objects.
    pub(super) events: Recorder,
}

impl<T: View> Reflector<T> {
    /// Runs until `stop`. If `end` is not cancelled too, the process continues and the kind is no
    /// longer served: the cache is emptied, and every waiter for a revision is released.
    pub(super) async fn run(
        self,
        stop: CancellationToken,
        end: CancellationToken,
    ) -> Result<(), StoreError> {
        let ended = stop.run_until_cancelled(Box::pin(self.follow())).await;
        if ended.is_none() && !end.is_cancelled() {
            self.cache.replace(Vec::new(), i64::MAX);
        }
        ended.unwrap_or(Ok(()))
    }

    async fn follow(&self) -> Result<(), StoreError> {
        let mut pause = PAUSE_MIN;
        let mut listed = false;
        loop {
            let before = self.cache.revision();
            let ended = if listed { self.watch().await } else { self.list().await };
            match ended {
                Ok(()) => listed = true,
                Err(StoreError::Compacted { .. }) => {
                    logging::info!(kind = self.kind.kind, "history is compacted, listing again");
                    listed = false;
                }
                Err(error @ (StoreError::Denied(_) | StoreError::Config(_))) => return Err(error),
                Err(error) => {
                    if self.cache.revision() > before {
                        pause = PAUSE_MIN;
                    }
                    logging::warn!(kind = self.kind.kind, %error, "the watch is lost, resuming");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    }

    /// Reads every object at one revision.
    async fn list(&self) -> Result<(), StoreError> {
        let mut range = Range { limit: PAGE, ..Range::prefix(key::prefix(&self.kind, None)) };
        let mut objects = Vec::new();
        loop {
            let page = self.store.page(&mut range).await?;
            if range.revision == 0 {
                range.revision = page.revision;
            }
            let last = page.entries.last().map(|entry| entry.key.clone());
            for entry in page.entries {
                let Some(name) = key::parse(&self.kind, &entry.key) else {
                    logging::warn!(key = ?entry.key, "a key that names no object is skipped");
                    continue;
                };
                let object = self.parse(&name, &entry.value, entry.mod_revision);
                objects.push((name, object));
            }
            match last {
                Some(last) if page.more => range.key = successor(&last),
                _ => break,
            }
        }
        self.cache.replace(objects, range.revision);
        Ok(())
    }

    /// Follows changes until the watch ends, which is always an error.
    async fn watch(&self) -> Result<(), StoreError> {
        let prefix = key::prefix(&self.kind, None);
        let from = WatchFrom {
            range_end: prefix_end(prefix.as_bytes()),
            key: prefix.into(),
            start_revision: self.cache.revision() + 1,
            // The cache already has the previous value.
            prev_kv: false,
            progress: true,
        };
        let mut changes = self.store.watch(from).await?;
        loop {
            tokio::select! {
                () = self.cache.progress_requested() => changes.request_progress(),
                batch = changes.recv() => match batch {
                    Some(batch) => self.apply_batch(batch?),
                    None => return Err(StoreError::Unavailable("the watch ended".to_owned())),
                },
            }
        }
    }

    fn apply_batch(&self, batch: WatchBatch) {
        let mut events = Vec::with_capacity(batch.events.len());
        for event in batch.events {
            let entry = event.entry;
            let Some(name) = key::parse(&self.kind, &entry.key) else { continue };
            match event.kind {
                EventKind::Delete => events.push(Event::Delete(name)),
                EventKind::Put => {
                    let object = self.parse(&name, &entry.value, entry.mod_revision);
                    events.push(Event::Put(name, object));
                }
            }
        }
        self.cache.apply(events, batch.revision);
    }

    /// Parses one stored object.
    fn parse(&self, name: &Key, value: &Bytes, revision: i64) -> Arc<T> {
        let (mut object, unread) = match codec::text(value) {
            Ok(text) => (read::<T>(&self.kind, &text), None),
            Err(status) => (T::default(), Some(status.message)),
        };
        let meta = object.meta_mut();
        meta.malformed = unread.or_else(|| meta.malformed.take());
        meta.revision = revision;
        // The key decides an object's name and namespace, whatever its value says.
        meta.name.clone_from(&name.name);
        meta.namespace = name.namespace.clone().unwrap_or_default();
        if let Some(why) = &meta.malformed {
            self.report_malformed(name, meta, why);
        }
        Arc::new(object)
    }

    /// Reports a malformed object once, and not again with each of its changes.
    fn report_malformed(&self, name: &Key, meta: &Meta, why: &str) {
        let known = self.cache.get(name).filter(|known| known.meta().uid == meta.uid);
        if known.is_some_and(|known| known.meta().malformed.as_deref() == Some(why)) {
            return;
        }
        logging::error!(kind = self.kind.kind, %name, why, "a stored object cannot be read whole");
        let about = ObjectRef {
            kind: self.kind.clone(),
            key: name.clone(),
            uid: meta.uid.clone(),
            revision: meta.revision,
        };
        let message = format!("The stored object cannot be read whole: {why}");
        self.events.report("reflector", &about, Severity::Warning, "Malformed", message);
    }
}

/// The smallest key after `key`.
fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}
