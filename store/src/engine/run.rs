//! Versions that have left memory and are not yet in the database.
//!
//! A memtable takes four times the memory of the keys and values in it, and the database rewrites a
//! page of 4 KiB for nearly each row of a checkpoint as long as rows are few and keys are many. So
//! between the two there is a *run*: the versions of many memtables, written one after another into
//! a file, with an index in memory that is small. When it is large, one checkpoint writes all of it,
//! and neighbouring keys share the pages that it costs.
//!
//! ```text
//! active ─ frozen ──spill──▶ run (index in memory, rows in a file) ──checkpoint──▶ database
//! ```
//!
//! Each spill is synced, and carries the state after it. So the log is needed for what came after
//! the last spill only, and a start reads the runs that the database lacks instead of applying
//! their entries again: it needs to know nothing of earlier versions, and the index is sorted once.
//! A run may be long therefore, and long runs are what makes checkpoints cheap.
//!
//! - Versions stand by revision, as `hist` rows (see [`block`]), so that a checkpoint copies them
//!   and a watcher that is behind reads them in one go.
//! - `by_key` orders them by key, newest first, as memtables do. A spill merges it with the
//!   memtable's, so however many memtables are in a run, a key is looked for once.
//! - [`Heads`] finds the newest version of a key without a search: each write looks its key up, and
//!   a binary search among so many is a dozen waits for memory.
//!
//! A run never changes: a spill makes another one, which shares file and blocks with the one
//! before, and readers of the old one are unaffected.

mod order;
mod block;

use std::{
    cmp::{Ordering, Reverse},
    sync::Arc,
};

use bytes::Bytes;

use self::{
    block::{SpillBlock, VersionRef, Writer},
    order::Order,
};
use super::{
    base::StoredVersion,
    heads::{Head, Heads},
    memtable::Memtable,
    meta::SpillState,
    record::{self, HistRow},
    spill_state,
};
use crate::{
    command::{KeyRange, KeyValue, Revision},
    fault::Fault,
    limits::RUN_IO_BYTES,
    machine::rows::Version,
    wal::disk::File,
};

/// The limits at which a run is full, and is written into the database.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    pub versions: usize,
    /// The total size of the keys, which are kept in memory.
    pub key_bytes: usize,
    /// The size of the file.
    pub bytes: u64,
}

pub(super) struct Run {
    file: Arc<dyn File>,
    /// The number in the file's name.
    pub(super) number: u64,
    blocks: Vec<Arc<SpillBlock>>,
    by_key: Order,
    /// Shared by successive runs of one file, so it may refer to blocks that this run does not
    /// have.
    heads: Arc<Heads>,
    key_bytes: usize,
    /// Where the next block begins.
    end: u64,
    /// The newest revision of the store when it was spilled.
    pub(super) revision: Revision,
}

/// Looks at a version's record, and says whether to go on.
type RecordVisitor<'a> = &'a mut dyn FnMut(Version, &[u8]) -> Result<bool, Fault>;

/// A run as loaded from its file.
pub(super) struct Loaded {
    pub(super) run: Run,
    /// The state after its last version, with all changes since its first.
    pub(super) spill_state: SpillState,
    /// The log entry that its first spill came after.
    pub(super) after: Option<u64>,
    /// The file ends in a torn write.
    pub(super) is_torn: bool,
}

impl Run {
    /// An empty run.
    pub(super) fn new(file: Arc<dyn File>, number: u64) -> Self {
        Self {
            file,
            number,
            blocks: Vec::new(),
            by_key: Order::default(),
            heads: Arc::new(Heads::for_keys(0)),
            key_bytes: 0,
            end: 0,
            revision: Revision(0),
        }
    }

