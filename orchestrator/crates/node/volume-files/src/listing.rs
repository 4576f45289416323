//! A volume's files at one time, without their content. Pure.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::{Budget, ITEM_BYTES};
use crate::{Error, Result};

/// The size of every chunk but the last of a file.
pub const CHUNK_BYTES: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 255;

/// The SHA-256 of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Hashes `data`.
    pub fn of(data: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, data);
        Self(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// The digest of a whole chunk of zeros, such as a hole.
    pub fn zeros() -> Self {
        static ZEROS: LazyLock<Digest> = LazyLock::new(|| Digest::of(&vec![0; CHUNK_BYTES]));
        *ZEROS
    }
}

/// A time since 1970, as a file system keeps it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time {
    /// Negative before 1970.
    pub seconds: i64,
    /// Below a billion.
    pub nanoseconds: u32,
}

/// A file, directory or link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Below the root, with `/` between its parts. The root's is empty.
    pub path: Vec<u8>,
    /// Its type and content.
    pub kind: Kind,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The permissions, with setuid, setgid and sticky: at most `0o7777`.
    pub mode: u32,
    /// `mtime`
    pub modified: Time,
    /// `atime`
    pub accessed: Time,
    /// The extended attributes, which include ACLs and capabilities.
    pub attributes: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The type of an entry. Sockets are left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A directory. Its children follow it.
    Directory,
    /// A regular file. Holes read as zeros, and a directory stores blocks of zeros as holes.
    File {
        /// In bytes.
        size: u64,
        /// One for each [`CHUNK_BYTES`], and one for the rest.
        chunks: Vec<Digest>,
    },
    /// A symbolic link.
    Symlink {
        /// Any bytes. It is never followed.
        target: Vec<u8>,
    },
    /// A further name of an earlier entry, whose owner, mode, times and attributes count.
    HardLink {
        /// The position of that entry, which is neither a directory nor a `HardLink`.
        first: u32,
    },
    /// A named pipe.
    Fifo,
    /// A character device, with its `st_rdev`.
    CharDevice(u64),
    /// A block device, with its `st_rdev`.
    BlockDevice(u64),
}

/// A chunk, by its place in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkId {
    /// The position of the file among the entries.
    pub entry: u32,
    /// The position of the chunk in the file.
    pub index: u32,
}

impl ChunkId {
    pub(crate) fn offset(self) -> u64 {
        u64::from(self.index) * CHUNK_BYTES as u64
    }
}

/// The entries of one round. They are a well-formed tree within the [`limits`](crate::limits).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    entries: Vec<Entry>,
    /// Present in the last round, whose entries are a state that existed.
    pub state: Option<State>,
    /// About how much of a disk the files need; 0 if that is unknown.
    pub disk_bytes: u64,
}

/// How the state of a last round was taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// When it existed, by the source's clock.
    pub time: Time,
    /// How long pods were frozen for it.
    pub pause: Duration,
}

impl Listing {
    /// Checks the entries: the root comes first, each directory is followed by its children, and
    /// these are sorted by the bytes of their names.
    pub fn new(entries: Vec<Entry>, state: Option<State>) -> Result<Self> {
        if !entries.first().is_some_and(|root| root.path.is_empty() && root.kind == Kind::Directory)
        {
            return Err(Error::invalid("the listing does not begin with the root directory"));
        }
        let mut budget = Budget::default();
        for (position, entry) in entries.iter().enumerate() {
            entry.count(&mut budget)?;
            check(entry, &entries[..position])
                .map_err(|why| Error::invalid(why).at(&entry.path))?;
        }
        Ok(Self { entries, state, disk_bytes: 0 })
    }

    /// The entries, in their order.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The entry with this path.
    pub fn find(&self, path: &[u8]) -> Option<&Entry> {
        find(&self.entries, path)
    }

    /// Every chunk of every file, in order.
    pub fn chunks(&self) -> impl Iterator<Item = (ChunkId, Digest)> {
        (0..).zip(&self.entries).flat_map(|(entry, Entry { kind, .. })| {
            let chunks = if let Kind::File { chunks, .. } = kind { &chunks[..] } else { &[] };
            (0..).zip(chunks).map(move |(index, digest)| (ChunkId { entry, index }, *digest))
        })
    }

