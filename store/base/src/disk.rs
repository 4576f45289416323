//! The size, the free space and the mount flags of a file system.
//!
//! Some network and FUSE file systems report no size, and btrfs reports no inodes. They count as
//! having room. So decide by [`Disk::room_bytes`] and [`Disk::room_inodes`]; the fields hold the
//! figures as they were reported.

use std::io;
use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};

/// One reading of a mounted file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// The capacity, or 0 if the file system reports none.
    pub size_bytes: u64,
    /// The free space, including the part that is reserved for root.
    pub free_bytes: u64,
    /// The free space that every user may take.
    pub available_bytes: u64,
    /// The number of inodes, or 0 if it is not fixed.
    pub inodes: u64,
    pub free_inodes: u64,
    pub is_read_only: bool,
    pub is_noexec: bool,
    pub is_nodev: bool,
}

impl Disk {
    /// Reads the file system that holds `path`.
    #[expect(clippy::disallowed_methods, reason = "this is the shared reader")]
    pub fn of(path: &Path) -> io::Result<Self> {
        let stats = statvfs(path)?;
        let bytes = |blocks| stats.fragment_size().saturating_mul(blocks);
        Ok(Self {
            size_bytes: bytes(stats.blocks()),
            free_bytes: bytes(stats.blocks_free()),
            available_bytes: bytes(stats.blocks_available()),
            inodes: stats.files(),
            free_inodes: stats.files_free(),
            is_read_only: stats.flags().contains(FsFlags::ST_RDONLY),
            is_noexec: stats.flags().contains(FsFlags::ST_NOEXEC),
            is_nodev: stats.flags().contains(FsFlags::ST_NODEV),
        })
    }

    /// Whether the file system reports its size.
    pub fn has_size(&self) -> bool {
        self.size_bytes > 0
    }

    /// How many more bytes every user may write; `u64::MAX` if no size is reported.
    pub fn room_bytes(&self) -> u64 {
        if self.has_size() { self.available_bytes } else { u64::MAX }
    }

    /// How many more files can be made; `u64::MAX` if no inodes are reported.
    pub fn room_inodes(&self) -> u64 {
        if self.inodes > 0 { self.free_inodes } else { u64::MAX }
    }

    /// The share of the size that is not available, rounded up; 0 if no size is reported.
    pub fn used_percent(&self) -> u64 {
        if !self.has_size() {
            return 0;
        }
        let used = u128::from(self.size_bytes.saturating_sub(self.available_bytes));
        let percent = (used * 100).div_ceil(u128::from(self.size_bytes));
        u64::try_from(percent).expect("at most 100")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_a_size_has_room() {
        let disk = Disk::of(Path::new("/proc")).expect("it is mounted");
        assert_eq!([disk.room_bytes(), disk.room_inodes()], [u64::MAX; 2]);
        assert_eq!(disk.used_percent(), 0);
    }

    #[test]
    fn the_reserve_of_root_is_no_room() {
        let full = Disk { size_bytes: 1000, free_bytes: 50, inodes: 10, ..Disk::default() };
        assert_eq!([full.room_bytes(), full.room_inodes()], [0; 2]);
        assert_eq!(full.used_percent(), 100);
        assert_eq!(Disk { available_bytes: 19, ..full }.used_percent(), 99);
    }
}
