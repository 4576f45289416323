//! Follows the files that the shim writes for one run of a container.
//!
//! The shim renames `0.log` to `0.log.1` and so on, and a new file may get the inode of a removed
//! one, so a file is known by the time of its first record. Its *base* is the position of its first
//! byte: the base of the file before it plus that one's length. A checkpoint has the bases on disk
//! before a reader sees a line of a new file, which keeps all positions through a kill.
//!
//! If the shim has removed files that were never seen, the positions leave a gap of at least one
//! file, and readers are told that they have skipped it.
//!
//! A line's level may depend on the lines before it, while readers start anywhere. So levels are
//! found here, where each line passes once and in order, and kept in memory until it is archived.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::archive::Level;
use crate::archive::block::{BLOCK_BYTES, Block, Span};
use crate::archive::log_folder::LogFolder;
use crate::archive::records::{self, GROUP_BYTES_MAX, TIME_BYTES};
use crate::archive::segment::replace_file;
use crate::archive::stream::{Source, StreamId};
use crate::archive::trace::Entries;

pub(crate) const EXTENSION: &str = "tail";
/// The shim's default rotation: the size of a file, and the number of old ones.
const FILE_BYTES: u64 = 10 << 20;
const OLD_FILES: u16 = 4;

/// What is remembered of a run while the shim's files exist.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Checkpoint {
    /// The stream's id. `None` until the container writes.
    pub(crate) stream: Option<StreamId>,
    pub(crate) source: Source,
    /// The newest file.
    pub(crate) path: PathBuf,
    pub(crate) ended: bool,
    /// The position up to which the lines have gone into segments.
    pub(crate) archived: u64,
    /// The first time and the base of each file that is still needed, the oldest first.
    bases: Vec<(i64, u64)>,
}

/// The part of a stream that is only in the shim's files.
#[derive(Debug, Clone, Default)]
pub(crate) struct Live {
    pub(crate) blocks: Vec<LiveBlock>,
    /// The open files, the oldest first.
    files: Vec<LiveFile>,
}

#[derive(Debug, Clone)]
pub(crate) struct LiveBlock {
    pub(crate) span: Span,
    /// The level of each line.
    levels: Arc<[Option<Level>]>,
}

#[derive(Debug, Clone)]
struct LiveFile {
    file: Arc<File>,
    first_time: i64,
    base: u64,
    bytes: u64,
    /// Whether the shim has removed the file, so that only this descriptor keeps it.
    is_removed: bool,
}

/// Follows the files of one run of a container.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    pub(crate) state: Checkpoint,
    pub(crate) live: Live,
    /// The position after the last whole line.
    pub(crate) end: u64,
    /// This kubelet has seen the pod in the API, so it belongs to the present namespace of its name.
    pub(crate) is_listed: bool,
    /// The checkpoint as it is on the disk.
    saved: Checkpoint,
    /// Finds the levels of new lines. It has seen the lines before `end`.
    entries: Entries,
}