    /// The digest and the length of a chunk.
    pub fn chunk(&self, id: ChunkId) -> Result<(Digest, usize)> {
        if let Some(Kind::File { size, chunks }) =
            self.entries.get(id.entry as usize).map(|entry| &entry.kind)
            && let Some(digest) = chunks.get(id.index as usize)
        {
            return Ok((*digest, chunk_length(*size, id.offset())));
        }
        Err(Error::invalid(format!("entry {} has no chunk {}", id.entry, id.index)))
    }

    /// The sum of the files' sizes.
    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(Entry::size).sum()
    }

    /// About how much of a disk a copy will take: whole blocks, and none for a chunk of zeros.
    pub fn estimate_disk_bytes(&self) -> u64 {
        const BLOCK_BYTES: u64 = 4096;
        let zeros = Digest::zeros();
        let bytes_of = |entry: &Entry| match &entry.kind {
            Kind::Directory => BLOCK_BYTES,
            Kind::File { size, chunks } => {
                let holes = chunks.iter().filter(|digest| **digest == zeros).count() * CHUNK_BYTES;
                size.saturating_sub(holes as u64).next_multiple_of(BLOCK_BYTES)
            }
            _ => 0,
        };
        self.entries.iter().map(bytes_of).sum()
    }
}

impl Entry {
    /// The last part of its path.
    pub fn name(&self) -> &[u8] {
        split(&self.path).1
    }

    /// The size of a regular file; else 0.
    pub fn size(&self) -> u64 {
        if let Kind::File { size, .. } = self.kind { size } else { 0 }
    }

    pub(crate) fn count(&self, budget: &mut Budget) -> Result<()> {
        budget.add_entry(&self.path)?;
        budget.add_content(self.size()).map_err(|error| error.at(&self.path))?;
        if let Kind::Symlink { target } = &self.kind {
            budget.add_bytes(target.len() as u64)?;
        }
        let mut sizes = self.attributes.iter().map(|(name, value)| name.len() + value.len());
        sizes.try_for_each(|size| budget.add_bytes(ITEM_BYTES + size as u64))
    }
}

/// The length of the chunk at `offset` in a file of `size` bytes.
pub(crate) fn chunk_length(size: u64, offset: u64) -> usize {
    usize::try_from(size.saturating_sub(offset)).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES))
}

/// The path of the parent, and the name.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

/// Depth-first order: `/` sorts before every byte of a name.
pub(crate) fn compare(left: &[u8], right: &[u8]) -> Ordering {
    let rank = |byte: &u8| if *byte == b'/' { 0 } else { *byte };
    left.iter().map(rank).cmp(right.iter().map(rank))
}

fn find<'a>(entries: &'a [Entry], path: &[u8]) -> Option<&'a Entry> {
    entries.binary_search_by(|entry| compare(&entry.path, path)).ok().map(|found| &entries[found])
}

fn check(entry: &Entry, earlier: &[Entry]) -> Result<(), &'static str> {
    if let Some(previous) = earlier.last() {
        let (parent, name) = split(&entry.path);
        let is_name = !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX;
        if !is_name || entry.path.contains(&0) || entry.path.starts_with(b"/") {
            return Err("it is not a valid path inside the volume");
        }
        if compare(&previous.path, &entry.path).is_ge() {
            return Err("it is listed twice, or out of order");
        }
        if find(earlier, parent).is_none_or(|parent| parent.kind != Kind::Directory) {
            return Err("its parent is not a listed directory");
        }
    }
    let is_time = |time: Time| time.nanoseconds < 1_000_000_000;
    // To `chown`, the highest id means "unchanged", which would leave a setuid file to root.
    let is_owner = entry.uid != u32::MAX && entry.gid != u32::MAX;
    if entry.mode > 0o7777 || !is_owner || !is_time(entry.modified) || !is_time(entry.accessed) {
        return Err("its mode, owner or time is out of range");
    }
    match &entry.kind {
        Kind::File { size, chunks } if size.div_ceil(CHUNK_BYTES as u64) != chunks.len() as u64 => {
            Err("its chunks do not match its size")
        }
        Kind::Symlink { target } if target.is_empty() || target.contains(&0) => {
            Err("its link target is not a valid path")
        }
        Kind::HardLink { first } => match earlier.get(*first as usize).map(|first| &first.kind) {
            None | Some(Kind::Directory | Kind::HardLink { .. }) => {
                Err("it is a hard link to no earlier file")
            }
            Some(_) => Ok(()),
        },
        _ => Ok(()),
    }
}
