//! One file of the history, for reading.
//!
//! The file is nothing but [blocks](super::block). Its summary in the database leads to them:
//!
//! ```text
//! summary ─▶ lists ─▶ blocks of versions       a list is a block of places
//!         └─────────▶ the last few blocks
//! ```
//!
//! The database also has the file's *marks*: the versions in it that compaction has forgotten.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::Message;

use super::{
    Visitor,
    block::{self, Place, Verified},
};
use crate::{
    command::Revision,
    engine::{
        database::{Changes, Commit},
        directory::{Directory, HISTORY, numbered},
        record::Record,
        steps::step,
    },
    fault::Fault,
    machine::rows::Version,
    varint,
    wal::disk::File,
};

/// What the database has of a file.
#[derive(Clone, Message)]
pub(in crate::engine) struct FileSummary {
    /// What follows was never committed.
    #[prost(uint64, tag = "1")]
    pub(in crate::engine) length: u64,
    #[prost(uint64, tag = "2")]
    pub(in crate::engine) versions: u64,
    /// The sum of its versions' [costs](crate::machine::size::cost).
    #[prost(uint64, tag = "3")]
    pub(in crate::engine) cost: u64,
    /// The same for those that are marked. After a crash some may count twice.
    #[prost(uint64, tag = "4")]
    pub(in crate::engine) dead_cost: u64,
    /// The number of its records of marks.
    #[prost(uint32, tag = "5")]
    pub(in crate::engine) mark_records: u32,
    /// No later revision has a mark.
    #[prost(int64, tag = "6")]
    last_marked: i64,
    #[prost(int64, tag = "7")]
    pub(super) last_main: i64,
    #[prost(uint32, tag = "8")]
    pub(super) last_sub: u32,
    /// The place of the dictionary, or nothing.
    #[prost(bytes = "vec", tag = "9")]
    pub(super) dictionary: Vec<u8>,
    /// The places of the lists.
    #[prost(bytes = "vec", tag = "10")]
    pub(super) lists: Vec<u8>,
    /// The places of the blocks that are in no list.
    #[prost(bytes = "vec", tag = "11")]
    pub(super) tail: Vec<u8>,
    /// The number of its versions that are marked. After a crash some may count twice.
    #[prost(uint64, tag = "12")]
    pub(super) dead_versions: u64,
}

#[derive(Clone)]
pub(in crate::engine) struct HistoryFile {
    pub(in crate::engine) number: u64,
    pub(in crate::engine) summary: FileSummary,
    pub(in crate::engine) file: Arc<dyn File>,
    /// Read when it is first needed.
    dictionary: Arc<OnceLock<Bytes>>,
}

/// Whether a block that is read is likely to be wanted again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caching {
    Keep,
    Bypass,
}

impl HistoryFile {
    pub(super) fn create(directory: &Directory) -> Result<Self, Fault> {
        let number = directory.new_history_number();
        let file = directory.create(&numbered(number, HISTORY))?;
        Ok(Self { number, summary: FileSummary::default(), file, dictionary: Arc::default() })
    }

    pub(in crate::engine) fn load(number: u64, commit: &Commit) -> Result<Arc<Self>, Fault> {
        let decode = |bytes: &[u8]| {
            let summary = FileSummary::decode(bytes).ok()?;
            (summary.lists.len().max(summary.tail.len()) >= Place::BYTES).then_some(summary)
        };
        let summary = commit.record(&summary_record(number), decode)?;
        let file = commit.directory().open_file(&numbered(number, HISTORY))?;
        Ok(Arc::new(Self { number, summary, file, dictionary: Arc::default() }))
    }

    pub(in crate::engine) fn name(&self) -> String {
        numbered(self.number, HISTORY)
    }

    pub(in crate::engine) fn save(&self, changes: &mut Changes) {
        changes.put(summary_record(self.number), &self.summary.encode_to_vec());
    }

    /// Takes the file's records out of the database.
    pub(in crate::engine) fn forget(&self, changes: &mut Changes) {
        changes.remove(summary_record(self.number));
        (0..self.summary.mark_records).for_each(|nth| changes.remove(self.marks_record(nth)));
    }

