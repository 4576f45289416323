//! openraft's log storage, on the write-ahead log.
//!
//! openraft reads every entry again when it applies it, so recent entries stay in memory, bounded
//! in bytes; only durable entries are evicted. Older entries are read from segments. The decoded
//! commands are moved out of the cache when they are applied: they are slices of the clients'
//! request frames, which are many times larger and would otherwise live as long as the entry. The
//! state that openraft asks for is kept here too, because the log's own view lags by the writes
//! that are still queued.

use super::election::VoteSync;
use super::leadership::Progress;
use super::types::{self, Batch, Entry, LogId, Peer, Types, Vote, from_wal, to_wal, wal_id};
use crate::seeded_bugs::Bug;
use futures_util::{Stream, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, Membership, OptionalSend};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::time::Instant;

use parking_lot::Mutex;
use store_engine::logging;
use store_engine::wal::writer::Done;
use store_engine::wal::{self, Fault, Record, State, Wal};

/// Encoded bytes of recent entries kept in memory.
const CACHE_BYTES_MAX: usize = 2 << 20;
/// The cache may grow to this size to keep entries that wait to be applied.
const UNAPPLIED_BYTES_MAX: usize = 8 << 20;
/// The most applied entries kept in memory, however small they are.
const CACHE_ENTRIES_MAX: usize = 1024;
/// Bytes of entries in one message to a peer, unless its first entry is larger; as in etcd.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Bytes of entries that are retained for slightly lagging followers, and for the backup.
const KEPT_BYTES_MAX: u64 = 64 << 20;
/// Bytes retained for a follower that is being sent entries, or a snapshot and the entries after
/// it.
const KEPT_WHILE_SENDING_BYTES_MAX: u64 = 2 << 30;

/// The log, shared by openraft's core, its apply worker and its replication tasks.
#[derive(Clone)]
pub(crate) struct LogStore {
    wal: Wal,
    shared: Arc<Mutex<Shared>>,
    progress: Arc<Progress>,
}

struct Shared {
    state: State,
    cache: Cache,
    kept: RetainedBytes,
}

/// Maps log indexes to bytes appended since the start, to bound the retained log by size.
#[derive(Default)]
struct RetainedBytes {
    /// An entry's index, and the total bytes up to it.
    marks: VecDeque<(u64, u64)>,
    bytes: u64,
}

/// Bytes between two marks.
const MARK_BYTES: u64 = 1 << 20;

impl RetainedBytes {
    fn push(&mut self, index: u64, bytes: usize) {
        self.bytes += bytes as u64;
        if self.marks.back().is_none_or(|(_, mark)| self.bytes - mark >= MARK_BYTES) {
            self.marks.push_back((index, self.bytes));
        }
    }

    fn truncate(&mut self, since: u64) {
        while self.marks.back().is_some_and(|(index, _)| *index >= since) {
            self.marks.pop_back();
        }
    }

    fn purge(&mut self, upto: u64) {
        while self.marks.front().is_some_and(|(index, _)| *index <= upto) {
            self.marks.pop_front();
        }
    }

    /// The last entry that can be purged while at least `bytes` of log remain, as far as known.
    fn reaches(&self, bytes: u64) -> u64 {
        // Entries from before the start count as zero bytes, and are purged with the first mark.
        let last = self.marks.iter().rev().find(|(_, mark)| self.bytes - mark >= bytes);
        last.map_or(0, |(index, _)| *index)
    }
}

/// The newest entries, contiguous up to the last.
#[derive(Default)]
struct Cache {
    entries: VecDeque<Cached>,
    bytes: usize,
}

struct Cached {
    entry: Entry,
    bytes: usize,
    /// The number of the write request that makes the entry durable.
    request: u64,
}