impl Tail {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { state: Checkpoint { path, ..Checkpoint::default() }, ..Self::default() }
    }

    /// Reads a checkpoint.
    pub(crate) fn load(checkpoint: &Path) -> io::Result<Self> {
        let state: Checkpoint = serde_json::from_slice(&fs::read(checkpoint)?)?;
        Ok(Self { saved: state.clone(), state, ..Self::default() })
    }

    /// Writes the checkpoint, if it has changed.
    pub(crate) fn save(&mut self, dir: &Path) -> io::Result<()> {
        if self.state != self.saved
            && let Some(path) = self.checkpoint(dir)
        {
            replace_file(&path, &[&serde_json::to_vec(&self.state)?])?;
            self.saved = self.state.clone();
        }
        Ok(())
    }

    /// Removes the shim's files, and only then the checkpoint: without it they would look new.
    pub(crate) fn remove(&self, dir: &Path) {
        if let Ok(folder) = LogFolder::of(&self.state.path) {
            let files = Vec::from_iter(names(&self.state.path));
            files.iter().rev().for_each(|file| folder.remove(file));
        }
        if let Some(checkpoint) = self.checkpoint(dir) {
            let _ = fs::remove_file(checkpoint);
        }
    }

    fn checkpoint(&self, dir: &Path) -> Option<PathBuf> {
        Some(dir.join(format!("{}.{EXTENSION}", self.state.stream?)))
    }

    pub(crate) fn has_files(&self) -> bool {
        names(&self.state.path).any(|name| name.exists())
    }

    /// Finds new files, and gives them their bases.
    pub(crate) fn find_files(&mut self) -> io::Result<()> {
        let folder = LogFolder::of(&self.state.path)?;
        let mut found: Vec<LiveFile> = Vec::new();
        // In the direction of a rotation's renames, which may show a file twice but hides none. A
        // file's length is read after its successor was seen, so it is final.
        for name in names(&self.state.path) {
            let Some(file) = folder.open(&name)? else { continue };
            let Some(file) = LiveFile::of(Arc::new(file), 0)? else { continue };
            let is_oldest =
                self.state.bases.first().is_some_and(|(time, _)| *time == file.first_time);
            found.retain(|other| other.first_time != file.first_time);
            found.push(file);
            if is_oldest {
                break;
            }
        }

        // Files that have lost their name can still be read through their descriptors.
        let mut files = Vec::new();
        for held in &self.live.files {
            if found.iter().all(|file| file.first_time != held.first_time) {
                // Somebody may have emptied it.
                let now = LiveFile::of(Arc::clone(&held.file), held.base)?;
                files.extend(now.filter(|now| now.first_time == held.first_time));
            }
        }

        // A new file begins where its predecessor ends, or after a gap if that one is gone.
        let mut next = self.state.bases.last().map_or(0, |(_, base)| {
            // A file that was lost was about as long as its successors.
            let lengths = self.live.files.iter().chain(&files).chain(&found).map(|file| file.bytes);
            base + lengths.fold(FILE_BYTES, u64::max) + FILE_BYTES
        });
        for mut file in found.into_iter().rev() {
            let known = self.state.bases.iter().find(|(time, _)| *time == file.first_time);
            file.base = known.map_or(next, |(_, base)| *base);
            next = file.end();
            files.push(file);
        }

        if let (None, Some(first)) = (self.state.stream, files.first()) {
            self.state.stream = Some(StreamId::new(&self.state.source, first.first_time));
        }
        self.set_files(files);
        Ok(())
    }

    /// Replaces the files, and drops the live blocks that are archived or have lost their file.
    fn set_files(&mut self, files: Vec<LiveFile>) {
        if !files.is_empty() {
            self.state.bases = files.iter().map(|file| (file.first_time, file.base)).collect();
        }
        self.live.files = files;

        let start = self.live.files.first().map_or(u64::MAX, |file| file.base);
        self.live.blocks.retain(|block| block.span.end > start.max(self.state.archived));
        if let Some(first) = self.live.blocks.first_mut() {
            first.span.start = first.span.start.max(start);
        }
    }

    /// Cuts what the files have gained into blocks.
    pub(crate) fn index(&mut self) -> io::Result<()> {
        self.end = self.end.max(self.state.archived);
        while let Some(file) = self.live.files.iter().find(|file| file.end() > self.end) {
            let start = self.end.max(file.base);
            let mut block = self.next_block(start)?;
            if block.end == start {
                break;
            }
            block.find_levels(0, &mut self.entries);
            self.live.push(block.span(start), &block);
            self.end = block.end;
        }
        Ok(())
    }

    /// The whole groups from `start` on, up to about a block's size.
    fn next_block(&self, start: u64) -> io::Result<Block> {
        let end = self.live.files.last().map_or(0, LiveFile::end);
        let mut wanted = BLOCK_BYTES;
        loop {
            let bytes = self.live.read(start, wanted)?;
            let is_short = bytes.len() < wanted;
            let is_before_gap = start + (bytes.len() as u64) < end;
            let is_final = is_short && (self.state.ended || is_before_gap);
            let block = records::parse(&bytes, start, is_final);
            if block.end > start || is_short {
                return Ok(block);
            }

            if wanted > GROUP_BYTES_MAX {
                // No shim wrote this: a power cut leaves zeros.
                return Ok(records::parse(&bytes, start, true));
            }
            wanted = 2 * GROUP_BYTES_MAX;
        }
    }

    /// Whether there are lines in a file that the shim no longer writes.
    pub(crate) fn has_closed_lines(&self) -> bool {
        let newest = self.live.files.last().map_or(0, |file| file.base);
        self.live.blocks.first().is_some_and(|block| self.state.ended || block.span.start < newest)
    }

    /// Lets go of the files that are archived, or that the shim has removed. The newest one tells
    /// where the next begins.
    pub(crate) fn close_files(&mut self) {
        let mut files = std::mem::take(&mut self.live.files);
        let newest = files.last().map(|file| file.base);
        files.retain(|file| {
            let is_needed = file.end() > self.state.archived || Some(file.base) == newest;
            is_needed && !file.is_removed
        });
        self.set_files(files);
    }
}

