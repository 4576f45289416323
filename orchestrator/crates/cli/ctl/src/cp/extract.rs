//! Unpacks an archive that a container has made, and writes nothing outside the destination.
//!
//! Three rules ensure that. A member whose path is not plainly below the copied one is skipped. Only
//! files and folders are made, never links. And links that are in the destination already are not
//! followed: each folder is opened from its parent, and a file replaces whatever has its name.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use tar::{Archive, EntryType};

use crate::print;

/// Of the headers of one member, which are read into memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// Unpacks the members at and below `root` to `destination`.
pub(super) fn all(archive: &mut dyn Read, root: &Path, destination: &Path) -> Result<()> {
    let allowance = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(Limited { inner: archive, allowance: &allowance });
    for member in archive.entries()? {
        let mut member = member.context("tar contents corrupted")?;
        allowance.set(u64::MAX);
        let name = member.path()?.into_owned();
        let link = member.link_name()?.unwrap_or_default().into_owned();
        let kind = member.header().entry_type();
        let mode = member.header().mode()?;
        let target = Destination { path: destination, root };
        match (below(root, &name), kind) {
            (None, _) => warn(&format!("file {name:?} is outside target destination, skipping")),
            (Some(path), EntryType::Directory) => drop(target.folder(&path)?),
            (Some(path), EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse) => {
                target.write(&path, mode, &mut member)?;
            }
            // The content of a hard link is that of an earlier member.
            (Some(path), EntryType::Link) if let Some(first) = below(root, &link) => {
                target.write(&path, mode, &mut target.open(&first)?)?;
            }
            (Some(path), EntryType::Symlink) => {
                warn(&format!("skipping symlink: {:?} -> {link:?}", target.show(&path)));
            }
            (Some(path), _) => warn(&format!("skipping special file: {:?}", target.show(&path))),
        }
        io::copy(&mut member, &mut io::sink())?;
        allowance.set(HEADER_BYTES_MAX);
    }
    // The padding after the last member.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(())
}

/// The path from `root` to a member, unless it leads elsewhere.
fn below(root: &Path, member: &Path) -> Option<PathBuf> {
    let mut path = PathBuf::new();
    for part in member.components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    path.strip_prefix(root).ok().map(Path::to_owned)
}

/// The path that the user has named. The methods take paths of [`below`].
struct Destination<'a> {
    path: &'a Path,
    /// The name of what is copied.
    root: &'a Path,
}

impl Destination<'_> {
    fn write(&self, path: &Path, mode: u32, content: &mut dyn Read) -> Result<()> {
        // Without set-user-ID and the like, and always the user's to read and replace.
        let mode = mode & 0o777 | 0o600;
        let is_folder = self.path.is_dir() || self.path.to_string_lossy().ends_with('/');
        let path = if is_folder && path == Path::new("") { self.root } else { path };
        let written =
            self.create(path, mode).and_then(|mut file| Ok(io::copy(content, &mut file)?));
        written.map(drop).with_context(|| format!("cannot write {}", self.show(path).display()))
    }

    fn create(&self, path: &Path, mode: u32) -> Result<File> {
        let Some((folder, name)) = self.parent(path)? else {
            self.path.parent().map(fs::create_dir_all).transpose()?;
            let mut options = File::options();
            return Ok(options
                .write(true)
                .create(true)
                .truncate(true)
                .mode(mode)
                .open(self.path)?);
        };
        match unlinkat(&folder, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        Ok(openat(&folder, name, flags, Mode::from_bits_truncate(mode))?.into())
    }

    fn open(&self, path: &Path) -> Result<File> {
        let (folder, name) = self.parent(path)?.context("tar contents corrupted")?;
        let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        let file = openat(&folder, name, flags, Mode::empty());
        Ok(file.with_context(|| format!("cannot read {}", self.show(path).display()))?.into())
    }

    /// The folder that a file is in, and its name there. `None` for the destination itself.
    fn parent<'a>(&self, path: &'a Path) -> Result<Option<(OwnedFd, &'a OsStr)>> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };
        Ok(Some((self.folder(parent)?, name)))
    }

    /// Opens a folder, and makes those that are missing.
    fn folder(&self, path: &Path) -> Result<OwnedFd> {
        let failed = || format!("cannot make {}, or it is a link", self.show(path).display());
        fs::create_dir_all(self.path).with_context(failed)?;
        let mut folder = OwnedFd::from(File::open(self.path).with_context(failed)?);
        for name in path {
            match mkdirat(&folder, name, Mode::from_bits_truncate(0o755)) {
                Ok(()) | Err(Errno::EEXIST) => {}
                Err(errno) => return Err(errno).with_context(failed),
            }
            let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            folder = openat(&folder, name, flags, Mode::empty()).with_context(failed)?;
        }
        Ok(folder)
    }

    fn show(&self, path: &Path) -> PathBuf {
        self.path.components().chain(path.components()).collect()
    }
}

