//! Memtables and runs over the database, read as one.
//!
//! ```text
//! active ─ frozen ─ frozen ─ run ─ run ─ base     newer ──▶ older; the first table with the key decides
//! ```
//!
//! All versions in a table are newer than all in the tables after it, so the first table that has
//! a version of a key at or below the revision asked for has the right one. A scan merges the
//! tables' sorted rows and takes each key from the first table that has it.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    base::{Base, StoredVersion, Walk},
    memtable::{self, Log, Logged, Memtable},
    record::{self, HistRow, ValueLocation},
    run::{self, Run},
};
use crate::{
    command::{Event, KeyRange, Revision},
    fault::Fault,
    machine::rows::{Links, Meta, Row, RowBytes, Rows, RowsMut, Version},
};

/// Revisions taken from a log under one hold of its lock.
const LOGGED_AT_ONCE: usize = 1024;

/// All tables that a read merges. Replaced as a whole by each freeze, spill and checkpoint.
#[derive(Clone)]
pub(super) struct Tables {
    pub(super) active: Arc<Memtable>,
    /// Newest first.
    pub(super) frozen: Vec<Arc<Memtable>>,
    /// Newest first: the one being filled, if any, and the one being written out, if any.
    pub(super) runs: Vec<Arc<Run>>,
    pub(super) base: Arc<Base>,
    /// The log of the memtable that was spilled last: in the run too, but quicker here.
    pub(super) recent: Arc<Log>,
}

impl Tables {
    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&*self.active).chain(self.frozen.iter().map(|table| &**table))
    }

    /// All logs, oldest first.
    fn logs(&self) -> impl Iterator<Item = &Log> {
        let frozen = self.frozen.iter().rev().map(|table| &*table.log);
        std::iter::once(&*self.recent).chain(frozen).chain(std::iter::once(&*self.active.log))
    }

    /// The oldest revision in the memtables' logs, which hold all later ones too.
    pub(super) fn first_logged(&self) -> Option<Revision> {
        self.logs().find_map(Log::first)
    }

    /// Up to `count` revisions from a given one on, as far as one log has them.
    pub(super) fn logged(&self, from: Revision, count: usize) -> Vec<Logged> {
        self.logs()
            .map(|log| log.from(from, count))
            .find(|found| !found.is_empty())
            .unwrap_or_default()
    }

    /// The newest revision that is no longer in a memtable.
    pub(super) fn stored(&self) -> Revision {
        self.runs.first().map_or(self.base.revision, |run| run.revision)
    }

    /// Visits the versions that are no longer in memtables, from one revision to another, both
    /// included, in order, for as long as `visit` answers true.
    pub(super) fn versions(
        &self,
        from: Revision,
        upto: Revision,
        visit: &mut dyn FnMut(&HistRow<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let mut wants_more = true;
        self.base.versions(from, upto.min(self.base.revision), &mut |row| {
            wants_more = visit(row)?;
            Ok(wants_more)
        })?;

        for run in self.runs.iter().rev() {
            if !wants_more {
                break;
            }
            wants_more = run.versions(from, upto, visit)?;
        }
        Ok(())
    }

    /// The run that has a revision which is not in the base.
    fn run_of(&self, revision: Revision) -> Option<&Run> {
        self.runs.iter().rev().find(|run| revision <= run.revision).map(|run| &**run)
    }

    /// Looks up a version in the runs or the database, if it is retained.
    pub(super) fn version(&self, at: Version) -> Result<Option<StoredVersion>, Fault> {
        if at.main <= self.base.revision {
            return self.base.version(at);
        }
        self.run_of(at.main).map_or(Ok(None), |run| run.version(at))
    }

    /// The newest version of a key at or below a revision, if a memtable or a run has one.
    pub(super) fn get_above_base(
        &self,
        key: &Bytes,
        at: Revision,
    ) -> Result<Option<(Meta, Bytes)>, Fault> {
        if let Some(found) = self.memtables().find_map(|table| table.get(key, at)) {
            return Ok(Some(found));
        }
        for run in &self.runs {
            if let Some(found) = run.get(key, at)? {
                return Ok(Some((found.meta, found.value)));
            }
        }
        Ok(None)
    }

    /// Whether a version, which is no tombstone, is the newest of its key at a revision.
    pub(super) fn is_live_at(&self, row: &HistRow<'_>, at: Revision) -> Result<bool, Fault> {
        // Callers pass the whole history, and each look-up of a pending tombstone costs a walk.
        if let Some(pending) = &self.base.pending
            && (row.meta.at.main..=at).contains(&pending.end.revision)
            && pending.selects(row.key)?
        {
            return Ok(false);
        }

        let newest = self.get(&Bytes::copy_from_slice(row.key), at)?;
        Ok(newest.is_some_and(|(meta, _)| meta.at == row.meta.at))
    }

    /// By how many live keys a range has grown from one revision to a later one.
    pub(super) fn growth(
        &self,
        range: &KeyRange,
        after: Revision,
        upto: Revision,
    ) -> Result<i64, Fault> {
        let mut growth = 0;
        let mut next = after.next();

        // Older revisions come from the disk, newer ones from the memtables' logs.
        let logged_from = self.first_logged().unwrap_or_else(|| self.stored().next());
        let stored_upto = upto.min(Revision(logged_from.0 - 1));
        self.versions(next, stored_upto, &mut |row| {
            if range.contains(row.key) {
                growth += match row.meta.version {
                    0 => -1,
                    1 => 1,
                    _ => 0,
                };
            }
            Ok(true)
        })?;

        next = next.max(logged_from);
        while next <= upto {
            let batch = self.logged(next, LOGGED_AT_ONCE);
            let Some(last) = batch.last() else { break };
            let revisions = batch.iter().map(|logged| &logged.revised);
            let events = revisions.take_while(|r| r.revision <= upto).flat_map(|r| &r.events);
            let inside = events.filter(|event| range.contains(&event.kv.key));
            growth += inside.map(Event::growth).sum::<i64>();
            next = last.revised.revision.next();
        }
        Ok(growth)
    }

    /// Like [`Rows::scan`], but visits tombstones too.
    pub(super) fn scan_all(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let memtables = self.memtables().map(|table| Cursor::Memtable(table.cursor(range, at)));
        let runs = self.runs.iter().map(|run| Cursor::Run(run.cursor(range, at)));
        let mut cursors: Vec<Cursor<'_>> =
            memtables.chain(runs).filter(|cursor| cursor.key().is_some()).collect();
        let mut walk = self.base.walk(range)?;
        let mut key = Vec::new();
        let mut buffer = Vec::new();

        while let Some(nth) = newest(&cursors) {
            key.clear();
            key.extend_from_slice(cursors[nth].key().expect("it stands on the smallest key"));

            // The database's smaller keys come first. Its row of this very key is outdated.
            while walk.key().is_some_and(|base_key| base_key < &key[..]) {
                if !self.visit_base(&walk, at, visit)? {
                    return Ok(());
                }
                walk.advance()?;
            }
            if walk.key() == Some(&key[..]) {
                walk.advance()?;
            }

            if !cursors[nth].visit(&mut buffer, visit)? {
                return Ok(());
            }
            for cursor in &mut cursors {
                if cursor.key() == Some(&key[..]) {
                    cursor.advance();
                }
            }
        }

        // The remaining keys are only in the database.
        while walk.key().is_some() {
            if !self.visit_base(&walk, at, visit)? {
                return Ok(());
            }
            walk.advance()?;
        }
        Ok(())
    }

    /// Visits the key under the database's cursor, in the version that it had at revision `at`.
    fn visit_base(
        &self,
        walk: &Walk,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        let (Some(key), Some(row)) = (walk.key(), walk.row()) else { return Ok(true) };
        let (meta, place) = record::read_cur(row)?;
        let key = RowBytes::Borrowed(key);
        if meta.at.main > at {
            return match self.base.older(&meta, at)? {
                Some(found) => {
                    let value = Some(RowBytes::Shared(&found.value));
                    visit(&Row { key, meta: found.meta, value })
                }
                None => Ok(true),
            };
        }

        let value = match place {
            ValueLocation::Inline(value) => Some(RowBytes::Borrowed(value)),
            ValueLocation::History => None,
        };
        visit(&Row { key, meta, value })
    }
}

