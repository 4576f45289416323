//! The database below the memtables: tables, and reading versions from them.
//!
//! A [`Base`] is one read transaction, so everything read through it belongs to one checkpoint. That
//! of a large delete is read before it is written: a [`RangeTombstone`] supplies the missing rows.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use redb::{AccessGuard, ReadOnlyTable, ReadableDatabase as _, TableDefinition};

use super::backend::Store;
use super::range_tombstone::RangeTombstone;
use super::record::{self, HistKey, ValueLocation, hist_key, read_hist_key};
use crate::{
    command::{KeyRange, LeaseId, Revision},
    fault::Fault,
    machine::{
        large::Tally,
        links,
        rows::{Links, Meta, Version},
    },
};

/// Key → newest version, tombstones included.
pub(super) const CUR: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("cur");
/// Version → its record, for all retained versions.
pub(super) const HIST: TableDefinition<'_, &HistKey, &[u8]> = TableDefinition::new("hist");
/// Where a bucket of live keys begins → how many are in it; see `counts`.
pub(super) const COUNT: TableDefinition<'_, &[u8], u32> = TableDefinition::new("count");
/// Lease → (seconds granted, seconds remaining).
pub(super) const LEASE: TableDefinition<'_, i64, (i64, i64)> = TableDefinition::new("lease");
/// Keys attached to leases.
pub(super) const LEASE_KEYS: TableDefinition<'_, (i64, &[u8]), ()> =
    TableDefinition::new("lease_keys");
/// (Member, kind of alarm).
pub(super) const ALARM: TableDefinition<'_, (u64, u8), ()> = TableDefinition::new("alarm");
/// Member → its attributes, as the command that set them.
pub(super) const MEMBER: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("member");
/// User → the user. See `command::encode_user`.
pub(super) const AUTH_USER: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("auth_user");
/// Role → the role. See `command::encode_role`.
pub(super) const AUTH_ROLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("auth_role");
/// Single facts by name; see `meta`.
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

type CurEntry = (AccessGuard<'static, &'static [u8]>, AccessGuard<'static, &'static [u8]>);

/// One checkpoint, open for reading.
pub(super) struct Base {
    /// `None` once the engine has been closed.
    stored: Option<Arc<Stored>>,
    /// The newest revision, if it is a large delete that `stored` lacks.
    pub(super) pending: Option<Arc<RangeTombstone>>,
    /// The newest revision in the checkpoint.
    pub(super) revision: Revision,
}

struct Stored {
    cur: ReadOnlyTable<&'static [u8], &'static [u8]>,
    hist: ReadOnlyTable<&'static HistKey, &'static [u8]>,
    lease_keys: ReadOnlyTable<(i64, &'static [u8]), ()>,
    /// Keeps the database open while it is read.
    store: Arc<Store>,
}

/// A version with its value, from `hist`.
pub(super) struct StoredVersion {
    pub(super) meta: Meta,
    pub(super) value: Bytes,
}

impl Base {
    pub(super) fn open(store: &Arc<Store>, revision: Revision) -> Result<Arc<Self>, Fault> {
        let read = store.database.begin_read()?;
        let cur = read.open_table(CUR)?;
        let hist = read.open_table(HIST)?;
        let lease_keys = read.open_table(LEASE_KEYS)?;
        let stored = Some(Arc::new(Stored { cur, hist, lease_keys, store: Arc::clone(store) }));
        Ok(Arc::new(Self { stored, pending: None, revision }))
    }

    /// The checkpoint that a large delete will leave.
    pub(super) fn after(delete: RangeTombstone) -> Arc<Self> {
        assert!(delete.below.pending.is_none(), "one large delete is pending at a time");
        let stored = delete.below.stored.clone();
        let revision = delete.end.revision;
        Arc::new(Self { stored, pending: Some(Arc::new(delete)), revision })
    }

    /// Stands in for a checkpoint that must no longer be read.
    pub(super) fn closed(revision: Revision) -> Arc<Self> {
        Arc::new(Self { stored: None, pending: None, revision })
    }

