//! What a volume may hold to be copied. A larger one is refused before any content is read.

use std::time::Duration;

use crate::{Error, ErrorKind, Result};

/// Files, directories and links.
pub const ENTRIES_MAX: usize = 1_000_000;
/// The parts of a path.
pub const DEPTH_MAX: usize = 1024;
/// A listing, which both ends hold in memory: 64 bytes for each entry and extended attribute, their
/// names and values, and 32 bytes for each MiB of a file. So files may add up to nearly 8 TiB.
pub const LISTING_BYTES_MAX: u64 = 256 << 20;
/// The chunks of one read or write.
pub const BATCH_CHUNKS_MAX: usize = 256;
/// Their bytes.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// The volumes that are copied in one pause. Both ends hold a listing of each.
pub const SET_SIZE_MAX: usize = 64;
/// The longest pause of a volume's pods, unless the caller names another.
pub const PAUSE_DEFAULT: Duration = Duration::from_secs(10);
/// The longest pause that a caller may allow.
pub const PAUSE_MAX: Duration = Duration::from_secs(60);

/// What an entry or an extended attribute counts for, besides its bytes.
pub(crate) const ITEM_BYTES: u64 = 64;

/// Counts a listing against the limits while it grows.
#[derive(Default)]
pub(crate) struct Budget {
    entries: usize,
    bytes: u64,
}

impl Budget {
    pub(crate) fn add_entry(&mut self, path: &[u8]) -> Result<()> {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(too_large(format!("more than {ENTRIES_MAX} files and directories")));
        }
        if path.split(|byte| *byte == b'/').count() > DEPTH_MAX {
            return Err(too_large(format!("directories more than {DEPTH_MAX} deep")).at(path));
        }
        self.add_bytes(ITEM_BYTES + path.len() as u64)
    }

    /// Adds the digests of a file.
    pub(crate) fn add_content(&mut self, size: u64) -> Result<()> {
        self.add_bytes(size.div_ceil(crate::CHUNK_BYTES as u64) * 32)
    }

    pub(crate) fn add_bytes(&mut self, bytes: u64) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= LISTING_BYTES_MAX {
            return Ok(());
        }
        Err(too_large(format!(
            "names, attributes and checksums of more than {} (files of 8 TiB, holes included)",
            base::size::binary(LISTING_BYTES_MAX)
        )))
    }
}

fn too_large(what: String) -> Error {
    Error::new(ErrorKind::TooLarge, format!("a volume with {what} cannot be copied"))
}
