//! Merges the runs of an index by ratio.
//!
//! A run is merged with all newer ones once they have as many rows as it has; the oldest run already
//! at a quarter. So a row is rewritten about five times in the oldest run, and once more for every
//! fourfold growth of the store.
//!
//! A merge goes in slices, and newer runs may be merged meanwhile. Its run is in no manifest before it
//! is complete, so a restart drops it.

use std::sync::Arc;

use bytes::Bytes;

use super::{Index, Run, RunSummary, RunWriter};
use crate::{
    command::{KeyRange, Revision},
    engine::database::{Changes, TRANSACTION_BYTES},
    fault::Fault,
};

/// The oldest run is rewritten when it has only this many rows for each newer one.
const OLDEST_RATIO: u64 = 4;
/// Runs are rewritten when they have only this many rows for each tombstone that can go.
const TOMBSTONE_RATIO: u64 = 16;

/// An index as its writer has it.
#[derive(Default)]
pub(in crate::engine) struct Runs {
    /// Newest first.
    pub(in crate::engine) runs: Vec<Arc<Run>>,
    /// Oldest first.
    merges: Vec<Merge>,
    /// All runs are to become one, whatever their sizes.
    wants_one: bool,
}

struct Merge {
    /// The numbers of consecutive runs.
    inputs: Vec<u64>,
    /// It was begun for [`Runs::wants_one`].
    is_wanted: bool,
    /// The first key that is not merged yet.
    next: Bytes,
    /// `None` once an input has turned out to be damaged. Then the inputs stay as they are.
    output: Option<RunWriter>,
}

impl Runs {
    pub(in crate::engine) fn new(runs: Vec<Arc<Run>>) -> Self {
        Self { runs, ..Self::default() }
    }

    /// Asks for a merge of all runs, or takes that back.
    pub(in crate::engine) fn want_one(&mut self, is_wanted: bool) {
        self.wants_one = is_wanted && !self.runs.is_empty();
        self.merges.iter_mut().for_each(|merge| merge.is_wanted = false);
    }

    /// Whether that merge is still to end.
    pub(in crate::engine) fn wants_one(&self) -> bool {
        self.wants_one
    }

    /// Whether [`Self::step`] has something to do.
    pub(in crate::engine) fn is_merging(&self) -> bool {
        self.merges.iter().any(|merge| merge.output.is_some())
    }

    /// How many of the newest runs should be merged now, up to `count_max`. Tombstones before
    /// `horizon` are forgotten.
    pub(in crate::engine) fn due(
        &self,
        count_max: usize,
        horizon: Revision,
        page_bytes: usize,
    ) -> Option<usize> {
        if self.wants_one && self.merges.is_empty() && self.runs.len() <= count_max {
            return Some(self.runs.len());
        }
        let is_free = |run: &&Arc<Run>| !self.merges.iter().any(|merge| merge.has(run));
        let free: Vec<_> =
            self.runs.iter().take(count_max).take_while(is_free).map(|run| run.summary).collect();
        due(&free, free.len() == self.runs.len(), horizon, page_bytes as u64)
    }

    /// Begins to merge the newest `count` runs. `new_run` gets the size for a filter.
    pub(in crate::engine) fn begin(
        &mut self,
        count: usize,
        new_run: impl FnOnce(Option<u64>) -> RunWriter,
    ) {
        let inputs = || self.runs[..count].iter().map(|run| run.summary);
        let is_all = count == self.runs.len();
        self.merges.push(Merge {
            inputs: inputs().map(|run| run.number).collect(),
            is_wanted: is_all && self.wants_one,
            next: Bytes::new(),
            output: Some(new_run((!is_all).then(|| inputs().map(|run| run.rows).sum()))),
        });
    }

    /// Takes each merge up to `rows` further. `index` must have their inputs.
    pub(in crate::engine) fn step(
        &mut self,
        index: &Index,
        rows: usize,
        changes: &mut Changes,
    ) -> Result<(), Fault> {
        for nth in (0..self.merges.len()).rev() {
            match self.merges[nth].step(index, rows, changes) {
                Ok(false) => {}
                Ok(true) => {
                    let merge = self.merges.remove(nth);
                    self.finish(merge, changes);
                }
                // It has been reported, and the rest of the store goes on.
                Err(Fault::Damaged(_)) => self.merges[nth].output = None,
                Err(fault) => return Err(fault),
            }
        }
        Ok(())
    }

