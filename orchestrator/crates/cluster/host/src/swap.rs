//! Replaces several entries of the data directory, so that a crash leaves all or none replaced.
//!
//! ```text
//! restore.part/new/X     being prepared; discarded after a crash
//! restore.ready/new/X    committed by one rename; X moves into place, also after a crash
//! restore.ready/X        the X that it has replaced
//! before-restore-TIME/X  the same, once all have moved
//! ```

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

const PART: &str = "restore.part";
const READY: &str = "restore.ready";
const NEW: &str = "new";

/// New entries for a data directory. Unless committed, they are removed on drop.
pub struct Staging {
    data_dir: PathBuf,
}

impl Staging {
    pub fn new(data_dir: &Path) -> anyhow::Result<Self> {
        let staging = Self { data_dir: data_dir.to_owned() };
        let _ = fs::remove_dir_all(data_dir.join(PART));
        let mut builder = fs::DirBuilder::new();
        builder.mode(0o700);
        let made = builder.create(data_dir.join(PART)).and_then(|()| builder.create(staging.dir()));
        made.with_context(|| format!("cannot write to data directory {}", data_dir.display()))?;
        Ok(staging)
    }

    /// The folder of the new entries.
    pub fn dir(&self) -> PathBuf {
        self.data_dir.join(PART).join(NEW)
    }

    /// A place for other files, on the same file system.
    pub fn scratch(&self) -> PathBuf {
        self.data_dir.join(PART).join("scratch")
    }

    /// Moves the new entries into place. Returns the folder of those that they replaced.
    pub fn commit(self) -> anyhow::Result<Option<PathBuf>> {
        let commit = || {
            if self.scratch().exists() {
                fs::remove_dir_all(self.scratch())?;
            }
            sync(&self.dir())?;
            sync(&self.data_dir.join(PART))?;
            fs::rename(self.data_dir.join(PART), self.data_dir.join(READY))?;
            sync(&self.data_dir)
        };
        commit().with_context(|| format!("cannot write to {}", self.data_dir.display()))?;
        finish(&self.data_dir)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(self.data_dir.join(PART));
    }
}

/// Whether a restore is committed, and some of its entries may not be in place yet.
pub fn is_unfinished(data_dir: &Path) -> bool {
    data_dir.join(READY).exists()
}

/// Finishes a committed restore, if there is one. The caller holds the data directory. Returns the
/// folder of the replaced entries.
pub fn finish(data_dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    if !is_unfinished(data_dir) {
        return Ok(None);
    }
    let ready = data_dir.join(READY);
    move_all(data_dir, &ready)
        .with_context(|| format!("cannot finish the restore that waits in {}", ready.display()))
}

fn move_all(data_dir: &Path, ready: &Path) -> io::Result<Option<PathBuf>> {
    let new = ready.join(NEW);
    if new.try_exists()? {
        for entry in fs::read_dir(&new)?.collect::<io::Result<Vec<_>>>()? {
            let place = data_dir.join(entry.file_name());
            if place.symlink_metadata().is_ok() {
                fs::rename(&place, ready.join(entry.file_name()))?;
                sync(ready)?;
            }
            fs::rename(entry.path(), place)?;
        }
        sync(data_dir)?;
        fs::remove_dir(new)?;
    }
    // This fails unless nothing was replaced.
    if fs::remove_dir(ready).is_ok() {
        return Ok(None);
    }
    let aside = unused_name(&data_dir.join("before-restore"));
    fs::rename(ready, &aside)?;
    sync(data_dir).map(|()| Some(aside))
}

/// `path` with the time appended, and a number if that exists.
pub fn unused_name(path: &Path) -> PathBuf {
    let time = jiff::Timestamp::now().strftime("-%Y%m%dT%H%M%SZ").to_string();
    let numbers = std::iter::once(String::new()).chain((2..u32::MAX).map(|nth| format!("-{nth}")));
    let mut names = numbers.map(|number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("{time}{number}"));
        PathBuf::from(name)
    });
    names.find(|name| name.symlink_metadata().is_err()).expect("no folder holds all these names")
}

/// Whether an entry of the data directory is a mount point or a link, which must stay in place.
pub fn is_elsewhere(data_dir: &Path, name: &str) -> bool {
    // The kernel compares the mounts before it looks for the file, so this finds bind mounts too.
    let entry = data_dir.join(name);
    let absent = ".orchestrator-no-such-file";
    let probe = fs::rename(entry.join(absent), data_dir.join(absent));
    entry.is_symlink() || probe.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Fails if one of these entries of the data directory must stay in place.
pub fn ensure_replaceable(dir: &Path, names: &[&str]) -> anyhow::Result<()> {
    match names.iter().find(|name| is_elsewhere(dir, name)) {
        Some(name) => {
            bail!("{} is a mount point or a link; unmount or remove it", dir.join(name).display())
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: whichever rename was the last before a crash, the next start completes the restore.
    #[test]
    fn a_committed_restore_is_finished_after_a_crash() {
        let steps = [
            ("pki", "restore.ready/pki"),
            ("restore.ready/new/pki", "pki"),
            ("store", "restore.ready/store"),
            ("restore.ready/new/store", "store"),
        ];
        for done in 0..=steps.len() {
            let dir = tempfile::tempdir().expect("a directory");
            let at = |name: &str| dir.path().join(name);
            fs::create_dir_all(at("restore.ready/new")).expect("ours");
            for name in ["pki", "store"] {
                fs::write(at(name), "old").expect("ours");
                fs::write(at("restore.ready/new").join(name), "new").expect("ours");
            }
            for (from, to) in &steps[..done] {
                fs::rename(at(from), at(to)).expect("ours");
            }
            let aside = finish(dir.path()).expect("finished").expect("something was replaced");
            for name in ["pki", "store"] {
                assert_eq!(fs::read_to_string(at(name)).expect("in place"), "new");
                assert_eq!(fs::read_to_string(aside.join(name)).expect("kept"), "old");
            }
            assert_eq!(finish(dir.path()).expect("nothing to do"), None);
        }
    }

    #[test]
    fn a_restore_whose_entries_cannot_be_reached_is_not_finished() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join(READY)).expect("is made");
        // A link to itself cannot be read even by root.
        std::os::unix::fs::symlink(NEW, dir.path().join(READY).join(NEW)).expect("is linked");
        assert!(finish(dir.path()).is_err());
        assert!(is_unfinished(dir.path()));
    }
}
