//! The bytes and inodes that directories take, as `du` counts them.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The disk space and the inodes that some directories take.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskUsage {
    pub bytes: i64,
    pub inodes: i64,
}

/// The device number of the file system that holds `path`.
pub fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|found| found.dev())
}

/// Adds up everything below these directories. A hard-linked file counts once.
pub fn usage(paths: &[PathBuf]) -> DiskUsage {
    let mut seen = BTreeSet::new();
    let mut sum = DiskUsage::default();
    let mut left = paths.to_vec();
    while let Some(directory) = left.pop() {
        // Files come and go while their program runs.
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            if found.nlink() < 2 || found.is_dir() || seen.insert((found.dev(), found.ino())) {
                sum.bytes += found.blocks().cast_signed() * 512;
                sum.inodes += 1;
            }
            if found.is_dir() {
                left.push(entry.path());
            }
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_several_names_count_once_and_holes_do_not() {
        let bytes = |paths: &[PathBuf]| usage(paths).bytes;
        let dir = tempfile::tempdir().expect("a directory");
        let inner = dir.path().join("inner");
        std::fs::create_dir(&inner).expect("is made");
        let before = bytes(&[dir.path().to_owned()]);
        std::fs::write(inner.join("file"), vec![1; 100_000]).expect("is written");
        let once = bytes(&[dir.path().to_owned()]) - before;
        assert!((100_000..200_000).contains(&once), "{once}");
        std::fs::hard_link(inner.join("file"), dir.path().join("link")).expect("is linked");
        let hole = std::fs::File::create(dir.path().join("hole")).expect("is made");
        hole.set_len(1 << 30).expect("is set");
        assert_eq!(bytes(&[dir.path().to_owned()]) - before, once);
        assert_eq!(usage(&[dir.path().to_owned()]).inodes, 3);
        assert_eq!(bytes(&[dir.path().join("none")]), 0);
    }
}
