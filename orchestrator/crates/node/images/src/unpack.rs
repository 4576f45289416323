//! Turning a layer, a tar stream of changes, into an overlay lower directory.
//!
//! A layer says "deleted" by files named `.wh.<name>` and "forget what lay below this directory" by
//! `.wh..wh..opq`. Overlayfs says the same by a character device 0:0 and by an extended attribute.
//! Both speak of the layers below only, wherever in the stream they stand.
//!
//! A layer is untrusted input. Its names are taken as seen from inside the image: `..` ends at the
//! root, and a symbolic link on the way leads to another place in the layer, never out of it. The
//! directory being filled belongs to this process alone, so nobody can change it in between.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, futimens, makedev, mknod, utimensat};
use nix::sys::time::TimeSpec;

use super::limits::NameBudget;
use super::tar::{Archive, Content, Kind, Member, Time};
use linux::rootfs::overlay::attribute_prefix;
use linux::user_namespace::{MappedIds, is_unprivileged};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Overlayfs reads it on a directory as "nothing below shows through".
pub(super) static OPAQUE_ATTRIBUTE: LazyLock<String> =
    LazyLock::new(|| format!("{}opaque", attribute_prefix()));
/// Overlayfs's own attributes, which a layer must not be able to set.
pub(super) static OVERLAY_ATTRIBUTES: LazyLock<&str> = LazyLock::new(attribute_prefix);
/// A layer larger than this is refused: a compressed bomb must not fill the disk.
pub(super) const UNPACKED_BYTES_MAX: u64 = 64 << 30;
const BUFFER_BYTES: usize = 128 << 10;

/// Unpacks a layer's tar stream into the empty directory `target`. Returns the directories that the
/// layer uses without describing them: their owner and mode are those of the layers below.
pub(super) fn unpack(stream: impl Read, target: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut archive = Archive::new(stream);
    let mut layer = Layer::new(target);
    let mut unpacked = 0_u64;
    while let Some(member) = archive.next()? {
        if let Kind::File(content) = &member.kind {
            let stored = content.pieces.iter().map(|(_, length)| length).sum();
            unpacked = unpacked.saturating_add(stored);
        }
        if unpacked > UNPACKED_BYTES_MAX {
            return Err(io::Error::other("the layer unpacks to more than 64 GiB"));
        }

        layer.add(&member, &mut archive).map_err(|error| {
            let text = format!("{}: {error}", member.path.display());
            io::Error::new(error.kind(), base::text::printable(&text))
        })?;
    }
    layer.finish()
}

/// A layer's directory while it is filled.
struct Layer<'a> {
    root: &'a Path,
    /// Only root can change owners; an unprivileged import serves inspection and tests.
    privileged: bool,
    /// The owners that files can have.
    ids: MappedIds,
    /// Directories that exist because something is in them.
    implied: BTreeSet<PathBuf>,
    /// The whiteouts seen so far.
    hidden: BTreeSet<PathBuf>,
    /// Directories get their times last: filling them changes them.
    times: Vec<(PathBuf, Time)>,
    /// For `implied`, `hidden` and `times` together.
    names: NameBudget,
    /// The last directory that was looked for and where it is: members come directory by directory.
    parent: Option<(PathBuf, PathBuf)>,
    buffer: Vec<u8>,
}

