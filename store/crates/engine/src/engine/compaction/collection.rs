//! Replaces neighbouring files of the history by one that has only their unmarked versions.
//!
//! A file is rewritten once half of it is dead. So a version is copied about once for each that dies,
//! and the history takes at most twice what it retains. Small neighbours come along, which bounds the
//! number of files.

use std::{ops::Range, sync::Arc};

use super::Allowance;
use crate::{
    engine::{
        history::{Appender, FileSummary, HistoryFile},
        writer::Writer,
    },
    fault::Fault,
    machine::rows::Version,
};

pub(super) struct Collection {
    /// The places of its inputs among the writer's sealed files.
    inputs: Range<usize>,
    /// The place of the input that is being read, with its marks once they are loaded.
    reading: usize,
    marks: Option<Vec<Version>>,
    next: Version,
    output: Option<Appender>,
}

impl Collection {
    /// `None` if no file is worth it, or if the disk has no room for the copy. If `is_thorough`, one
    /// mark is enough.
    pub(super) fn begin(writer: &mut Writer, is_thorough: bool) -> Result<Option<Self>, Fault> {
        let files: Vec<_> = writer.files().map(|file| &file.summary).collect();
        let policy = Policy {
            sealed: writer.sealed.len(),
            file_cost: writer.file_cost(),
            gain_min: writer.layout.file_cost_min / 8,
            is_thorough,
        };
        let has_room = |group: &Range<usize>| {
            let bytes: u64 = files[group.clone()].iter().map(|file| surviving_bytes(file)).sum();
            writer.directory().require_room(bytes).is_ok()
        };
        let Some(inputs) = policy.groups(&files).into_iter().find(has_room) else {
            return Ok(None);
        };

        if inputs.end > writer.sealed.len() {
            writer.seal()?;
        }
        let reading = inputs.start;
        Ok(Some(Self { inputs, reading, marks: None, next: Version::NONE, output: None }))
    }

    /// Returns whether it has ended.
    pub(super) fn step(
        &mut self,
        writer: &mut Writer,
        mut allowance: Allowance,
    ) -> Result<bool, Fault> {
        while self.reading < self.inputs.end {
            if !self.copy(writer, &mut allowance)? {
                return Ok(false);
            }
            (self.reading, self.marks) = (self.reading + 1, None);
        }

        let mut output = None;
        if let Some(mut appender) = self.output.take() {
            appender.sync()?;
            output = Some(appender.file);
        }
        writer.sealed.splice(self.inputs.clone(), output);
        Ok(true)
    }

    /// Returns whether the input has been read to its end.
    fn copy(&mut self, writer: &Writer, allowance: &mut Allowance) -> Result<bool, Fault> {
        let input: &Arc<HistoryFile> = &writer.sealed[self.reading];
        let marks = match &self.marks {
            Some(marks) => marks,
            None => self.marks.insert(input.marks(&writer.stored.history.commit)?),
        };

        let mut marks = marks[marks.partition_point(|mark| *mark < self.next)..].iter().peekable();
        input.scan(writer.directory(), self.next, &[], &mut |record| {
            self.next = record.meta.at;
            if !allowance.take(record) {
                return Ok(false);
            }
            while marks.next_if(|mark| **mark < self.next).is_some() {}
            if marks.peek() == Some(&&self.next) {
                return Ok(true);
            }

            let output = match &mut self.output {
                Some(output) => output,
                None => self
                    .output
                    .insert(Appender::create(writer.directory(), writer.layout.block_bytes)?),
            };
            output.push(record).map(|()| true)
        })
    }
}

fn live_cost(file: &FileSummary) -> u64 {
    file.cost.saturating_sub(file.dead_cost)
}

/// An estimate of what a file's unmarked versions take on the disk.
fn surviving_bytes(file: &FileSummary) -> u64 {
    let bytes =
        u128::from(file.length) * u128::from(live_cost(file)) / u128::from(file.cost.max(1));
    bytes.try_into().expect("it is at most the length")
}

/// Chooses the files to rewrite. Pure.
struct Policy {
    /// So many files are sealed; one more may still grow.
    sealed: usize,
    /// The cost of a full file.
    file_cost: u64,
    /// The newest file is sealed only for this much.
    gain_min: u64,
    is_thorough: bool,
}

impl Policy {
    fn is_wasteful(&self, nth: usize, file: &FileSummary) -> bool {
        let is_half_dead = file.dead_cost >= live_cost(file);
        self.is_thorough && file.mark_records > 0
            || is_half_dead && (nth < self.sealed || file.dead_cost >= self.gain_min)
    }

    /// The groups of neighbours that are worth a collection, oldest first.
    fn groups(&self, files: &[&FileSummary]) -> Vec<Range<usize>> {
        let mut groups: Vec<(Range<usize>, u64)> = Vec::new();
        for (nth, file) in files.iter().enumerate() {
            let live = live_cost(file);
            let is_small = nth < self.sealed && live < self.file_cost / 4;
            if !is_small && !self.is_wasteful(nth, file) {
                continue;
            }
            match groups.last_mut() {
                Some((group, cost)) if group.end == nth && *cost + live <= self.file_cost => {
                    (group.end, *cost) = (nth + 1, *cost + live);
                }
                _ => groups.push((nth..nth + 1, live)),
            }
        }

        let is_worth_it = |group: &Range<usize>| {
            group.len() > 1 || self.is_wasteful(group.start, files[group.start])
        };
        groups.into_iter().map(|(group, _)| group).filter(is_worth_it).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The groups among files of these costs and dead costs, of which the last still grows.
    fn groups(files: &[(u64, u64)], is_thorough: bool) -> Vec<(usize, usize)> {
        let summary = |&(cost, dead_cost): &(u64, u64)| {
            let mut file = FileSummary::default();
            (file.cost, file.dead_cost, file.mark_records) =
                (cost, dead_cost, (dead_cost > 0).into());
            file
        };
        let files: Vec<_> = files.iter().map(summary).collect();
        let policy = Policy { sealed: files.len() - 1, file_cost: 100, gain_min: 10, is_thorough };
        let groups = policy.groups(&Vec::from_iter(&files));
        groups.into_iter().map(|group| (group.start, group.end)).collect()
    }

    #[test]
    fn half_dead_files_are_rewritten_with_their_small_neighbours() {
        assert_eq!(groups(&[(100, 49), (10, 0), (100, 0), (8, 8)], false), []);
        assert_eq!(
            groups(&[(100, 49), (10, 0), (100, 50), (100, 0), (20, 20)], false),
            [(1, 3), (4, 5)]
        );
        assert_eq!(groups(&[(100, 50), (100, 50), (100, 50), (1, 0)], false), [(0, 2), (2, 3)]);
        assert_eq!(groups(&[(10, 0), (10, 0), (1, 0)], false), [(0, 2)]);
    }

    #[test]
    fn a_defragmentation_leaves_no_mark() {
        assert_eq!(groups(&[(100, 1), (100, 0), (8, 1)], true), [(0, 1), (2, 3)]);
    }
}
