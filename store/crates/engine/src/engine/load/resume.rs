//! A load that goes on in a later process, from a source that is compacted meanwhile.
//!
//! Every batch is committed with the loader's state, so a load may end at any instant. The
//! compacted revision is known only at the end. Versions that it has made obsolete stay in the
//! history until the running store removes them, as after a compaction of its own.

use std::collections::VecDeque;

use super::{Facts, Loader};
use crate::{
    command::{KeyRange, KeyValue, Revision},
    engine::{
        base::Base,
        directory::Storage,
        record::{Head, REMOVED, Record},
        writer::{Identity, Of},
    },
    fault::Fault,
    limits::COMPACT_GATHER_VERSIONS,
    machine::{
        rows::Version,
        size::{self, Sizes},
    },
};

/// What an unfinished load remembers of its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceMarks {
    /// Identifies the source.
    pub origin: u64,
    /// The compaction that the source had finished when the load began.
    pub swept: Revision,
    /// The newest compaction that was seen in the source.
    pub compacted: Revision,
    /// Every deletion up to this revision has had its effect on the database.
    pub complete: Revision,
}

impl Loader {
    /// Opens an empty store, or that of an unfinished load.
    #[doc(hidden)]
    pub fn resume(storage: Storage, identity: Identity) -> Result<Self, Fault> {
        let mut loader = Self::open(storage, identity, Revision(-1))?;
        // `finish_at` counts what compaction frees.
        loader.is_past_compacted = true;
        if loader.writer.identity != identity {
            return Err(Fault::Damaged("the database belongs to another member".into()));
        }

        let (numbers, _) = loader.writer.loading.as_chunks();
        let numbers: Vec<_> = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
        match numbers[..] {
            [] => {}
            [origin, swept, compacted, complete, main, sub, written, dead, tombstones] => {
                let [swept, compacted, complete, main] =
                    [swept, compacted, complete, main].map(|number| Revision(number.cast_signed()));
                loader.marks = SourceMarks { origin, swept, compacted, complete };
                loader.last = Version { main, sub: u32::try_from(sub).unwrap_or(u32::MAX) };
                loader.sizes = Sizes { written, dead, tombstones, freed: 0 };
            }
            _ => return Err(Fault::Damaged("another release has begun the database".into())),
        }
        Ok(loader)
    }

    /// Fails before less than `spared_bytes` are free on the disk.
    #[doc(hidden)]
    pub fn share_disk(&mut self, spared_bytes: u64) {
        self.writer.spared_bytes = spared_bytes;
    }

    /// The newest version that was saved.
    #[doc(hidden)]
    pub fn last_saved(&self) -> Version {
        self.last
    }

    /// The oldest of the `count` newest saved versions.
    #[doc(hidden)]
    pub fn oldest_of_last(&self, count: usize) -> Result<Version, Fault> {
        // Compaction has left gaps, so look back further and further.
        let mut revisions = i64::try_from(count).unwrap_or(i64::MAX).max(1);
        loop {
            let from = Revision(self.last.main.0.saturating_sub(revisions).max(0));
            let mut last = VecDeque::new();
            self.writer.stored.history.scan(Version { main: from, sub: 0 }, &mut |record| {
                last.push_back(record.meta.at);
                last.drain(..last.len().saturating_sub(count));
                Ok(true)
            })?;
            if last.len() == count || from == Revision(0) {
                return Ok(last.front().copied().unwrap_or(self.last));
            }
            revisions = revisions.saturating_mul(4);
        }
    }

    /// Makes the pushed versions and the marks durable.
    #[doc(hidden)]
    pub fn save(&mut self) -> Result<(), Fault> {
        if self.batch.is_empty() { self.commit() } else { self.flush() }
    }

    /// Commits what is written, together with the loader's state.
    pub(super) fn commit(&mut self) -> Result<(), Fault> {
        let SourceMarks { origin, swept, compacted, complete } = self.marks;
        let [swept, compacted, complete, main] =
            [swept, compacted, complete, self.last.main].map(|at| at.0.cast_unsigned());
        let Sizes { written, dead, tombstones, .. } = self.sizes;
        let state = [
            origin,
            swept,
            compacted,
            complete,
            main,
            self.last.sub.into(),
            written,
            dead,
            tombstones,
        ];

        self.writer.loading = state.iter().flat_map(|number| number.to_le_bytes()).collect();
        self.writer.commit().map(drop)
    }

