//! Extends the history of a new watch cache to before its first list.
//!
//! After a restart, thousands of watchers resume from revisions of the last minutes. Each would
//! read the store's history by itself, or list again. Here every revision is read once for all of
//! them: a watcher adds only the changes that those before it did not need.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{Cache, Change, Compressor, own_key};
use crate::{Encoded, convert, key};
use api::limits::HISTORY_BYTES_MAX;
use store_client::{Entry, EventKind, Range, Store, WatchFrom};

/// The longest that one extension keeps watchers waiting.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a silent store is asked for progress, which it reports only once it has caught up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

impl Cache {
    /// Tries to make the history reach back to a revision. After one failure it does nothing.
    pub(crate) async fn backfill(&self, store: &Store, after: i64) {
        let mut has_failed = self.has_backfill_failed.lock().await;
        let Some(until) = self.state().extensible_from() else { return };
        if after >= until || *has_failed || convert::webhook(&self.kind).is_some() {
            return;
        }

        match timeout(TIMEOUT, self.read_changes(store, after, until)).await {
            Ok(Some(changes)) => self.state().prepend(after, changes),
            _ => *has_failed = true,
        }
    }

    /// The changes after one revision up to another; `None` if the store does not give them all, or
    /// if they are far more than a history holds.
    async fn read_changes(&self, store: &Store, after: i64, until: i64) -> Option<Vec<Change>> {
        let Range { key, range_end, .. } = Range::prefix(key::prefix(&self.kind, None));
        let start_revision = after + 1;
        let from = WatchFrom { key, range_end, start_revision, prev_kv: true, progress: false };
        let mut stream = store.watch(from).await.ok()?;

        let recent = Arc::default();
        let mut compressor = Compressor::default();
        let mut encode = |entry: &Entry| {
            key::parse(&self.kind, &entry.key)?;
            Encoded::cached(&self.kind, entry, &recent, Some(&mut compressor))
        };

        let mut changes = Vec::new();
        let mut bytes = 0;
        stream.request_progress();
        while bytes <= 2 * HISTORY_BYTES_MAX {
            let Ok(batch) = timeout(PROGRESS_INTERVAL, stream.recv()).await else {
                stream.request_progress();
                continue;
            };
            let batch = batch?.ok()?;

            for event in batch.events.iter().filter(|event| event.entry.mod_revision <= until) {
                let entry = &event.entry;
                let is_put = event.kind == EventKind::Put;
                let is_created = is_put && entry.version == 1;
                let old = if is_created { None } else { encode(event.prev.as_ref()?) };
                let new = if is_put { encode(entry) } else { None };
                let change = Change::new(entry.mod_revision, own_key(entry), old, new);
                bytes += change.bytes();
                changes.push(change);
            }

            if batch.revision >= until {
                return Some(changes);
            }
            tokio::task::yield_now().await;
        }
        None
    }
}