impl LogStore {
    pub(crate) fn new(wal: Wal, progress: Arc<Progress>) -> Self {
        let mut state = wal.state();
        // openraft would renew the last leader's lease, which delays the election after a restart of
        // all members. No read relies on a lease, and the vote still excludes its term's other
        // candidates. The leader's first message commits it again.
        if let Some(vote) = state.vote.as_mut().filter(|vote| vote.node != progress.me()) {
            vote.committed = false;
        }

        progress.restarted(state.vote.map_or(0, |vote| vote.term));
        progress.cut(state.last.map_or(0, |last| last.index + 1));
        if let Some(purged) = state.purged {
            progress.purge(purged.index);
        }

        let shared = Shared { state, cache: Cache::default(), kept: RetainedBytes::default() };
        Self { wal, shared: Arc::new(Mutex::new(shared)), progress }
    }

    /// Entries of `from..until` that the log holds, at least one, up to about `bytes_max`. With
    /// `applies`, the decoded commands are moved out of the cache.
    fn read(
        &self,
        from: u64,
        until: u64,
        bytes_max: usize,
        applies: bool,
    ) -> io::Result<Vec<Entry>> {
        let (from, until, cached) = {
            let mut shared = self.shared.lock();
            let from = from.max(shared.state.purged.map_or(0, |purged| purged.index + 1));
            let until = until.min(shared.state.last.map_or(0, |last| last.index + 1));
            let cached = shared.cache.read(from, until, bytes_max, applies);
            (from, until, cached)
        };
        let cached_from = cached.first().map_or(until, RaftEntry::index);
        if from >= cached_from {
            return Ok(cached);
        }

        // The range starts before the cache, so its first entries come from the segments.
        let stored = self.wal.read(from, cached_from, bytes_max).map_err(io::Error::other)?;
        let bytes: usize = stored.iter().map(|entry| entry.body.len()).sum();

        // If none were found, the log begins with the cached entries, or was just purged up to
        // them.
        let adjoins_cache = stored.last().is_none_or(|last| last.id.index + 1 == cached_from);
        let stored = stored.into_iter().map(|entry| from_wal(entry).map_err(io::Error::other));
        let mut entries = stored.collect::<io::Result<Vec<_>>>()?;
        if adjoins_cache && bytes < bytes_max {
            entries.extend(cached);
        }
        Ok(entries)
    }

    /// The first entries of `from..until`, about a megabyte of them, in order to apply them.
    pub(crate) fn read_to_apply(&self, from: u64, until: u64) -> io::Result<Vec<Entry>> {
        self.read(from, until, MESSAGE_BYTES_MAX, true)
    }

    /// The committed entries from an index on, about a megabyte of them.
    pub(crate) fn read_committed_from(&self, from: u64) -> io::Result<Vec<Entry>> {
        self.read(from, self.progress.committed() + 1, MESSAGE_BYTES_MAX, false)
    }

    /// The entries from an index on, committed or not, about a megabyte of them.
    pub(crate) fn read_from(&self, from: u64) -> io::Result<Vec<Entry>> {
        self.read(from, u64::MAX, MESSAGE_BYTES_MAX, false)
    }

    /// The index up to which the log can be purged once everything up to `covered` is durable in
    /// the engine. Within [`KEPT_BYTES_MAX`] it retains the entries that the backup has not saved,
    /// and in a cluster the newest `entries`, which spare slightly lagging followers a snapshot.
    pub(crate) fn purgeable(&self, covered: u64, entries: u64) -> u64 {
        let has_others = self.progress.has_others();
        let shared = self.shared.lock();
        let saved = self.wal.kept_from().saturating_sub(1).max(shared.kept.reaches(KEPT_BYTES_MAX));
        if !has_others {
            return covered.min(saved);
        }

        let last = shared.state.last.map_or(0, |last| last.index);
        let mut upto = last.saturating_sub(entries).max(shared.kept.reaches(KEPT_BYTES_MAX));

        // Keep the entries after a snapshot that is being sent, unless its receiver is too far
        // behind.
        let abandoned = covered.min(shared.kept.reaches(KEPT_WHILE_SENDING_BYTES_MAX));
        self.progress.abandoned.send_replace(abandoned);
        if let Some(sent) = self.progress.sending.oldest() {
            upto = upto.min(sent.max(abandoned));
        }
        covered.min(upto).min(saved)
    }

