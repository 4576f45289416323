//! Takes over etcd's data when the server is started on etcd's data directory.
//!
//! An operator who puts this binary in the place of etcd's, or makes a data directory with
//! `etcdutl snapshot restore`, starts it on a directory that holds etcd's files and none of ours.
//! To serve an empty store there would look like a loss of everything. So a first start takes over
//! what is there, with the ids that clients know. Each member of a cluster does so for itself:
//!
//! 1. It converts etcd's database. Most of that may have been done while etcd still ran ([`ahead`]).
//! 2. It waits until all members have (`cluster/takeover`). Up to here etcd can be started again.
//! 3. It puts its own database in the place of etcd's, and continues etcd's [`log`].
//!
//! From then on our database and log decide, and nobody may take the old state for the new one. So
//! etcd's database is put aside as `snap/db.before-store`, and in its place stands an empty
//! directory, on which etcd, its tools and scripts that copy the file fail aloud. The order of
//! steps leaves one answer after a crash at any instant:
//!
//! ```text
//!  member/db   snap/db      snap/db.before-store
//!  -           file         -                      take it over
//!  -           - or folder  file                   the same: what was filled had not appeared yet
//!  there       folder       file                   taken over
//!  there       file         any                    refused: etcd has been here since
//! ```
//!
//! Where of ours only the log is left the start is refused too, for what was written since would be
//! gone without a word.

mod ahead;
mod check;
mod etcd;
mod flags;
mod follow;
mod log;
mod prepared;
mod rehearsal;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use store_engine::logging;
use store_engine::{
    command::MemberId, engine::maintenance, limits::DATA_DIRECTORY_LOCK_TIMEOUT, wal,
};
use store_etcd_files::{Conversion, NewCluster};
use store_server::ids::Ids;

pub use self::log::Adoption;
use self::prepared::{PREPARED, Round};
pub(super) use self::{ahead::Move, etcd::Etcd};
use super::{Context, Failure, print::Format, restore};

/// etcd's database in a data directory.
const ETCD_DATABASE: &str = "member/snap/db";
/// The same file after the take-over.
const KEPT_ETCD_DATABASE: &str = "member/snap/db.before-store";

/// Why etcd's data are not taken over, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// They are damaged or in use, or etcd has to apply the end of their log.
    #[error("it holds etcd's data, which cannot be taken over: {0}")]
    Unusable(String),
    /// Their members cannot form a cluster as they are.
    #[error(
        "it holds etcd's data from a cluster with a learner, or from a removed member: promote or \
         remove learners while etcd runs, and move a removed member's data away"
    )]
    OneOfSeveral,
    /// They were taken over already, and what has become of them is not there.
    #[error(
        "the database {} is missing, though segments of its log are there ({}). The etcd \
         data beside them are older than that log, and are not taken over a second time. Put \
         back the database and the log from the same copy of this directory. Or, to discard \
         all that was written since etcd was stopped, move away that segment and all others \
         with names of sixteen digits: etcd's data will then be taken over again",
        .database.display(),
        .segment.display()
    )]
    DatabaseLost {
        /// Where the database would be.
        database: PathBuf,
        /// A segment of the log that belongs to it.
        segment: PathBuf,
    },
    /// Etcd has data where they were taken from, so either may be the newer.
    #[error(
        "the directory has both etcd's data ({}) and this store's ({}), and it is unknown \
         which are current. Move away the ones that you do not want",
        .etcds.display(),
        .ours.display()
    )]
    Both {
        /// etcd's database.
        etcds: PathBuf,
        /// Ours.
        ours: PathBuf,
    },
    /// It cannot be determined whether they were taken over.
    #[error("{} may hold data, and must be readable for this user", .directory.display())]
    Unreadable {
        /// The directory of a database or of the log.
        directory: PathBuf,
        /// Why not.
        #[source]
        error: io::Error,
    },
}

/// Takes over etcd's data, if there are any and none of ours, without waiting for other members. The
/// next start continues etcd's log.
pub fn take_over(data_dir: &Path, wal_dir: &Path) -> Result<(), TakeoverError> {
    Takeover::begin(data_dir, wal_dir)?.map_or(Ok(()), Takeover::finish)
}