impl<'a> Layer<'a> {
    fn new(root: &'a Path) -> Self {
        Self {
            root,
            privileged: nix::unistd::geteuid().is_root(),
            ids: MappedIds::current(),
            implied: BTreeSet::new(),
            hidden: BTreeSet::new(),
            times: Vec::new(),
            names: NameBudget::default(),
            parent: None,
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    fn add(&mut self, member: &Member, content: &mut impl Read) -> io::Result<()> {
        let Some((parent, name)) = split(&member.path) else { return Ok(()) };
        let parent = self.directory(&parent)?;
        if name.as_bytes() == OPAQUE {
            return hide_below(&self.root.join(parent));
        }
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT) {
            return self.whiteout(&parent, OsStr::from_bytes(hidden));
        }

        let relative = parent.join(name);
        let path = self.root.join(&relative);
        self.implied.remove(&relative);
        match &member.kind {
            Kind::File(file) => return self.file(&path, member, file, content),
            Kind::Directory => {
                if !is_directory(&path) {
                    self.clear(&path)?;
                    std::fs::create_dir(&path)?;
                }
                if self.hidden.contains(&relative) {
                    hide_below(&path)?;
                }
                self.names.spend(&relative)?;
                self.times.push((relative, member.modified));
            }
            Kind::Symlink(target) => {
                self.clear(&path)?;
                std::os::unix::fs::symlink(target, &path)?;
            }
            // It shares everything with the member that it names, so nothing is left to set.
            Kind::Link(target) => return self.link(target, &path),
            Kind::Fifo => self.node(&path, SFlag::S_IFIFO, 0)?,
            Kind::Character { major, minor } => {
                self.node(&path, SFlag::S_IFCHR, makedev((*major).into(), (*minor).into()))?;
            }
            Kind::Block { major, minor } => {
                self.node(&path, SFlag::S_IFBLK, makedev((*major).into(), (*minor).into()))?;
            }
        }
        self.describe(&path, member)
    }

    /// Sets owner, attributes, mode and time of a member that is not a regular file. `chown` clears
    /// the setuid bit and capabilities, so the order matters.
    fn describe(&self, path: &Path, member: &Member) -> io::Result<()> {
        if self.privileged {
            let (owner, group) = self.owner_of(member);
            lchown(path, Some(owner), Some(group))?;
        }
        self.attributes(path, member)?;
        if !matches!(member.kind, Kind::Symlink(_)) {
            std::fs::set_permissions(path, Permissions::from_mode(member.mode))?;
        }
        set_time(path, member.modified)
    }

    fn owner_of(&self, member: &Member) -> (u32, u32) {
        (self.ids.file_owner(member.owner), self.ids.file_group(member.group))
    }

    fn file(
        &mut self,
        path: &Path,
        member: &Member,
        content: &Content,
        source: &mut impl Read,
    ) -> io::Result<()> {
        let open = || OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let mut file = match open() {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.clear(path)?;
                open()?
            }
            opened => opened?,
        };

        let mut at = 0;
        for (offset, length) in &content.pieces {
            if *offset != at {
                file.seek(SeekFrom::Start(*offset))?;
            }
            self.copy(source, &mut file, *length)?;
            at = offset + length;
        }
        if at < content.size {
            file.set_len(content.size)?;
        }

        let (owner, group) = self.owner_of(member);
        if self.privileged && (owner, group) != (0, 0) {
            std::os::unix::fs::fchown(&file, Some(owner), Some(group))?;
        }
        self.attributes(path, member)?;
        file.set_permissions(Permissions::from_mode(member.mode))?;
        let time = time_spec(member.modified);
        futimens(&file, &time, &time).map_err(Into::into)
    }

    fn copy(&mut self, source: &mut impl Read, file: &mut File, mut left: u64) -> io::Result<()> {
        while left > 0 {
            let room = usize::try_from(left).unwrap_or(usize::MAX).min(self.buffer.len());
            let length = source.read(&mut self.buffer[..room])?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            file.write_all(&self.buffer[..length])?;
            left -= length as u64;
        }
        Ok(())
    }

    fn link(&mut self, target: &Path, path: &Path) -> io::Result<()> {
        let missing =
            || io::Error::other(format!("links to {}, which the layer lacks", target.display()));
        let (parent, name) = split(target).ok_or_else(missing)?;
        let target = self.root.join(resolve(self.root, &parent)?).join(name);
        if target == path {
            return Ok(());
        }
        std::fs::symlink_metadata(&target).map_err(|_| missing())?;
        self.clear(path)?;
        std::fs::hard_link(target, path)
    }

    fn node(&mut self, path: &Path, kind: SFlag, device: u64) -> io::Result<()> {
        self.clear(path)?;
        let mode = Mode::from_bits_truncate(0o600);
        match mknod(path, kind, mode, device) {
            // Without root a device becomes an empty file, which later members can still link to.
            Err(nix::Error::EPERM) if is_unprivileged() => {
                Ok(mknod(path, SFlag::S_IFREG, mode, 0)?)
            }
            made => Ok(made?),
        }
    }