impl Live {
    /// Reads the lines of one block from `start` on, which must be where a group begins.
    pub(crate) fn block(&self, index: usize, start: u64) -> io::Result<Block> {
        let LiveBlock { span, levels } = &self.blocks[index];
        let bytes =
            self.read(start, usize::try_from(span.end - start).map_err(io::Error::other)?)?;
        let mut block = records::parse(&bytes, start, true);
        // The first lines of the block may be left out, so pair lines and levels from the end.
        for (head, level) in block.heads.iter_mut().rev().zip(levels.iter().rev()) {
            head.level = *level;
        }
        Ok(block)
    }

    /// Adds new lines, to the last block if that has room.
    fn push(&mut self, mut span: Span, lines: &Block) {
        let has_room = |last: &mut LiveBlock| {
            last.span.end == span.start && span.end - last.span.start <= BLOCK_BYTES as u64
        };
        let mut levels = Vec::new();
        if let Some(last) = self.blocks.pop_if(has_room) {
            span.start = last.span.start;
            span.oldest = span.oldest.min(last.span.oldest);
            span.newest = span.newest.max(last.span.newest);
            levels.extend_from_slice(&last.levels);
        }
        levels.extend(lines.heads.iter().map(|head| head.level));
        self.blocks.push(LiveBlock { span, levels: levels.into() });
    }

    /// Up to `wanted` bytes from `start` on, as far as there is no gap.
    fn read(&self, start: u64, wanted: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for file in &self.files {
            let filled = bytes.len();
            let at = start + bytes.len() as u64;
            if (file.base..file.end()).contains(&at) {
                let left = usize::try_from(file.end() - at).unwrap_or(usize::MAX);
                bytes.extend_from_slice(&vec![0; left.min(wanted - filled)]);
                file.file.read_exact_at(&mut bytes[filled..], at - file.base)?;
            }
        }
        Ok(bytes)
    }
}

impl LiveFile {
    /// Reads a file's first time and its length. `None` if it has no record yet.
    fn of(file: Arc<File>, base: u64) -> io::Result<Option<Self>> {
        let metadata = file.metadata()?;
        let mut first = [0; TIME_BYTES];
        if metadata.len() < TIME_BYTES as u64 {
            return Ok(None);
        }
        file.read_exact_at(&mut first, 0)?;
        let first_time =
            records::first_time(&first).unwrap_or_else(|| crc32fast::hash(&first).into());
        let bytes = metadata.len();
        let is_removed = metadata.nlink() == 0;
        Ok(Some(Self { file, first_time, base, bytes, is_removed }))
    }

    fn end(&self) -> u64 {
        self.base + self.bytes
    }
}

/// The names of a log's files, the newest first. Each container may have its own number of them.
fn names(path: &Path) -> impl Iterator<Item = PathBuf> {
    let name = move |age: u16| path.with_added_extension(age.to_string());
    // During a rotation one name is missing.
    let goes_on =
        move |age: &u16| *age <= OLD_FILES || name(*age).exists() || name(age + 1).exists();
    let old = (1..u16::MAX).take_while(goes_on).map(name);
    std::iter::once(path.to_owned()).chain(old)
}
