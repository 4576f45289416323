//! `store repair --from-peers`: sets a member's data aside and leaves a marker for its next start.
//!
//! That start has the flags and certificates to reach the cluster, and replaces the member in it
//! (`cluster/replace`). Unlike a flag, the marker cannot be forgotten in a unit file: it counts once.
//! It lists the peer URLs that the old data knew, since `--initial-cluster` may be out of date.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use store_engine::{engine::maintenance, wal};
use store_raft as raft;

use super::{Context, DataDir, Failure, print, repair::name_aside, restore};

fn marker(data_dir: &Path) -> PathBuf {
    data_dir.join("rejoin")
}

/// The peer URLs in the marker, if there is one.
pub fn requested(data_dir: &Path) -> io::Result<Option<Vec<String>>> {
    match fs::read_to_string(marker(data_dir)) {
        Ok(text) => Ok(Some(text.lines().map(str::to_owned).collect())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes the marker, once the new member's data have been compared with its peers'.
pub fn done(data_dir: &Path) -> io::Result<()> {
    fs::remove_file(marker(data_dir))
}

pub(super) fn prepare(dir: &DataDir, context: &Context) -> Result<(), Failure> {
    if dir.data_dir.join("member/snap/db").is_file() {
        dir.check()?;
    }
    let members = members(dir, context)?;
    if members.len() == 1 {
        return Err(Failure::new("this member has no peers: restore a backup instead"));
    }
    let _lock = dir.disk(context)?;
    // A log directory of its own may be a mount point, which cannot be renamed.
    if let Some(wal) = dir.wal_dir.as_ref().filter(|wal| wal.is_dir()) {
        let aside = name_aside(&wal.join("wal"));
        wal::disk::make_directory(&aside)?;
        for entry in fs::read_dir(wal)? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|extension| extension == "wal") {
                fs::rename(entry.path(), aside.join(entry.file_name()))?;
            }
        }
        restore::sync(&aside)?;
        restore::sync(wal)?;
        print::line(&format!("the old log is in {}", aside.display()))?;
    }
    let member = dir.data_dir.join("member");
    if member.exists() {
        let aside = name_aside(&member);
        fs::rename(&member, &aside)?;
        print::line(&format!("the old data are in {}", aside.display()))?;
    }
    wal::disk::make_directory(&dir.data_dir)?;
    let mut file = fs::File::options().create(true).append(true).open(marker(&dir.data_dir))?;
    for url in members.iter().flat_map(|member| &member.urls) {
        writeln!(file, "{url}")?;
    }
    file.sync_all()?;
    restore::sync(&dir.data_dir)?;
    print::line("start the member as usual: it rejoins under a new id and gets the leader's data")
}

/// The members, as far as damaged data can tell. Data that are in use are an error.
fn members(dir: &DataDir, context: &Context) -> Result<Vec<raft::ClusterMember>, Failure> {
    let checkpointed = super::stopped::retry_while_locked(context, || {
        match std::panic::catch_unwind(|| maintenance::check(&dir.db(), &mut |_| {})) {
            Ok(Err(locked @ store_engine::fault::Fault::Locked { .. })) => Err(locked),
            // redb may panic on a damaged page.
            checked => Ok(checked.ok().and_then(Result::ok)),
        }
    })?;
    let described = checkpointed.and_then(|checked| raft::describe(checked.raft).ok());
    Ok(described.unwrap_or_default().members)
}