    fn stored(&self) -> Result<&Stored, Fault> {
        self.stored.as_deref().ok_or(Fault::Stopped)
    }

    /// The pending delete, if it has made this revision.
    fn pending_at(&self, revision: Revision) -> Option<&RangeTombstone> {
        if revision == self.revision { self.pending.as_deref() } else { None }
    }

    /// The database that holds the checkpoint.
    pub(super) fn store(&self) -> Result<&Arc<Store>, Fault> {
        Ok(&self.stored()?.store)
    }

    /// The length of the database's file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.store.file_bytes())
    }

    /// The newest version of a key at or below a revision.
    pub(super) fn get(&self, key: &[u8], at: Revision) -> Result<Option<(Meta, Bytes)>, Fault> {
        let Some(row) = self.stored()?.cur.get(key)? else { return Ok(None) };
        if let Some(pending) = &self.pending
            && at >= self.revision
            && let Some(tombstone) = pending.replace(&mut None, key, row.value())?
        {
            return Ok(Some((tombstone, Bytes::new())));
        }

        let (meta, place) = record::read_cur(row.value())?;
        if meta.at.main > at {
            return Ok(self.older(&meta, at)?.map(|found| (found.meta, found.value)));
        }

        let value = match place {
            ValueLocation::Inline(value) => Bytes::copy_from_slice(value),
            ValueLocation::History => self.value(meta.at)?,
        };
        Ok(Some((meta, value)))
    }

    /// Follows the chain from a version that is too new. Where the chain ends or the row is gone
    /// (compaction removes a tombstone below the compacted revision), there was no such key.
    pub(super) fn older(&self, newer: &Meta, at: Revision) -> Result<Option<StoredVersion>, Fault> {
        let mut links = newer.links;
        loop {
            let next = links::towards(&links, at);
            if next == Version::NONE {
                return Ok(None);
            }
            let Some(row) = self.stored()?.hist.get(&hist_key(next))? else { return Ok(None) };
            let row = record::read_hist(next, row.value())?;
            if next.main <= at {
                return Ok(Some(StoredVersion { meta: row.meta, value: row.value() }));
            }
            links = row.meta.links;
        }
    }

    pub(super) fn value(&self, at: Version) -> Result<Bytes, Fault> {
        self.look_at(at, |row| row.value())?.ok_or_else(|| {
            Fault::Damaged(format!("the history lacks revision {}, which is in use", at.main))
        })
    }

    pub(super) fn links(&self, at: Version) -> Result<Option<Links>, Fault> {
        self.look_at(at, |row| row.meta.links)
    }

    /// The bytes counted as dead after the last change of a revision.
    pub(super) fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        if let Some(pending) = self.pending_at(at) {
            return Ok(Some(pending.end.sizes.dead));
        }

