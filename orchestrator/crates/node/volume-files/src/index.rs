//! The digests of files that have not changed since they were read.
//!
//! A file is unchanged if it has the same path, inode, size and `ctime`. A pod cannot set `ctime`,
//! but the kernel leaves it as it is in three cases, which [`settle`] rules out before a file is read:
//!
//! | a write that | is ruled out by |
//! |---|---|
//! | falls into the same tick of the clock as the previous one | not trusting a recent `ctime`, as git does |
//! | has set `ctime` and is still copying | a seek, which waits for the inode's lock |
//! | goes through `mmap` to a page that is dirty already | writing the pages back, which protects them again |
//!
//! A file system without writeback never reports the last kind, so nothing on it is trusted.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::{Buf as _, BufMut as _};
use nix::sys::statfs::{self, FsType};

use crate::{Digest, Reserve, Result, Time, codec, content, scan};

/// Several ticks of the slowest kernel clock.
pub(crate) const RECENT: Duration = Duration::from_millis(50);
/// The same for a file system that keeps whole seconds.
const RECENT_IN_SECONDS: Duration = Duration::from_secs(3);
const ZFS_SUPER_MAGIC: FsType = FsType(0x2fc1_2fc1);

/// What changes when a file does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) inode: u64,
    pub(crate) size: u64,
    changed: Time,
}

impl Stamp {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let changed = scan::time(metadata.ctime(), metadata.ctime_nsec());
        Self { inode: metadata.ino(), size: metadata.len(), changed }
    }

    /// Whether the last change was certainly made before `time`.
    pub(crate) fn predates(self, time: Time) -> bool {
        self.changed < time && !self.is_recent(time)
    }

    fn is_recent(self, now: Time) -> bool {
        let nanoseconds =
            |time: Time| i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanoseconds);
        let recent = if self.changed.nanoseconds == 0 { RECENT_IN_SECONDS } else { RECENT };
        nanoseconds(now).abs_diff(nanoseconds(self.changed)) < recent.as_nanos()
    }
}

pub(crate) fn now() -> Time {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Time { seconds: since.as_secs().cast_signed(), nanoseconds: since.subsec_nanos() }
}

/// Whether `file` has this stamp, and every write that a read from now on misses will change it.
pub(crate) fn settle(file: &File, stamp: Stamp) -> Result<bool> {
    if stamp.is_recent(now()) || Stamp::of(&file.metadata()?) != stamp {
        return Ok(false);
    }
    content::next_data(file, 0)?;
    match statfs::fstatfs(file).map_err(std::io::Error::from)?.filesystem_type() {
        statfs::EXT4_SUPER_MAGIC
        | statfs::XFS_SUPER_MAGIC
        | statfs::BTRFS_SUPER_MAGIC
        | statfs::F2FS_SUPER_MAGIC
        | ZFS_SUPER_MAGIC => content::write_back(file)?,
        statfs::TMPFS_MAGIC => return Ok(false),
        // Slower, but it also reaches the pages below an overlay or behind a network.
        _ => file.sync_data()?,
    }
    Ok(true)
}

/// Stamps and digests by path.
#[derive(Debug, Default)]
pub(crate) struct Index(BTreeMap<Vec<u8>, (Stamp, Vec<Digest>)>);

impl Index {
    pub(crate) fn get(&self, path: &[u8], stamp: Stamp) -> Option<&[Digest]> {
        self.0.get(path).filter(|(known, _)| *known == stamp).map(|(_, chunks)| &chunks[..])
    }

    pub(crate) fn insert(&mut self, path: &[u8], stamp: Stamp, chunks: &[Digest]) {
        self.0.insert(path.to_vec(), (stamp, chunks.to_vec()));
    }

    pub(crate) fn remove(&mut self, path: &[u8]) {
        self.0.remove(path);
    }

    /// A failure costs only time.
    pub(crate) fn save(&self, file: &Path, reserve: &Reserve) {
        let bytes = self.encode();
        let room = reserve.without_reclaim().check(bytes.len() as u64, 1);
        if let Err(error) = room.and_then(|()| Ok(base::file::write_unsynced(file, &bytes, 0o600)?))
        {
            logging::info!(%error, "the next copy of a volume will read more files again");
        }
    }

    /// The content of its file, which ends with a checksum.
    fn encode(&self) -> Vec<u8> {
        let mut out = header();
        for (path, (stamp, chunks)) in &self.0 {
            codec::put_bytes(&mut out, path);
            out.put_u64(stamp.inode);
            codec::put_time(&mut out, stamp.changed);
            codec::put_content(&mut out, stamp.size, chunks);
        }
        out.extend(Digest::of(&out).0);
        out
    }

    /// The index in `file`; an empty one if that is missing, damaged or of another boot.
    pub(crate) fn load(file: &Path) -> Self {
        let bytes = std::fs::read(file).unwrap_or_default();
        let checked = bytes.split_last_chunk().filter(|(body, sum)| Digest::of(body).0 == **sum);
        let body = checked.and_then(|(body, _)| body.strip_prefix(&header()[..]));
        body.and_then(|body| Self::decode(body).ok()).unwrap_or_default()
    }

    fn decode(mut input: &[u8]) -> Result<Self> {
        let mut index = Self::default();
        while !input.is_empty() {
            let path = codec::take_bytes(&mut input)?.to_vec();
            let inode = input.try_get_u64()?;
            let changed = codec::take_time(&mut input)?;
            let (size, chunks) = codec::take_content(&mut input)?;
            index.0.insert(path, (Stamp { inode, size, changed }, chunks));
        }
        Ok(index)
    }
}

/// It names the boot, because a power cut can keep a file's `ctime` and lose its content.
fn header() -> Vec<u8> {
    let boot = std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    [&b"volume index 1\n"[..], &boot].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_within_the_clocks_resolution_is_recent() {
        let at =
            |seconds, milliseconds: u32| Time { seconds, nanoseconds: milliseconds * 1_000_000 };
        for (changed, now, expected) in [
            (at(9, 990), at(10, 5), true),
            (at(9, 900), at(10, 5), false),
            (at(9, 0), at(10, 900), true),
            (at(9, 0), at(13, 0), false),
            (at(99, 1), at(10, 0), false),
        ] {
            let stamp = Stamp { inode: 1, size: 0, changed };
            assert_eq!(stamp.is_recent(now), expected, "{changed:?} at {now:?}");
        }
    }
}
