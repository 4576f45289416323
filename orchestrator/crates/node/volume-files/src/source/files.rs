//! The blocking steps of a directory source.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::baseline::Baseline;
use super::spool::Spool;
use super::tracker::{Patch, Tracker};
use crate::index::{self, Index, Stamp};
use crate::limits::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX};
use crate::root::Root;
use crate::scan::Scan;
use crate::{
    CHUNK_BYTES, Cancel, Chunk, ChunkId, Digest, Error, Listing, Reserve, Result, State, content,
};

/// A smaller chunk is not worth a reflink, nor the descriptor that waits for one.
const REFLINK_BYTES_MIN: usize = 64 << 10;

pub(super) struct Files {
    root: Root,
    /// After the first round, only files that the sink has in full.
    index: Mutex<Index>,
    baseline: Mutex<Baseline>,
    /// The file that keeps the index for the next copy, and what must stay free on its disk.
    index_file: Option<(PathBuf, Reserve)>,
}

/// What a pause has captured. It is completed, and dropped, after the thaw.
pub(super) struct Capture {
    /// Covers only the files in `patch` if there is one, and otherwise the whole volume.
    scan: Scan,
    tracker: Option<Tracker>,
    patch: Option<Patch>,
    spool: Spool,
}

impl Files {
    pub(super) fn new(root: Root, index_file: Option<(PathBuf, Reserve)>) -> Result<Self> {
        let index = index_file.as_ref().map(|(path, _)| Index::load(path)).unwrap_or_default();
        let baseline = Mutex::new(Baseline::new()?);
        Ok(Self { root, index: Mutex::new(index), baseline, index_file })
    }

    pub(super) fn scan(&self, cancel: &Cancel) -> Result<Scan> {
        Scan::of(&self.root, &self.index.lock(), cancel, &mut |_, _| {})
    }

    pub(super) fn scan_and_track(&self, cancel: &Cancel) -> Result<(Scan, Option<Tracker>)> {
        Tracker::scan(&self.root, &self.index.lock(), cancel)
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
            Some(file) if is_last_round => {
                Ok((content::hash(&file, 0, stamp.size, cancel)?, false))
            }
            Some(file) => {
                let is_settled = index::settle(&file, stamp)?;
                Ok((self.baseline.lock().hash(path, &file, stamp.size, cancel)?, is_settled))
            }
            None if is_last_round => Err(Error::other("it was removed during the copy")),
            // It counts as one hole until the next round.
            None => {
                let offsets = (0..stamp.size).step_by(CHUNK_BYTES);
                Ok((offsets.map(|_| Digest::zeros()).collect(), false))
            }
        }
    }

    /// All that happens while the processes `pids` are frozen.
    pub(super) fn capture(
        &self,
        mut spool: Spool,
        mut tracker: Option<Tracker>,
        pids: Option<&[i32]>,
        cancel: &Cancel,
    ) -> Result<Capture> {
        let patch = match (&mut tracker, pids) {
            (Some(tracker), Some(pids)) => tracker.patch(&self.root, pids, cancel)?,
            _ => None,
        };
        let scan = match &patch {
            Some(patch) => Scan::of_records(patch.records.clone(), &self.index.lock())?,
            None => self.scan(cancel)?,
        };

        let filled = spool.fill(&self.root, &scan, &self.baseline.lock(), cancel);
        filled.map_err(|error| error.context("setting the changes aside"))?;
        Ok(Capture { scan, tracker, patch, spool })
    }

    /// The whole directory as it was in the pause. `None` if the pause may have missed a change.
    pub(super) fn audit(
        &self,
        capture: Capture,
        state: State,
        cancel: &Cancel,
    ) -> Result<Option<(Scan, Spool)>> {
        let Capture { mut scan, tracker, patch, spool } = capture;
        if let Some((mut tracker, patch)) = tracker.zip(patch) {
            if !tracker.audit(&self.root, &patch, state.time, cancel)? {
                return Ok(None);
            }
            scan = Scan::of_records(tracker.apply(patch), &self.index.lock())?;
        }
        Ok(Some((scan, spool)))
    }

    /// The last listing, from the scan and the spool that have passed their [audit](Self::audit).
    pub(super) fn complete(
        &self,
        mut scan: Scan,
        spool: &Spool,
        state: State,
        cancel: &Cancel,
    ) -> Result<Listing> {
        for (position, _) in std::mem::take(&mut scan.changed) {
            let chunks = spool.hash(&scan.entries[position as usize].path, cancel)?;
            scan.set_chunks(position, chunks);
        }
        self.finish(scan, Some(state))
    }

    fn finish(&self, scan: Scan, state: Option<State>) -> Result<Listing> {
        let (listing, index) = scan.finish(state)?;
        if let Some((path, reserve)) = &self.index_file {
            index.save(path, reserve);
        }
        *self.index.lock() = index;
        self.baseline.lock().retain_listed(&listing);
        Ok(listing)
    }

    /// Reads the requested chunks, and leaves out any that has changed since the listing.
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
            let place = match spool.and_then(|spool| spool.find(path)) {
                None => self.open(path).map(|file| file.map(|file| (Arc::new(file), 0))),
                spooled => Ok(spooled),
            };
            let place = place.map_err(|error| error.at(path))?;
            for id in of_file {
                let chunk =
                    place.as_ref().map_or(Ok(None), |place| read_chunk(listing, *id, place));
                match chunk.map_err(|error| error.at(path))? {
                    Some(chunk) => chunks.push(chunk),
                    None => {
                        self.index.lock().remove(path);
                        self.baseline.lock().mark_unsent(path, id.index);
                    }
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
