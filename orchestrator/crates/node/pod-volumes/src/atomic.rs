//! Atomic updates of ConfigMap, Secret and downward API volumes, as by upstream's `AtomicWriter`.
//!
//! ```text
//! VOLUME/key             → ..data/key                     what containers open
//! VOLUME/..data          → ..2026_01_31_12_00_00.000000001
//! VOLUME/..2026_01_31_12_00_00.000000001/key              the bytes
//! ```
//!
//! An update writes a whole new directory and then renames one link over `..data`. A reader that
//! resolves `..data` once sees one version, never a mixture. Programs in containers watch `..data`
//! to notice updates.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::ownership;

const DATA: &str = "..data";
const NEW_DATA: &str = "..data_tmp";

/// A file of the payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct File {
    /// The file's content.
    pub(crate) data: Vec<u8>,
    /// The permission bits.
    pub(crate) mode: u32,
    /// The uid of the file's owner, if that is not root.
    pub(crate) owner: Option<u32>,
}

/// Files by their path in the volume: relative, plain, and never beginning with `..`.
pub(crate) type Payload = BTreeMap<PathBuf, File>;

/// Makes `volume` contain exactly `payload`. `group` is the pod's fsGroup. Every step may be
/// interrupted: the next call cleans up.
pub(crate) fn write(volume: &Path, payload: &Payload, group: Option<u32>) -> io::Result<()> {
    let current = match std::fs::read_link(volume.join(DATA)) {
        Ok(target) => Some(target),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let first = current.is_none();
    let kept = match current {
        Some(name) if matches_payload(&volume.join(&name), payload) => name.into_os_string(),
        _ => swap_data_dir(volume, payload, group)?,
    };

    // Each top-level name of the payload gets a link into `..data`.
    let tops: BTreeSet<&OsStr> = payload.keys().filter_map(|path| path.iter().next()).collect();
    for name in &tops {
        link(volume, name, first)?;
    }
    remove_stale(volume, &tops, &kept)
}

/// Whether a data directory holds exactly the payload.
fn matches_payload(data: &Path, payload: &Payload) -> bool {
    let mut files = 0;
    let mut directories = vec![data.to_owned()];
    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(&directory) else { return false };
        for entry in entries {
            let Ok(entry) = entry else { return false };
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            } else {
                files += 1;
            }
        }
    }

    let same = |(path, file): (&PathBuf, &File)| {
        std::fs::read(data.join(path)).is_ok_and(|present| present == file.data)
    };
    files == payload.len() && payload.iter().all(same)
}

/// Writes a new data directory and switches to it; returns its name.
fn swap_data_dir(volume: &Path, payload: &Payload, group: Option<u32>) -> io::Result<OsString> {
    let name = jiff::Timestamp::now().strftime("..%Y_%m_%d_%H_%M_%S.%9N").to_string();
    let data = volume.join(&name);
    let done = fill(&data, payload).and_then(|()| publish(volume, &name, group));
    if let Err(error) = done {
        // Half a version would take the space that the next attempt needs.
        let _ = remove(&data);
        return Err(error);
    }
    Ok(name.into())
}

/// Creates the data directory `data` with the files of the payload.
fn fill(data: &Path, payload: &Payload) -> io::Result<()> {
    std::fs::create_dir(data)?;
    std::fs::set_permissions(data, Permissions::from_mode(0o755))?;

    for (path, file) in payload {
        let target = data.join(path);
        make_parents(data, path)?;
        std::fs::write(&target, &file.data)?;
        // Explicitly, so that the umask does not apply.
        std::fs::set_permissions(&target, Permissions::from_mode(file.mode))?;
        if let Some(owner) = file.owner {
            let owner = linux::user_namespace::MappedIds::current().file_owner(owner);
            std::os::unix::fs::lchown(&target, Some(owner), None)?;
        }
    }
    Ok(())
}

/// Applies the fsGroup, and points `..data` at the data directory `name` with one rename.
fn publish(volume: &Path, name: &str, group: Option<u32>) -> io::Result<()> {
    if let Some(group) = group {
        ownership::set_group(volume, group, ownership::Access::ReadOnly)?;
    }

    let fresh = volume.join(NEW_DATA);
    remove(&fresh)?;
    symlink(name, &fresh)?;
    std::fs::rename(&fresh, volume.join(DATA))
}

