//! Takes over etcd's data when the server is started on etcd's data directory.
//!
//! An operator who puts this binary in the place of etcd's, or makes a data directory with
//! `etcdutl snapshot restore`, starts it on a directory that holds etcd's files and none of ours.
//! To serve an empty store there would look like a loss of everything. So a first start takes over
//! what is there, exactly as `store import` does: only from a member that was stopped cleanly, and
//! with the ids that clients know. Each member of a cluster does so for itself; the one that has
//! most then leads (`rpc/peer/takeover`). Most of the data may have been converted while etcd still
//! ran ([`ahead`]), and the last writes may come from another member (`rpc/peer/tail`).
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
mod etcd;
mod flags;
mod follow;
mod prepared;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use self::prepared::{PREPARED, Round};
pub(super) use self::{ahead::Move, etcd::Etcd};
use super::{Context, Failure, print::Format, restore};
use crate::{
    config::Url,
    engine::maintenance,
    image::{Conversion, ConvertError, Imported, NewCluster, SmallBuckets},
    limits::DATA_DIRECTORY_LOCK_TIMEOUT,
    rpc::{Tail, TailRequest},
    wal::{self, LogId},
};

/// etcd's database in a data directory.
const ETCD_DATABASE: &str = "member/snap/db";
/// The same file after the take-over.
pub(crate) const KEPT_ETCD_DATABASE: &str = "member/snap/db.before-store";

/// Why etcd's data are not taken over, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// They are damaged, in use, or lack changes that only etcd can apply.
    #[error("it holds etcd's data, which cannot be taken over: {0}")]
    Unusable(String),
    /// Their members cannot form a cluster as they are.
    #[error(
        "it holds etcd's data from a removed member or from a cluster with a learner: \
         promote or remove learners while etcd runs"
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
    #[error("cannot list {}", .directory.display())]
    Unreadable {
        /// The directory of the log.
        directory: PathBuf,
        /// Why not.
        #[source]
        error: io::Error,
    },
}

/// The peer URLs of the cluster of several that a take-over would continue. What cannot be read here
/// is reported by the take-over.
pub(crate) fn etcd_peers(data_dir: &Path) -> Vec<String> {
    let image = restore::open(&data_dir.join(ETCD_DATABASE)).ok();
    let small = image.and_then(|image| SmallBuckets::read(&image).ok());
    let members = small.map(|small| small.peer_urls()).filter(|members| members.len() > 1);
    members.unwrap_or_default().into_values().flatten().collect()
}

/// Takes over etcd's data, if there are any and none of ours.
pub fn take_over(data_dir: &Path, wal_dir: &Path) -> Result<(), TakeoverError> {
    Takeover::begin(data_dir, wal_dir)?.map_or(Ok(()), |takeover| takeover.finish(None))
}

