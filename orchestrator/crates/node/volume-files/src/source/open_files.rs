//! The files that frozen processes have open or mapped. Writes through `mmap` and AIO cause no
//! fanotify event until the file is closed.

use std::collections::BTreeSet;
use std::fs;

use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::io::Errno;

/// Their inode numbers, on whichever file system. `None` if a process cannot be inspected, or if
/// there are more than `descriptors_max` descriptors.
pub(super) fn inode_numbers(pids: &[i32], mut descriptors_max: usize) -> Option<BTreeSet<u64>> {
    let mut numbers = BTreeSet::new();
    for pid in pids {
        // A process whose first thread has ended shows neither mappings nor descriptors.
        let maps = fs::read(format!("/proc/{pid}/maps")).ok().filter(|maps| !maps.is_empty())?;
        for line in String::from_utf8_lossy(&maps).lines() {
            let mut fields = line.split(' ');
            let is_shared = fields.nth(1)?.ends_with('s');
            if is_shared {
                numbers.insert(fields.nth(2)?.parse().ok()?);
            }
        }

        for descriptor in fs::read_dir(format!("/proc/{pid}/fd")).ok()? {
            descriptors_max = descriptors_max.checked_sub(1)?;
            // The flag keeps it from asking an NFS or FUSE server, which may be frozen too.
            let flags = AtFlags::STATX_DONT_SYNC;
            match rustix::fs::statx(CWD, descriptor.ok()?.path(), flags, StatxFlags::INO) {
                Ok(found) => drop(numbers.insert(found.stx_ino)),
                Err(Errno::NOENT) => {}
                Err(_) => return None,
            }
        }
    }
    Some(numbers)
}
