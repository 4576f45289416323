//! Access, as root, to files that a pod controls.
//!
//! The kernel resolves every path beneath the root, through no link and no mount. The result is an
//! `O_PATH` descriptor, which opens nothing and cannot be swapped. Only after its type is known is
//! it opened, by its name in `/proc`. So no FIFO blocks us, and no device sees an `open`.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::limits::Budget;
use crate::{Cancel, Error, ErrorKind, Result};

/// A longer path is resolved in pieces.
const PATH_BYTES_MAX: usize = 4095;
const BENEATH: ResolveFlags =
    ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS).union(ResolveFlags::NO_XDEV);

/// The directory of a volume.
pub(crate) struct Root {
    directory: File,
    path: PathBuf,
}

/// A file of any type that has been found, and not opened.
pub(crate) struct Inode {
    handle: File,
    /// As it was when it was found.
    pub(crate) metadata: Metadata,
}

impl Root {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match rustix::fs::open(path, flags, Mode::empty()) {
            Ok(directory) => Ok(Self { directory: directory.into(), path: path.to_owned() }),
            Err(Errno::NOENT) => Err(Error::new(ErrorKind::NotFound, "there is no such directory")),
            Err(errno) => Err(errno.into()),
        }
        .map_err(|error| error.context(path.display()))
    }

    /// Fails if the directory has been removed, which must not pass for an empty volume.
    pub(crate) fn check_in_place(&self) -> Result<()> {
        let own = self.directory.metadata()?;
        let present = Self::open(&self.path)?;
        if own.ino() == present.directory.metadata()?.ino() {
            return Ok(());
        }
        Err(Error::other(format!("{} was replaced during the copy", self.path.display())))
    }

    /// What is at `path`. `None` if that is nothing, or lies behind a link or in another mount.
    pub(crate) fn find(&self, mut path: &[u8]) -> Result<Option<Inode>> {
        let mut above: Option<Inode> = None;
        loop {
            let directory = above.as_ref().map_or_else(|| self.as_fd(), Inode::as_fd);
            if path.len() <= PATH_BYTES_MAX {
                return find_in(directory, if path.is_empty() { b"." } else { path });
            }
            let slash = path[..PATH_BYTES_MAX].iter().rposition(|byte| *byte == b'/');
            let slash = slash.ok_or(Errno::NAMETOOLONG)?;
            let Some(next) = find_in(directory, &path[..slash])? else { return Ok(None) };
            (above, path) = (Some(next), &path[slash + 1..]);
        }
    }

    /// As [`Self::find`], for what must be there.
    pub(crate) fn get(&self, path: &[u8]) -> Result<Inode> {
        self.find(path)?.ok_or_else(|| Error::other("it was removed or replaced during the copy"))
    }

    /// Visits everything in the order of a listing. What vanishes meanwhile is left out. It holds
    /// two descriptors, however deep the tree is.
    pub(crate) fn walk(
        &self,
        cancel: &Cancel,
        visit: &mut dyn FnMut(&[u8], &Inode) -> Result<()>,
    ) -> Result<()> {
        self.walk_from(Vec::new(), cancel, visit)?;
        self.check_in_place()
    }

    /// As [`Self::walk`], for the entry at `top` and everything below it.
    pub(crate) fn walk_from(
        &self,
        top: Vec<u8>,
        cancel: &Cancel,
        visit: &mut dyn FnMut(&[u8], &Inode) -> Result<()>,
    ) -> Result<()> {
        let mut budget = Budget::default();
        // The last one is visited next.
        let mut pending = vec![top];
        while let Some(path) = pending.pop() {
            cancel.check()?;
            let mut step = || {
                let Some(inode) = self.find(&path)? else { return Ok(Vec::new()) };
                visit(&path, &inode)?;
                inode.children(&path, &mut budget)
            };
            let children = step().map_err(|error| error.at(&path))?;
            pending.extend(children.into_iter().rev().map(|(path, _)| path));
        }
        Ok(())
    }
}

fn find_in(directory: BorrowedFd<'_>, path: &[u8]) -> Result<Option<Inode>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match rustix::fs::openat2(directory, path, flags, Mode::empty(), BENEATH) {
        Ok(handle) => {
            let handle = File::from(handle);
            Ok(Some(Inode { metadata: handle.metadata()?, handle }))
        }
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

impl Inode {
    /// A path that leads to this very inode, even if that is a symbolic link.
    pub(crate) fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }

    /// Opens a regular file.
    pub(crate) fn open(&self, access: OFlags) -> Result<File> {
        if !self.metadata.is_file() {
            return Err(Error::other("it was replaced during the copy"));
        }
        Ok(self.reopen(access)?)
    }

    fn reopen(&self, flags: OFlags) -> Result<File, Errno> {
        let open = |more| {
            rustix::fs::open(self.proc_path(), flags | more | OFlags::CLOEXEC, Mode::empty())
        };
        // Only root and the owner may leave the time of access alone.
        match open(OFlags::NOATIME) {
            Err(Errno::PERM) => open(OFlags::empty()),
            opened => opened,
        }
        .map(File::from)
    }

    /// The sorted paths of a directory's children, each with its inode number.
    pub(crate) fn children(&self, path: &[u8], budget: &mut Budget) -> Result<Vec<(Vec<u8>, u64)>> {
        let mut children = Vec::new();
        if !self.metadata.is_dir() {
            return Ok(children);
        }
        for child in Dir::new(self.reopen(OFlags::DIRECTORY)?)? {
            let child = child?;
            let name = child.file_name().to_bytes();
            if !matches!(name, b"." | b"..") {
                let number = child.ino();
                let child = if path.is_empty() { name.to_vec() } else { [path, name].join(&b'/') };
                budget.add_entry(&child)?;
                children.push((child, number));
            }
        }
        children.sort_unstable();
        // A directory that changes while it is read can show a name twice.
        children.dedup_by(|left, right| left.0 == right.0);
        Ok(children)
    }

    /// Its extended attributes. `buffer` has room for the largest.
    pub(crate) fn attributes(&self, buffer: &mut [u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let path = self.proc_path();
        let names = match rustix::fs::listxattr(&path, &mut *buffer) {
            Ok(length) => buffer[..length].to_vec(),
            Err(Errno::OPNOTSUPP) => Vec::new(),
            Err(errno) => return Err(errno.into()),
        };
        let mut attributes = BTreeMap::new();
        let mut budget = Budget::default();
        // XFS lists each ACL a second time, in a format of its own.
        let is_kept = |name: &&[u8]| !name.is_empty() && !name.starts_with(b"trusted.SGI_ACL_");
        for name in names.split(|byte| *byte == 0).filter(is_kept) {
            match rustix::fs::getxattr(&path, name, &mut *buffer) {
                Ok(length) => {
                    budget.add_bytes(length as u64)?;
                    attributes.insert(name.to_vec(), buffer[..length].to_vec());
                }
                Err(Errno::NODATA) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(attributes)
    }
}

/// A buffer for [`Inode::attributes`], of the kernel's limit for a value and for a list of names.
pub(crate) fn attribute_buffer() -> Vec<u8> {
    vec![0; 64 << 10]
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}

impl AsFd for Inode {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}
