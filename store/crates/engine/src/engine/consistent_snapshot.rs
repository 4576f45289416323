//! The whole store at one instant, for backups and Raft snapshots.
//!
//! A [`View`] has the versions of keys and the small metadata. Leases and Raft's state are normally
//! read separately at their current value, but a copy needs all of them from the same instant. So a
//! snapshot holds back entries that change leases while the list of leases is copied.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    record::Record,
    view::{Reader, View},
};
use crate::{
    command::LeaseId,
    fault::Fault,
    machine::{
        auth::Auth,
        rows::{Meta, Version},
    },
};

/// The store as of one log entry.
pub struct ConsistentSnapshot {
    pub view: View,
    /// Sorted by id: the granted seconds, and the checkpointed remaining seconds.
    pub leases: Vec<(LeaseId, i64, i64)>,
    /// The last entry applied.
    pub applied: Option<u64>,
    /// Raft's state at that entry.
    pub raft: Bytes,
    pub auth: Arc<Auth>,
}

/// A version that compaction has not forgotten.
#[derive(Clone, Copy, Debug)]
pub struct Retained<'a> {
    pub meta: Meta,
    /// See [`crate::machine::size`].
    pub dead: u64,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl Reader {
    /// Everything as of the last entry applied.
    #[must_use]
    pub fn consistent_snapshot(&self) -> ConsistentSnapshot {
        let leases = self.shared.leases();
        let view = self.view();
        ConsistentSnapshot {
            leases: leases.iter().map(|(id, lease)| (id, lease.ttl, lease.remaining)).collect(),
            applied: view.current.applied,
            raft: view.current.metadata.raft.clone(),
            auth: Arc::clone(view.auth()),
            view,
        }
    }
}

impl View {
    /// Visits all versions from one on that are not forgotten, by revision. The same every time.
    pub fn retained<E: From<Fault>>(
        &self,
        from: Version,
        visit: &mut dyn FnMut(&Retained<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut stopped = None;
        self.each_version(from.main, self.revision(), &mut |row| {
            if stopped.is_none() && row.meta.at >= from && !self.is_forgotten(row)? {
                let Record { meta, dead, key, value } = *row;
                let retained = Retained { meta, dead, key, value };
                stopped = visit(&retained).err();
            }
            Ok(stopped.is_none())
        })?;
        stopped.map_or(Ok(()), Err)
    }

    /// Forgotten versions are met until the sweep has marked them.
    fn is_forgotten(&self, row: &Record<'_>) -> Result<bool, Fault> {
        let at = row.meta.at;
        let compacted = self.compacted();
        if at.main > compacted || self.current.tables.base.stored()?.swept == compacted {
            return Ok(false);
        }
        if row.meta.is_tombstone() {
            return Ok(at.main < compacted);
        }
        Ok(!self.current.tables.is_live_at(row, compacted)?)
    }
}