    /// Loads a run up to its last complete spill; `None` if there is none. `before` is the
    /// preceding state; the result's state is valid only if the run directly follows it.
    pub(super) fn load(
        file: Arc<dyn File>,
        number: u64,
        before: &SpillState,
    ) -> Result<Option<Loaded>, Fault> {
        let size = file.size().map_err(|error| Fault::io("read the size of a run file", error))?;
        let mut run = Self::new(file, number);
        let mut last = None::<SpillState>;
        let mut after = None;
        // Blocks of a spill whose state record has not come yet.
        let mut pending = Vec::new();
        let mut end = 0;

        while let Some(found) = block::read(&*run.file, end, size)? {
            end = found.end;
            if found.block.len() > 0 {
                pending.push(Arc::new(found.block));
            }
            if found.spill_state.is_empty() {
                continue;
            }

            let (follows, mut spill_state) =
                spill_state::decode(&found.spill_state, last.as_ref().unwrap_or(before))?;
            match last.take() {
                None => after = follows,
                Some(last) if last.applied != follows => {
                    return Err(Fault::Damaged("a run file has a gap between its blocks".into()));
                }
                Some(last) => {
                    let later = std::mem::replace(&mut spill_state.touched, last.touched);
                    spill_state.touched.extend(later);
                }
            }

            check_order(&run, &pending, &spill_state)?;
            run.blocks.append(&mut pending);
            if run.blocks.len() > VersionRef::BLOCKS_MAX {
                return Err(Fault::Damaged("a run has too many blocks".into()));
            }
            run.end = end;
            run.revision = spill_state.revision;
            last = Some(spill_state);
        }

        if block::is_followed(&*run.file, run.end, size)? {
            return Err(Fault::Damaged(format!("its checksums do not fit at byte {}", run.end)));
        }
        let Some(spill_state) = last else { return Ok(None) };

        run.key_bytes = run.blocks.iter().map(|block| block.key_bytes()).sum();
        run.by_key = Order::of(run.all(), |version_ref| run.key(version_ref));
        run.make_heads(run.len());
        let is_torn = run.end < size;
        Ok(Some(Loaded { run, spill_state, after, is_torn }))
    }

    /// Truncates the file after the last complete spill, and syncs it.
    pub(super) fn settle(&self) -> Result<(), Fault> {
        let settled = self.file.set_size(self.end).and_then(|()| self.file.sync());
        settled.map_err(|error| Fault::io("sync a run file", error))
    }

    /// The number of versions in the run.
    pub(super) fn len(&self) -> usize {
        self.by_key.version_refs().len()
    }

    /// The number of distinct keys in the run.
    pub(super) fn key_count(&self) -> usize {
        self.heads.len()
    }

    /// Whether the run should be checkpointed before more is added.
    pub(super) fn is_full(&self, limits: RunLimits) -> bool {
        // Half of the addressable blocks: one memtable adds only a few.
        self.percent(limits) >= 100 || self.blocks.len() >= VersionRef::BLOCKS_MAX / 2
    }

    /// How full the run is, by the limit that it is closest to.
    pub(super) fn percent(&self, limits: RunLimits) -> usize {
        let of = |part: usize, whole: usize| part.saturating_mul(100) / whole.max(1);
        let bytes = usize::try_from(self.end.saturating_mul(100) / limits.bytes.max(1));
        of(self.len(), limits.versions)
            .max(of(self.key_bytes, limits.key_bytes))
            .max(bytes.unwrap_or(usize::MAX))
    }

    /// Appends a memtable and its encoded state to the file, syncs it, and returns the grown run.
    pub(super) fn with(
        &self,
        table: &Memtable,
        revision: Revision,
        spill_state: &[u8],
    ) -> Result<Self, Fault> {
        let mut grown = Self {
            file: Arc::clone(&self.file),
            blocks: self.blocks.clone(),
            by_key: Order::default(),
            heads: Arc::clone(&self.heads),
            revision,
            ..*self
        };
        grown.append(table, spill_state)?;
        grown.file.sync().map_err(|error| Fault::io("sync a run file", error))?;

        // Merge the new versions into the index by key.
        let more = grown.blocks[self.blocks.len()..].iter();
        // The newest version of each key that has one in the memtable.
        let mut newest: Vec<VersionRef> = Vec::new();
        grown.by_key = self.by_key.with(
            more.map(|block| block.len()).sum(),
            table.ends().as_ref().map(|(first, last)| (&first[..], &last[..])),
            |take| {
                table.each(&mut |key, at| {
                    let version_ref = grown.find(at).expect("what is in the map is in the log");
                    if newest.last().is_none_or(|last| grown.key(*last) != key) {
                        newest.push(version_ref);
                    }
                    take(key, version_ref);
                });
            },
            |version_ref| self.key(version_ref),
        );
        grown.update_heads(&newest);
        Ok(grown)
    }

