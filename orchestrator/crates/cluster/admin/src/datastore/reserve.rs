//! The reserve on the disk: `reserve/0` to `reserve/63`, files that only hold blocks and an inode.
//!
//! All amounts are counted in such pieces. The files are the only state, so every thread and every
//! later start sees the same reserve.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use base::disk::Disk;

/// Pieces of a whole reserve.
pub const WHOLE: u64 = 64;
/// Pieces that the store works with for a good while.
pub const STEP: u64 = 8;
/// The reserve has 128 MiB, or a sixth of a smaller disk.
const PIECE_BYTES_MAX: u64 = 2 << 20;
const DISK_SHARE: u64 = 6;
/// ext4 counts up to so many bytes as free that not even root can write.
const UNWRITABLE_BYTES_MAX: u64 = 16 << 20;

/// The reserve of a data directory.
#[derive(Debug, Clone)]
pub struct Reserve {
    data_dir: PathBuf,
}

/// What is free on the disk.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    pub piece_bytes: u64,
    /// The free pieces for this process. Root may also use the blocks that are reserved for root.
    pub own: u64,
    /// The free pieces for any user.
    pub anyones: u64,
}

/// Whether a piece exists and is not empty, as a power cut may leave a new one.
fn holds_room(piece: &Path) -> bool {
    piece.metadata().is_ok_and(|metadata| metadata.len() > 0)
}

impl Reserve {
    pub fn of(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned() }
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Measures the free space. A disk that does not report its size counts as having room.
    pub fn room(&self) -> Room {
        let Some(disk) = Disk::of(&self.data_dir).ok().filter(Disk::has_size) else {
            return Room { piece_bytes: PIECE_BYTES_MAX, own: u64::MAX, anyones: 0 };
        };

        let size = disk.size_bytes;
        let anyones = disk.available_bytes;
        let roots = disk.free_bytes.saturating_sub(UNWRITABLE_BYTES_MAX.min(size / 50));
        let own = if host::user::is_ordinary() { anyones } else { roots.max(anyones) };

        let piece_bytes = (size / DISK_SHARE / WHOLE).clamp(1, PIECE_BYTES_MAX);
        let inodes = disk.room_inodes();
        let pieces = |bytes: u64| (bytes / piece_bytes).min(inodes);
        Room { piece_bytes, own: pieces(own), anyones: pieces(anyones) }
    }

    /// The pieces that the reserve has now.
    pub fn held(&self) -> u64 {
        let entries = fs::read_dir(self.data_dir.join("reserve")).into_iter().flatten();
        (entries.flatten().filter(|entry| holds_room(&entry.path())).count() as u64).min(WHOLE)
    }

    /// Whether the disk lacks room for the store beside a whole reserve.
    pub fn is_disk_full(&self) -> bool {
        let room = self.room().own;
        room < WHOLE + STEP && room + self.held() < WHOLE + STEP
    }

    /// Gives the store a step of room if it has almost none. Half of the reserve is never given in
    /// advance, since another writer may take it.
    pub fn relieve(&self) {
        if self.room().own < STEP / 2 {
            self.shrink_to(self.held().saturating_sub(STEP).max(WHOLE / 2));
        }
    }

    pub fn release(&self, pieces: u64) {
        self.shrink_to(self.held().saturating_sub(pieces));
    }

    /// Takes as many missing pieces as leave the store two steps of room. A cluster of `up --rm`
    /// takes none.
    pub fn refill(&self) -> io::Result<()> {
        if host::named::is_temporary(&self.data_dir) {
            return Ok(());
        }
        let room = self.room();
        let missing = (0..WHOLE).map(|nth| self.piece(nth)).filter(|piece| !holds_room(piece));
        for (piece, _) in missing.zip(2 * STEP..room.anyones) {
            fs::create_dir_all(self.data_dir.join("reserve"))?;
            let file = File::create(&piece)?;
            if let Err(errno) = nix::fcntl::posix_fallocate(file, 0, room.piece_bytes.cast_signed())
            {
                fs::remove_file(piece)?;
                return Err(errno.into());
            }
        }
        Ok(())
    }

    fn shrink_to(&self, pieces: u64) {
        for nth in pieces..WHOLE {
            // Most are gone already.
            let _ = fs::remove_file(self.piece(nth));
        }
    }

    fn piece(&self, nth: u64) -> PathBuf {
        self.data_dir.join(format!("reserve/{nth}"))
    }
}

/// The free bytes that other writers must leave, so that the reserve can be whole.
pub fn bytes_wanted(data_dir: &Path) -> u64 {
    let reserve = Reserve::of(data_dir);
    (WHOLE - reserve.held() + 2 * STEP) * reserve.room().piece_bytes
}
