//! Buffers for watch events that were read from the store and not yet consumed.
//!
//! All watches share one connection. Its flow control counts the unread data of all of them
//! together, and so does the store's bound per client, so one stalled watcher would block every
//! other call. Each watch stream is therefore read eagerly, and its events wait here, within one
//! bound for all watches. When the bound is exceeded, the watcher that has been stalled longest is
//! cancelled: it loses its buffered events and has to resume from the last revision it saw.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Entry, StoreError, WatchBatch, WatchEvent};

/// Bytes that may be buffered for all watchers together.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// The overhead of an event beside its keys and values.
const EVENT_BYTES: usize = 256;

/// The queues of all watches of one store handle.
#[derive(Debug, Default)]
pub(super) struct WatchBuffers(Mutex<Queues>);

#[derive(Debug, Default)]
struct Queues {
    by_watch: BTreeMap<u64, Queue>,
    /// The watches with buffered events, ordered by the tick at which each last consumed a batch,
    /// or at which its queue became non-empty.
    waiting: BTreeSet<(u64, u64)>,
    bytes: usize,
    last_tick: u64,
    last_watch: u64,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<(WatchBatch, usize)>,
    bytes: usize,
    tick: u64,
    /// Why the watch ended; delivered after all buffered batches.
    end: Option<StoreError>,
    filled: Arc<Notify>,
}

impl Queues {
    fn tick(&mut self) -> u64 {
        self.last_tick += 1;
        self.last_tick
    }

    /// Cancels the watchers that have been stalled longest, until the rest fits. A batch that is
    /// larger than the bound is kept as long as it is the only one.
    fn evict_stalled(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let Some((tick, watch)) = self.waiting.pop_first() else { return };
            let queue = self.by_watch.get_mut(&watch).expect("a watch that waits has a queue");
            if self.waiting.is_empty() && queue.batches.len() == 1 {
                self.waiting.insert((tick, watch));
                return;
            }
            queue.batches.clear();
            self.bytes -= std::mem::take(&mut queue.bytes);
            queue.end = Some(StoreError::Overrun);
        }
    }
}

impl WatchBuffers {
    /// The queue of a new watch.
    pub(super) fn open(self: &Arc<Self>) -> BufferReceiver {
        let mut queues = self.0.lock();
        queues.last_watch += 1;
        let watch = queues.last_watch;
        let queue = Queue::default();
        let filled = Arc::clone(&queue.filled);
        queues.by_watch.insert(watch, queue);
        BufferReceiver { watch, filled, all: Arc::clone(self) }
    }

    /// Buffers a batch or the final error. False when the watcher is gone or was cancelled.
    pub(super) fn put(&self, watch: u64, item: Result<WatchBatch, StoreError>) -> bool {
        self.put_within(watch, item, WAITING_BYTES_MAX)
    }

    fn put_within(
        &self,
        watch: u64,
        item: Result<WatchBatch, StoreError>,
        bytes_max: usize,
    ) -> bool {
        let mut queues = self.0.lock();
        let tick = queues.tick();
        let Some(queue) = queues.by_watch.get_mut(&watch).filter(|queue| queue.end.is_none())
        else {
            return false;
        };
        queue.filled.notify_one();
        let batch = match item {
            Ok(batch) => batch,
            Err(error) => {
                queue.end = Some(error);
                return false;
            }
        };
        let bytes = size(&batch);
        queue.bytes += bytes;
        queue.batches.push_back((batch, bytes));
        if queue.batches.len() == 1 {
            queue.tick = tick;
            queues.waiting.insert((tick, watch));
        }
        queues.bytes += bytes;
        queues.evict_stalled(bytes_max);
        queues.by_watch[&watch].end.is_none()
    }

    /// Removes the next batch of a watch, or returns its final error.
    fn take(&self, watch: u64) -> Option<Result<WatchBatch, StoreError>> {
        let mut queues = self.0.lock();
        let tick = queues.tick();
        let queue = queues.by_watch.get_mut(&watch)?;
        let Some((batch, bytes)) = queue.batches.pop_front() else {
            return queue.end.clone().map(Err);
        };
        queue.bytes -= bytes;
        let before = queue.tick;
        let more = !queue.batches.is_empty();
        queue.tick = tick;
        queues.waiting.remove(&(before, watch));
        if more {
            queues.waiting.insert((tick, watch));
        }
        queues.bytes -= bytes;
        Some(Ok(batch))
    }

