//! What is on the disk, below the memtables: the key index over the history.
//!
//! A [`Base`] is one commit, so everything read through it belongs to one checkpoint. That of a large
//! delete is read before it is written: a [`RangeTombstone`] supplies the missing rows.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    history::{History, Visitor},
    index::{Cursor, Index},
    range_tombstone::RangeTombstone,
    record::{Head, Record},
};
use crate::{
    command::{KeyRange, Revision},
    fault::Fault,
    machine::{
        large::Tally,
        links,
        rows::{Found, Links, Meta, Version},
    },
};

/// One commit, open for reading.
pub(super) struct Stored {
    /// Each key's [`Head`], tombstones included.
    pub(super) keys: Index,
    /// See [`super::lease_keys`].
    pub(super) leases: Index,
    pub(super) history: History,
    /// No scan of the history meets a version that a compaction at this revision forgets.
    pub(super) swept: Revision,
}

/// One checkpoint, open for reading.
pub(super) struct Base {
    /// `None` once the engine has been closed.
    stored: Option<Arc<Stored>>,
    /// The newest revision, if it is a large delete that `stored` lacks.
    pub(super) pending: Option<Arc<RangeTombstone>>,
    /// The newest revision in the checkpoint.
    pub(super) revision: Revision,
}

/// A version with its value, from the history.
pub(super) struct StoredVersion {
    pub(super) meta: Meta,
    pub(super) value: Bytes,
}

