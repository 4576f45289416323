//! The blocking steps of a directory source.

use std::fs::File;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::Live;
use super::spool::Spool;
use crate::index::{self, Index, Stamp};
use crate::limits::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX};
use crate::root::Root;
use crate::scan::Scan;
use crate::{CHUNK_BYTES, Cancel, Chunk, ChunkId, Digest, Error, Listing, Result, State, content};

/// A smaller chunk is not worth a reflink, nor the descriptor that waits for one.
const REFLINK_BYTES_MIN: usize = 64 << 10;

pub(super) struct Files {
    root: Root,
    /// After the first round, only files that the sink has in full.
    index: Mutex<Index>,
    live: Option<Arc<Live>>,
}

impl Files {
    pub(super) fn new(root: Root, index: Index, live: Option<Arc<Live>>) -> Self {
        Self { root, index: Mutex::new(index), live }
    }

    pub(super) fn scan(&self, cancel: &Cancel) -> Result<Scan> {
        Scan::of(&self.root, &self.index.lock(), cancel)
    }

    /// `None` if no regular file is there any more.
    fn open(&self, path: &[u8]) -> Result<Option<File>> {
        let inode = self.root.find(path)?.filter(|inode| inode.metadata.is_file());
        inode.map(|inode| inode.open(OFlags::RDONLY)).transpose()
    }

    /// Completes a scan from the files themselves, which may be changing.
    pub(super) fn hash_in_place(
        &self,
        mut scan: Scan,
        state: Option<State>,
        cancel: &Cancel,
    ) -> Result<Listing> {
        for (position, stamp) in std::mem::take(&mut scan.changed) {
            cancel.check()?;
            let path = &scan.entries[position as usize].path;
            let (chunks, is_settled) =
                self.hash(path, stamp, state.is_some(), cancel).map_err(|error| error.at(path))?;
            if is_settled {
                scan.unchanged.insert(path, stamp, &chunks);
            }
            scan.set_chunks(position, chunks);
        }
        self.finish(scan, state)
    }

    /// The digests of a file, and whether they hold as long as it has this stamp.
    fn hash(
        &self,
        path: &[u8],
        stamp: Stamp,
        is_last_round: bool,
        cancel: &Cancel,
    ) -> Result<(Vec<Digest>, bool)> {
        match self.open(path)? {
            Some(file) => {
                let is_settled = !is_last_round && index::settle(&file, stamp)?;
                Ok((content::hash(&file, 0, stamp.size, cancel)?, is_settled))
            }
            None if is_last_round => Err(Error::other("it was removed during the copy")),
            // It counts as one hole until the next round.
            None => {
                let offsets = (0..stamp.size).step_by(CHUNK_BYTES);
                Ok((offsets.map(|_| Digest::zeros()).collect(), false))
            }
        }
    }

    /// All that happens while the pods are frozen.
    pub(super) fn set_aside(&self, mut spool: Spool, cancel: &Cancel) -> Result<(Scan, Spool)> {
        let scan = self.scan(cancel)?;
        for (position, stamp) in &scan.changed {
            cancel.check()?;
            let path = &scan.entries[*position as usize].path;
            let file = self.root.get(path).and_then(|inode| inode.open(OFlags::RDONLY));
            let added = file.and_then(|file| spool.add(*position, &file, stamp.size, cancel));
            added.map_err(|error| error.at(path).context("setting a changed file aside"))?;
        }
        Ok((scan, spool))
    }

    /// Completes the scan of a pause from the files that were set aside.
    pub(super) fn hash_spooled(
        &self,
        mut scan: Scan,
        spool: &Spool,
        state: State,
        cancel: &Cancel,
    ) -> Result<Listing> {
        for (position, stamp) in std::mem::take(&mut scan.changed) {
            let (file, start) = spool.find(position).expect("every changed file was set aside");
            scan.set_chunks(position, content::hash(&file, start, stamp.size, cancel)?);
        }
        self.finish(scan, Some(state))
    }

    fn finish(&self, scan: Scan, state: Option<State>) -> Result<Listing> {
        let (listing, index) = scan.finish(state)?;
        if let Some(live) = &self.live {
            index.save(&live.index_file, &live.reserve);
        }
        *self.index.lock() = index;
        Ok(listing)
    }

    /// Those of the chunks that are still as listed.
    pub(super) fn read(
        &self,
        listing: &Listing,
        spool: Option<&Spool>,
        ids: &[ChunkId],
    ) -> Result<Vec<Chunk>> {
        let lengths = ids.iter().map(|id| listing.chunk(*id).map(|(_, length)| length));
        if lengths.sum::<Result<usize>>()? > BATCH_BYTES_MAX || ids.len() > BATCH_CHUNKS_MAX {
            return Err(Error::invalid("a batch is too large"));
        }
        let mut chunks = Vec::new();
        for of_file in ids.chunk_by(|left, right| left.entry == right.entry) {
            let position = of_file[0].entry;
            let path = &listing.entries()[position as usize].path;
            let place = match spool.and_then(|spool| spool.find(position)) {
                None => self.open(path).map(|file| file.map(|file| (Arc::new(file), 0))),
                spooled => Ok(spooled),
            };
            let place = place.map_err(|error| error.at(path))?;
            for id in of_file {
                let chunk =
                    place.as_ref().map_or(Ok(None), |place| read_chunk(listing, *id, place));
                match chunk.map_err(|error| error.at(path))? {
                    Some(chunk) => chunks.push(chunk),
                    None => self.index.lock().remove(path),
                }
            }
        }
        Ok(chunks)
    }
}

/// `None` if it has changed.
fn read_chunk(
    listing: &Listing,
    id: ChunkId,
    (file, start): &(Arc<File>, u64),
) -> Result<Option<Chunk>> {
    let ((digest, length), offset) = (listing.chunk(id)?, start + id.offset());
    let data = content::read(file, offset, length)?;
    let origin = (length >= REFLINK_BYTES_MIN).then(|| (Arc::clone(file), offset));
    Ok((Digest::of(&data) == digest).then(|| Chunk { id, data: data.into(), origin }))
}