/// Fails when more is read than the allowance.
struct Limited<'a> {
    inner: &'a mut dyn Read,
    allowance: &'a Cell<u64>,
}

impl Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.allowance.get().checked_sub(count as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("a header is too long"))?);
        Ok(count)
    }
}

fn warn(text: &str) {
    print::note(&format!("warning: {text}"));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    /// Members of a type, with a path that is not checked, and a content or the target of a link.
    fn archive(members: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, path, text) in members {
            let is_link = matches!(kind, EntryType::Link | EntryType::Symlink);
            let (link, content) = if is_link { (*text, "") } else { ("", *text) };
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o4700);
            header.set_size(content.len() as u64);
            header.set_cksum();
            archive.append(&header, content.as_bytes()).expect("it is in memory");
        }
        archive.into_inner().expect("it is in memory")
    }

    fn unpack(members: &[(EntryType, &str, &str)], destination: &Path) -> Result<()> {
        all(&mut archive(members).as_slice(), "data".as_ref(), destination)
    }

    fn read(path: PathBuf) -> String {
        fs::read_to_string(path).expect("it is there")
    }

    #[test]
    fn nothing_is_written_outside_the_destination() {
        use EntryType::{Link, Regular, Symlink};
        let top = tempfile::tempdir().expect("a folder");
        let (inside, outside) = (top.path().join("in"), top.path().join("out"));
        for folder in [&inside, &outside] {
            fs::create_dir(folder).expect("made");
        }
        fs::write(outside.join("file"), "mine").expect("written");
        symlink(&outside, inside.join("folder")).expect("linked");
        symlink(outside.join("file"), inside.join("soft")).expect("linked");
        fs::hard_link(outside.join("file"), inside.join("hard")).expect("linked");
        let absolute = outside.join("new").display().to_string();
        let members = [
            (Regular, "data/../out/file", "x"),
            (Regular, "data/../../out/file", "x"),
            (Regular, absolute.as_str(), "x"),
            (Regular, "database", "x"),
            (Symlink, "data/up", "../out"),
            (Regular, "data/up/file", "x"),
            (Link, "data/stolen", "data/../out/file"),
            (Regular, "data/soft", "x"),
            (Regular, "data/hard", "x"),
        ];
        unpack(&members, &inside).expect("the others are unpacked");
        for member in [(Regular, "data/folder/file", "x"), (Link, "data/a", "data/folder/file")] {
            assert!(unpack(&[member], &inside).is_err(), "{member:?}");
        }
        assert_eq!(read(outside.join("file")), "mine");
        assert_eq!(
            [top.path(), &outside].map(|it| it.read_dir().expect("a folder").count()),
            [2, 1]
        );
        assert_eq!(["soft", "hard", "up/file"].map(|name| read(inside.join(name))), ["x"; 3]);
        assert!(!inside.join("stolen").exists());
    }

    #[test]
    fn a_file_goes_to_its_new_name_or_into_a_folder_and_a_hard_link_has_its_content() {
        let top = tempfile::tempdir().expect("a folder");
        let file = [(EntryType::Regular, "./data", "x")];
        for (destination, path) in [("a/b", "a/b"), ("a", "a/data"), ("c/", "c/data")] {
            unpack(&file, &top.path().join(destination)).expect("unpacked");
            assert_eq!(read(top.path().join(path)), "x");
            let mode = top.path().join(path).metadata().expect("there").permissions().mode();
            assert_eq!(mode & 0o7777, 0o700);
        }
        let links =
            [(EntryType::Regular, "./data/a", "x"), (EntryType::Link, "./data/b", "./data/a")];
        unpack(&links, &top.path().join("d")).expect("unpacked");
        assert_eq!(read(top.path().join("d/b")), "x");
    }

    #[test]
    fn a_name_cannot_fill_the_memory() {
        let top = tempfile::tempdir().expect("a folder");
        let name = "a".repeat(2 << 20);
        let members = [(EntryType::GNULongName, "long", &*name), (EntryType::Regular, "data", "")];
        let error = unpack(&members, top.path()).expect_err("it is too long");
        assert!(format!("{error:#}").contains("a header is too long"), "{error:#}");
    }
}
