//! Converts etcd's database in rounds, each of which adds what etcd has written since the last.
//!
//! etcd only appends versions, and removes them by compaction. So a round begins where the last one
//! ended, and everything but the versions is taken at the very end, from the stopped database.
//!
//! A compaction that overtakes the conversion removes tombstones that were never read, and their
//! keys would stay alive here. etcd removes in ascending order, so the version that such a tombstone
//! deleted is gone too. The round then lists all of etcd's versions, and drops the keys whose newest
//! version is not among them. It does so before it loads a version beyond the compacted revision,
//! which might be linked to a deleted predecessor.

use store_engine::logging;
use store_engine::{
    command::{KeyValue, Revision},
    engine::{Identity, Loader, SourceMarks, Storage},
    fault::Fault,
    machine::rows::Version,
};

use super::{
    import::{self, ImportError, Imported, NewCluster, SmallBuckets},
    live::{current_compaction, pieces},
    read::Source,
    schema::{self, Bucket},
};

/// A round first compares so many of the converted versions with etcd's.
const OVERLAP_VERSIONS: usize = 100;

/// Why a round has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    /// The database does not continue what was converted. No version of it was loaded.
    #[error("{0}")]
    Mismatch(&'static str),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Store(#[from] Fault),
}

/// A database of ours that follows one of etcd's.
pub struct Conversion {
    loader: Loader,
    /// etcd's revision at the end of the last round.
    revision: Revision,
    /// The versions that this process has loaded.
    versions: u64,
    /// The first version that the next round reads.
    overlap: Version,
}

impl Conversion {
    /// Begins or continues the conversion of the data that `origin` identifies.
    pub fn open(storage: Storage, identity: Identity, origin: u64) -> Result<Self, ConvertError> {
        let mut loader = Loader::resume(storage, identity)?;
        if loader.last_saved() != Version::NONE && loader.marks.origin != origin {
            return Err(ConvertError::Mismatch("it was made from another data directory"));
        }
        loader.marks.origin = origin;
        let overlap = loader.oldest_of_last(OVERLAP_VERSIONS)?;
        Ok(Self { loader, revision: Revision::FIRST, versions: 0, overlap })
    }

    /// Leaves time and `spared_bytes` of the disk to a running etcd.
    pub fn share_disk(&mut self, spared_bytes: u64) {
        self.loader.share_disk(spared_bytes);
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn versions(&self) -> u64 {
        self.versions
    }

    /// Runs a round on a database, which may be changing.
    pub fn catch_up(
        &mut self,
        source: &dyn Source,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), ConvertError> {
        let saved = self.loader.last_saved();
        let saved_marks = self.loader.marks;
        let mut compacted = self.begin_round(source)?;
        let mut last = Version::NONE;
        for piece in pieces(source, Bucket::KEY, schema::revision_key(self.overlap, false)) {
            let piece = piece?;
            compacted = piece.compaction.at;
            for (key, value) in &piece.items {
                let (at, kv) = import::loadable(key, value, last)?;
                last = at;
                let Some(kv) = kv else { continue };
                if at <= saved {
                    self.compare(at, &kv)?;
                    continue;
                }

                self.loader.marks.compacted = compacted;
                if at.main > compacted {
                    self.complete_up_to(source, Revision(at.main.0 - 1))?;
                }
                self.loader.push(at, kv)?;
                self.versions += 1;
                progress(self.versions);
            }
        }

        let revision = last.main.max(compacted).max(Revision::FIRST);
        if revision < saved.main {
            return Err(ConvertError::Mismatch("etcd's revision is older than the converted one"));
        }
        self.revision = revision;
        self.loader.marks.compacted = compacted;
        self.complete_up_to(source, revision)?;

        // Following an idle etcd writes nothing.
        if last > saved || self.loader.marks != saved_marks {
            self.loader.save()?;
            self.overlap = self.loader.oldest_of_last(OVERLAP_VERSIONS)?;
        }
        Ok(())
    }

    /// Makes the database a store. `source` is that of the last round, and has not changed since.
    pub fn finish(
        self,
        source: &dyn Source,
        small: SmallBuckets,
        cluster: NewCluster,
    ) -> Result<Imported, ImportError> {
        let Self { loader, revision, versions, .. } = self;
        let SourceMarks { compacted, swept, .. } = loader.marks;
        let facts = small.into_facts(revision, swept == compacted, Some(cluster));
        let leases = facts.leases.len();
        loader.finish_at(compacted, has_tombstone_at(source, compacted)?, facts)?;
        Ok(Imported { revision: revision.0, compacted: compacted.0, versions, leases })
    }

    /// Returns etcd's compacted revision.
    fn begin_round(&mut self, source: &dyn Source) -> Result<Revision, ConvertError> {
        let compaction = current_compaction(source)?;
        let compacted = compaction.at;
        if self.loader.last_saved() == Version::NONE {
            let swept = if compaction.is_finished { compacted } else { Revision(-1) };
            let origin = self.loader.marks.origin;
            self.loader.marks = SourceMarks { origin, swept, compacted, complete: swept };
        }
        if compacted < self.loader.marks.compacted {
            return Err(ConvertError::Mismatch(
                "etcd's compaction is older than the converted one",
            ));
        }

        // Another member's database may still hold versions that this member's etcd had removed.
        if !compaction.is_finished {
            self.loader.marks.swept = Revision(-1);
        }
        Ok(compacted)
    }

    fn compare(&self, at: Version, kv: &KeyValue) -> Result<(), ConvertError> {
        // A database from another member may still have versions that this one had removed.
        let may_lack = at.main <= self.loader.marks.compacted;
        if self.loader.matches(at, kv)?.unwrap_or(may_lack) {
            return Ok(());
        }
        Err(ConvertError::Mismatch("etcd's history differs from the converted one"))
    }

    /// Notes that all of etcd's versions up to a revision are loaded, and makes up for the
    /// tombstones that a compaction has removed before they were read.
    fn complete_up_to(
        &mut self,
        source: &dyn Source,
        revision: Revision,
    ) -> Result<(), ImportError> {
        if self.loader.marks.compacted > self.loader.marks.complete {
            logging::info!("etcd has compacted beyond the converted revision; comparing all keys");
            self.loader.retain_keys(&list_versions(source)?)?;
        }
        self.loader.marks.complete = revision;
        Ok(())
    }
}

fn list_versions(source: &dyn Source) -> Result<Vec<Version>, ImportError> {
    let mut versions = Vec::new();
    for piece in pieces(source, Bucket::KEY, Vec::new()) {
        for (key, value) in piece?.items {
            let last = versions.last().copied().unwrap_or(Version::NONE);
            versions.push(import::version(&key, &value, last)?.0);
        }
    }
    Ok(versions)
}

/// Older releases of etcd remove the tombstones of the compacted revision, and newer ones keep them.
fn has_tombstone_at(source: &dyn Source, revision: Revision) -> Result<bool, ImportError> {
    for piece in pieces(source, Bucket::KEY, schema::first_key(revision)) {
        for (key, value) in piece?.items {
            let (at, is_tombstone, _) = import::version(&key, &value, Version::NONE)?;
            if at.main > revision || is_tombstone {
                return Ok(at.main == revision);
            }
        }
    }
    Ok(false)
}