/// The etcd database that a start would take over, by the table above.
fn locate(data_dir: &Path, wal_dir: &Path) -> Result<Option<PathBuf>, TakeoverError> {
    let live = data_dir.join(ETCD_DATABASE);
    let database = data_dir.join("member/db");
    let has_ours = maintenance::try_exists(&database)
        .map_err(|error| TakeoverError::Unreadable { directory: database.clone(), error })?;
    if has_ours {
        return match live.is_file() {
            true => Err(TakeoverError::Both { etcds: live, ours: database }),
            false => Ok(None),
        };
    }

    // An empty store must not begin beside etcd's data because they cannot be read.
    let mut found = None;
    for path in [live, data_dir.join(KEPT_ETCD_DATABASE)] {
        match fs::metadata(&path) {
            Ok(metadata) if metadata.is_file() => {
                found = Some(path);
                break;
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let directory = data_dir.join("member/snap");
                return Err(TakeoverError::Unreadable { directory, error });
            }
            _ => {}
        }
    }
    if found.is_some()
        && let Some(segment) = segment_of_ours(wal_dir)?
    {
        return Err(TakeoverError::DatabaseLost { database, segment });
    }
    Ok(found)
}

fn unusable(failure: Failure) -> TakeoverError {
    TakeoverError::Unusable(failure.text)
}

/// A take-over that has converted the versions, and has not changed etcd's files.
pub struct Takeover {
    data_dir: PathBuf,
    etcd: Etcd,
    conversion: Conversion,
    /// On the directory `member`. A preparation would remove a database that is finished and not
    /// yet renamed.
    lock: fs::File,
}

impl Takeover {
    /// `None` if there is nothing to take over.
    pub fn begin(data_dir: &Path, wal_dir: &Path) -> Result<Option<Self>, TakeoverError> {
        let Some(path) = locate(data_dir, wal_dir)? else { return Ok(None) };
        let context = Context {
            format: Format::Simple,
            timeout: DATA_DIRECTORY_LOCK_TIMEOUT,
            progress: |text| logging::info!("{text}"),
        };
        let etcd = Etcd::open_stopped(&path, wal_dir, &context).map_err(unusable)?;
        if let Some(obstacle) = etcd.obstacles().into_iter().next() {
            return Err(obstacle);
        }

        let member = data_dir.join("member");
        let lock = follow::end_and_lock(&member, &context).map_err(unusable)?;
        rehearsal::remove_remains(&member);
        logging::info!(
            path = %path.display(),
            member = format!("{:x}", etcd.log.member),
            prepared = member.join(PREPARED).exists(),
            "taking over etcd's data"
        );
        let round = Round {
            member: &member,
            name: PREPARED,
            context: &context,
            identity: etcd.identity(),
            spared_bytes: None,
        };
        let conversion = round.run(&etcd.database).map_err(unusable)?;
        Ok(Some(Self { data_dir: data_dir.to_owned(), etcd, conversion, lock }))
    }

    pub fn ids(&self) -> Ids {
        Ids { cluster: self.etcd.log.cluster, member: MemberId(self.etcd.log.member) }
    }

    /// The members to wait for, with their peer URLs. Empty for data that `etcdutl` has restored: they
    /// end in the first term, in which etcd has no leader, and the backup is still there.
    pub fn awaited_members(&self) -> BTreeMap<u64, Vec<String>> {
        let is_restored =
            self.etcd.log.last().is_none_or(|last| last.term <= NewCluster::RESTORED.term);
        if is_restored { BTreeMap::new() } else { self.etcd.other_members() }
    }

    /// Completes our database, and puts it in the place of etcd's.
    pub fn finish(self) -> Result<(), TakeoverError> {
        let Self { data_dir, etcd, conversion, lock } = self;
        let imported = conversion.finish(&etcd.database, etcd.small.clone(), etcd.cluster());
        let imported = imported.map_err(|error| unusable(error.into()))?;

        let aside = data_dir.join(KEPT_ETCD_DATABASE);
        put_aside(&data_dir.join(ETCD_DATABASE), &aside).map_err(unusable)?;
        restore::publish(&data_dir.join("member"), PREPARED).map_err(unusable)?;
        drop(lock);

        logging::info!(
            revision = imported.revision,
            compacted = imported.compacted,
            versions = imported.versions,
            leases = imported.leases,
            kept = %aside.display(),
            "took over etcd's data; its database is kept under another name"
        );
        Ok(())
    }
}