    pub(in crate::engine) fn first(&self) -> Version {
        let FileSummary { lists, tail, .. } = &self.summary;
        let places = if lists.len() < Place::BYTES { tail } else { lists };
        let first = Place::from(&places[..Place::BYTES], Version::NONE).next();
        first.expect("a file has a block").first
    }

    pub(in crate::engine) fn last(&self) -> Version {
        Version { main: Revision(self.summary.last_main), sub: self.summary.last_sub }
    }

    /// The last block that begins at or before a version.
    pub(super) fn block_of(
        &self,
        directory: &Directory,
        at: Version,
    ) -> Result<Option<(Place, Bytes)>, Fault> {
        let last_before =
            |places: &[u8]| Place::from(places, at).next().filter(|it| it.first <= at);
        let mut place = last_before(&self.summary.tail);
        if place.is_none()
            && let Some(list) = last_before(&self.summary.lists)
        {
            place = last_before(&self.block(directory, list, Caching::Keep)?);
        }
        let Some(place) = place else { return Ok(None) };
        Ok(Some((place, self.block(directory, place, Caching::Keep)?)))
    }

    /// See [`super::History::floor`]. The file must not begin after `at`.
    pub(super) fn floor<T>(
        &self,
        directory: &Directory,
        at: Version,
        read: impl FnOnce(&Record<'_>, &Bytes) -> Option<T>,
    ) -> Result<Option<T>, Fault> {
        let Some((place, block)) = self.block_of(directory, at)? else { return Ok(None) };
        let record = floor_in(&block, at).ok_or_else(|| self.damaged(directory, place))?;
        Ok(read(&record, &block))
    }

    /// Visits the versions from one on, but for the ascending `marks`. Returns false if `visit` has.
    pub(in crate::engine) fn scan(
        &self,
        directory: &Directory,
        from: Version,
        marks: &[Version],
        visit: Visitor<'_>,
    ) -> Result<bool, Fault> {
        let mut marks = &marks[marks.partition_point(|mark| *mark < from)..];
        let mut scan_block = |place: Place| {
            let block = self.block(directory, place, Caching::Bypass)?;
            let (mut rest, mut before) = (&block[..], Revision(0));
            while !rest.is_empty() {
                let next = block::take_version(&mut rest, before);
                let (at, record) = next.ok_or_else(|| self.damaged(directory, place))?;
                before = at.main;
                while marks.first().is_some_and(|mark| *mark < at) {
                    marks = &marks[1..];
                }
                if at >= from && marks.first() != Some(&at) {
                    let record = Record::read(at, record);
                    if !visit(&record.ok_or_else(|| self.damaged(directory, place))?)? {
                        return Ok(false);
                    }
                }
            }
            Ok::<_, Fault>(true)
        };

        let FileSummary { lists, tail, .. } = &self.summary;
        let begins_in_tail = Place::from(tail, from).next().is_some_and(|it| it.first <= from);
        let lists = if begins_in_tail { &[][..] } else { lists };
        for list in Place::from(lists, from) {
            for place in Place::from(&self.block(directory, list, Caching::Bypass)?, from) {
                if !scan_block(place)? {
                    return Ok(false);
                }
            }
        }
        for place in Place::from(tail, from) {
            if !scan_block(place)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The verified contents of a block.
    fn block(&self, directory: &Directory, place: Place, caching: Caching) -> Result<Bytes, Fault> {
        let name = (self.number, place.offset);
        if caching == Caching::Keep
            && let Some(contents) = directory.blocks.0.get(&name)
        {
            return Ok(contents);
        }

        let block = self.read(directory, place)?;
        let dictionary = if block.needs_dictionary() { self.dictionary(directory)? } else { &[] };
        let contents = block.decode(dictionary).ok_or_else(|| self.damaged(directory, place))?;
        if caching == Caching::Keep {
            directory.blocks.0.insert(name, contents.clone());
        }
        Ok(contents)
    }

    fn read(&self, directory: &Directory, place: Place) -> Result<Verified, Fault> {
        step();
        let mut bytes = vec![0; usize::try_from(place.length).expect("32 bits fit")];
        let read = self.file.read_at(place.offset, &mut bytes);
        let length = read.map_err(|error| match error.raw_os_error() {
            // The disk has lost a sector.
            Some(nix::libc::EIO) => self.damaged(directory, place),
            _ => directory.fault("read", &self.name(), error),
        })?;
        bytes.truncate(length);
        let block = Verified::new(self.number, place.offset, bytes.into());
        block.ok_or_else(|| self.damaged(directory, place))
    }

    fn dictionary(&self, directory: &Directory) -> Result<&[u8], Fault> {
        if let Some(dictionary) = self.dictionary.get() {
            return Ok(dictionary);
        }
        let Some(place) = Place::from(&self.summary.dictionary, Version::NONE).next() else {
            return Ok(&[]);
        };
        let contents = self.read(directory, place)?.decode(&[]);
        let contents = contents.ok_or_else(|| self.damaged(directory, place))?;
        Ok(self.dictionary.get_or_init(|| contents))
    }

    /// Reads the dictionary from the disk again, which a scan does only once.
    pub(in crate::engine) fn verify_dictionary(&self, directory: &Directory) -> Result<(), Fault> {
        let place = Place::from(&self.summary.dictionary, Version::NONE).next();
        place.map_or(Ok(()), |place| self.read(directory, place).map(drop))
    }

    fn damaged(&self, directory: &Directory, place: Place) -> Fault {
        directory
            .damaged(&self.name(), format_args!("has a damaged block at byte {}", place.offset))
    }

    /// Marks ascending versions as dead, each with its cost.
    pub(in crate::engine) fn mark(&mut self, marks: &[(Version, u64)], changes: &mut Changes) {
        let mut bytes = Vec::new();
        let mut before = 0;
        let mut cost = 0_u64;
        for (at, of_version) in marks {
            cost = cost.saturating_add(*of_version);
            varint::put(&mut bytes, (at.main.0 - before).cast_unsigned());
            varint::put(&mut bytes, at.sub.into());
            before = at.main.0;
        }
        changes.put(self.marks_record(self.summary.mark_records), &bytes);

        let summary = &mut self.summary;
        summary.mark_records += 1;
        summary.last_marked = summary.last_marked.max(before);
        summary.dead_cost = summary.dead_cost.saturating_add(cost).min(summary.cost);
        // A second mark of a version has no cost.
        summary.dead_versions += marks.iter().filter(|(_, cost)| *cost > 0).count() as u64;
    }

    pub(super) fn has_marks_from(&self, from: Version) -> bool {
        self.summary.mark_records > 0 && from.main.0 <= self.summary.last_marked
    }

    /// The marked versions, ascending. Some may be there twice, or not be in the file.
    pub(in crate::engine) fn marks(&self, commit: &Commit) -> Result<Vec<Version>, Fault> {
        let mut marks = Vec::new();
        for nth in 0..self.summary.mark_records {
            commit.record(&self.marks_record(nth), |mut bytes| {
                let mut main = Revision(0);
                while !bytes.is_empty() {
                    main = Revision(main.0.checked_add_unsigned(varint::take(&mut bytes)?)?);
                    marks.push(Version { main, sub: varint::take(&mut bytes)?.try_into().ok()? });
                }
                Some(())
            })?;
        }
        marks.sort();
        Ok(marks)
    }

    fn marks_record(&self, nth: u32) -> String {
        format!("marks {} {nth}", self.number)
    }
}

fn summary_record(number: u64) -> String {
    format!("file {number}")
}

/// The last version of a block that is not after `at`. `None` if the block is malformed.
fn floor_in(mut rest: &[u8], at: Version) -> Option<Record<'_>> {
    let mut found = block::take_version(&mut rest, Revision(0))?;
    while found.0 < at && !rest.is_empty() {
        match block::take_version(&mut rest, found.0.main)? {
            next if next.0 <= at => found = next,
            _ => break,
        }
    }
    Record::read(found.0, found.1)
}
