//! Appends versions to a file of the history.

use std::sync::Arc;

use super::{
    HistoryFile,
    block::{self, Encoder, Place},
};
use crate::{
    command::Revision,
    engine::{directory::Directory, record::Record, steps::step},
    fault::Fault,
    machine::rows::Version,
};

/// The size of a dictionary, in blocks.
const DICTIONARY_BLOCKS: usize = 8;
/// So much is written at once, and so much before a sync. The log's own sync may wait for that.
const WRITE_BYTES: usize = 256 << 10;
const SYNC_BYTES: u64 = 2 << 20;

pub(in crate::engine) struct Appender {
    directory: Arc<Directory>,
    /// Readers may get it after [`Self::sync`]. Its length includes `unwritten`.
    pub(in crate::engine) file: Arc<HistoryFile>,
    block_bytes: usize,
    /// The contents of the unfinished block, and its first and its last version.
    block: Vec<u8>,
    first: Version,
    last: Version,
    /// The future dictionary; `None` once the file has one.
    sample: Option<Vec<u8>>,
    encoder: Encoder,
    scratch: Vec<u8>,
    unwritten: Vec<u8>,
    synced_length: u64,
}

impl Appender {
    /// Begins a file.
    pub(in crate::engine) fn create(
        directory: &Arc<Directory>,
        block_bytes: usize,
    ) -> Result<Self, Fault> {
        Ok(Self {
            file: Arc::new(HistoryFile::create(directory)?),
            directory: Arc::clone(directory),
            block_bytes,
            block: Vec::new(),
            first: Version::NONE,
            last: Version::NONE,
            // zstd would take a sample that begins with its magic number for a trained dictionary.
            sample: Some(vec![0]),
            encoder: Encoder::default(),
            scratch: Vec::new(),
            unwritten: Vec::new(),
            synced_length: 0,
        })
    }

    pub(in crate::engine) fn push(&mut self, record: &Record<'_>) -> Result<(), Fault> {
        let at = record.meta.at;
        assert!(self.last < at, "the versions of the history ascend");
        // A long value gets a block of its own, so that its short neighbours stay cheap to read.
        if self.block.len() + record.key.len() + record.value.len() > self.block_bytes {
            self.finish_block()?;
        }

        if self.block.is_empty() {
            self.first = at;
        }
        let before = if self.block.is_empty() { Revision(0) } else { self.last.main };
        block::write_version(&mut self.block, before, record, &mut self.scratch);
        self.last = at;

        let summary = &mut Arc::make_mut(&mut self.file).summary;
        summary.versions += 1;
        summary.cost += record.cost();
        (summary.last_main, summary.last_sub) = (at.main.0, at.sub);
        Ok(())
    }

    fn finish_block(&mut self) -> Result<(), Fault> {
        if self.block.is_empty() {
            return Ok(());
        }
        let mut block = std::mem::take(&mut self.block);
        let place = self.append(self.first, &block);
        self.list(place);
        self.take_sample(&block);
        block.clear();
        self.block = block;

        if self.unwritten.len() >= WRITE_BYTES {
            self.write()?;
        }
        if self.file.summary.length - self.synced_length >= SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn append(&mut self, first: Version, contents: &[u8]) -> Place {
        let file = Arc::make_mut(&mut self.file);
        let (offset, before) = (file.summary.length, self.unwritten.len());
        self.encoder.encode(file.number, offset, contents, &mut self.unwritten);
        let length = self.unwritten.len() - before;
        file.summary.length += length as u64;
        Place { first, offset, length: length.try_into().expect("a request is far below 4 GiB") }
    }

    /// Notes the place of a block. A full tail moves from the summary into the file, as a list.
    fn list(&mut self, place: Place) {
        let tail = &mut Arc::make_mut(&mut self.file).summary.tail;
        place.write(tail);
        if tail.len() + Place::BYTES > self.block_bytes {
            let list = std::mem::take(tail);
            let first = Place::from(&list, Version::NONE).next().expect("one was added").first;
            let place = self.append(first, &list);
            place.write(&mut Arc::make_mut(&mut self.file).summary.lists);
        }
    }

    /// Adds a block to the sample, which becomes the dictionary when it is full.
    fn take_sample(&mut self, block: &[u8]) {
        let full = DICTIONARY_BLOCKS * self.block_bytes;
        if let Some(sample) = &mut self.sample {
            sample.extend_from_slice(&block[..block.len().min(full - sample.len())]);
        }
        if let Some(dictionary) = self.sample.take_if(|sample| sample.len() == full) {
            let place = self.append(Version::NONE, &dictionary);
            place.write(&mut Arc::make_mut(&mut self.file).summary.dictionary);
            self.encoder.set_dictionary(&dictionary);
        }
    }

    fn write(&mut self) -> Result<(), Fault> {
        step();
        let offset = self.file.summary.length - self.unwritten.len() as u64;
        let written = self.file.file.write_at(offset, &self.unwritten);
        written.map_err(|error| self.directory.fault("write", &self.file.name(), error))?;
        self.unwritten.clear();
        Ok(())
    }

    /// Makes all versions durable.
    pub(in crate::engine) fn sync(&mut self) -> Result<(), Fault> {
        self.finish_block()?;
        if self.synced_length < self.file.summary.length {
            self.write()?;
            let synced = self.directory.sync(&*self.file.file);
            synced.map_err(|error| self.directory.fault("sync", &self.file.name(), error))?;
            self.synced_length = self.file.summary.length;
        }
        Ok(())
    }
}