    /// Writes the versions of a memtable at the end of the file, in revision order.
    fn append(&mut self, table: &Memtable, spill_state: &[u8]) -> Result<(), Fault> {
        let file = Arc::clone(&self.file);
        let mut writer = Writer::new(&*file, self.end);
        let mut next = table.log.first();
        while let Some(from) = next {
            let batch = table.log.from(from, 1024);
            next = batch.last().map(|last| last.revised.revision.next());
            for (meta, dead, kv) in batch.iter().flat_map(|logged| logged.versions()) {
                if writer.is_full() {
                    self.add(writer.finish(&[])?);
                    writer = Writer::new(&*file, self.end);
                }
                writer.push(&meta, dead, kv)?;
            }
        }

        self.add(writer.finish(spill_state)?);
        Ok(())
    }

    fn add(&mut self, (block, end): (SpillBlock, u64)) {
        self.end = end;
        self.key_bytes += block.key_bytes();

        // A block has no versions if only leases or members have changed.
        if block.len() > 0 {
            self.blocks.push(Arc::new(block));
        }
    }

    /// Notes the newest versions of some keys.
    fn update_heads(&mut self, newest: &[VersionRef]) {
        if !self.heads.have_room_for(newest.len()) {
            return self.make_heads(self.heads.len() + newest.len());
        }
        for version_ref in newest {
            let key = self.key(*version_ref);
            self.heads.put(key, version_ref.0, |other| self.key(VersionRef(other)) == key);
        }
    }

    /// Rebuilds [`Heads`] from all keys, with capacity for `room` keys.
    fn make_heads(&mut self, room: usize) {
        let heads = Heads::for_keys(room);
        let mut last = None;
        for version_ref in self.by_key.version_refs() {
            let key = self.key(*version_ref);
            if last != Some(key) {
                heads.put(key, version_ref.0, |other| self.key(VersionRef(other)) == key);
                last = Some(key);
            }
        }
        self.heads = Arc::new(heads);
    }

    /// All versions, oldest first.
    fn all(&self) -> impl Iterator<Item = VersionRef> {
        let blocks = self.blocks.iter().enumerate();
        blocks.flat_map(|(nth, block)| (0..block.len()).map(move |at| VersionRef::new(nth, at)))
    }

    fn key(&self, version_ref: VersionRef) -> &[u8] {
        self.blocks[version_ref.block()].key(version_ref.nth())
    }

    fn at(&self, version_ref: VersionRef) -> Version {
        self.blocks[version_ref.block()].at(version_ref.nth())
    }

    /// Finds a version's block, and its index there.
    fn find(&self, at: Version) -> Option<VersionRef> {
        let nth = self.blocks.partition_point(|block| block.last() < Some(at));
        let found = self.blocks.get(nth)?.find(at);
        found.map(|found| VersionRef::new(nth, found))
    }

