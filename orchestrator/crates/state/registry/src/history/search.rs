//! From times to revisions, by binary search over the versions of the stamp.
//!
//! Stamps carry the time of the master that wrote them, so they are not quite in order. A search
//! still ends between a stamp before the time and one after it, and is off by no more than the
//! clocks differ. After a clock was set back, the stamps from before are in the future; they count
//! as older than all others.

use std::sync::atomic::Ordering;

use jiff::Timestamp;

use super::stamp::Stamp;
use super::{History, is_future};
use crate::key;
use store_client::{Entry, Range, Store, StoreError};

/// One key as it was at a revision.
pub(super) async fn entry_at(
    store: &Store,
    key: &str,
    revision: i64,
) -> Result<Option<Entry>, StoreError> {
    let range = Range { revision, ..Range::key(key.to_owned()) };
    Ok(store.range(&range).await?.entries.pop())
}

/// The first of `revisions` at which `holds` for the key, or their end if there is none. It must
/// hold at all later ones too; at a compacted revision it does not.
#[tasks::boxed]
pub(crate) async fn bisect(
    store: &Store,
    key: &str,
    revisions: std::ops::Range<i64>,
    holds: &(dyn Fn(Option<&Entry>) -> bool + Sync),
) -> Result<i64, StoreError> {
    let mut low = revisions.start;
    let mut high = revisions.end;
    while low < high {
        let middle = low + (high - low) / 2;
        match entry_at(store, key, middle).await {
            Ok(found) if holds(found.as_ref()) => high = middle,
            Ok(_) | Err(StoreError::Compacted { .. }) => low = middle + 1,
            Err(error) => return Err(error),
        }
    }
    Ok(high)
}

impl History {
    /// The stamp of the last write up to a time; `None` if history begins later.
    pub(super) async fn last_stamp(
        &self,
        at: Timestamp,
        newest: i64,
        now: Timestamp,
    ) -> Result<Option<Stamp>, StoreError> {
        let oldest = self.oldest_stamp(newest, now).await?;
        let Some(oldest) = oldest.filter(|oldest| oldest.time() <= at) else { return Ok(None) };
        let after = oldest.revision + 1;
        let is_later = |stamp: &Stamp| stamp.time() > at && !is_future(stamp.time(), now);
        let later = self.bisect_stamps(after..newest + 1, &is_later).await?;
        let last = self.stamp_at(later - 1).await?;
        if last.as_ref().is_none_or(|last| last.time() <= at) {
            return Ok(last);
        }
        // The time is from before the clock was set back.
        let later = self.bisect_stamps(after..later, &|stamp| stamp.time() > at).await?;
        self.stamp_at(later - 1).await
    }

    /// The first stamp whose own revision can still be read. An older one says nothing about the
    /// revisions after it: they may be those of a restore, or of an earlier release.
    pub(super) async fn oldest_stamp(
        &self,
        newest: i64,
        now: Timestamp,
    ) -> Result<Option<Stamp>, StoreError> {
        let known = self.oldest.load(Ordering::Relaxed);
        if (1..=newest).contains(&known)
            && let Ok(Some(stamp)) = self.stamp_at(known).await
            && stamp.revision == known
            && !is_future(stamp.time(), now)
        {
            return Ok(Some(stamp));
        }
        let compacted = bisect(self.registry.store(), key::STAMP, 1..newest, &|_| true).await?;
        let mut oldest =
            self.first_stamp(compacted, newest, &|stamp| stamp.revision >= compacted).await?;
        if let Some(future) = oldest.take_if(|stamp| is_future(stamp.time(), now)) {
            let is_past = |stamp: &Stamp| !is_future(stamp.time(), now);
            oldest = self.first_stamp(future.revision, newest, &is_past).await?;
        }
        self.oldest.store(oldest.as_ref().map_or(0, |stamp| stamp.revision), Ordering::Relaxed);
        Ok(oldest)
    }

    /// The first stamp between two revisions that meets a condition, as all later ones must.
    async fn first_stamp(
        &self,
        first: i64,
        last: i64,
        holds: &(dyn Fn(&Stamp) -> bool + Sync),
    ) -> Result<Option<Stamp>, StoreError> {
        let found = self.bisect_stamps(first..last + 1, holds).await?;
        if found > last { Ok(None) } else { self.stamp_at(found).await }
    }

    async fn bisect_stamps(
        &self,
        revisions: std::ops::Range<i64>,
        holds: &(dyn Fn(&Stamp) -> bool + Sync),
    ) -> Result<i64, StoreError> {
        let holds = |entry: Option<&Entry>| {
            entry.and_then(Stamp::decode).is_some_and(|stamp| holds(&stamp))
        };
        bisect(self.registry.store(), key::STAMP, revisions, &holds).await
    }
}