        let last = hist_key(Version { main: at, sub: u32::MAX });
        let first = hist_key(Version { main: at, sub: 0 });
        let Some(row) = self.stored()?.hist.range::<&HistKey>(&first..=&last)?.next_back() else {
            return Ok(None);
        };
        let (key, row) = row?;
        Ok(Some(record::read_hist(read_hist_key(key.value()), row.value())?.dead))
    }

    /// Walks the newest versions of a range, by key.
    pub(super) fn walk(&self, range: &KeyRange) -> Result<Walk, Fault> {
        let start = range.start().as_ref();
        let (lower, upper) = match range {
            _ if range.is_empty() => return Ok(Walk::default()),
            KeyRange::Key(_) => (Bound::Included(start), Bound::Included(start)),
            KeyRange::Span(_, end) => (Bound::Included(start), Bound::Excluded(end.as_ref())),
            KeyRange::From(_) => (Bound::Included(start), Bound::Unbounded),
        };
        let rows = self.stored()?.cur.range::<&[u8]>((lower, upper))?;
        let mut walk = Walk { rows: Some(rows), pending: self.pending.clone(), ..Walk::default() };
        walk.advance()?;
        Ok(walk)
    }

    /// Whether `lease_keys` has a row. Ignores a pending delete.
    pub(super) fn has_lease_key(&self, id: LeaseId, key: &[u8]) -> Result<bool, Fault> {
        Ok(self.stored()?.lease_keys.get((id.0, key))?.is_some())
    }

    /// Visits a lease's keys in a range, ascending; false as soon as `visit` answers that. Ignores a
    /// pending delete.
    pub(super) fn each_lease_key(
        &self,
        id: LeaseId,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8]) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        for row in self.stored()?.lease_keys.range::<(i64, &[u8])>((id.0, &range.start()[..])..)? {
            let (row, _) = row?;
            let (lease, key) = row.value();
            if lease != id.0 || !range.contains(key) {
                break;
            }
            if !visit(key)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Visits the versions of `hist` from one revision to another, both included, in order, for as
    /// long as `visit` answers true.
    pub(super) fn versions(
        &self,
        from: Revision,
        upto: Revision,
        visit: &mut dyn FnMut(&record::HistRow<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        if from > upto {
            return Ok(());
        }
        let first = hist_key(Version { main: from, sub: 0 });
        let last = hist_key(Version { main: upto, sub: u32::MAX });
        for row in self.stored()?.hist.range::<&HistKey>(&first..=&last)? {
            let (key, row) = row?;
            if !visit(&record::read_hist(read_hist_key(key.value()), row.value())?)? {
                return Ok(());
            }
        }

        match &self.pending {
            Some(pending) if (from..=upto).contains(&self.revision) => pending.versions(0, visit),
            _ => Ok(()),
        }
    }

    /// Looks up a version, if it is retained.
    pub(super) fn version(&self, at: Version) -> Result<Option<StoredVersion>, Fault> {
        self.look_at(at, |row| StoredVersion { meta: row.meta, value: row.value() })
    }

    /// Calls `look` with a version's row of `hist`, if it is retained.
    pub(super) fn look_at<T>(
        &self,
        at: Version,
        look: impl Fn(&record::HistRow<'_>) -> T,
    ) -> Result<Option<T>, Fault> {
        if let Some(pending) = self.pending_at(at.main) {
            let mut found = None;
            pending.versions(at.sub, &mut |row| {
                found = Some(look(row));
                Ok(false)
            })?;
            return Ok(found);
        }

        let Some(row) = self.stored()?.hist.get(&hist_key(at))? else { return Ok(None) };
        Ok(Some(look(&record::read_hist(at, row.value())?)))
    }
}

/// A cursor over the rows of `cur`.
#[derive(Default)]
pub(super) struct Walk {
    rows: Option<redb::Range<'static, &'static [u8], &'static [u8]>>,
    row: Option<CurEntry>,
    pending: Option<Arc<RangeTombstone>>,
    /// See [`RangeTombstone::replace`].
    tally: Option<Tally>,
    /// The pending delete's row in place of `row`, or empty.
    tombstone: Vec<u8>,
}

impl Walk {
    pub(super) fn key(&self) -> Option<&[u8]> {
        self.row.as_ref().map(|(key, _)| key.value())
    }

    pub(super) fn row(&self) -> Option<&[u8]> {
        let (_, row) = self.row.as_ref()?;
        Some(if self.tombstone.is_empty() { row.value() } else { &self.tombstone[..] })
    }

    pub(super) fn advance(&mut self) -> Result<(), Fault> {
        self.row = match &mut self.rows {
            Some(rows) => rows.next().transpose()?,
            None => None,
        };

        self.tombstone.clear();
        if let (Some(pending), Some((key, row))) = (&self.pending, &self.row)
            && let Some(meta) = pending.replace(&mut self.tally, key.value(), row.value())?
        {
            record::write_cur(&mut self.tombstone, &meta, &[]);
        }
        Ok(())
    }
}
