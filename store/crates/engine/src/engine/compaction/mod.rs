//! Physical compaction: takes forgotten versions off the disk.
//!
//! The command only notes a revision. Then the [`sweep`] marks the versions that are forgotten, and
//! [`collection`] rewrites the files of which they are half. So the cost is that of the history since the
//! last compaction, and not that of the store. Tombstones leave the key index when its runs are merged.

mod collection;
mod sweep;

use self::{collection::Collection, sweep::Sweep};
use super::{record::Record, writer::Writer};
use crate::{command::Revision, fault::Fault};

/// What a step may still read, in bytes.
pub(super) struct Allowance(pub(super) u64);

impl Allowance {
    /// Every version takes some time, however short it is.
    pub(super) const VERSION_BYTES_MIN: u64 = 512;

    /// Pays for a version; false if nothing was left.
    fn take(&mut self, record: &Record<'_>) -> bool {
        let had_some = self.0 > 0;
        self.0 = self.0.saturating_sub(record.cost().max(Self::VERSION_BYTES_MIN));
        had_some
    }
}

enum Job {
    /// Nothing is to do until the next compaction.
    None,
    /// Looks for the next job.
    Plan,
    Sweep(Sweep),
    Collect(Box<Collection>),
    /// A file is damaged, so nothing more is removed.
    Stuck,
}

pub(super) struct Compaction {
    job: Job,
    /// How many marks are gathered before they are written.
    marks_max: usize,
    /// The newest compaction whose work is done.
    pub(super) finished: Revision,
    /// Until this compaction is done, every file with a mark is rewritten.
    thorough_upto: Option<Revision>,
}

impl Compaction {
    pub(super) fn new(writer: &Writer, marks_max: usize) -> Self {
        Self { job: Job::Plan, marks_max, finished: writer.swept, thorough_upto: None }
    }

    /// Asks that no version which is forgotten by now stays on the disk.
    pub(super) fn be_thorough(&mut self, writer: &Writer) {
        self.thorough_upto = Some(writer.state.compacted);
        if matches!(self.job, Job::None) {
            self.job = Job::Plan;
        }
    }

    pub(super) fn is_thorough(&self) -> bool {
        self.thorough_upto.is_some()
    }

    pub(super) fn has_work(&self, writer: &Writer) -> bool {
        match self.job {
            Job::None => writer.swept < writer.state.compacted,
            Job::Stuck => false,
            _ => true,
        }
    }

    /// Does some of the work, and returns how many versions it has marked. The writer must have
    /// committed everything.
    pub(super) fn step(&mut self, writer: &mut Writer, allowance: Allowance) -> Result<u64, Fault> {
        if matches!(self.job, Job::None | Job::Plan) {
            self.job = self.plan(writer)?;
        }
        let stepped = match &mut self.job {
            Job::Sweep(sweep) => sweep.step(writer, allowance, self.marks_max),
            Job::Collect(collection) => collection.step(writer, allowance).map(|done| (0, done)),
            _ => return Ok(0),
        };

        match stepped {
            Ok((marked, is_done)) => {
                if is_done {
                    self.job = Job::Plan;
                }
                Ok(marked)
            }
            // It has been reported, and the rest of the store goes on.
            Err(Fault::Damaged(_)) => {
                self.job = Job::Stuck;
                Ok(0)
            }
            Err(fault) => Err(fault),
        }
    }

    fn plan(&mut self, writer: &mut Writer) -> Result<Job, Fault> {
        if let Some(collection) = Collection::begin(writer, self.is_thorough())? {
            return Ok(Job::Collect(Box::new(collection)));
        }
        self.finished = writer.swept;
        self.thorough_upto = self.thorough_upto.filter(|upto| *upto > writer.swept);

        let is_due = writer.swept < writer.state.compacted;
        Ok(if is_due {
            Job::Sweep(Sweep::new(writer.swept, writer.state.compacted))
        } else {
            Job::None
        })
    }
}
