//! How much the store holds, counted alike on all members.
//!
//! The size is that of the retained versions, not of the files, which differ between members and
//! shrink late. Each member carries out a compaction in its own time, so the count is not taken there.
//! Instead each change records how many bytes have died so far; the number recorded with the last
//! change of the compacted revision is what compaction frees.
//!
//! A version dies when it is replaced; a tombstone dies with the revision after it, because one at
//! exactly the compacted revision is kept for watchers.

use super::rows::Version;
use crate::limits::{QUOTA_BYTES_PER_VERSION, VERSION_BYTES_OVERHEAD};

/// Running totals since the store was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Bytes of all versions ever written.
    pub written: u64,
    /// Bytes of all versions that have died. The newest revision's tombstones have not, yet.
    pub dead: u64,
    /// Bytes of the newest revision's tombstones.
    pub tombstones: u64,
    /// Bytes of the dead versions that compaction has freed.
    pub freed: u64,
}

impl Sizes {
    /// Bytes of all retained versions.
    #[must_use]
    pub fn retained(&self) -> u64 {
        self.written - self.freed
    }

    /// Bytes that the current state needs.
    #[must_use]
    pub fn live(&self) -> u64 {
        self.written - self.dead - self.tombstones
    }

    /// Begins a revision.
    pub(crate) fn next_revision(&mut self) {
        self.dead += std::mem::take(&mut self.tombstones);
    }

    /// Counts a change: the bytes of the new version, and of the live one it replaces.
    pub(crate) fn change(&mut self, new: u64, replaced: Option<u64>, is_tombstone: bool) {
        self.written += new;
        self.dead += replaced.unwrap_or(0);
        if is_tombstone {
            self.tombstones += new;
        }
        assert!(self.freed <= self.dead && self.dead + self.tombstones <= self.written);
    }
}

/// The bytes that one version counts in the totals.
#[must_use]
pub fn cost(key: &[u8], value: &[u8]) -> u64 {
    VERSION_BYTES_OVERHEAD + key.len() as u64 + value.len() as u64
}

/// What so many versions, with this total [`cost`], count towards the quota.
pub(crate) fn towards_quota(cost: u64, versions: u64) -> u64 {
    cost.saturating_sub(versions * (VERSION_BYTES_OVERHEAD - QUOTA_BYTES_PER_VERSION))
}

/// The metadata that history keeps beside an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeMeta {
    pub links: super::rows::Links,
    /// [`Sizes::dead`] after the change.
    pub dead: u64,
}

const _: () = assert!(size_of::<Version>() <= 16, "links are copied with every row");
