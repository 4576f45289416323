//! Lists a directory without reading its files.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::FileType;

use crate::index::{Index, Stamp};
use crate::limits::Budget;
use crate::root::{Inode, Root, attribute_buffer};
use crate::{Cancel, Digest, Entry, Kind, Listing, Result, State, Time};

/// The entries of a directory. Those of changed files lack their chunks.
#[derive(Default)]
pub(crate) struct Scan {
    pub(crate) entries: Vec<Entry>,
    /// The files that the index does not vouch for, by their position.
    pub(crate) changed: Vec<(u32, Stamp)>,
    /// What these take on the disk.
    pub(crate) changed_bytes: u64,
    /// What the index knows of the other files.
    pub(crate) unchanged: Index,
    disk_bytes: u64,
}

impl Scan {
    pub(crate) fn of(root: &Root, index: &Index, cancel: &Cancel) -> Result<Self> {
        let (mut scan, mut budget) = (Self::default(), Budget::default());
        let (mut first_names, mut buffer) = (BTreeMap::new(), attribute_buffer());
        root.walk(cancel, &mut |path, inode| {
            let Some(mut kind) = kind_of(inode)? else { return Ok(()) };
            let metadata = &inode.metadata;
            let position = u32::try_from(scan.entries.len()).expect("the entries are limited");
            if !metadata.is_dir() && metadata.nlink() > 1 {
                match first_names.entry((metadata.dev(), metadata.ino())) {
                    Slot::Occupied(first) => kind = Kind::HardLink { first: *first.get() },
                    Slot::Vacant(slot) => drop(slot.insert(position)),
                }
            }
            if let Kind::File { chunks, .. } = &mut kind {
                *chunks = scan.add_file(position, path, metadata, index);
            }
            let entry = Entry {
                path: path.to_vec(),
                kind,
                uid: metadata.uid(),
                gid: metadata.gid(),
                mode: metadata.mode() & 0o7777,
                modified: time(metadata.mtime(), metadata.mtime_nsec()),
                accessed: time(metadata.atime(), metadata.atime_nsec()),
                attributes: inode.attributes(&mut buffer)?,
            };
            entry.count(&mut budget)?;
            scan.entries.push(entry);
            Ok(())
        })?;
        Ok(scan)
    }

    /// Returns the file's chunks, or none if it has changed.
    fn add_file(
        &mut self,
        position: u32,
        path: &[u8],
        metadata: &Metadata,
        index: &Index,
    ) -> Vec<Digest> {
        let (stamp, disk_bytes) = (Stamp::of(metadata), disk_bytes(metadata));
        self.disk_bytes += disk_bytes;
        let Some(chunks) = index.get(path, stamp) else {
            self.changed.push((position, stamp));
            self.changed_bytes += disk_bytes;
            return Vec::new();
        };
        self.unchanged.insert(path, stamp, chunks);
        chunks.to_vec()
    }

    pub(crate) fn set_chunks(&mut self, position: u32, digests: Vec<Digest>) {
        if let Kind::File { chunks, .. } = &mut self.entries[position as usize].kind {
            *chunks = digests;
        }
    }

    /// The listing, once every file has its chunks, and the index for the next round.
    pub(crate) fn finish(self, state: Option<State>) -> Result<(Listing, Index)> {
        let mut listing = Listing::new(self.entries, state)?;
        listing.disk_bytes = self.disk_bytes;
        Ok((listing, self.unchanged))
    }
}

/// The bytes of a file that are no holes, at most.
pub(crate) fn disk_bytes(metadata: &Metadata) -> u64 {
    metadata.len().min(metadata.blocks().saturating_mul(512))
}

pub(crate) fn time(seconds: i64, nanoseconds: i64) -> Time {
    Time { seconds, nanoseconds: nanoseconds.try_into().unwrap_or(0) }
}

/// `None` for a socket, which means nothing without its process.
fn kind_of(inode: &Inode) -> Result<Option<Kind>> {
    let metadata = &inode.metadata;
    Ok(Some(match FileType::from_raw_mode(metadata.mode()) {
        FileType::Directory => Kind::Directory,
        FileType::RegularFile => Kind::File { size: metadata.len(), chunks: Vec::new() },
        FileType::Symlink => {
            Kind::Symlink { target: rustix::fs::readlinkat(inode, "", Vec::new())?.into_bytes() }
        }
        FileType::Fifo => Kind::Fifo,
        FileType::CharacterDevice => Kind::CharDevice(metadata.rdev()),
        FileType::BlockDevice => Kind::BlockDevice(metadata.rdev()),
        FileType::Socket | FileType::Unknown => return Ok(None),
    }))
}
