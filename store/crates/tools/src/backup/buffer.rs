//! The newest applied entries, in memory. Pure.
//!
//! The leader writes its backup from here. A follower keeps the last minutes, to continue where the
//! leader has stopped. When the buffer is full it drops the oldest entries: the backup gets a gap,
//! and applying never waits for it.

use std::collections::VecDeque;

use jiff::Timestamp;

use super::Point;
use super::file::{Change, FILE_BYTES};

/// Memory of an entry beside its commands.
const CHANGE_BYTES_OVERHEAD: usize = 128;

#[derive(Default)]
pub(super) struct Buffer {
    changes: VecDeque<Change>,
    /// The index of the next entry.
    next: u64,
    /// The revision before the first entry that is here.
    base_revision: i64,
    bytes: usize,
    bytes_max: usize,
}

/// How the end of a backup relates to this member's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// All entries after it are here.
    Continues,
    /// Entries after it have been dropped.
    Gap,
    /// This member has applied other entries, or fewer.
    Diverges,
}

fn cost(change: &Change) -> usize {
    change.commands.len() + CHANGE_BYTES_OVERHEAD
}

impl Buffer {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { changes: VecDeque::new(), next: 0, base_revision: 1, bytes: 0, bytes_max }
    }

    /// Takes effect with the next entry.
    pub(super) fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Starts over from a store that has applied so much.
    pub(super) fn reset(&mut self, applied: Option<u64>, revision: i64) {
        let next = applied.map_or(0, |applied| applied + 1);
        *self = Self { next, base_revision: revision, ..Self::new(self.bytes_max) };
    }

    pub(super) fn push(&mut self, change: Change) {
        if change.at.entry != self.next {
            self.reset(change.at.entry.checked_sub(1), self.revision());
        }
        self.next += 1;
        self.bytes += cost(&change);
        self.changes.push_back(change);
        while self.bytes > self.bytes_max && self.changes.len() > 1 {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some(oldest) = self.changes.pop_front() {
            self.bytes -= cost(&oldest);
            self.base_revision = oldest.at.revision;
        }
    }

    /// Drops entries from the oldest on, as long as they match.
    pub(super) fn drop_while(&mut self, matches: impl Fn(&Point) -> bool) {
        while self.changes.front().is_some_and(|oldest| matches(&oldest.at)) {
            self.pop();
        }
    }

    /// The index of the next entry.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// The newest revision.
    pub(super) fn revision(&self) -> i64 {
        self.changes.back().map_or(self.base_revision, |newest| newest.at.revision)
    }

    /// The point before the first entry that is here, with the time of that entry, or else `now`.
    pub(super) fn base(&self, now: Timestamp) -> Point {
        let entry = (self.next - self.changes.len() as u64).saturating_sub(1);
        let time = self.changes.front().map_or(now, |oldest| oldest.at.time);
        Point { entry, revision: self.base_revision, time }
    }

    /// Whether there is so much that it should be written before the interval has passed.
    pub(super) fn is_filling(&self) -> bool {
        self.bytes >= FILE_BYTES.min(self.bytes_max / 4)
    }

    fn position(&self, entry: u64) -> Option<usize> {
        let first = self.next - self.changes.len() as u64;
        usize::try_from(entry.checked_sub(first)?).ok()
    }

    pub(super) fn get(&self, entry: u64) -> Option<&Change> {
        self.changes.get(self.position(entry)?)
    }

    /// A file's worth of the entries from `first` to `last`; `None` if `first` has been dropped.
    pub(super) fn batch(&self, first: u64, last: u64) -> Option<Vec<Change>> {
        let mut bytes = 0;
        let batch = self.changes.iter().skip(self.position(first)?).take_while(|change| {
            let has_room = bytes < FILE_BYTES;
            bytes += cost(change);
            has_room && change.at.entry <= last
        });
        Some(batch.cloned().collect())
    }

    /// Compares the end of a backup, and the last changes before it, with what was applied here.
    pub(super) fn relation(&self, end: Point, last_changes: &[Change]) -> Relation {
        if end.entry >= self.next {
            return Relation::Diverges;
        }
        if self.position(end.entry + 1).is_none() {
            return if end.revision <= self.base_revision {
                Relation::Gap
            } else {
                Relation::Diverges
            };
        }
        let revision = self.get(end.entry).map_or(self.base_revision, |own| own.at.revision);
        let is_same = |saved: &Change| {
            self.get(saved.at.entry).is_none_or(|own| own.commands == saved.commands)
        };
        if revision == end.revision && last_changes.iter().all(is_same) {
            Relation::Continues
        } else {
            Relation::Diverges
        }
    }
}
