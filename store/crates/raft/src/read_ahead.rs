//! Reads the keys of entries before apply needs them, while the database is not in memory.
//!
//! Apply reads the last version of each key, one at a time, and a disk serves many reads at once far
//! better than that. From memory the second lookup would only cost CPU. So a slow apply turns reading
//! ahead on, and it stays on for as long as its own reads are slow.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::EntryPayload;
use store_engine::command::{Command, KeyRange, Op, Txn};
use store_engine::logging;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::leadership::Progress;
use super::log_store::LogStore;
use super::machine::Checkpoints;
use super::types::Entry;

/// The most reads at a time.
const READERS_MAX: usize = 32;
/// A thread is not worth waking for fewer keys.
const KEYS_PER_READER_MIN: usize = 2;
/// A key that takes longer than this has come from the disk.
const SLOW_READ: Duration = Duration::from_micros(50);
/// An entry that is applied sooner has nothing to gain.
const SLOW_ENTRY: Duration = Duration::from_millis(1);
/// Reading ahead ends after this many keys of which too few were slow.
const SAMPLE_KEYS: usize = 256;
const SLOW_KEYS_PER_SAMPLE_MIN: usize = 8;

/// What wakes the task that reads ahead.
#[derive(Default)]
pub(crate) struct ReadAhead {
    slow_apply: Notify,
    appended: Notify,
}

impl ReadAhead {
    pub(crate) fn appended(&self) {
        self.appended.notify_one();
    }

    pub(crate) fn applied(&self, commands: &[Command], took: Duration) {
        if took < SLOW_ENTRY {
            return;
        }
        let mut keys = 0;
        each_key(commands, &mut |_| keys += 1);
        if keys > 0 && took / keys > SLOW_READ {
            self.slow_apply.notify_one();
        }
    }
}

/// Runs until dropped.
pub(crate) async fn run(progress: Arc<Progress>, log: LogStore, machine: impl Checkpoints) {
    loop {
        progress.read_ahead.slow_apply.notified().await;
        if let Err(error) = read_while_slow(&progress, &log, &machine).await {
            logging::debug!(%error, "could not read ahead of apply");
        }
    }
}

async fn read_while_slow(
    progress: &Progress,
    log: &LogStore,
    machine: &impl Checkpoints,
) -> io::Result<()> {
    let mut next = 0;
    let (mut read, mut slow) = (0, 0);
    loop {
        next = next.max(progress.applied() + 1);
        let entries = log.read_from(next)?;
        let Some(last) = entries.last() else {
            progress.read_ahead.appended.notified().await;
            continue;
        };
        next = last.log_id.index + 1;

        let keys = keys_of(&entries)?;
        read += keys.len();
        slow += read_all(keys, machine).await;
        if read >= SAMPLE_KEYS {
            if slow * SAMPLE_KEYS < read * SLOW_KEYS_PER_SAMPLE_MIN {
                return Ok(());
            }
            (read, slow) = (0, 0);
        }
        // Entries without keys have not yielded, and this thread also sends heartbeats.
        tokio::task::yield_now().await;
    }
}

/// Keys in the order in which apply needs them, shared by the readers.
struct Queue {
    keys: Vec<Bytes>,
    next: AtomicUsize,
}

/// Returns how many reads were slow. Dropping the future stops the readers.
async fn read_all(keys: Vec<Bytes>, machine: &impl Checkpoints) -> usize {
    let readers = keys.len().div_ceil(KEYS_PER_READER_MIN).min(READERS_MAX);
    let queue = Arc::new(Queue { keys, next: AtomicUsize::new(0) });
    let readers = (0..readers).map(|_| {
        let (queue, machine) = (Arc::downgrade(&queue), machine.clone());
        spawn_blocking(move || read(&queue, &machine))
    });
    join_all(readers).await.into_iter().flatten().sum()
}

/// Reads keys until none is left, and returns how many were slow.
fn read(queue: &Weak<Queue>, machine: &impl Checkpoints) -> usize {
    let next_key = || {
        let queue = queue.upgrade()?;
        queue.keys.get(queue.next.fetch_add(1, Relaxed)).cloned()
    };
    let is_slow = |key: &Bytes| {
        let began = Instant::now();
        machine.read_ahead(key);
        began.elapsed() > SLOW_READ
    };
    std::iter::from_fn(next_key).filter(is_slow).count()
}

fn keys_of(entries: &[Entry]) -> io::Result<Vec<Bytes>> {
    let mut keys = Vec::new();
    for entry in entries {
        if let EntryPayload::Normal(batch) = &entry.payload {
            let commands = batch.commands().map_err(io::Error::other)?;
            each_key(&commands, &mut |key| keys.push(key.clone()));
        }
    }
    // A transaction of Kubernetes names its key three times.
    keys.dedup();
    Ok(keys)
}

/// Visits the single keys that commands may read. Ranges are left out: the kernel reads ahead of a scan.
fn each_key(commands: &[Command], visit: &mut dyn FnMut(&Bytes)) {
    for command in commands {
        match command.parts().1 {
            Command::Put(put) => visit(&put.key),
            Command::Delete(delete) => if_single(&delete.range, visit),
            Command::Txn(txn) => each_key_of_txn(txn, visit),
            _ => {}
        }
    }
}

fn each_key_of_txn(txn: &Txn, visit: &mut dyn FnMut(&Bytes)) {
    for compare in &txn.compares {
        if_single(&compare.range, visit);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Put(put) => visit(&put.key),
            Op::Range(query) => if_single(&query.range, visit),
            Op::Delete(delete) => if_single(&delete.range, visit),
            Op::Txn(nested) => each_key_of_txn(nested, visit),
        }
    }
}

fn if_single(range: &KeyRange, visit: &mut dyn FnMut(&Bytes)) {
    if let KeyRange::Key(key) = range {
        visit(key);
    }
}
