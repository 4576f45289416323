//! Converts etcd's data as a take-over does, opens the result as a start does, and removes it.

use std::{fs, path::Path, time::Duration};

use store_engine::engine::{Engine, EngineConfig, Storage};
use tokio::time::Instant;

use super::{
    Etcd,
    etcd::{is_locked, open_locked},
    follow::SPARED_BYTES,
    prepared::Round,
};
use crate::offline::{Context, Failure, restore::make_directory};

/// With the id of its process, the name of a rehearsal's directory.
const PREFIX: &str = "rehearsal-";

/// What has come of etcd's data.
pub(super) struct Rehearsed {
    pub(super) versions: u64,
    pub(super) quota_used: u64,
    pub(super) file_bytes: u64,
    pub(super) took: Duration,
}

/// Rehearses in the working directory, which is a member's.
pub(super) fn run(etcd: &Etcd, context: &Context) -> Result<Rehearsed, Failure> {
    let member = Path::new(".");
    remove_remains(member);
    let directory = format!("{PREFIX}{}", std::process::id());
    make_directory(Path::new(&directory))?;
    let lock = open_locked(Path::new(&directory), context)?;

    let round = Round {
        member,
        name: &format!("{directory}/db"),
        context,
        identity: etcd.identity(),
        spared_bytes: Some(SPARED_BYTES),
    };
    let rehearsed = convert_and_open(etcd, &round);
    // What cannot be removed only takes space.
    let _ = fs::remove_dir_all(&directory);
    drop(lock);
    rehearsed
}

/// Removes what interrupted rehearsals have left in a member's directory.
pub(super) fn remove_remains(member: &Path) {
    for entry in fs::read_dir(member).into_iter().flatten().flatten() {
        // A rehearsal locks its directory before it makes the database there.
        let has_ended = || entry.path().join("db").exists() && !is_locked(&entry.path());
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && has_ended() {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn convert_and_open(etcd: &Etcd, round: &Round<'_>) -> Result<Rehearsed, Failure> {
    let began = Instant::now();
    let conversion = round.run(&etcd.database)?;
    let versions = conversion.finish(&etcd.database, etcd.small.clone(), etcd.cluster())?.versions;

    let config = EngineConfig::new(Storage::Directory(round.directory()), round.identity);
    let engine = Engine::open(config)?;
    let view = engine.reader().view();
    let file_bytes = view.sizes().file;
    Ok(Rehearsed { versions, quota_used: view.quota_used(), file_bytes, took: began.elapsed() })
}