/// A cursor into a table above the base.
enum Cursor<'a> {
    Memtable(memtable::Cursor<'a>),
    Run(run::Cursor<'a>),
}

impl Cursor<'_> {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Memtable(cursor) => cursor.key().map(|key| &key[..]),
            Self::Run(cursor) => cursor.key(),
        }
    }

    fn advance(&mut self) {
        match self {
            Self::Memtable(cursor) => cursor.advance(),
            Self::Run(cursor) => cursor.advance(),
        }
    }

    fn visit(
        &self,
        buffer: &mut Vec<u8>,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        match self {
            Self::Memtable(cursor) => match (cursor.key(), cursor.stored()) {
                (Some(key), Some(stored)) => visit(&Row {
                    key: RowBytes::Shared(key),
                    meta: stored.meta,
                    value: Some(RowBytes::Shared(&stored.value)),
                }),
                _ => Ok(true),
            },
            Self::Run(cursor) => {
                let HistRow { meta, key, value, .. } = cursor.read(buffer)?;
                visit(&Row {
                    key: RowBytes::Borrowed(key),
                    meta,
                    value: Some(RowBytes::Borrowed(value)),
                })
            }
        }
    }
}

/// The index of the cursor with the smallest key; among equals, that of the newest table.
fn newest(cursors: &[Cursor<'_>]) -> Option<usize> {
    let keys = cursors.iter().enumerate().filter_map(|(nth, cursor)| Some((cursor.key()?, nth)));
    keys.min().map(|(_, nth)| nth)
}

impl Rows for Tables {
    fn get(&self, key: &Bytes, at: Revision) -> Result<Option<(Meta, Bytes)>, Fault> {
        match self.get_above_base(key, at)? {
            None => self.base.get(key, at),
            found => Ok(found),
        }
    }

    fn scan(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.scan_all(range, at, &mut |row| match row.meta.is_tombstone() {
            true => Ok(true),
            false => visit(row),
        })
    }

    fn value(&self, at: Version) -> Result<Bytes, Fault> {
        self.base.value(at)
    }

    fn links(&self, key: &Bytes, at: Version) -> Result<Option<Links>, Fault> {
        match self.memtables().find_map(|table| table.version(key, at)) {
            Some(meta) => Ok(Some(meta.links)),
            None if at.main <= self.base.revision => self.base.links(at),
            None => Ok(self.version(at)?.map(|found| found.meta.links)),
        }
    }

    fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        match self.logged(at, 1).first() {
            Some(logged) => Ok(logged.traces.last().map(|trace| trace.dead)),
            None if at <= self.base.revision => self.base.dead(at),
            None => self.run_of(at).map_or(Ok(None), |run| run.dead(at)),
        }
    }
}

impl RowsMut for Tables {
    fn insert(&self, key: Bytes, meta: Meta, value: Bytes) {
        super::steps::step();
        self.active.insert(key, meta, value);
    }

    fn remove(&self, key: &Bytes, at: Version) {
        self.active.remove(key, at);
    }
}
