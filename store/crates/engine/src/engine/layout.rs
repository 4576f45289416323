//! The sizes of blocks and files. They follow from [`RunLimits`], so that tests can make them all tiny.
//! Pure.

use crate::limits;

/// A block of the history, and a page of redb.
const BLOCK_BYTES_MAX: u64 = 4096;
const BLOCK_BYTES_MIN: usize = 64;
/// A look-up verifies and searches a whole block of the index, so those are smaller.
const INDEX_BLOCKS_PER_PAGE: usize = 4;
/// A new history file takes this part of the store. Each file is an open descriptor.
const FILES_PER_STORE: u64 = 16;

/// The bounds of what the engine handles in one piece.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    /// A delete of a quarter of so many keys is a large one.
    pub versions: usize,
    /// The keys that one memtable may have; it is frozen before they take more.
    pub key_bytes: usize,
    /// The most that one file of the history takes, by the costs of its versions.
    pub bytes: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) block_bytes: usize,
    pub(super) file_cost_min: u64,
    file_cost_max: u64,
}

impl Default for Layout {
    fn default() -> Self {
        Self::with_files_of(limits::RUN_BYTES)
    }
}

impl Layout {
    pub(super) fn with_files_of(file_cost_max: u64) -> Self {
        let block_bytes = (file_cost_max / 128).clamp(BLOCK_BYTES_MIN as u64, BLOCK_BYTES_MAX);
        Self {
            block_bytes: block_bytes.try_into().expect("it is small"),
            file_cost_min: (file_cost_max / 64).max(64 * block_bytes).min(file_cost_max),
            file_cost_max,
        }
    }

    pub(super) fn index_block_bytes(&self) -> usize {
        (self.block_bytes / INDEX_BLOCKS_PER_PAGE).max(BLOCK_BYTES_MIN)
    }

    /// The cost at which a file is full, in a history that costs `total`.
    pub(super) fn file_cost(&self, total: u64) -> u64 {
        (total / FILES_PER_STORE).clamp(self.file_cost_min, self.file_cost_max)
    }
}