impl Base {
    pub(super) fn new(stored: Arc<Stored>, revision: Revision) -> Arc<Self> {
        Arc::new(Self { stored: Some(stored), pending: None, revision })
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

    pub(super) fn stored(&self) -> Result<&Stored, Fault> {
        self.stored.as_deref().ok_or(Fault::Stopped)
    }

    /// The pending delete, if it has made this revision.
    fn pending_at(&self, revision: Revision) -> Option<&RangeTombstone> {
        if revision == self.revision { self.pending.as_deref() } else { None }
    }

    /// The length of all files.
    pub(super) fn file_bytes(&self) -> u64 {
        let bytes = |history: &History| history.bytes() + history.commit.database.file_bytes();
        self.stored.as_ref().map_or(0, |stored| bytes(&stored.history))
    }

    /// The newest version of a key at or below a revision. A long value is not read.
    pub(super) fn find(&self, key: &[u8], at: Revision) -> Result<Option<Found>, Fault> {
        let newest = self.stored()?.keys.get(key, |row| {
            if let Some(pending) = &self.pending
                && at >= self.revision
                && let Some(tombstone) = pending.replace(&mut None, key, row)?
            {
                return Ok(Found::new(tombstone, Bytes::new()));
            }
            let Head { meta, value_bytes, value } = Head::read(row)?;
            Ok(Found { meta, value_bytes, value: value.map(Bytes::copy_from_slice) })
        })?;

        match newest {
            Some(found) if found.meta.at.main > at => {
                Ok(self.older(&found.meta, at)?.map(|older| Found::new(older.meta, older.value)))
            }
            newest => Ok(newest),
        }
    }

    /// Follows the chain from a version that is too new. Where the chain ends or the version is gone
    /// (compaction removes a tombstone below the compacted revision), there was no such key.
    pub(super) fn older(&self, newer: &Meta, at: Revision) -> Result<Option<StoredVersion>, Fault> {
        let mut next = links::towards(&newer.links, at);
        while next.main > at {
            let Some(links) = self.links(next)? else { return Ok(None) };
            next = links::towards(&links, at);
        }
        if next == Version::NONE { Ok(None) } else { self.version(next) }
    }

    pub(super) fn value(&self, at: Version) -> Result<Bytes, Fault> {
        let found = self.version(at)?.map(|found| found.value);
        found.ok_or_else(|| {
            Fault::Damaged(format!("the history lacks revision {}, which is in use", at.main))
        })
    }

    pub(super) fn links(&self, at: Version) -> Result<Option<Links>, Fault> {
        self.look_at(at, |record, _| record.meta.links)
    }

    /// Looks up a version, unless compaction has removed it.
    pub(super) fn version(&self, at: Version) -> Result<Option<StoredVersion>, Fault> {
        self.look_at(at, |record, block| {
            // A short value must not keep its whole block in memory.
            let is_most = 2 * record.value.len() > block.len();
            let value = if is_most { block.slice_ref(record.value) } else { record.value() };
            StoredVersion { meta: record.meta, value }
        })
    }

    /// Calls `look` with a version and its block, unless compaction has removed it.
    pub(super) fn look_at<T>(
        &self,
        at: Version,
        look: impl Fn(&Record<'_>, &Bytes) -> T,
    ) -> Result<Option<T>, Fault> {
        if let Some(pending) = self.pending_at(at.main) {
            let mut found = None;
            pending.versions(at.sub, &mut |record| {
                found = Some(look(record, &Bytes::new()));
                Ok(false)
            })?;
            return Ok(found);
        }
        let history = &self.stored()?.history;
        history.floor(at, |record, block| (record.meta.at == at).then(|| look(record, block)))
    }

    /// The bytes counted as dead after the last change of a revision.
    pub(super) fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        if let Some(pending) = self.pending_at(at) {
            return Ok(Some(pending.end.sizes.dead));
        }
        let last = Version { main: at, sub: u32::MAX };
        self.stored()?
            .history
            .floor(last, |record, _| (record.meta.at.main == at).then_some(record.dead))
    }

    /// Walks the newest versions of a range, by key.
    pub(super) fn walk(&self, range: &KeyRange) -> Result<Walk, Fault> {
        let rows = self.stored()?.keys.cursor(range)?;
        let mut walk =
            Walk { rows, pending: self.pending.clone(), tally: None, tombstone: Vec::new() };
        walk.apply_pending()?;
        Ok(walk)
    }

    /// Visits the versions from one revision to another, both included, in order, for as long as
    /// `visit` answers true.
    pub(super) fn versions(
        &self,
        from: Revision,
        upto: Revision,
        visit: Visitor<'_>,
    ) -> Result<(), Fault> {
        if from > upto {
            return Ok(());
        }
        let first = Version { main: from, sub: 0 };
        let mut up_to_the_end =
            |record: &Record<'_>| Ok(record.meta.at.main <= upto && visit(record)?);
        let wants_more = self.stored()?.history.scan(first, &mut up_to_the_end)?;

        match &self.pending {
            Some(pending) if wants_more && (from..=upto).contains(&self.revision) => {
                pending.versions(0, visit)
            }
            _ => Ok(()),
        }
    }
}

/// A cursor over the heads of the key index.
pub(super) struct Walk {
    rows: Cursor,
    pending: Option<Arc<RangeTombstone>>,
    /// See [`RangeTombstone::replace`].
    tally: Option<Tally>,
    /// The pending delete's head in place of the cursor's, or empty.
    tombstone: Vec<u8>,
}

impl Walk {
    #[inline]
    pub(super) fn key(&self) -> Option<&[u8]> {
        self.rows.row().map(|(key, _)| key)
    }

    /// The key and its undecoded head.
    #[inline]
    pub(super) fn row(&self) -> Option<(&[u8], &[u8])> {
        let (key, row) = self.rows.row()?;
        Some((key, if self.tombstone.is_empty() { row } else { &self.tombstone }))
    }

    #[inline]
    pub(super) fn advance(&mut self) -> Result<(), Fault> {
        self.rows.advance()?;
        if self.pending.is_some() { self.apply_pending() } else { Ok(()) }
    }

    fn apply_pending(&mut self) -> Result<(), Fault> {
        self.tombstone.clear();
        if let (Some(pending), Some((key, row))) = (&self.pending, self.rows.row())
            && let Some(meta) = pending.replace(&mut self.tally, key, row)?
        {
            Head::new(meta, &[]).write(&mut self.tombstone);
        }
        Ok(())
    }
}
