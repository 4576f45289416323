//! The inodes of a file system that have changed, as fanotify(7) reports them.
//!
//! One mark covers the file system, so it takes none of the inotify watches that pods need. Events
//! name inodes, so a change is seen through whichever hard link it was made. A new, removed or
//! renamed child is a change of its directory.
#![expect(unsafe_code, reason = "neither nix nor rustix reads events with file handles")]

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _};

use nix::errno::Errno;
use nix::libc;
use nix::sys::statfs;

use crate::limits::ENTRIES_MAX;
use crate::root::{Inode, Root};

const LEFT_ITS_PATH: u64 = libc::FAN_MOVE_SELF | libc::FAN_DELETE_SELF;
const EVENTS: u64 = libc::FAN_MODIFY
    | libc::FAN_CLOSE_WRITE
    | libc::FAN_ATTRIB
    | libc::FAN_CREATE
    | libc::FAN_DELETE
    | libc::FAN_MOVE
    | libc::FAN_ONDIR
    | LEFT_ITS_PATH;
/// In an event, the `file_handle` follows the metadata, a header and the file system's id.
const HANDLE_OFFSET: usize = size_of::<libc::fanotify_event_metadata>() + 12;
/// The kernel's `MAX_HANDLE_SZ`.
const HANDLE_BYTES_MAX: u32 = 128;
const BUFFER_BYTES: usize = 64 << 10;
/// Many times the kernel's default queue. A file system that is busier is not followed.
const READS_MAX: usize = 256;

/// The hash of an inode's file handle. A collision only makes an unchanged inode look changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handle(u64);

impl Handle {
    pub(super) fn of(inode: &Inode) -> Option<Self> {
        #[repr(align(4))]
        struct Buffer([u8; 8 + HANDLE_BYTES_MAX as usize]);
        let mut buffer = Buffer([0; _]);
        buffer.0[..4].copy_from_slice(&HANDLE_BYTES_MAX.to_ne_bytes());
        let mut mount_id: libc::c_int = 0;

        // SAFETY: the buffer is a `file_handle` with as much room as its first field says.
        let result = unsafe {
            libc::syscall(
                libc::SYS_name_to_handle_at,
                inode.as_fd().as_raw_fd(),
                c"".as_ptr(),
                buffer.0.as_mut_ptr(),
                &raw mut mount_id,
                libc::AT_EMPTY_PATH,
            )
        };
        if result == 0 { Self::parse(&buffer.0) } else { None }
    }

    /// Reads a `file_handle`: a length, a type of four bytes, and that many bytes.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (length, rest) = bytes.split_first_chunk()?;
        let mut hasher = DefaultHasher::new();
        hasher.write(rest.get(..4 + u32::from_ne_bytes(*length) as usize)?);
        Some(Self(hasher.finish()))
    }
}

/// What has happened to an inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Modified,
    MovedOrDeleted,
}

pub(super) struct Fanotify {
    queue: File,
    /// All that was read from the queue.
    pub(super) changes: BTreeMap<Handle, Change>,
}

impl Fanotify {
    /// Follows the file system of `root`, which must be a local one. It needs `CAP_SYS_ADMIN`.
    pub(super) fn open(root: &Root) -> io::Result<Self> {
        let local = [statfs::EXT4_SUPER_MAGIC, statfs::XFS_SUPER_MAGIC, statfs::BTRFS_SUPER_MAGIC];
        if !local.contains(&statfs::fstatfs(root)?.filesystem_type()) {
            return Err(io::ErrorKind::Unsupported.into());
        }

        let flags = libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | libc::FAN_REPORT_FID;
        // SAFETY: it takes only numbers, and returns a descriptor that nothing else owns.
        let queue = unsafe { File::from_raw_fd(Errno::result(libc::fanotify_init(flags, 0))?) };

        let flags = libc::FAN_MARK_ADD | libc::FAN_MARK_FILESYSTEM;
        let directory = root.as_fd().as_raw_fd();
        // SAFETY: both descriptors are open, and the path may be null.
        Errno::result(unsafe {
            libc::fanotify_mark(queue.as_raw_fd(), flags, EVENTS, directory, std::ptr::null())
        })?;
        Ok(Self { queue, changes: BTreeMap::new() })
    }

    /// Reads the queued events. `None` if some were lost, after which `changes` is worthless.
    pub(super) fn drain(&mut self) -> Option<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        for _ in 0..READS_MAX {
            let length = match self.queue.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Some(()),
                length => length.ok()?,
            };
            let mut events = &buffer[..length];
            while !events.is_empty() {
                let event_length = u32::from_ne_bytes(*events.first_chunk()?);
                self.add(events.split_off(..event_length as usize)?)?;
            }

            // A short read has emptied the queue. A busy neighbour fills it again at once.
            if length < BUFFER_BYTES / 2 {
                return Some(());
            }
        }
        None
    }

    fn add(&mut self, event: &[u8]) -> Option<()> {
        let mask = event.get(std::mem::offset_of!(libc::fanotify_event_metadata, mask)..)?;
        let mask = u64::from_ne_bytes(*mask.first_chunk()?);
        if mask & libc::FAN_Q_OVERFLOW != 0 || self.changes.len() >= ENTRIES_MAX {
            return None;
        }

        let handle = Handle::parse(event.get(HANDLE_OFFSET..)?)?;
        let change = self.changes.entry(handle).or_insert(Change::Modified);
        if mask & LEFT_ITS_PATH != 0 {
            *change = Change::MovedOrDeleted;
        }
        Some(())
    }
}
