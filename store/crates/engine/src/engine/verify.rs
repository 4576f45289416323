//! Reads a stopped store from end to end.
//!
//! Beside all checksums, it compares what should say the same: each key's head with the history, the
//! history with itself, and counts and leases with the keys. Nothing is changed but what redb itself
//! repairs, and no thread is started.
//!
//! For `verify`, and for fuzzing: any bytes must give an error or a description, in bounded memory.

use std::{panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;

use super::{
    base::Base,
    checkpoint_state::CheckpointState,
    database::{Database, FORMAT, Pages},
    directory::{DATABASE, Directory, HISTORY, Storage, numbered},
    format3::OldStore,
    layout::Layout,
    lease_keys::{ALL_KEYS, read_leases},
    record::{Head, Record},
    writer::{Identity, Writer},
};
use crate::{
    command::{KeyRange, Revision},
    fault::Fault,
    machine::rows::Version,
    wal::{Disk as _, VolatileDisk},
};

const PROBLEMS_MAX: usize = 20;
const CACHE_BYTES: usize = 16 << 20;

/// The result of checking a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    pub identity: Identity,
    /// The last log entry that is in the database; less than `applied` only in format 3.
    pub written: Option<u64>,
    pub revision: Revision,
    /// Versions in the runs of format 3, on top of the database.
    pub in_runs: u64,
    /// The last log entry that is in the store, and what raft keeps with it.
    pub applied: Option<u64>,
    pub raft: Bytes,
    /// The entry of the snapshot or backup that the store began as: the log may end before it.
    pub installed: Option<u64>,
    pub compacted: Revision,
    pub versions: u64,
    pub keys: u64,
    pub leases: u64,
    /// What is wrong, one line each; the first few only.
    pub problems: Vec<String>,
}

/// What a store holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspection {
    pub identity: Identity,
    /// The last log entry in it.
    pub applied: Option<u64>,
    pub revision: Revision,
    pub compacted: Revision,
    /// Live keys.
    pub keys: u64,
    /// Retained versions, tombstones included.
    pub versions: u64,
}

/// Reads everything, or says what is wrong.
pub fn inspect(storage: Storage) -> Result<Inspection, Fault> {
    inspect_scope(storage, Scope::Everything)
}

/// Like [`inspect`], for the bytes of a database file. The history is in other files, and is not read.
pub fn inspect_image(image: &[u8]) -> Result<Inspection, Fault> {
    let disk = VolatileDisk::default();
    let written = disk.create(DATABASE).and_then(|file| file.write_at(0, image));
    written.map_err(|error| Fault::io("copy the image", error))?;
    inspect_scope(Storage::Disk(Arc::new(disk)), Scope::Database)
}

fn inspect_scope(storage: Storage, scope: Scope) -> Result<Inspection, Fault> {
    let read =
        AssertUnwindSafe(|| check(&Directory::open(storage, CACHE_BYTES)?, scope, &mut |_| {}));
    // redb asserts where it does not expect damage; that is a response too.
    let checked = std::panic::catch_unwind(read).unwrap_or_else(|_| {
        Err(Fault::Damaged("the database's structure is corrupt; see the panic above".into()))
    })?;

    let Checked {
        identity, written: applied, revision, compacted, keys, versions, problems, ..
    } = checked;
    match problems.into_iter().next() {
        Some(problem) => Err(Fault::Damaged(problem)),
        None => Ok(Inspection { identity, applied, revision, compacted, keys, versions }),
    }
}

/// The files that are at hand.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Everything,
    Database,
}

pub(super) fn check(
    directory: &Arc<Directory>,
    scope: Scope,
    progress: &mut dyn FnMut(u64),
) -> Result<Checked, Fault> {
    let database = Database::open(directory, Pages::Verified)?;
    let mut checker =
        Checker { checked: Checked::default(), last: Version::NONE, dead: 0, progress };
    match database.format()? {
        None => return Err(Fault::Damaged("the database file has no metadata table".into())),
        Some(FORMAT) => {
            if scope == Scope::Database {
                stand_in_for_files(&database)?;
            }
            checker.check(&Writer::open(database, Layout::default())?, scope)?;
        }
        Some(_) => {
            drop(database);
            checker.check_old(&OldStore::open(directory)?)?;
        }
    }
    Ok(checker.checked)
}

/// Makes empty history files beside an image of the database, so that it opens.
fn stand_in_for_files(database: &Arc<Database>) -> Result<(), Fault> {
    let numbers = Writer::file_numbers(database)?;
    numbers
        .iter()
        .try_for_each(|number| database.directory.create(&numbered(*number, HISTORY)).map(drop))
}