    fn close(&self, watch: u64) {
        let mut queues = self.0.lock();
        let Some(queue) = queues.by_watch.remove(&watch) else { return };
        queues.waiting.remove(&(queue.tick, watch));
        queues.bytes -= queue.bytes;
    }
}

fn size(batch: &WatchBatch) -> usize {
    EVENT_BYTES + batch.events.iter().map(event_size).sum::<usize>()
}

/// The bytes that a buffered event counts for.
pub(super) fn event_size(event: &WatchEvent) -> usize {
    let entry = |entry: &Entry| entry.key.len() + entry.value.len();
    EVENT_BYTES + entry(&event.entry) + event.prev.as_ref().map_or(0, entry)
}

/// The watcher's end of its queue.
#[derive(Debug)]
pub(super) struct BufferReceiver {
    watch: u64,
    filled: Arc<Notify>,
    all: Arc<WatchBuffers>,
}

impl BufferReceiver {
    /// The queue's id for [`WatchBuffers::put`].
    pub(super) fn watch(&self) -> u64 {
        self.watch
    }

    /// Waits for the next batch. An error is final. Cancel-safe.
    pub(super) async fn take(&self) -> Result<WatchBatch, StoreError> {
        loop {
            if let Some(item) = self.all.take(self.watch) {
                return item;
            }
            self.filled.notified().await;
        }
    }
}

impl Drop for BufferReceiver {
    fn drop(&mut self) {
        self.all.close(self.watch);
    }
}

#[cfg(test)]
mod tests {
    use super::super::EventKind;
    use super::*;

    fn batch(revision: i64, bytes: usize) -> Result<WatchBatch, StoreError> {
        let entry = Entry {
            key: "k".into(),
            value: vec![0; bytes].into(),
            create_revision: 1,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        let events = vec![WatchEvent { kind: EventKind::Put, entry, prev: None }];
        Ok(WatchBatch { revision, events })
    }

    /// Goal: only the watcher that has been stalled longest is cancelled.
    #[test]
    fn only_the_watcher_that_takes_nothing_is_cut_off() {
        let all = Arc::new(WatchBuffers::default());
        let (sleeper, reader) = (all.open(), all.open());
        let mut kept = true;
        for revision in 1..100 {
            kept &= all.put_within(sleeper.watch, batch(revision, 1000), 20_000);
            assert!(all.put_within(reader.watch, batch(revision, 1000), 20_000));
            let taken = all.take(reader.watch).expect("it was told").expect("no end");
            assert_eq!(taken.revision, revision);
        }
        assert!(!kept);
        assert!(matches!(all.take(sleeper.watch), Some(Err(StoreError::Overrun))));
        assert_eq!(all.0.lock().bytes, 0, "nothing is kept for who was cut off");
    }

    #[test]
    fn a_batch_of_any_size_gets_through() {
        let all = Arc::new(WatchBuffers::default());
        let watcher = all.open();
        assert!(all.put_within(watcher.watch, batch(1, 5000), 1000));
        assert!(!all.put_within(watcher.watch, batch(2, 5000), 1000), "two of them do not");
    }

    #[test]
    fn the_end_is_told_last() {
        let all = Arc::new(WatchBuffers::default());
        let watcher = all.open();
        all.put(watcher.watch, batch(1, 1));
        all.put(watcher.watch, Err(StoreError::FutureRevision));
        assert!(matches!(all.take(watcher.watch), Some(Ok(_))));
        assert!(matches!(all.take(watcher.watch), Some(Err(StoreError::FutureRevision))));
        assert!(!all.put(watcher.watch, batch(2, 1)), "nothing follows the end");
        drop(watcher);
        let queues = all.0.lock();
        assert!(queues.by_watch.is_empty() && queues.waiting.is_empty() && queues.bytes == 0);
    }
}