fn make_parents(data: &Path, path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    let mut directory = data.to_owned();
    for part in parent {
        directory.push(part);
        if !directory.exists() {
            std::fs::create_dir(&directory)?;
            std::fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

/// Links the visible name of a file or directory to its place below `..data`. `first` is set if the
/// volume had no `..data` before this write.
fn link(volume: &Path, name: &OsStr, first: bool) -> io::Result<()> {
    let visible = volume.join(name);
    let target = Path::new(DATA).join(name);
    match visible.symlink_metadata() {
        Ok(present) if present.is_symlink() => return Ok(()),
        // Another volume is mounted there, in some container.
        Ok(present) if present.is_dir() && !first => return Ok(()),
        // Volumes of earlier versions hold the files themselves.
        _ => remove(&visible)?,
    }
    symlink(target, visible)
}

/// Removes the names of keys that are gone, and data directories that are not in use. Directories
/// are mount points of other volumes, and stay.
fn remove_stale(volume: &Path, tops: &BTreeSet<&OsStr>, kept: &OsStr) -> io::Result<()> {
    for entry in std::fs::read_dir(volume)? {
        let entry = entry?;
        let name = entry.file_name();
        let hidden = name.as_encoded_bytes().starts_with(b"..");
        let is_directory = entry.file_type()?.is_dir();
        let in_use = name == DATA || name == kept || tops.contains(name.as_os_str());
        if !in_use && (hidden || !is_directory) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    let gone = match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
        Err(error) => Err(error),
    };
    match gone {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |text: &str| File { data: text.into(), mode: 0o640, owner: None };
        files.iter().map(|(path, text)| (PathBuf::from(path), file(text))).collect()
    }

    fn names(volume: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(volume).expect("lists").flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.retain(|name| !name.starts_with("..2"));
        names.sort();
        names
    }

    #[test]
    fn a_volume_shows_what_it_was_last_given_and_nothing_else() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let volume = dir.path();
        // As an earlier version left it, with the mount point of another volume.
        std::fs::write(volume.join("a"), "old").expect("writes");
        std::fs::write(volume.join("gone"), "old").expect("writes");
        std::fs::create_dir(volume.join("mount")).expect("is new");
        std::fs::create_dir(volume.join("sub")).expect("is new");
        // Files to be shown, and the names that are there then.
        type Step<'a> = (&'a [(&'a str, &'a str)], &'a [&'a str]);
        let steps: [Step<'_>; 4] = [
            (&[("a", "1"), ("sub/b", "2"), ("sub/deep/c", "3")], &["..data", "a", "mount", "sub"]),
            (&[("a", "2"), ("sub/b", "2")], &["..data", "a", "mount", "sub"]),
            (&[("b", "4")], &["..data", "b", "mount"]),
            (&[], &["..data", "mount"]),
        ];
        for (files, visible) in steps {
            write(volume, &payload(files), None).expect("writes");
            assert_eq!(names(volume), visible);
            for (path, text) in files {
                let present = std::fs::read_to_string(volume.join(path)).expect("is there");
                assert_eq!(&present, text, "{path}");
            }
        }
        assert!(!volume.join("..data/a").exists());
    }

    #[test]
    fn modes_are_as_asked_and_equal_files_are_left_alone() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        write(dir.path(), &payload(&[("a", "1")]), None).expect("writes");
        let mode = dir.path().join("a").metadata().expect("is there").permissions().mode();
        assert_eq!(mode & 0o7777, 0o640);
        let before = std::fs::read_link(dir.path().join(DATA)).expect("a link");
        write(dir.path(), &payload(&[("a", "1")]), None).expect("writes");
        assert_eq!(std::fs::read_link(dir.path().join(DATA)).expect("a link"), before);
    }

    #[test]
    fn a_version_that_cannot_be_written_leaves_the_last_one_and_no_traces() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        write(dir.path(), &payload(&[("a", "1")]), None).expect("writes");
        let count = || std::fs::read_dir(dir.path()).expect("lists").count();
        let before = count();
        // One path cannot be both a file and a directory.
        let wrong = payload(&[("a", "2"), ("a/b", "2")]);
        assert!(write(dir.path(), &wrong, None).is_err());
        assert_eq!(count(), before);
        assert_eq!(std::fs::read_to_string(dir.path().join("a")).ok().as_deref(), Some("1"));
    }

    #[test]
    fn readers_never_see_a_mixture() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let version = |n: u32| {
            let text = n.to_string();
            payload(&[("a", text.as_str()), ("b", text.as_str())])
        };
        write(dir.path(), &version(0), None).expect("writes");
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let mut whole = 0;
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    let data = std::fs::read_link(dir.path().join(DATA)).expect("always there");
                    let read = |name| std::fs::read(dir.path().join(&data).join(name));
                    // A version that was removed meanwhile is read anew, as programs do.
                    if let (Ok(a), Ok(b)) = (read("a"), read("b")) {
                        assert_eq!(a, b);
                        whole += 1;
                    }
                }
                whole
            });
            for n in 1..500 {
                write(dir.path(), &version(n), None).expect("writes");
            }
            done.store(true, std::sync::atomic::Ordering::Relaxed);
            assert!(reader.join().expect("no mixture") > 0);
        });
    }
}
