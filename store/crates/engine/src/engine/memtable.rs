//! Versions that are not on the disk yet.
//!
//! A memtable is two things over the same changes: a concurrent ordered map by (key, newest version
//! first), which reads merge over the key index, and a log by revision, which feeds watchers and
//! becomes the history. One thread writes, any number read; entries never change, so a reader
//! at revision R sees a fixed state by skipping what is newer.

use std::{
    cmp::Reverse,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use crossbeam_skiplist::{SkipMap, map::Entry};
use parking_lot::RwLock;

use super::filter::{Filter, KeyHash};
use crate::{
    command::{KeyRange, KeyValue, Revision, RevisionEvents},
    fault::Fault,
    machine::{
        rows::{Meta, Version},
        size::ChangeMeta,
    },
};

/// The memory that a version takes beside its key and value, in the map and in the log.
const ENTRY_BYTES_OVERHEAD: usize = 512;

/// Twice the keys of a full memtable: it outgrows its size while checkpoints are behind.
const FILTERED_KEYS: u64 = 16_384;

/// The total size of the previous values that a revision's events keep in memory.
fn replaced_bytes(revised: &RevisionEvents) -> usize {
    let prevs = revised.events.iter().filter_map(|event| event.prev.as_ref());
    prevs.map(|prev| prev.value.len()).sum()
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MemKey {
    key: Bytes,
    at: Reverse<Version>,
}

impl MemKey {
    /// Sorts before all versions of the key at or below a revision, after all newer ones.
    fn seek(key: Bytes, at: Revision) -> Self {
        Self { key, at: Reverse(Version { main: at, sub: u32::MAX }) }
    }

    /// Sorts after all versions of the key.
    fn beyond(key: Bytes) -> Self {
        Self { key, at: Reverse(Version::NONE) }
    }
}

#[derive(Debug)]
pub(super) struct Stored {
    pub(super) meta: Meta,
    pub(super) value: Bytes,
}

pub(super) struct Memtable {
    rows: SkipMap<MemKey, Stored>,
    filter: Filter,
    pub(super) log: Arc<Log>,
    bytes: AtomicUsize,
    key_bytes: AtomicUsize,
}

impl Default for Memtable {
    fn default() -> Self {
        Self {
            rows: SkipMap::new(),
            filter: Filter::for_keys(FILTERED_KEYS),
            log: Arc::default(),
            bytes: AtomicUsize::new(0),
            key_bytes: AtomicUsize::new(0),
        }
    }
}

impl Memtable {
    pub(super) fn insert(&self, key: Bytes, meta: Meta, value: Bytes) {
        self.bytes.fetch_add(key.len() + value.len() + ENTRY_BYTES_OVERHEAD, Ordering::Relaxed);
        self.key_bytes.fetch_add(key.len(), Ordering::Relaxed);
        self.filter.add(KeyHash::of(&key));
        self.rows.insert(MemKey { key, at: Reverse(meta.at) }, Stored { meta, value });
    }

    /// Notes a finished revision, whose versions have been inserted.
    pub(super) fn push(&self, revised: Arc<RevisionEvents>, traces: Vec<ChangeMeta>) {
        self.bytes.fetch_add(replaced_bytes(&revised), Ordering::Relaxed);
        self.log.push(revised, traces);
    }

    /// Adds to the memtable's size memory that is held elsewhere on its behalf.
    pub(super) fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove(&self, key: &Bytes, at: Version) {
        let removed = self.rows.remove(&MemKey { key: key.clone(), at: Reverse(at) });
        assert!(removed.is_some(), "only what was written is taken back");
    }

    /// The approximate memory taken; versions that were rolled back still count.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn versions(&self) -> usize {
        self.rows.len()
    }

    /// The newest version of a key at or below a revision.
    pub(super) fn get(&self, key: &Bytes, hash: KeyHash, at: Revision) -> Option<(Meta, Bytes)> {
        if !self.filter.may_have(hash) {
            return None;
        }

        let entry = self.rows.lower_bound(Bound::Included(&MemKey::seek(key.clone(), at)))?;
        let stored = entry.value();
        if entry.key().key == key { Some((stored.meta, stored.value.clone())) } else { None }
    }

    /// One version of a key.
    pub(super) fn version(&self, key: &Bytes, hash: KeyHash, at: Version) -> Option<Meta> {
        if !self.filter.may_have(hash) {
            return None;
        }
        let entry = self.rows.get(&MemKey { key: key.clone(), at: Reverse(at) })?;
        Some(entry.value().meta)
    }

    /// Visits the newest version of each key, with its value, in key order.
    pub(super) fn each_newest(
        &self,
        mut visit: impl FnMut(&[u8], &Meta, &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut cursor = self.cursor(&KeyRange::all(), Revision(i64::MAX));
        while let Some((key, stored)) = cursor.key().zip(cursor.stored()) {
            visit(key, &stored.meta, &stored.value)?;
            cursor.advance();
        }
        Ok(())
    }

    /// Walks the keys of a range that have a version at or below a revision.
    pub(super) fn cursor(&self, range: &KeyRange, at: Revision) -> Cursor<'_> {
        let first = MemKey::seek(range.start().clone(), at);
        let mut cursor = Cursor {
            rows: &self.rows,
            range: range.clone(),
            at,
            entry: self.rows.lower_bound(Bound::Included(&first)),
        };
        cursor.settle();
        cursor
    }
}

/// A cursor over the newest version of each key, at or below a revision.
pub(super) struct Cursor<'a> {
    rows: &'a SkipMap<MemKey, Stored>,
    range: KeyRange,
    at: Revision,
    entry: Option<Entry<'a, MemKey, Stored>>,
}