    fn finish(&mut self, merge: Merge, changes: &mut Changes) {
        let first = self.runs.iter().position(|run| merge.has(run)).expect("inputs stay");
        let output = merge.output.and_then(|output| output.finish(changes));
        self.runs.splice(first..first + merge.inputs.len(), output);
        self.wants_one &= !merge.is_wanted && !self.runs.is_empty();
    }
}

/// See [`Runs::due`]. `has_oldest` says whether the last of `runs` is the oldest of the index.
fn due(runs: &[RunSummary], has_oldest: bool, horizon: Revision, page_bytes: u64) -> Option<usize> {
    let (mut newer_rows, mut expired, mut hiding) = (0, 0, 0);
    let mut count = None;
    for (nth, run) in runs.iter().enumerate() {
        let is_oldest = has_oldest && nth + 1 == runs.len();
        let ratio = if is_oldest { OLDEST_RATIO } else { 1 };
        let is_outgrown = nth > 0 && (newer_rows * ratio >= run.rows || run.bytes <= page_bytes);

        newer_rows += run.rows;
        expired += if run.newest_tombstone < horizon.0 { run.tombstones } else { 0 };
        hiding += run.forgotten;
        let droppable = expired + if is_oldest { hiding } else { 0 };
        if is_outgrown || droppable * TOMBSTONE_RATIO >= newer_rows {
            count = Some(nth + 1);
        }
    }
    count
}

impl Merge {
    fn has(&self, run: &Run) -> bool {
        self.inputs.contains(&run.summary.number)
    }

    /// Returns whether the merge is complete.
    fn step(&mut self, index: &Index, rows: usize, changes: &mut Changes) -> Result<bool, Fault> {
        let first = index.runs().position(|run| self.has(run)).expect("inputs are committed");
        let (inputs, older) = index.runs[first..].split_at(self.inputs.len());
        let (inputs, older) = (Index { runs: inputs.to_vec() }, Index { runs: older.to_vec() });
        let Some(output) = &mut self.output else { return Ok(false) };

        let bytes_max = changes.bytes() + TRANSACTION_BYTES;
        let mut cursor = inputs.cursor(&KeyRange::From(self.next.clone()))?;
        let mut merged = 0;
        while let Some((key, row)) = cursor.row() {
            if merged == rows || changes.bytes() > bytes_max {
                self.next = Bytes::copy_from_slice(key);
                return Ok(false);
            }
            // A forgotten tombstone stays only to hide an older row.
            if !output.is_forgotten(row) || older.get(key, |_| Ok(()))?.is_some() {
                output.push(key, row, changes);
            }
            merged += 1;
            cursor.advance()?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(rows: u64) -> RunSummary {
        RunSummary { rows, bytes: rows * 25, ..RunSummary::default() }
    }

    /// The rows that are rewritten for each update, and the most runs at a time.
    fn cost_of_updates(keys: u64) -> (u64, usize) {
        let (mut runs, mut rewritten, mut runs_max) = (vec![run(keys)], 0, 0);
        for _ in 0..keys / 5_000 {
            runs.insert(0, run(5_000));
            runs_max = runs_max.max(runs.len());
            if let Some(count) = due(&runs, true, Revision(1), 4096) {
                let rows = runs.drain(..count).map(|run| run.rows).sum::<u64>().min(keys);
                runs.insert(0, run(rows));
                rewritten += rows;
            }
        }
        (rewritten / keys, runs_max)
    }

    #[test]
    fn a_thousand_times_the_keys_cost_an_update_less_than_three_times_as_much() {
        assert_eq!(cost_of_updates(200_000), (5, 5));
        let (rows, runs) = cost_of_updates(200_000_000);
        assert!(rows <= 12 && runs <= 16, "{rows} {runs}");
    }

    #[test]
    fn tombstones_cause_a_merge_once_they_are_compacted() {
        let deleted = RunSummary { tombstones: 900, newest_tombstone: 7, ..run(1_000) };
        let runs = [deleted, run(1_000_000)];
        assert_eq!(due(&runs, true, Revision(7), 4096), None);
        assert_eq!(due(&runs, true, Revision(8), 4096), Some(1));

        // Those that hide older rows can go only with the oldest run.
        let hiding = RunSummary { forgotten: 900, ..run(1_000) };
        assert_eq!(due(&[hiding, run(1_000_000)], true, Revision(8), 4096), None);
        assert_eq!(due(&[hiding, run(10_000)], true, Revision(8), 4096), Some(2));
    }
}