/// The etcd database that a start would take over, by the table above.
fn locate(data_dir: &Path, wal_dir: &Path) -> Result<Option<PathBuf>, TakeoverError> {
    let live = data_dir.join(ETCD_DATABASE);
    let database = data_dir.join("member/db");
    if maintenance::exists(&database) {
        return match live.is_file() {
            true => Err(TakeoverError::Both { etcds: live, ours: database }),
            false => Ok(None),
        };
    }
    let found = [live, data_dir.join(KEPT_ETCD_DATABASE)].into_iter().find(|path| path.is_file());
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

/// A take-over that has converted the member's own versions, and has not changed etcd's files.
pub(crate) struct Takeover {
    data_dir: PathBuf,
    etcd: Etcd,
    conversion: Conversion,
    /// On the directory `member`. A preparation would remove a database that is finished and not
    /// yet renamed.
    lock: fs::File,
}

impl Takeover {
    /// `None` if there is nothing to take over.
    pub(crate) fn begin(data_dir: &Path, wal_dir: &Path) -> Result<Option<Self>, TakeoverError> {
        let Some(path) = locate(data_dir, wal_dir)? else { return Ok(None) };
        let context = Context {
            format: Format::Simple,
            timeout: DATA_DIRECTORY_LOCK_TIMEOUT,
            progress: |text| tracing::info!("{text}"),
        };
        let etcd = Etcd::open_stopped(&path, wal_dir, &context).map_err(unusable)?;
        if let Some(obstacle) = etcd.obstacles(false).into_iter().next() {
            return Err(obstacle);
        }

        let member = data_dir.join("member");
        let lock = follow::end_and_lock(&member, &context).map_err(unusable)?;
        tracing::info!(
            path = %path.display(),
            member = format!("{:x}", etcd.log.node),
            prepared = member.join(PREPARED).exists(),
            "taking over etcd's data"
        );
        let round = Round {
            member: &member,
            context: &context,
            identity: etcd.identity(),
            spared_bytes: None,
        };
        let conversion = round.run(&etcd.database).map_err(unusable)?;
        Ok(Some(Self { data_dir: data_dir.to_owned(), etcd, conversion, lock }))
    }

    /// What to ask the peers for, if one of them has led etcd and may have later writes.
    pub(crate) fn tail_request(&self) -> Option<TailRequest> {
        let others = self.etcd.other_members();
        let is_restored = self.etcd.cluster().at.term == NewCluster::RESTORED.term;
        // A leader has voted for itself, so one member at least does not wait.
        if others.is_empty() || is_restored || self.etcd.vote == self.etcd.log.node {
            return None;
        }
        Some(TailRequest {
            urls: others.values().flatten().filter_map(|url| Url::parse(url).ok()).collect(),
            cluster: self.etcd.log.cluster,
            from: self.conversion.next_round_from(),
        })
    }

    /// Completes our database, and puts it in the place of etcd's.
    pub(crate) fn finish(self, tail: Option<Tail>) -> Result<(), TakeoverError> {
        let Self { data_dir, etcd, conversion, lock } = self;
        let imported = complete(conversion, &etcd, tail).map_err(unusable)?;

        let aside = data_dir.join(KEPT_ETCD_DATABASE);
        put_aside(&data_dir.join(ETCD_DATABASE), &aside).map_err(unusable)?;
        restore::publish(&data_dir.join("member"), PREPARED).map_err(unusable)?;
        drop(lock);

        tracing::info!(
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

/// Ends a conversion at a peer's state if the tail leads there, and else at the member's own.
fn complete(
    mut conversion: Conversion,
    etcd: &Etcd,
    tail: Option<Tail>,
) -> Result<Imported, Failure> {
    let cluster = etcd.cluster();
    if let Some(tail) = tail {
        let file: &[u8] = &tail.file;
        let small = SmallBuckets::read_live(&file)?;
        let at = LogId { term: tail.term, index: small.consistent_index };
        if at.index > cluster.at.index && small.peer_urls() == cluster.voters {
            match conversion.add_tail(&file) {
                Ok(()) => {
                    let entries = at.index - cluster.at.index;
                    tracing::info!(entries, "added etcd's last writes from another member");
                    return Ok(conversion.finish(&file, small, NewCluster { at, ..cluster })?);
                }
                Err(ConvertError::Mismatch(reason)) => {
                    tracing::warn!(reason, "this member is behind, and will need a snapshot");
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(conversion.finish(&etcd.database, etcd.small.clone(), cluster)?)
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

        let identity = crate::engine::Identity { cluster: 1, member: 2 };
        let storage = crate::engine::Storage::Directory(member.join("db"));
        drop(crate::engine::Engine::open(crate::engine::EngineConfig::new(storage, identity)));
        outcome().expect("taken over");
        fs::remove_dir(&live).and_then(|()| fs::write(&live, "etcd's")).expect("room");
        assert!(matches!(outcome(), Err(TakeoverError::Both { .. })));
    }
}
