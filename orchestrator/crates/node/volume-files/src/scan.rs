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
    budget: Budget,
    /// The position of the first name of each inode that has several, by device and inode number.
    first_names: BTreeMap<(u64, u64), u32>,
}

/// The metadata at one path. Its entry has no chunks, and is never a hard link.
#[derive(Clone)]
pub(crate) struct Record {
    pub(crate) entry: Entry,
    pub(crate) stamp: Stamp,
    device: u64,
    has_other_names: bool,
    disk_bytes: u64,
}

impl Record {
    /// `None` for a socket. `buffer` is an [`attribute_buffer`].
    pub(crate) fn read(path: &[u8], inode: &Inode, buffer: &mut [u8]) -> Result<Option<Self>> {
        let Some(kind) = kind_of(inode)? else { return Ok(None) };
        let metadata = &inode.metadata;
        let entry = Entry {
            path: path.to_vec(),
            kind,
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            modified: time(metadata.mtime(), metadata.mtime_nsec()),
            accessed: time(metadata.atime(), metadata.atime_nsec()),
            attributes: inode.attributes(buffer)?,
        };
        Ok(Some(Self {
            entry,
            stamp: Stamp::of(metadata),
            device: metadata.dev(),
            has_other_names: !metadata.is_dir() && metadata.nlink() > 1,
            disk_bytes: disk_bytes(metadata),
        }))
    }
}

impl Scan {
    /// Lists `root`, and shows each record to `observe`.
    pub(crate) fn of(
        root: &Root,
        index: &Index,
        cancel: &Cancel,
        observe: &mut dyn FnMut(&Record, &Inode),
    ) -> Result<Self> {
        let mut scan = Self::default();
        let mut buffer = attribute_buffer();
        root.walk(cancel, &mut |path, inode| {
            let Some(record) = Record::read(path, inode, &mut buffer)? else { return Ok(()) };
            observe(&record, inode);
            scan.add(record, index)
        })?;
        Ok(scan)
    }

    /// The scan of records that are in the order of a listing.
    pub(crate) fn of_records(records: Vec<Record>, index: &Index) -> Result<Self> {
        let mut scan = Self::default();
        records.into_iter().try_for_each(|record| scan.add(record, index))?;
        Ok(scan)
    }

    fn add(&mut self, record: Record, index: &Index) -> Result<()> {
        let Record { mut entry, stamp, device, has_other_names, disk_bytes } = record;
        let position = u32::try_from(self.entries.len()).expect("the entries are limited");
        if has_other_names {
            match self.first_names.entry((device, stamp.inode)) {
                Slot::Occupied(first) => entry.kind = Kind::HardLink { first: *first.get() },
                Slot::Vacant(slot) => drop(slot.insert(position)),
            }
        }
        if let Kind::File { chunks, .. } = &mut entry.kind {
            *chunks = self.add_file(position, &entry.path, stamp, disk_bytes, index);
        }

        entry.count(&mut self.budget)?;
        self.entries.push(entry);
        Ok(())
    }

    /// The paths and sizes of the changed files.
    pub(crate) fn changed_files(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let path = |position: u32| &self.entries[position as usize].path[..];
        self.changed.iter().map(move |(position, stamp)| (path(*position), stamp.size))
    }

    /// Returns the file's chunks, or none if it has changed.
    fn add_file(
        &mut self,
        position: u32,
        path: &[u8],
        stamp: Stamp,
        disk_bytes: u64,
        index: &Index,
    ) -> Vec<Digest> {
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