    /// Whether the saved version at this place equals `kv`; `None` if there is no such version.
    #[doc(hidden)]
    pub fn matches(&self, at: Version, kv: &KeyValue) -> Result<Option<bool>, Fault> {
        self.writer.base().look_at(at, |record, _| {
            let has_same_bytes = kv.key == record.key && kv.value == record.value;
            has_same_bytes && record.meta.version == kv.version && record.meta.lease == kv.lease
        })
    }

    /// Removes the live keys whose newest version is not among `kept`, which ascend.
    #[doc(hidden)]
    pub fn retain_keys(&mut self, kept: &[Version]) -> Result<(), Fault> {
        self.flush()?;
        let earlier = self.writer.base();
        let mut removed = Vec::new();
        let mut walk = earlier.walk(&KeyRange::all())?;
        while let Some((key, row)) = walk.row() {
            let Head { meta, value_bytes, .. } = Head::read(row)?;
            if !meta.is_tombstone() && kept.binary_search(&meta.at).is_err() {
                self.remove_chain(&earlier, key, meta.at, &mut removed)?;
                // The version counts as never written, so the totals in other records stay true.
                self.sizes.written -= size::cost(key, &[]) + value_bytes as u64;
            }
            walk.advance()?;
        }
        self.writer.mark(removed);
        self.commit()
    }

    /// [`Self::finish`] for a resumed load. `keeps_tombstones` says whether the source still has
    /// the tombstones of the compacted revision itself.
    #[doc(hidden)]
    pub fn finish_at(
        mut self,
        compacted: Revision,
        keeps_tombstones: bool,
        facts: Facts,
    ) -> Result<(), Fault> {
        self.flush()?;
        self.compacted = compacted;
        if compacted.0 > 0 {
            self.count_freed(keeps_tombstones)?;
        }
        self.finish(facts)
    }

    /// Sets the sizes to what a compaction at `self.compacted` leaves.
    fn count_freed(&mut self, keeps_tombstones: bool) -> Result<(), Fault> {
        let earlier = self.writer.base();
        let (mut kept_bytes, mut removed) = (0, Vec::new());
        // The dead bytes at the start of the revision after the compacted one.
        let mut dead = self.sizes.dead + self.sizes.tombstones;
        earlier.stored()?.history.scan(
            Version { main: self.compacted, sub: 0 },
            &mut |record| {
                let meta = &record.meta;
                if meta.at.main > self.compacted {
                    let live_cost = |prior: &Record<'_>, _: &_| {
                        if prior.meta.is_tombstone() { 0 } else { prior.cost() }
                    };
                    dead = record.dead - earlier.look_at(meta.links.prev, live_cost)?.unwrap_or(0);
                    return Ok(false);
                }
                if meta.is_tombstone() && keeps_tombstones {
                    kept_bytes += record.cost();
                } else if meta.is_tombstone() {
                    self.remove_chain(&earlier, record.key, meta.at, &mut removed)?;
                }
                Ok(true)
            },
        )?;
        self.writer.mark(removed);
        self.commit()?;

        self.sizes.freed = dead - kept_bytes;
        if self.last.main <= self.compacted {
            self.sizes.dead = self.sizes.freed;
            self.sizes.tombstones = kept_bytes;
        }
        Ok(())
    }

    /// Removes a version of a key with all its predecessors. `removed` gathers their marks.
    fn remove_chain(
        &mut self,
        earlier: &Base,
        key: &[u8],
        mut at: Version,
        removed: &mut Vec<(Version, u64)>,
    ) -> Result<(), Fault> {
        if earlier.find(key, Revision(i64::MAX))?.is_some_and(|newest| newest.meta.at == at) {
            self.writer.insert(Of::Keys, key.to_vec(), REMOVED.into())?;
        }
        while let Some((prev, cost)) =
            earlier.look_at(at, |it, _| (it.meta.links.prev, it.cost()))?
        {
            removed.push((std::mem::replace(&mut at, prev), cost));
        }
        if removed.len() >= COMPACT_GATHER_VERSIONS {
            self.writer.mark(std::mem::take(removed));
        }
        Ok(())
    }
}
