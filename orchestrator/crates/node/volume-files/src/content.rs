//! Reads, hashes, writes and copies the bytes of files, around their holes.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::fs::FileExt as _;

use nix::libc;
use rustix::fs::{FallocateFlags, Mode, OFlags, SeekFrom};
use rustix::io::Errno;

use crate::listing::chunk_length;
use crate::{CHUNK_BYTES, Cancel, Digest, Result};

const BLOCK_BYTES: usize = 4096;

/// The first byte from `offset` on that is not in a hole; `u64::MAX` if there is none.
pub(crate) fn next_data(file: &File, offset: u64) -> Result<u64> {
    seek(file, SeekFrom::Data(offset))
}

pub(crate) fn next_hole(file: &File, offset: u64) -> Result<u64> {
    seek(file, SeekFrom::Hole(offset))
}

fn seek(file: &File, to: SeekFrom) -> Result<u64> {
    match rustix::fs::seek(file, to) {
        Err(Errno::NXIO) => Ok(u64::MAX),
        found => Ok(found?),
    }
}

/// Up to `length` bytes. Those beyond the end of a file that has shrunk are zeros.
pub(crate) fn read(file: &File, offset: u64, length: usize) -> Result<Vec<u8>> {
    let mut data = vec![0; length];
    read_into(file, offset, &mut data)?;
    Ok(data)
}

fn read_into(file: &File, offset: u64, data: &mut [u8]) -> Result<()> {
    let mut filled = 0;
    while filled < data.len() {
        match file.read_at(&mut data[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(length) => filled += length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
    data[filled..].fill(0);
    Ok(())
}

/// Shows `visit` each chunk of a range of bytes, or `None` for a whole chunk in a hole.
pub(crate) fn for_each_chunk(
    file: &File,
    range: Range<u64>,
    cancel: &Cancel,
    visit: &mut dyn FnMut(Option<&mut [u8]>),
) -> Result<()> {
    let mut buffer = vec![0; chunk_length(range.end, range.start)];
    let mut data_at = 0;
    for offset in range.clone().step_by(CHUNK_BYTES) {
        cancel.check()?;
        let length = chunk_length(range.end, offset);
        if length == CHUNK_BYTES && data_at <= offset {
            data_at = next_data(file, offset)?;
        }
        if length == CHUNK_BYTES && data_at >= offset + CHUNK_BYTES as u64 {
            visit(None);
        } else {
            read_into(file, offset, &mut buffer[..length])?;
            visit(Some(&mut buffer[..length]));
        }
    }
    Ok(())
}

/// The digests of the `size` bytes from `start` on.
pub(crate) fn hash(file: &File, start: u64, size: u64, cancel: &Cancel) -> Result<Vec<Digest>> {
    let mut digests = Vec::new();
    for_each_chunk(file, start..start + size, cancel, &mut |data| {
        digests.push(data.map_or_else(Digest::zeros, |data| Digest::of(data)));
    })?;
    Ok(digests)
}

/// Writes `data`, with holes for its blocks of zeros.
pub(crate) fn write_sparse(file: &File, mut offset: u64, mut data: &[u8]) -> Result<()> {
    let is_zeros = |block: &[u8]| *block == [0; BLOCK_BYTES][..block.len()];
    while let Some(is_hole) = data.chunks(BLOCK_BYTES).next().map(is_zeros) {
        let alike = data.chunks(BLOCK_BYTES).take_while(|block| is_zeros(block) == is_hole);
        let (run, rest) = data.split_at(alike.map(<[u8]>::len).sum());
        if is_hole {
            punch(file, offset, run.len())?;
        } else {
            file.write_all_at(run, offset)?;
        }
        (offset, data) = (offset + run.len() as u64, rest);
    }
    Ok(())
}

/// Makes a range of at most a chunk read as zeros.
pub(crate) fn punch(file: &File, offset: u64, length: usize) -> Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match rustix::fs::fallocate(file, flags, offset, length as u64) {
        Err(Errno::OPNOTSUPP) => Ok(file.write_all_at(&vec![0; length], offset)?),
        punched => Ok(punched?),
    }
}

/// Copies a range within the kernel. That makes a reflink where the file system can.
pub(crate) fn copy_range(
    (mut from, from_offset): (&File, u64),
    (mut to, to_offset): (&File, u64),
    length: u64,
) -> Result<()> {
    from.seek(io::SeekFrom::Start(from_offset))?;
    to.seek(io::SeekFrom::Start(to_offset))?;
    io::copy(&mut from.take(length), &mut to)?;
    Ok(())
}

/// Shares the blocks of a range between two files, and returns whether the file system could.
#[expect(unsafe_code, reason = "rustix can only clone whole files")]
pub(crate) fn reflink_range(
    (from, src_offset): (&File, u64),
    (to, dest_offset): (&File, u64),
    src_length: u64,
) -> bool {
    let src_fd = from.as_raw_fd().into();
    let range = libc::file_clone_range { src_fd, src_offset, src_length, dest_offset };
    // SAFETY: the kernel only reads `range`, and both descriptors are open.
    unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONERANGE, &raw const range) == 0 }
}

/// A file without a name, which nothing outlasts, not even after a crash.
pub(crate) fn unnamed(directory: impl AsFd) -> Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, ".", flags, Mode::RUSR | Mode::WUSR)?.into())
}

pub(crate) fn has_reflinks(directory: impl AsFd) -> bool {
    let files = unnamed(&directory).ok().zip(unnamed(&directory).ok());
    files.is_some_and(|(to, from)| rustix::fs::ioctl_ficlone(to, from).is_ok())
}

/// Writes the dirty pages of a file, and waits for them. Unlike `fsync`, it costs nothing if there
/// are none.
pub(crate) fn write_back(file: &File) -> Result<()> {
    let wait = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    sync_file_range(file, libc::SYNC_FILE_RANGE_WRITE | wait)
}

/// Begins to write them, so that they do not pile up before other programs' `fsync`.
pub(crate) fn start_write_back(file: &File) -> Result<()> {
    sync_file_range(file, libc::SYNC_FILE_RANGE_WRITE)
}

#[expect(unsafe_code, reason = "neither nix nor rustix has this call")]
fn sync_file_range(file: &File, flags: u32) -> Result<()> {
    // SAFETY: it takes only numbers, and the descriptor is open.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error().into()) }
}