    /// Reads a record into `buffer`, which is emptied before.
    fn read<'a>(
        &self,
        version_ref: VersionRef,
        buffer: &'a mut Vec<u8>,
    ) -> Result<HistRow<'a>, Fault> {
        let block = &self.blocks[version_ref.block()];
        let (start, end) = block.row(version_ref.nth());
        self.fill(start, end, buffer)?;
        record::read_hist(block.at(version_ref.nth()), buffer)
    }

    /// Reads the bytes `start..end` of the file into `buffer`.
    fn fill(&self, start: u64, end: u64, buffer: &mut Vec<u8>) -> Result<(), Fault> {
        let length = usize::try_from(end - start).expect("it was in memory before");
        super::steps::step();
        buffer.resize(length, 0);
        let read = self.file.read_at(start, buffer);
        if read.map_err(|error| Fault::io("read a run file", error))? < length {
            return Err(Fault::Damaged("a file of the running store was cut short".into()));
        }
        Ok(())
    }

    fn found(&self, version_ref: VersionRef) -> Result<StoredVersion, Fault> {
        let mut buffer = Vec::new();
        let row = self.read(version_ref, &mut buffer)?;
        let meta = row.meta;
        let length = row.value.len();
        // The value is the end of the record, so it can stay where it is.
        let record = Bytes::from(buffer);
        Ok(StoredVersion { meta, value: record.slice(record.len() - length..) })
    }

    /// The first place of `by_key` that is not before a version of a key.
    fn seek(&self, key: &[u8], at: Version) -> usize {
        self.by_key.before(key, |version_ref| match self.key(version_ref).cmp(key) {
            Ordering::Equal => Reverse(self.at(version_ref)) < Reverse(at),
            order => order == Ordering::Less,
        })
    }

    /// The newest version of a key at or below a revision.
    pub(super) fn get(&self, key: &[u8], at: Revision) -> Result<Option<StoredVersion>, Fault> {
        // References added after this run cannot be resolved.
        let is_key = |version_ref| {
            let version_ref = VersionRef(version_ref);
            let is_in_run = version_ref.block() < self.blocks.len();
            if is_in_run { Some(self.key(version_ref) == key) } else { None }
        };
        match self.heads.get(key, is_key) {
            Head::None => return Ok(None),
            Head::At(version_ref) if self.at(VersionRef(version_ref)).main <= at => {
                return self.found(VersionRef(version_ref)).map(Some);
            }
            Head::At(_) | Head::Unknown => {}
        }

        // The key's newest version is too new for this read: search for an older one.
        let newest =
            self.by_key.version_refs().get(self.seek(key, Version { main: at, sub: u32::MAX }));
        match newest {
            Some(version_ref) if self.key(*version_ref) == key => {
                self.found(*version_ref).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Looks up a version, if the run has it.
    pub(super) fn version(&self, at: Version) -> Result<Option<StoredVersion>, Fault> {
        self.find(at).map(|version_ref| self.found(version_ref)).transpose()
    }

    /// The bytes counted as dead after the last change of a revision.
    pub(super) fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        let mut dead = None;
        self.versions(at, at, &mut |row| {
            dead = Some(row.dead);
            Ok(true)
        })?;
        Ok(dead)
    }

    /// Visits the versions from one revision to another, both included, in order. Stops and returns
    /// false as soon as `visit` does.
    pub(super) fn versions(
        &self,
        from: Revision,
        upto: Revision,
        visit: &mut dyn FnMut(&HistRow<'_>) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        self.records(from, upto, &mut |at, record| visit(&record::read_hist(at, record)?))
    }

    /// Like [`Self::versions`], with the undecoded records.
    pub(super) fn records(
        &self,
        from: Revision,
        upto: Revision,
        look: RecordVisitor<'_>,
    ) -> Result<bool, Fault> {
        let mut buffer = Vec::new();
        for block in &self.blocks {
            let mut left = block.of(from, upto);
            while let Some(first) = left.next() {
                // Fetch as many consecutive rows as fit into one read.
                let (start, mut end) = block.row(first);
                let mut portion = first..first + 1;
                while !left.is_empty() && block.row(left.start).1 - start <= RUN_IO_BYTES as u64 {
                    end = block.row(left.start).1;
                    portion.end = left.start + 1;
                    left.next();
                }
                self.fill(start, end, &mut buffer)?;

                for nth in portion {
                    let in_buffer = |at: u64| usize::try_from(at - start).expect("as above");
                    let (begin, end) = block.row(nth);
                    if !look(block.at(nth), &buffer[in_buffer(begin)..in_buffer(end)])? {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Visits the newest version of each key, by key.
    pub(super) fn newest(
        &self,
        visit: &mut dyn FnMut(&HistRow<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut buffer = Vec::new();
        let mut last: Option<&[u8]> = None;
        for version_ref in self.by_key.version_refs() {
            let key = self.key(*version_ref);
            if last != Some(key) {
                visit(&self.read(*version_ref, &mut buffer)?)?;
                last = Some(key);
            }
        }
        Ok(())
    }

    /// Counts the run's distinct keys in a range, up to `max`.
    pub(super) fn keys_in(&self, range: &KeyRange, max: u64) -> u64 {
        let mut cursor = self.cursor(range, self.revision);
        let mut keys = 0;
        while keys < max && cursor.key().is_some() {
            cursor.advance();
            keys += 1;
        }
        keys
    }

    /// Walks the keys of a range that have a version at or below a revision.
    pub(super) fn cursor(&self, range: &KeyRange, at: Revision) -> Cursor<'_> {
        let next = self.seek(range.start(), Version { main: at, sub: u32::MAX });
        let mut cursor = Cursor { run: self, range: range.clone(), at, next };
        cursor.settle();
        cursor
    }
}

/// Checks that a spill's versions follow those of the run, and are not newer than its state record.
fn check_order(
    run: &Run,
    blocks: &[Arc<SpillBlock>],
    spill_state: &SpillState,
) -> Result<(), Fault> {
    let mut last = Version { main: run.revision, sub: u32::MAX };
    for block in blocks {
        if block.at(0) <= last {
            return Err(Fault::Damaged("the revisions in a run file are out of order".into()));
        }
        last = block.last().expect("it has one");
    }
    if last.main > spill_state.revision {
        return Err(Fault::Damaged("a run file has revisions newer than its metadata".into()));
    }
    Ok(())
}

/// A cursor over the newest version of each key, at or below a revision.
pub(super) struct Cursor<'a> {
    run: &'a Run,
    range: KeyRange,
    at: Revision,
    /// The position in `by_key`; its length once the cursor has ended.
    next: usize,
}

impl<'a> Cursor<'a> {
    /// Steps taken one by one before searching instead; see the memtable's.
    const STEPS_MAX: usize = 4;

    fn version_ref(&self) -> Option<VersionRef> {
        self.run.by_key.version_refs().get(self.next).copied()
    }

    pub(super) fn key(&self) -> Option<&'a [u8]> {
        self.version_ref().map(|version_ref| self.run.key(version_ref))
    }

    /// Reads the current row into `buffer`.
    pub(super) fn read<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<HistRow<'b>, Fault> {
        self.run.read(self.version_ref().expect("asked for only where there is a key"), buffer)
    }

    /// Moves to the next key.
    pub(super) fn advance(&mut self) {
        let Some(key) = self.key() else { return };
        for _ in 0..Self::STEPS_MAX {
            self.next += 1;
            if self.key() != Some(key) {
                return self.settle();
            }
        }

        self.next = self.run.seek(key, Version::NONE);
        self.settle();
    }

    /// Skips versions newer than the cursor's revision, and ends the cursor when it leaves its
    /// range.
    fn settle(&mut self) {
        let mut steps = 0;
        while let Some(version_ref) = self.version_ref() {
            let key = self.run.key(version_ref);
            if !self.range.contains(key) {
                self.next = self.run.len();
            } else if self.run.at(version_ref).main <= self.at {
                return;
            } else if steps < Self::STEPS_MAX {
                steps += 1;
                self.next += 1;
            } else {
                steps = 0;
                self.next = self.run.seek(key, Version { main: self.at, sub: u32::MAX });
            }
        }
    }
}

#[cfg(test)]
mod tests;