    fn attributes(&self, path: &Path, member: &Member) -> io::Result<()> {
        for (name, value) in &member.attributes {
            if name.as_bytes().starts_with(OVERLAY_ATTRIBUTES.as_bytes()) {
                continue;
            }
            match xattr::set(path, name, value) {
                Err(error) if self.may_lack(name, &error) => {}
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Whether the image works without an attribute that cannot be set: the file system has none,
    /// or the `user.` ones are asked for on what is neither a file nor a directory.
    fn may_lack(&self, name: &OsStr, error: &io::Error) -> bool {
        match error.kind() {
            io::ErrorKind::Unsupported => true,
            // The attribute is the machine's root's to set, or names an id that is not mapped.
            io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput if is_unprivileged() => {
                true
            }
            io::ErrorKind::PermissionDenied => {
                !self.privileged || name.as_bytes().starts_with(b"user.")
            }
            _ => false,
        }
    }

    /// Hides a name of the layers below. What this layer itself has under that name stays.
    fn whiteout(&mut self, parent: &Path, name: &OsStr) -> io::Result<()> {
        if name.is_empty() || name == "." || name == ".." {
            return Err(io::Error::other("is a whiteout without a valid file name"));
        }

        let relative = parent.join(name);
        let path = self.root.join(&relative);
        match mknod(&path, SFlag::S_IFCHR, Mode::empty(), 0) {
            Ok(()) => {}
            Err(nix::Error::EEXIST) if is_directory(&path) => {
                self.implied.remove(&relative);
                hide_below(&path)?;
            }
            Err(nix::Error::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }

        self.names.spend(&relative)?;
        self.hidden.insert(relative);
        Ok(())
    }

    /// Where a directory of the layer is; it is made if it is missing.
    fn directory(&mut self, wanted: &Path) -> io::Result<PathBuf> {
        if let Some((cached, found)) = &self.parent
            && cached == wanted
        {
            return Ok(found.clone());
        }

        let found = resolve(self.root, wanted)?;
        let mut made = PathBuf::new();
        for part in &found {
            made.push(part);
            let path = self.root.join(&made);
            if is_directory(&path) {
                continue;
            }

            // Only a whiteout may be in the way: the name was deleted and is used anew.
            if self.hidden.contains(&made) {
                self.clear(&path)?;
            }
            make_directory(&path)?;
            if self.hidden.contains(&made) {
                hide_below(&path)?;
            } else {
                self.names.spend(&made)?;
                self.implied.insert(made.clone());
            }
        }

        self.parent = Some((wanted.to_owned(), found.clone()));
        Ok(found)
    }

    /// Makes room for another member of the same name.
    fn clear(&mut self, path: &Path) -> io::Result<()> {
        match std::fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_dir() => {
                // The cached parent may have been resolved through it.
                self.parent = None;
                let relative = path.strip_prefix(self.root).unwrap_or(path).to_owned();
                self.implied.retain(|known| !known.starts_with(&relative));
                self.times.retain(|(known, _)| !known.starts_with(&relative));
                std::fs::remove_dir_all(path)
            }
            Ok(_) => std::fs::remove_file(path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn finish(self) -> io::Result<BTreeSet<PathBuf>> {
        for (path, time) in self.times.iter().rev() {
            set_time(&self.root.join(path), *time)?;
        }
        Ok(self.implied)
    }
}

/// Parent and last part of a member's name, seen from the image's root; `None` for the root itself.
fn split(path: &Path) -> Option<(PathBuf, OsString)> {
    let mut clean = clean(path);
    let name = clean.file_name()?.to_owned();
    clean.pop();
    Some((clean, name))
}

/// A name without its detours, relative to the root, which `..` does not leave.
pub(super) fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => {
                clean.pop();
            }
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    clean
}

/// Follows every symbolic link in `path` as a process inside the image would. Parts that do not exist
/// are kept as they are.
fn resolve(root: &Path, path: &Path) -> io::Result<PathBuf> {
    linux::rootfs::follow_links(path, |at| std::fs::read_link(root.join(at)).ok())
}

/// Makes a directory that everybody may read, whatever this process's umask is.
pub(super) fn make_directory(path: &Path) -> io::Result<()> {
    std::fs::create_dir(path)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn is_directory(path: &Path) -> bool {
    std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

fn hide_below(directory: &Path) -> io::Result<()> {
    xattr::set(directory, OPAQUE_ATTRIBUTE.as_str(), b"y")
}

fn time_spec(time: Time) -> TimeSpec {
    TimeSpec::new(time.seconds, time.nanoseconds)
}

fn set_time(path: &Path, time: Time) -> io::Result<()> {
    let time = time_spec(time);
    utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink).map_err(Into::into)
}

#[cfg(test)]
mod tests;
