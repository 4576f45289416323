//! What a pause sets aside: the changed files, one after the other, in a sparse file without a name.
//!
//! A file is reflinked where the file system can. Otherwise only the chunks that the sink lacks are
//! copied, and the others stay holes.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::OFlags;

use super::baseline::Baseline;
use crate::root::Root;
use crate::scan::Scan;
use crate::{CHUNK_BYTES, Cancel, Digest, Error, Reserve, Result, content};

/// A reflink needs both files aligned to their blocks, which are at most this large.
const ALIGNMENT: u64 = 64 << 10;
/// The disk's room and the pause's end are checked after so many bytes.
const STEP_BYTES: u64 = 16 << 20;
const BLOCK_BYTES: u64 = 4096;

pub(super) struct Spool {
    file: Arc<File>,
    /// By the path in the volume.
    slots: BTreeMap<Vec<u8>, Slot>,
    end: u64,
    reserve: Reserve,
}

/// The place of one file in the spool.
struct Slot {
    start: u64,
    size: u64,
    /// The digest of each chunk that the sink has, and `None` for one that is set aside. The whole
    /// list is absent for a reflink.
    sent: Option<Vec<Option<Digest>>>,
}

impl Spool {
    pub(super) fn new(folder: &Path, reserve: Reserve) -> Result<Self> {
        let file = File::open(folder).map_err(From::from).and_then(content::unnamed);
        let file = Arc::new(file.map_err(|error| error.context(folder.display()))?);
        Ok(Self { file, slots: BTreeMap::new(), end: 0, reserve })
    }

    /// Sets the changed files of `scan` aside. It first adds up their need for room, so that the
    /// reserve reclaims nothing for a copy that would fail anyway.
    pub(super) fn fill(
        &mut self,
        root: &Root,
        scan: &Scan,
        baseline: &Baseline,
        cancel: &Cancel,
    ) -> Result<()> {
        let open = |path: &[u8]| root.get(path)?.open(OFlags::RDONLY);

        let mut needed = 0;
        for (path, size) in scan.changed_files() {
            cancel.check()?;
            let planned =
                open(path).and_then(|file| self.plan(path, &file, size, baseline, cancel));
            needed += planned.map_err(|error| error.at(path))?;
        }

        for (path, slot) in self.slots.iter().filter(|(_, slot)| slot.sent.is_some()) {
            let file = open(path).map_err(|error| error.at(path))?;
            slot.for_each_extent(&file, cancel, &mut |offset, length| {
                self.reserve.check(needed.max(length), 0)?;
                needed = needed.saturating_sub(length.next_multiple_of(BLOCK_BYTES));
                content::copy_range((&file, offset), (&self.file, slot.start + offset), length)
                    .map_err(|error| error.at(path))
            })?;
        }
        Ok(())
    }

    /// Gives a file its slot, and returns the room that copying it will take.
    fn plan(
        &mut self,
        path: &[u8],
        file: &File,
        size: u64,
        baseline: &Baseline,
        cancel: &Cancel,
    ) -> Result<u64> {
        let mut slot = Slot { start: self.end, size, sent: None };
        self.end = (slot.start + size).next_multiple_of(ALIGNMENT);

        let mut needed = 0;
        if !self.reflink(file, &slot, cancel)? {
            slot.sent = Some(baseline.compare(path, file, size, cancel)?);
            slot.for_each_extent(file, cancel, &mut |_, length| {
                needed += length.next_multiple_of(BLOCK_BYTES);
                Ok(())
            })?;
        }
        self.slots.insert(path.to_vec(), slot);
        Ok(needed)
    }

    /// Returns whether the whole file was reflinked.
    fn reflink(&self, file: &File, slot: &Slot, cancel: &Cancel) -> Result<bool> {
        let mut offset = content::next_data(file, 0)?;
        while offset < slot.size {
            cancel.check()?;
            offset -= offset % ALIGNMENT;
            let length = STEP_BYTES.min(slot.size - offset);
            if !content::reflink_range((file, offset), (&self.file, slot.start + offset), length) {
                return Ok(false);
            }
            offset = content::next_data(file, offset + length)?;
        }
        Ok(true)
    }

    /// The digests of a changed file, as it was in the pause.
    pub(super) fn hash(&self, path: &[u8], cancel: &Cancel) -> Result<Vec<Digest>> {
        let slot = self.slots.get(path);
        let slot = slot.ok_or_else(|| Error::other("it was not set aside").at(path))?;

        let mut hashed = Vec::new();
        for Range { start, end } in slot.ranges() {
            hashed.extend(content::hash(&self.file, slot.start + start, end - start, cancel)?);
        }
        let Some(sent) = &slot.sent else { return Ok(hashed) };
        let mut hashed = hashed.into_iter();
        Ok(sent.iter().filter_map(|digest| digest.or_else(|| hashed.next())).collect())
    }

    /// The spool, and the offset at which the file at `path` begins in it. A hole at the very end
    /// lies beyond the end of the spool.
    pub(super) fn find(&self, path: &[u8]) -> Option<(Arc<File>, u64)> {
        self.slots.get(path).map(|slot| (Arc::clone(&self.file), slot.start))
    }
}

impl Slot {
    /// The parts of the file that are set aside.
    fn ranges(&self) -> Vec<Range<u64>> {
        let Some(sent) = &self.sent else { return std::iter::once(0..self.size).collect() };
        let mut ranges = Vec::new();
        let mut start = 0;
        for run in sent.chunk_by(|left, right| left.is_some() == right.is_some()) {
            let end = self.size.min(start + (run.len() * CHUNK_BYTES) as u64);
            if run[0].is_none() {
                ranges.push(start..end);
            }
            start = end;
        }
        ranges
    }

    /// Shows `visit` the offset and length of the data in those parts, without their holes.
    fn for_each_extent(
        &self,
        file: &File,
        cancel: &Cancel,
        visit: &mut dyn FnMut(u64, u64) -> Result<()>,
    ) -> Result<()> {
        // The search for a hole may cross the whole file, so its result is kept.
        let mut hole = 0;
        for range in self.ranges() {
            let mut offset = content::next_data(file, range.start)?;
            while offset < range.end {
                cancel.check()?;
                if hole <= offset {
                    hole = content::next_hole(file, offset)?.max(offset + 1);
                }
                let length = STEP_BYTES.min(hole.min(range.end) - offset);
                visit(offset, length)?;
                offset = content::next_data(file, offset + length)?;
            }
        }
        Ok(())
    }
}
