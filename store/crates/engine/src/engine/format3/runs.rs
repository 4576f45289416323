//! The runs of format 3: files of the versions that were not in the database yet.
//!
//! ```text
//! file    = block…
//! block   = header · version… · state record
//! header  = magic u64 · bytes of the versions u64 · versions u32 · bytes of the state record u32
//!           · crc32 of versions and state record u32 · crc32 of the header so far u32
//! version = revision i64 · sub-revision u32 · bytes of the row u32 · row of `hist`
//! ```
//!
//! A *spill* is one or more blocks, of which only the last has a state record. That names the log entry
//! which the spill follows. The newest file may end in a spill that was interrupted, whose entries the
//! log still has. Anywhere else such an end is damage.

use std::sync::Arc;

use super::record;
use crate::{
    command::Revision,
    engine::{
        checkpoint_state::{self, CheckpointState},
        directory::{Directory, numbered},
        history::Visitor,
    },
    fault::Fault,
    machine::rows::Version,
    wal::disk::File,
};

const RUN: &str = ".run";
const MAGIC: &[u8; 8] = b"store.r1";
const HEADER_BYTES: usize = 32;

pub(in crate::engine) fn has_runs(directory: &Directory) -> Result<bool, Fault> {
    Ok(!directory.numbers(RUN)?.is_empty())
}

pub(in crate::engine) fn remove_runs(directory: &Directory) -> Result<(), Fault> {
    directory
        .numbers(RUN)?
        .into_iter()
        .try_for_each(|number| directory.remove(&numbered(number, RUN)))
}

#[derive(Clone)]
struct RunFile {
    name: String,
    file: Arc<dyn File>,
    size: u64,
}

/// A block whose header is whole.
struct Block {
    versions: Vec<u8>,
    state: Vec<u8>,
    is_whole: bool,
    end: u64,
}

/// A complete spill: the blocks of a file from one offset to another.
pub(super) struct Spill {
    run: RunFile,
    start: u64,
    end: u64,
}

/// The spills that the database lacks, oldest first. Takes `state` forward through them.
pub(super) fn read(
    directory: &Directory,
    state: &mut CheckpointState,
) -> Result<Vec<Spill>, Fault> {
    let mut spills = Vec::new();
    let (numbers, in_database) = (directory.numbers(RUN)?, state.applied);
    for number in &numbers {
        let run = RunFile::open(directory, numbered(*number, RUN))?;
        let mut start = 0;
        while let Some((end, record)) = run.spill(directory, start)? {
            let (after, next) = checkpoint_state::decode(&record, state)?;
            if after == state.applied {
                spills.push(Spill { run: run.clone(), start, end });
                state.advance_to(next);
            } else if next.applied > in_database {
                return Err(
                    directory.damaged(&run.name, "does not go on where the data before it end")
                );
            }
            start = end;
        }

        let is_newest = Some(number) == numbers.last();
        if start < run.size && (!is_newest || run.has_spill_after(directory, start)?) {
            return Err(
                directory.damaged(&run.name, format_args!("has a damaged block at byte {start}"))
            );
        }
    }
    Ok(spills)
}

impl RunFile {
    fn open(directory: &Directory, name: String) -> Result<Self, Fault> {
        let file = directory.open_file(&name)?;
        let size = file.size().map_err(|error| directory.fault("read", &name, error))?;
        Ok(Self { name, file, size })
    }

    /// `None` if the file ends sooner.
    fn bytes(
        &self,
        directory: &Directory,
        start: u64,
        length: u64,
    ) -> Result<Option<Vec<u8>>, Fault> {
        if start.checked_add(length).is_none_or(|end| end > self.size) {
            return Ok(None);
        }
        let Ok(length) = usize::try_from(length) else { return Ok(None) };
        let mut bytes = vec![0; length];
        let read = self.file.read_at(start, &mut bytes);
        Ok((read.map_err(|error| directory.fault("read", &self.name, error))? == length)
            .then_some(bytes))
    }

    fn block(&self, directory: &Directory, start: u64) -> Result<Option<Block>, Fault> {
        let Some(header) = self.bytes(directory, start, HEADER_BYTES as u64)? else {
            return Ok(None);
        };
        let word = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("4 bytes"));
        if !header.starts_with(MAGIC) || crc32fast::hash(&header[..28]) != word(28) || word(12) != 0
        {
            return Ok(None);
        }

        let (start, length) =
            (start + HEADER_BYTES as u64, u64::from(word(8)) + u64::from(word(20)));
        let Some(mut versions) = self.bytes(directory, start, length)? else { return Ok(None) };
        let is_whole = crc32fast::hash(&versions) == word(24);
        let state = versions.split_off(usize::try_from(word(8)).expect("32 bits fit"));
        Ok(Some(Block { versions, state, is_whole, end: start + length }))
    }

    /// The end and the state record of the spill at `start`, if it is complete.
    fn spill(
        &self,
        directory: &Directory,
        mut start: u64,
    ) -> Result<Option<(u64, Vec<u8>)>, Fault> {
        while let Some(block) = self.block(directory, start)?.filter(|block| block.is_whole) {
            if !block.state.is_empty() {
                return Ok(Some((block.end, block.state)));
            }
            start = block.end;
        }
        Ok(None)
    }

    /// Whether a whole block follows the incomplete spill at `start`. A spill began only once the one
    /// before was durable, so then that is damaged rather than torn.
    fn has_spill_after(&self, directory: &Directory, mut start: u64) -> Result<bool, Fault> {
        while let Some(block) = self.block(directory, start)? {
            start = block.end;
            if !block.state.is_empty() {
                return Ok(self.block(directory, start)?.is_some_and(|next| next.is_whole));
            }
        }
        Ok(false)
    }
}

impl Spill {
    pub(super) fn each_version(
        &self,
        directory: &Directory,
        visit: Visitor<'_>,
    ) -> Result<(), Fault> {
        let malformed = || directory.damaged(&self.run.name, "has a malformed block");
        let mut start = self.start;
        while start < self.end {
            let block =
                self.run.block(directory, start)?.filter(|it| it.is_whole).ok_or_else(malformed)?;
            let mut rest = &block.versions[..];
            while !rest.is_empty() {
                let (at, row) = take_version(&mut rest).ok_or_else(malformed)?;
                visit(&record::read_hist(at, row)?)?;
            }
            start = block.end;
        }
        Ok(())
    }
}

fn take_version<'a>(rest: &mut &'a [u8]) -> Option<(Version, &'a [u8])> {
    let main = Revision(i64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?));
    let sub = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
    let length = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
    Some((Version { main, sub }, rest.split_off(..usize::try_from(length).ok()?)?))
}
