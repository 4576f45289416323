//! Safe `subPath` resolution: a path stays in its volume, whatever symlinks a container has put
//! there.
//!
//! Symlinks are followed only within the volume. A container may swap any component between
//! resolving and opening, so the resolved path is walked again, component by component, without
//! following symlinks. The result is a file descriptor, which cannot be swapped.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::{Mode, SFlag, fchmod, fstat, mkdirat};

/// The flags that open a path only as a handle, without following a link.
const LOOK: OFlag = OFlag::O_PATH.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);

/// Opens `path` in `volume`.
pub(crate) fn open_inside(volume: &Path, path: &Path) -> io::Result<OwnedFd> {
    let volume = volume.canonicalize()?;
    let real = at(&volume, &plain(path)?).canonicalize()?;
    let Ok(inside) = real.strip_prefix(&volume) else {
        return Err(io::Error::other("the path leaves its volume"));
    };

    let mut at = open(&volume, LOOK, Mode::empty())?;
    for part in inside {
        at = openat(&at, part, LOOK, Mode::empty())?;
        if kind(&at)? == SFlag::S_IFLNK {
            return Err(io::Error::other("the path was exchanged for a link"));
        }
    }
    Ok(at)
}

/// Joins `part` to `volume`. An empty part adds no trailing slash, since the volume may be a file.
pub(crate) fn at(volume: &Path, part: &Path) -> PathBuf {
    if part.as_os_str().is_empty() { volume.to_owned() } else { volume.join(part) }
}

/// Makes the directories of `path` that `volume` lacks, with the volume's own permissions.
pub(crate) fn make_inside(volume: &Path, path: &Path) -> io::Result<()> {
    let path = plain(path)?;
    let mode = Mode::from_bits_truncate(volume.metadata()?.permissions().mode());

    // Find the longest prefix of the path that exists.
    let parts: Vec<&OsStr> = path.iter().collect();
    let present = (0..=parts.len()).rev().find(|count| {
        let prefix: PathBuf = parts[..*count].iter().collect();
        volume.join(prefix).exists()
    });
    let present = present.ok_or(io::ErrorKind::NotFound)?;
    let prefix: PathBuf = parts[..present].iter().collect();

    let mut at = open_inside(volume, &prefix)?;
    for part in &parts[present..] {
        mkdirat(&at, *part, mode)?;
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        at = openat(&at, *part, flags, Mode::empty())?;
        // Explicitly, so that the umask does not apply.
        fchmod(&at, mode)?;
    }
    Ok(())
}

/// Whether a descriptor is a directory's.
pub(crate) fn is_directory(file: &OwnedFd) -> io::Result<bool> {
    Ok(kind(file)? == SFlag::S_IFDIR)
}

fn kind(file: impl AsFd) -> io::Result<SFlag> {
    Ok(SFlag::from_bits_truncate(fstat(file)?.st_mode) & SFlag::S_IFMT)
}

/// Removes the `.` parts of a path. Refuses a path that is absolute or contains `..`.
fn plain(path: &Path) -> io::Result<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    let parts = parts.map(|part| match part {
        Component::Normal(name) => Ok(name),
        _ => Err(io::Error::other("the path leaves its volume")),
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_lead_to_other_places_of_the_volume_only() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        std::fs::create_dir_all(volume.join("a/b")).expect("is new");
        std::fs::create_dir_all(&outside).expect("is new");
        std::fs::write(volume.join("a/file"), "").expect("writes");
        for (target, name) in [
            (Path::new("a/b"), "near"),
            (&volume.join("a"), "absolute"),
            (Path::new("../outside"), "up"),
            (&outside, "out"),
            (Path::new("/"), "root"),
        ] {
            symlink(target, volume.join(name)).expect("is new");
        }
        for (path, is_there) in [
            ("a", true),
            ("./a/file", true),
            ("", true),
            ("near", true),
            ("absolute/b", true),
            ("up", false),
            ("out", false),
            ("root/etc", false),
            ("a/../a", false),
            ("/a", false),
            ("no", false),
        ] {
            assert_eq!(open_inside(&volume, Path::new(path)).is_ok(), is_there, "{path:?}");
        }
    }

    #[test]
    fn directories_are_made_like_the_volume_and_never_outside() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        std::fs::create_dir_all(&volume).expect("is new");
        std::fs::create_dir_all(&outside).expect("is new");
        let shared = std::fs::Permissions::from_mode(0o2777);
        std::fs::set_permissions(&volume, shared).expect("is ours");
        symlink("../outside", volume.join("out")).expect("is new");
        make_inside(&volume, Path::new("x/y")).expect("makes both");
        make_inside(&volume, Path::new("x/y")).expect("they are there");
        let mode = volume.join("x/y").metadata().expect("is there").permissions().mode();
        assert_eq!(mode & 0o7777, 0o2777);
        for path in ["out/x", "../outside/x", "/x"] {
            assert!(make_inside(&volume, Path::new(path)).is_err(), "{path}");
        }
        assert!(std::fs::read_dir(outside).expect("lists").next().is_none());
    }
}
