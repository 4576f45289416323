//! Memtables over the files, read as one.
//!
//! ```text
//! active ─ frozen ─ frozen ─ base     newer ──▶ older; the first table with the key decides
//! ```
//!
//! All versions in a table are newer than all in the tables after it, so the first table that has
//! a version of a key at or below the revision asked for has the right one. A scan merges the
//! tables' sorted rows and takes each key from the first table that has it.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    base::{Base, StoredVersion, Walk},
    filter::KeyHash,
    history::{Values, Visitor},
    memtable::{Cursor, Log, Logged, Memtable},
    record::{Head, Record},
};
use crate::{
    command::{Event, KeyRange, Revision},
    fault::Fault,
    machine::rows::{Found, Links, Meta, Row, RowBytes, Rows, RowsMut, Version},
};

/// Revisions taken from a log under one hold of its lock.
const LOGGED_AT_ONCE: usize = 1024;

/// All tables that a read merges. Replaced as a whole by each freeze and checkpoint.
#[derive(Clone)]
pub(super) struct Tables {
    pub(super) active: Arc<Memtable>,
    /// Newest first.
    pub(super) frozen: Vec<Arc<Memtable>>,
    pub(super) base: Arc<Base>,
    /// The log of the memtable that was written last: in the history too, but quicker here.
    pub(super) recent: Arc<Log>,
}

impl Tables {
    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&*self.active).chain(self.frozen.iter().map(|table| &**table))
    }

    /// The number of retained versions; more while a compaction is at work.
    pub(super) fn version_count(&self) -> u64 {
        let stored = self.base.stored().map_or(0, |stored| stored.history.unmarked_versions());
        let tombstones = self.base.pending.as_ref().map_or(0, |pending| pending.end.deleted);
        let in_memory: usize = self.memtables().map(Memtable::versions).sum();
        stored + u64::from(tombstones) + in_memory as u64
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
        self.base.revision
    }

    /// Visits the versions that are no longer in memtables, from one revision to another, both
    /// included, in order, for as long as `visit` answers true.
    pub(super) fn versions(
        &self,
        from: Revision,
        upto: Revision,
        visit: Visitor<'_>,
    ) -> Result<(), Fault> {
        self.base.versions(from, upto.min(self.base.revision), visit)
    }

    /// Looks up a version that is no longer in a memtable, if it is retained.
    pub(super) fn version(&self, at: Version) -> Result<Option<StoredVersion>, Fault> {
        self.base.version(at)
    }

    /// The newest version of a key at or below a revision, if a memtable has one.
    pub(super) fn get_above_base(&self, key: &Bytes, at: Revision) -> Option<(Meta, Bytes)> {
        let hash = KeyHash::of(key);
        self.memtables().find_map(|table| table.get(key, hash, at))
    }

    /// Whether a version, which is no tombstone, is the newest of its key at a revision.
    pub(super) fn is_live_at(&self, row: &Record<'_>, at: Revision) -> Result<bool, Fault> {
        // Callers pass the whole history, and each look-up of a pending tombstone costs a walk.
        if let Some(pending) = &self.base.pending
            && (row.meta.at.main..=at).contains(&pending.end.revision)
            && pending.selects(row.key)?
        {
            return Ok(false);
        }

        let newest = self.find(&Bytes::copy_from_slice(row.key), at)?;
        Ok(newest.is_some_and(|found| found.meta.at == row.meta.at))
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
        self.merge(range, at, None, visit)
    }

    /// Like [`Rows::scan_values`], but visits tombstones too.
    pub(super) fn scan_all_values(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.merge(range, at, Some(Values::new(&self.base.stored()?.history)), visit)
    }

    /// Visits the keys of all tables. Those of the base come with long values if `values` is given.
    fn merge(
        &self,
        range: &KeyRange,
        at: Revision,
        mut values: Option<Values<'_>>,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let cursors = self.memtables().map(|table| table.cursor(range, at));
        let mut cursors: Vec<_> = cursors.filter(|cursor| cursor.key().is_some()).collect();
        let mut walk = self.base.walk(range)?;

        while let Some((key, nth)) = newest(&cursors) {
            // The base's smaller keys come first. Its row of this very key is outdated.
            while walk.key().is_some_and(|base_key| base_key < &key[..]) {
                if !self.visit_base(&walk, at, values.as_mut(), visit)? {
                    return Ok(());
                }
                walk.advance()?;
            }
            if walk.key() == Some(&key[..]) {
                walk.advance()?;
            }

            let stored = cursors[nth].stored().expect("it stands on the smallest key");
            let value = Some(RowBytes::Shared(&stored.value));
            if !visit(&Row { key: RowBytes::Shared(&key), meta: stored.meta, value })? {
                return Ok(());
            }
            cursors.iter_mut().filter(|it| it.key() == Some(&key)).for_each(Cursor::advance);
        }

        // The remaining keys are only in the base.
        while walk.key().is_some() {
            if !self.visit_base(&walk, at, values.as_mut(), visit)? {
                return Ok(());
            }
            walk.advance()?;
        }
        Ok(())
    }

    /// Visits the key under the base's cursor, in the version that it had at revision `at`.
    fn visit_base(
        &self,
        walk: &Walk,
        at: Revision,
        values: Option<&mut Values<'_>>,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        let Some((key, row)) = walk.row() else { return Ok(true) };
        let Head { meta, value_bytes, value } = Head::read(row)?;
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

        let value = match (value, values) {
            // After a failure the visitor reads the value itself, if it needs it, and so gets the error.
            (None, Some(values)) => values.get(meta.at, value_bytes).unwrap_or(None),
            _ => value,
        };
        visit(&Row { key, meta, value: value.map(RowBytes::Borrowed) })
    }
}

/// The smallest key, and the index of the newest table's cursor that stands on it.
fn newest(cursors: &[Cursor<'_>]) -> Option<(Bytes, usize)> {
    let keys = cursors.iter().enumerate().filter_map(|(nth, cursor)| Some((cursor.key()?, nth)));
    keys.min().map(|(key, nth)| (key.clone(), nth))
}

impl Rows for Tables {
    fn get(&self, key: &Bytes, at: Revision) -> Result<Option<(Meta, Bytes)>, Fault> {
        let Some(Found { meta, value, .. }) = self.find(key, at)? else { return Ok(None) };
        let value = value.map_or_else(|| self.value(meta.at), Ok);
        Ok(Some((meta, value.map_err(|fault| fault.of_key(key))?)))
    }

    fn find(&self, key: &Bytes, at: Revision) -> Result<Option<Found>, Fault> {
        match self.get_above_base(key, at) {
            Some((meta, value)) => Ok(Some(Found::new(meta, value))),
            None => self.base.find(key, at).map_err(|fault| fault.of_key(key)),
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
        if at.main <= self.base.revision {
            return self.base.links(at);
        }
        let hash = KeyHash::of(key);
        Ok(self.memtables().find_map(|table| table.version(key, hash, at)).map(|meta| meta.links))
    }

    fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        match self.logged(at, 1).first() {
            Some(logged) => Ok(logged.traces.last().map(|trace| trace.dead)),
            None => self.base.dead(at),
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
