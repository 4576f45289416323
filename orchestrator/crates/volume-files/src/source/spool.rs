//! The files that were set aside in a pause: one after the other, in a sparse file without a name.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use crate::{Cancel, Reserve, Result, content};

/// A reflink needs both files aligned to their blocks, which are at most this large.
const ALIGNMENT: u64 = 64 << 10;
/// The disk's room and the pause's end are checked after so many bytes.
const STEP_BYTES: u64 = 16 << 20;

pub(super) struct Spool {
    file: Arc<File>,
    /// Where each file begins, by its position in the listing.
    starts: BTreeMap<u32, u64>,
    end: u64,
    reserve: Reserve,
}

impl Spool {
    pub(super) fn new(folder: &Path, reserve: &Reserve) -> Result<Self> {
        let file = File::open(folder).map_err(From::from).and_then(content::unnamed);
        let file = Arc::new(file.map_err(|error| error.context(folder.display()))?);
        Ok(Self { file, starts: BTreeMap::new(), end: 0, reserve: reserve.clone() })
    }

    pub(super) fn add(
        &mut self,
        position: u32,
        file: &File,
        size: u64,
        cancel: &Cancel,
    ) -> Result<()> {
        let start = self.end;
        let mut offset = content::next_data(file, 0)?;
        while offset < size {
            let hole = content::next_hole(file, offset)?.clamp(offset + 1, size);
            while offset < hole {
                cancel.check()?;
                let length = STEP_BYTES.min(hole - offset);
                self.reserve.check(length, 0)?;
                content::copy_range((file, offset), (&self.file, start + offset), length)?;
                offset += length;
            }
            offset = content::next_data(file, offset)?;
        }
        self.starts.insert(position, start);
        self.end = (start + size).next_multiple_of(ALIGNMENT);
        Ok(())
    }

    /// The file and the offset at which the entry at `position` begins. A hole at the very end lies
    /// beyond the end of that file.
    pub(super) fn find(&self, position: u32) -> Option<(Arc<File>, u64)> {
        self.starts.get(&position).map(|start| (Arc::clone(&self.file), *start))
    }
}