    /// Makes the log continue after an installed snapshot. A crash right after the installation
    /// leaves the old log, which may end earlier or diverge.
    pub(crate) async fn align_with_snapshot(&mut self, snapshot: LogId) -> io::Result<()> {
        let index = snapshot.index;
        let state = self.shared.lock().state;
        if state.purged.is_some_and(|purged| purged.index >= index) {
            return Ok(());
        }

        let at_index = self.read(index, index + 1, usize::MAX, false)?;
        if at_index.iter().any(|entry| entry.log_id == snapshot) {
            return Ok(());
        }

        // Entries before the snapshot's may be stale too, and of a later term than it.
        self.truncate_after(None).await?;
        self.purge(snapshot).await
    }

    /// `--force-new-cluster`: appends a configuration with this member as the only voter. Entries
    /// not known to be committed are kept, since some may have been acknowledged.
    pub(crate) async fn force_new_cluster(&mut self, id: u64, peer: Peer) -> io::Result<()> {
        let Some(last) = self.shared.lock().state.last else { return Ok(()) };
        let alone = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, peer)]));
        let payload = EntryPayload::Membership(alone.expect("a voter with its addresses"));
        let log_id = types::log_id(wal::LogId { index: last.index + 1, ..last });

        let cause = store_engine::remedy::remedies().force_new_cluster;
        logging::warn!("{cause}: this member goes on alone; all others are removed");
        self.append([Entry { log_id, payload }], IOFlushed::noop()).await
    }

    /// Queues a record without waiting for it: if the write fails, so does every later one.
    fn submit_detached(&self, record: Record) {
        self.wal.submit(vec![record], None);
    }
}

impl Cache {
    /// Adds the newest entry, and evicts the oldest while the cache is too large. Only durable
    /// entries are evicted: `completed` is the number of the last finished write request.
    fn push(&mut self, cached: Cached, completed: u64, applied: u64) {
        self.bytes += cached.bytes;
        self.entries.push_back(cached);

        while self.bytes > CACHE_BYTES_MAX || self.entries.len() > CACHE_ENTRIES_MAX {
            match self.entries.front() {
                Some(oldest)
                    if oldest.entry.index() > applied && self.bytes <= UNAPPLIED_BYTES_MAX =>
                {
                    break;
                }
                Some(oldest) if oldest.request <= completed => self.bytes -= oldest.bytes,
                _ => break,
            }
            self.entries.pop_front();
        }
    }

    fn first(&self) -> Option<u64> {
        self.entries.front().map(|cached| cached.entry.index())
    }

    fn read(&mut self, from: u64, until: u64, bytes_max: usize, applies: bool) -> Vec<Entry> {
        let Some(first) = self.first() else { return Vec::new() };
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let count = usize::try_from(until.saturating_sub(from.max(first))).unwrap_or(usize::MAX);

        let mut entries = Vec::new();
        let mut bytes = 0;
        for cached in self.entries.iter_mut().skip(skip).take(count) {
            entries.push(cached.entry.clone());
            if applies && let EntryPayload::Normal(batch) = &mut cached.entry.payload {
                batch.commands = None;
            }
            bytes += cached.bytes;
            if bytes >= bytes_max {
                break;
            }
        }
        entries
    }

    fn truncate(&mut self, since: u64) {
        while self.entries.back().is_some_and(|cached| cached.entry.index() >= since) {
            self.bytes -= self.entries.pop_back().map_or(0, |cached| cached.bytes);
        }
    }

    fn purge(&mut self, upto: u64) {
        while self.first().is_some_and(|first| first <= upto) {
            self.bytes -= self.entries.pop_front().map_or(0, |cached| cached.bytes);
        }
    }
}