impl Cursor<'_> {
    /// Steps taken one by one before searching instead: most keys have few versions here, but a
    /// key that is written all the time has thousands.
    const STEPS_MAX: usize = 4;

    pub(super) fn key(&self) -> Option<&Bytes> {
        self.entry.as_ref().map(|entry| &entry.key().key)
    }

    pub(super) fn stored(&self) -> Option<&Stored> {
        self.entry.as_ref().map(Entry::value)
    }

    /// Moves to the next key.
    pub(super) fn advance(&mut self) {
        let Some(entry) = &mut self.entry else { return };
        let key = entry.key().key.clone();
        for _ in 0..Self::STEPS_MAX {
            if !entry.move_next() {
                self.entry = None;
                return;
            }
            if entry.key().key != key {
                return self.settle();
            }
        }

        self.entry = self.rows.lower_bound(Bound::Excluded(&MemKey::beyond(key)));
        self.settle();
    }

    /// Skips versions newer than the cursor's revision, and ends the cursor when it leaves its
    /// range.
    fn settle(&mut self) {
        let mut steps = 0;
        while let Some(entry) = &mut self.entry {
            let MemKey { key, at } = entry.key();
            if !self.range.contains(key) {
                self.entry = None;
            } else if at.0.main <= self.at {
                return;
            } else if steps < Self::STEPS_MAX {
                steps += 1;
                if !entry.move_next() {
                    self.entry = None;
                }
            } else {
                steps = 0;
                let seek = MemKey::seek(key.clone(), self.at);
                self.entry = self.rows.lower_bound(Bound::Included(&seek));
            }
        }
    }
}

/// A revision and what history keeps beside its events.
#[derive(Clone)]
pub(super) struct Logged {
    pub(super) revised: Arc<RevisionEvents>,
    pub(super) traces: Arc<[ChangeMeta]>,
}

impl Logged {
    /// The revision's versions, each with the total of dead bytes after it.
    pub(super) fn versions(&self) -> impl Iterator<Item = (Meta, u64, &KeyValue)> {
        let events = self.revised.events.iter().zip(&*self.traces).enumerate();
        events.map(|(nth, (event, trace))| {
            let sub = u32::try_from(nth).expect("a revision changes fewer keys");
            let meta = Meta {
                at: Version { main: self.revised.revision, sub },
                create: event.kv.create,
                version: event.kv.version,
                lease: event.kv.lease,
                links: trace.links,
            };
            (meta, trace.dead, &event.kv)
        })
    }
}

/// Consecutive revisions. Outlives the map it was filled with, to serve watchers that are only a
/// little behind.
#[derive(Default)]
pub(super) struct Log {
    revisions: RwLock<Vec<Logged>>,
}

impl Log {
    fn push(&self, revised: Arc<RevisionEvents>, traces: Vec<ChangeMeta>) {
        assert_eq!(revised.events.len(), traces.len(), "each change has a trace");
        let mut revisions = self.revisions.write();
        if let Some(last) = revisions.last() {
            assert_eq!(revised.revision, last.revised.revision.next(), "revisions have no gaps");
        }
        revisions.push(Logged { revised, traces: traces.into() });
    }

    pub(super) fn all(&self) -> Vec<Logged> {
        self.revisions.read().clone()
    }

    /// The first revision here.
    pub(super) fn first(&self) -> Option<Revision> {
        let revisions = self.revisions.read();
        revisions.first().map(|logged| logged.revised.revision)
    }

    /// Up to `count` revisions from a given one on; none if that one is not here.
    pub(super) fn from(&self, from: Revision, count: usize) -> Vec<Logged> {
        let revisions = self.revisions.read();
        let Some(first) = revisions.first() else { return Vec::new() };
        let Ok(skip) = usize::try_from(from.0 - first.revised.revision.0) else {
            return Vec::new();
        };
        revisions.iter().skip(skip).take(count).cloned().collect()
    }
}