struct Checker<'a> {
    checked: Checked,
    /// The last version that was read, and its total of dead bytes.
    last: Version,
    dead: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl Checker<'_> {
    fn begin(&mut self, identity: Identity, installed: Option<u64>, state: &CheckpointState) {
        self.checked = Checked {
            identity,
            installed,
            written: state.applied,
            applied: state.applied,
            raft: state.raft.clone(),
            revision: state.revision,
            compacted: state.compacted,
            ..Checked::default()
        };
    }

    fn problem(&mut self, text: String) {
        let problems = &mut self.checked.problems;
        if problems.len() < PROBLEMS_MAX && !problems.contains(&text) {
            problems.push(text);
        }
    }

    /// Makes a problem of damage, so that the check goes on.
    fn survive<T>(&mut self, result: Result<T, Fault>) -> Result<Option<T>, Fault> {
        match result {
            Err(Fault::Damaged(what)) => {
                self.problem(what);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn check(&mut self, writer: &Writer, scope: Scope) -> Result<(), Fault> {
        self.begin(writer.identity, writer.installed, &writer.state);
        let (base, history) = (writer.base(), &writer.stored.history);
        for file in &history.files {
            if scope == Scope::Database {
                self.checked.versions += file.summary.versions;
                continue;
            }
            let marks = self.survive(file.marks(&history.commit))?.unwrap_or_default();
            let directory = writer.directory();
            self.survive(file.verify_dictionary(directory))?;
            let read =
                file.scan(directory, Version::NONE, &marks, &mut |record| Ok(self.version(record)));
            self.survive(read)?;
        }

        let keys = self.check_keys(&base, &writer.state, scope);
        self.survive(keys)?;
        let leases = self.check_leases(&base);
        self.survive(leases).map(drop)
    }

    /// Versions ascend, link backwards only, and none is newer than the store.
    fn version(&mut self, record: &Record<'_>) -> bool {
        let (at, links) = (record.meta.at, record.meta.links);
        let faults = [
            (at <= self.last, "is out of order"),
            (at.main > self.checked.revision, "is newer than the store"),
            (links.jump > links.prev, "has an invalid back pointer"),
            (record.dead < self.dead, "has smaller totals than the one before"),
            (record.key.is_empty(), "has no key"),
        ];
        for (_, what) in faults.into_iter().filter(|(holds, _)| *holds) {
            self.problem(format!("version {}/{} {what}", at.main, at.sub));
        }

        (self.last, self.dead) = (at, record.dead);
        self.checked.versions += 1;
        if self.checked.versions.is_multiple_of(100_000) {
            (self.progress)(self.checked.versions);
        }
        true
    }

    /// Every live key's head is in the history, the same there, and counted in its bucket.
    fn check_keys(
        &mut self,
        base: &Base,
        state: &CheckpointState,
        scope: Scope,
    ) -> Result<(), Fault> {
        let (_, counted) = state.counts.buckets();
        let mut live = vec![0; counted.len()];
        let mut walk = base.walk(&KeyRange::all())?;
        while let Some((key, row)) = walk.row() {
            let head = Head::read(row)?;
            if !head.meta.is_tombstone() {
                self.checked.keys += 1;
                live[state.counts.bucket(key)] += 1;
                if scope == Scope::Everything {
                    self.check_head(base, key, &head)?;
                }
            }
            walk.advance()?;
        }

        if live != counted {
            self.problem("the key count index does not match the keys".into());
        }
        Ok(())
    }

    fn check_head(&mut self, base: &Base, key: &[u8], head: &Head<'_>) -> Result<(), Fault> {
        let is_same = base.look_at(head.meta.at, |record, _| {
            (record.meta, record.key, record.value.len()) == (head.meta, key, head.value_bytes)
                && head.value.is_none_or(|value| value == record.value)
        });
        let what = match is_same {
            Ok(Some(true)) => return Ok(()),
            Ok(Some(false)) => "differs between the index and the history",
            Ok(None) => "is not in the history",
            Err(Fault::Damaged(_)) => "is lost",
            Err(fault) => return Err(fault),
        };
        self.problem(format!("the newest version of `{}` {what}", key.escape_ascii()));
        Ok(())
    }

    fn check_leases(&mut self, base: &Base) -> Result<(), Fault> {
        for (id, lease) in read_leases(&base.stored()?.leases, ALL_KEYS)?.iter() {
            self.checked.leases += 1;
            for key in &lease.keys {
                if base.find(key, Revision(i64::MAX))?.is_none_or(|found| found.meta.lease != id) {
                    self.problem(format!(
                        "lease {:x} lists a key that is not attached to it",
                        id.0
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_old(&mut self, old: &OldStore) -> Result<(), Fault> {
        let metadata = &old.metadata;
        self.begin(metadata.identity, metadata.installed, &metadata.state);
        self.checked.written = old.written;
        self.checked.leases = metadata.state.touched.leases.values().flatten().count() as u64;

        old.each_version(&mut |record| Ok(self.version(record)))?;
        let in_database = self.checked.versions;
        old.each_spilled_version(&mut |record| Ok(self.version(record)))?;
        self.checked.in_runs =
            std::mem::replace(&mut self.checked.versions, in_database) - in_database;
        old.each_head(|_, head| {
            self.checked.keys += u64::from(!head.meta.is_tombstone());
            Ok(())
        })
    }
}