/// Converts any range into `from..until`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let until = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(until) => *until,
        Bound::Unbounded => u64::MAX,
    };
    (from, until)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (from, until) = bounds(&range);
        self.read(from, until, usize::MAX, true)
    }

    /// Streams entries with placeholders for their batches, which apply reads with
    /// [`LogStore::read_to_apply`]. openraft collects this stream ahead of apply, and after a stall
    /// gigabytes may wait.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut from, until) = bounds(&range);
        let mut entries = Vec::new();
        while from < until {
            if !entries.is_empty() {
                // This thread also sends and answers heartbeats.
                tokio::task::yield_now().await;
            }

            let step = match self.read(from, until, MESSAGE_BYTES_MAX, false) {
                Ok(step) => step,
                Err(error) => return stream::iter(vec![Err(error)]),
            };
            from = step.last().map_or(until, |last| last.index() + 1);

            for mut entry in step {
                if let EntryPayload::Normal(batch) = &mut entry.payload {
                    *batch = Batch::placeholder();
                }
                entries.push(Ok(entry));
            }
        }
        stream::iter(entries)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        // Later entries would be sent as if they began at `start`. The network ends such a stream.
        if self.progress.is_purged(start) {
            return Ok(Vec::new());
        }
        self.read(start, end, MESSAGE_BYTES_MAX, false)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.lock().state.vote.map(types::vote))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let state = self.shared.lock().state;
        Ok(LogState {
            last_purged_log_id: state.purged.map(types::log_id),
            last_log_id: state.last.map(types::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let saved = types::wal_vote(vote);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done: Done = Box::new(move |outcome| drop(sender.send(outcome)));

        let began = Instant::now();
        self.progress.vote_sync.send_replace(VoteSync::Pending);
        self.wal.submit(vec![Record::Vote(saved)], Some(done));
        receiver.await.unwrap_or(Err(Fault::Closed)).map_err(io::Error::other)?;

        self.shared.lock().state.vote = Some(saved);
        self.progress.voted(vote);
        self.progress.vote_sync.send_replace(VoteSync::Done { took: began.elapsed() });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = committed {
            self.progress.commit(id.index);
            self.wal.hint_committed(wal_id(&id));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.shared.lock().state;
        // The hint may have outlived entries of a write that a crash tore.
        Ok(state.committed.min(state.last).map(types::log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let records: Vec<_> = entries.iter().map(|entry| Record::Entry(to_wal(entry))).collect();
        let sizes: Vec<_> = records.iter().map(Record::span).collect();
        let done: Done =
            Box::new(move |outcome| callback.io_completed(outcome.map_err(io::Error::other)));

        // A sole voter has nothing else to do meanwhile, so this thread writes the entries itself.
        let request = if Bug::AcknowledgeBeforeFsync.is_seeded() {
            done(Ok(()));
            self.wal.submit(records, None)
        } else if self.progress.is_sole_voter() {
            self.wal.write_here(records, done)
        } else {
            self.wal.submit(records, Some(done))
        };

        // openraft may read the entries as soon as this returns, before they are on the disk.
        let completed = self.wal.completed();
        let mut shared = self.shared.lock();
        for (entry, bytes) in entries.into_iter().zip(sizes) {
            self.progress.appended(&entry);
            shared.state.last = Some(wal_id(&entry.log_id));
            shared.kept.push(entry.log_id.index, bytes);
            shared.cache.push(Cached { entry, bytes, request }, completed, self.progress.applied());
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let mut shared = self.shared.lock();
        let last = last.as_ref().map(wal_id).max(shared.state.purged);
        let since = last.map_or(0, |last| last.index + 1);
        if shared.state.last.is_none_or(|newest| newest.index < since) {
            return Ok(());
        }

        shared.cache.truncate(since);
        shared.state.last = last;
        shared.kept.truncate(since);
        self.progress.truncated(since);
        drop(shared);

        self.submit_detached(Record::Truncate { since, last });
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let id = wal_id(&upto);
        let mut shared = self.shared.lock();
        shared.cache.purge(id.index);
        shared.kept.purge(id.index);
        self.progress.purge(id.index);
        shared.state.purged = shared.state.purged.max(Some(id));
        shared.state.last = shared.state.last.max(Some(id));
        self.progress.cut(shared.state.last.map_or(0, |last| last.index + 1));
        drop(shared);

        self.submit_detached(Record::Purge(id));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a short log is kept whole, however much was written and purged before it.
    #[test]
    fn only_bytes_beyond_the_bound_can_go() {
        let mut kept = RetainedBytes::default();
        (1..=100).for_each(|index| kept.push(index, 1 << 20));
        assert_eq!(kept.reaches(10 << 20), 90);
        kept.purge(95);
        assert_eq!(kept.reaches(10 << 20), 0);
    }
}
