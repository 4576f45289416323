//! What was read from the store for watchers that have not taken it yet.
//!
//! All watches share one connection, and its flow control counts what is unread of all of them
//! together, as does the store's bound on what it keeps for one client. A watcher that sleeps would
//! so stop every other call. That is why each watch is read as it comes, and what nobody takes
//! waits here, within one bound for all. Where it is exceeded, the watcher that has taken nothing
//! for the longest time is cut off: it loses what waits for it, and has to resume from what it saw
//! last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use super::{Entry, StoreError, WatchBatch, WatchEvent};

/// Bytes that may wait for all watchers together.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// What an event costs beside its keys and values.
const EVENT_BYTES: usize = 256;

/// The queues of all watches of one store handle.
#[derive(Debug, Default)]
pub(super) struct Unread(Mutex<Queues>);

#[derive(Debug, Default)]
struct Queues {
    by_watch: BTreeMap<u64, Queue>,
    /// The watches for which something waits, by the turn in which they took something last, or
    /// in which it began to wait.
    waiting: BTreeSet<(u64, u64)>,
    bytes: usize,
    last_turn: u64,
    last_watch: u64,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<(WatchBatch, usize)>,
    bytes: usize,
    turn: u64,
    /// Why the watch ended; told after all that waits.
    end: Option<StoreError>,
    filled: Arc<Notify>,
}

impl Queues {
    fn turn(&mut self) -> u64 {
        self.last_turn += 1;
        self.last_turn
    }

    /// Cuts off who has taken nothing for the longest time, until the rest fits. A batch that is
    /// larger than the bound is kept as long as it is the only one.
    fn fit(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let Some((turn, watch)) = self.waiting.pop_first() else { return };
            let queue = self.by_watch.get_mut(&watch).expect("a watch that waits has a queue");
            if self.waiting.is_empty() && queue.batches.len() == 1 {
                self.waiting.insert((turn, watch));
                return;
            }
            queue.batches.clear();
            self.bytes -= std::mem::take(&mut queue.bytes);
            queue.end = Some(StoreError::Overrun);
        }
    }
}

impl Unread {
    /// The queue of a new watch.
    pub(super) fn open(self: &Arc<Self>) -> Inbox {
        let mut queues = self.lock();
        queues.last_watch += 1;
        let (watch, queue) = (queues.last_watch, Queue::default());
        let filled = Arc::clone(&queue.filled);
        queues.by_watch.insert(watch, queue);
        Inbox { watch, filled, all: Arc::clone(self) }
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().expect("no code panics while it holds the queues")
    }

    /// Adds what a watch was told. False when its watcher is gone or was cut off.
    pub(super) fn put(&self, watch: u64, told: Result<WatchBatch, StoreError>) -> bool {
        self.put_within(watch, told, WAITING_BYTES_MAX)
    }

    fn put_within(
        &self,
        watch: u64,
        told: Result<WatchBatch, StoreError>,
        bytes_max: usize,
    ) -> bool {
        let mut queues = self.lock();
        let turn = queues.turn();
        let Some(queue) = queues.by_watch.get_mut(&watch).filter(|queue| queue.end.is_none())
        else {
            return false;
        };
        queue.filled.notify_one();
        let batch = match told {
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
            queue.turn = turn;
            queues.waiting.insert((turn, watch));
        }
        queues.bytes += bytes;
        queues.fit(bytes_max);
        queues.by_watch[&watch].end.is_none()
    }

    /// The next of what a watch was told.
    fn take(&self, watch: u64) -> Option<Result<WatchBatch, StoreError>> {
        let mut queues = self.lock();
        let turn = queues.turn();
        let queue = queues.by_watch.get_mut(&watch)?;
        let Some((batch, bytes)) = queue.batches.pop_front() else {
            return queue.end.clone().map(Err);
        };
        queue.bytes -= bytes;
        let (before, more) = (queue.turn, !queue.batches.is_empty());
        queue.turn = turn;
        queues.waiting.remove(&(before, watch));
        if more {
            queues.waiting.insert((turn, watch));
        }
        queues.bytes -= bytes;
        Some(Ok(batch))
    }

    fn close(&self, watch: u64) {
        let mut queues = self.lock();
        let Some(queue) = queues.by_watch.remove(&watch) else { return };
        queues.waiting.remove(&(queue.turn, watch));
        queues.bytes -= queue.bytes;
    }
}

fn size(batch: &WatchBatch) -> usize {
    EVENT_BYTES + batch.events.iter().map(event_size).sum::<usize>()
}

/// What an event costs while it waits.
pub(super) fn event_size(event: &WatchEvent) -> usize {
    let entry = |entry: &Entry| entry.key.len() + entry.value.len();
    EVENT_BYTES + entry(&event.entry) + event.prev.as_ref().map_or(0, entry)
}

/// The watcher's end of its queue.
#[derive(Debug)]
pub(super) struct Inbox {
    watch: u64,
    filled: Arc<Notify>,
    all: Arc<Unread>,
}

impl Inbox {
    /// Names the queue to [`Unread::put`].
    pub(super) fn watch(&self) -> u64 {
        self.watch
    }

    /// What comes next. After an error there is nothing more. Safe to drop while it waits.
    pub(super) async fn take(&self) -> Result<WatchBatch, StoreError> {
        loop {
            if let Some(told) = self.all.take(self.watch) {
                return told;
            }
            self.filled.notified().await;
        }
    }
}

impl Drop for Inbox {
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

    /// Goal: the watcher that sleeps longest pays for the memory, nobody else.
    #[test]
    fn only_the_watcher_that_takes_nothing_is_cut_off() {
        let all = Arc::new(Unread::default());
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
        assert_eq!(all.lock().bytes, 0, "nothing is kept for who was cut off");
    }

    #[test]
    fn a_batch_of_any_size_gets_through() {
        let all = Arc::new(Unread::default());
        let watcher = all.open();
        assert!(all.put_within(watcher.watch, batch(1, 5000), 1000));
        assert!(!all.put_within(watcher.watch, batch(2, 5000), 1000), "two of them do not");
    }

    #[test]
    fn the_end_is_told_last() {
        let all = Arc::new(Unread::default());
        let watcher = all.open();
        all.put(watcher.watch, batch(1, 1));
        all.put(watcher.watch, Err(StoreError::FutureRevision));
        assert!(matches!(all.take(watcher.watch), Some(Ok(_))));
        assert!(matches!(all.take(watcher.watch), Some(Err(StoreError::FutureRevision))));
        assert!(!all.put(watcher.watch, batch(2, 1)), "nothing follows the end");
        drop(watcher);
        let queues = all.lock();
        assert!(queues.by_watch.is_empty() && queues.waiting.is_empty() && queues.bytes == 0);
    }
}
