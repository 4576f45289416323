//! Filling a fresh store with a whole history, oldest version first.
//!
//! For imports. Applying such a history as commands is not possible (compaction has left gaps that
//! commands could not make) and would be slow. A [`Loader`] takes versions as they were, in batches,
//! and writes what checkpoints would have written: chains of versions linked, and the running totals of
//! [`crate::machine::size`] in every record. What it needs to know of earlier versions it reads back,
//! so memory does not grow with the number of keys.
//!
//! The files are no store until [`Loader::finish`] has written the facts.

mod resume;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

pub use self::resume::SourceMarks;
use super::{
    checkpoint_state::CheckpointState,
    directory::{Directory, Storage},
    layout::Layout,
    opening,
    record::Record,
    writer::{Identity, Writer},
};
use crate::{
    command::{Alarm, KeyValue, LeaseId, Revision},
    fault::Fault,
    limits::{CACHE_BYTES, LOAD_BATCH_BYTES, LOAD_BATCH_VERSIONS},
    machine::{
        auth::Auth,
        links,
        rows::{Meta, Version},
        size::{self, Sizes},
    },
};

/// The metadata that is loaded with a history.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The newest revision; it may lie behind the last version's.
    pub revision: Revision,
    /// No version that compaction has forgotten is among those that were loaded.
    pub is_swept: bool,
    /// Leases: seconds granted and remaining. Keys are attached to those that are here.
    pub leases: BTreeMap<LeaseId, (i64, i64)>,
    pub alarms: BTreeSet<Alarm>,
    pub auth: Auth,
    /// Raft's initial state.
    pub raft: Bytes,
    /// The log entry that all of it counts as a snapshot of.
    pub applied: Option<u64>,
}

/// A store being filled.
pub struct Loader {
    writer: Writer,
    /// The oldest revision that can be read; −1 for all.
    compacted: Revision,
    sizes: Sizes,
    last: Version,
    /// The versions after the compacted revision have begun.
    is_past_compacted: bool,
    batch: Vec<(Version, KeyValue)>,
    batch_bytes: usize,
    /// Committed with every batch, for a load that is resumed.
    #[doc(hidden)]
    pub marks: SourceMarks,
}

/// The newest version of a key that came before.
#[derive(Clone, Copy)]
struct Prior {
    meta: Meta,
    /// What it counts, if it is alive.
    cost: u64,
}

impl Loader {
    /// Opens a store that holds nothing.
    pub fn create(
        storage: Storage,
        identity: Identity,
        compacted: Revision,
    ) -> Result<Self, Fault> {
        let loader = Self::open(storage, identity, compacted)?;
        if loader.writer.loading.is_empty() { Ok(loader) } else { Err(not_empty()) }
    }

    fn open(storage: Storage, identity: Identity, compacted: Revision) -> Result<Self, Fault> {
        let writer =
            opening::open(&Directory::open(storage, CACHE_BYTES)?, identity, Layout::default())?;
        if writer.state.applied.is_some() || writer.state.revision != Revision::FIRST {
            return Err(not_empty());
        }
        Ok(Self {
            writer,
            compacted,
            sizes: Sizes::default(),
            last: Version::NONE,
            is_past_compacted: false,
            batch: Vec::new(),
            batch_bytes: 0,
            marks: SourceMarks::default(),
        })
    }

    /// Takes the next version; a version number of 0 makes it a tombstone.
    ///
    /// # Panics If versions do not ascend: the caller must check that.
    pub fn push(&mut self, at: Version, kv: KeyValue) -> Result<(), Fault> {
        let last = self.batch.last().map_or(self.last, |(at, _)| *at);
        assert!(last < at, "versions are loaded in order");
        self.batch_bytes += kv.key.len() + kv.value.len();
        self.batch.push((at, kv));
        if self.batch_bytes >= LOAD_BATCH_BYTES || self.batch.len() >= LOAD_BATCH_VERSIONS {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes what is left, and the facts; then the files are a store.
    pub fn finish(mut self, facts: Facts) -> Result<(), Fault> {
        self.flush()?;
        if !self.is_past_compacted {
            self.pass_compacted();
        }
        assert!(self.last.main <= facts.revision, "no version is newer than the store");

        let writer = &mut self.writer;
        writer.state = CheckpointState {
            applied: facts.applied,
            raft: facts.raft,
            revision: facts.revision,
            compacted: self.compacted,
            sizes: self.sizes,
            alarms: facts.alarms,
            auth: Arc::new(facts.auth),
            ..CheckpointState::empty()
        };
        let leases = facts.leases.iter().map(|(id, seconds)| (*id, Some(*seconds)));
        writer.state.touched.leases = leases.collect();
        writer.recount(&|id| facts.leases.contains_key(&id))?;

        writer.swept = if facts.is_swept { self.compacted } else { Revision(-1) };
        writer.installed = facts.applied;
        writer.loading.clear();
        writer.commit().map(drop)
    }

    /// Writes and commits the batch.
    fn flush(&mut self) -> Result<(), Fault> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        while self.writer.has_to_merge() {
            self.writer.merge(usize::MAX)?;
            if self.writer.is_rearranged() {
                self.writer.commit()?;
            }
        }
        let earlier = self.writer.base();

        let mut newest = BTreeMap::new();
        for key in BTreeSet::from_iter(batch.iter().map(|(_, kv)| &kv.key[..])) {
            if let Some(found) = earlier.find(key, Revision(i64::MAX))? {
                newest.insert(key, Prior { meta: found.meta, cost: found.cost(key) });
            }
        }

        let mut metas: Vec<Meta> = Vec::with_capacity(batch.len());
        for (at, KeyValue { key, value, create, version, lease, .. }) in &batch {
            let prior = newest.get(&key[..]).copied();
            let links = links::after(prior.as_ref().map(|prior| &prior.meta), |older| match metas
                .binary_search_by_key(&older, |meta| meta.at)
            {
                Ok(nth) => Ok(Some(metas[nth].links)),
                Err(_) => earlier.links(older),
            })?;
            let meta = Meta { at: *at, create: *create, version: *version, lease: *lease, links };
            let cost = size::cost(key, value);
            self.count(&meta, cost, prior);

            self.writer.append_newest(&Record { meta, dead: self.sizes.dead, key, value })?;
            metas.push(meta);
            newest.insert(key, Prior { meta, cost });
        }
        self.commit()
    }

    fn count(&mut self, meta: &Meta, cost: u64, prior: Option<Prior>) {
        if !self.is_past_compacted && meta.at.main > self.compacted {
            self.pass_compacted();
        }
        if meta.at.main > self.last.main {
            self.sizes.next_revision();
        }
        let replaced = prior.filter(|prior| !prior.meta.is_tombstone()).map(|prior| prior.cost);
        self.sizes.change(cost, replaced, meta.is_tombstone());
        self.last = meta.at;
    }

    /// What is dead by the end of the compacted revision is what compaction frees.
    fn pass_compacted(&mut self) {
        self.is_past_compacted = true;
        if self.last.main < self.compacted {
            self.sizes.next_revision();
        }
        self.sizes.freed = self.sizes.dead;
    }
}

fn not_empty() -> Fault {
    Fault::Damaged("the database to be filled holds data already".into())
}