/// Leaves a directory where etcd's database was. Done already, it changes nothing.
fn put_aside(live: &Path, aside: &Path) -> Result<(), Failure> {
    if live.is_file() {
        fs::rename(live, aside).map_err(|error| restore::failed("rename", live, &error))?;
    }
    if !live.is_dir() {
        fs::create_dir(live).map_err(|error| restore::failed("make", live, &error))?;
    }
    restore::sync_parent(live)
}

/// The first segment of a log of ours. It is begun after the database, so where there is one there
/// was the other.
fn segment_of_ours(wal_dir: &Path) -> Result<Option<PathBuf>, TakeoverError> {
    let unreadable = |error| TakeoverError::Unreadable { directory: wal_dir.to_owned(), error };
    let entries = match wal_dir.read_dir() {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(error)),
    };
    let mut first = None;
    for entry in entries {
        let name = entry.map_err(unreadable)?.file_name();
        let number = name.to_str().and_then(wal::log::number_of);
        first = first.into_iter().chain(number.map(|number| (number, name))).min();
    }
    Ok(first.map(|(_, name)| wal_dir.join(name)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Goal: a database that is lost is reported, and etcd's data do not take its place. What etcd
    /// has left is looked at only when no log of ours is there; here it is nothing that could be
    /// read.
    #[test]
    fn a_lost_database_is_not_replaced_by_etcds() {
        let directory = tempfile::tempdir().expect("a directory");
        let member = directory.path().join("member");
        let (snap, log) = (member.join("snap"), member.join("wal"));
        fs::create_dir_all(&snap).and_then(|()| fs::create_dir_all(&log)).expect("room");
        fs::write(snap.join("db"), "etcd's").expect("room");
        fs::write(log.join("0000000000000000-0000000000000000.wal"), "etcd's").expect("room");
        let outcome = || take_over(directory.path(), &log);
        assert!(matches!(outcome(), Err(TakeoverError::Unusable(_))), "a first start tries");

        for number in [0x1f, 7, 8] {
            fs::write(log.join(format!("{number:016x}.wal")), "ours").expect("room");
        }
        let lost = outcome().expect_err("the database is not there");
        let TakeoverError::DatabaseLost { database, segment } = &lost else {
            panic!("refused for another reason: {lost}");
        };
        assert_eq!(*database, member.join("db"));
        assert_eq!(*segment, log.join("0000000000000007.wal"));
        let elsewhere = directory.path().join("none");
        assert!(matches!(take_over(directory.path(), &elsewhere), Err(TakeoverError::Unusable(_))));

        fs::remove_file(snap.join("db")).expect("is there");
        assert!(outcome().is_ok(), "without etcd's data there is nothing to mistake for ours");
    }

    /// Goal: after each step of a take-over the next start knows what to do.
    #[test]
    fn one_of_two_databases_counts() {
        let directory = tempfile::tempdir().expect("a directory");
        let member = directory.path().join("member");
        let (live, aside) = (member.join("snap/db"), member.join("snap/db.before-store"));
        fs::create_dir_all(member.join("snap")).expect("room");
        let outcome = || take_over(directory.path(), &member.join("wal"));
        fs::write(&live, "etcd's").expect("room");
        put_aside(&live, &aside).and_then(|()| put_aside(&live, &aside)).expect("room");
        assert!(live.is_dir());
        assert_eq!(fs::read(&aside).expect("kept"), b"etcd's");
        assert!(matches!(outcome(), Err(TakeoverError::Unusable(_))), "it is tried again");

        let identity = store_engine::engine::Identity { cluster: 1, member: 2 };
        let storage = store_engine::engine::Storage::Directory(member.join("db"));
        drop(store_engine::engine::Engine::open(store_engine::engine::EngineConfig::new(
            storage, identity,
        )));
        outcome().expect("taken over");
        fs::remove_dir(&live).and_then(|()| fs::write(&live, "etcd's")).expect("room");
        assert!(matches!(outcome(), Err(TakeoverError::Both { .. })));
    }
}
