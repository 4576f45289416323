//! Recovery of the runs that are not in the database yet.
//!
//! There are two at most, or three files: one that was being written into the database, or had been
//! but for its removal, and the one that took what came meanwhile. Each says after which log entry
//! it begins, and the store refuses to start if they do not fit together.
//!
//! The newest may end in a spill that was interrupted. That spill was never reported durable, so
//! the log still has its entries. Anywhere else such an end is damage: the log was cut.

use std::sync::Arc;

use super::{
    backend::DbDirectory,
    meta::{Opened, SpillState},
    run::{Loaded, Run},
};
use crate::fault::Fault;

/// A run, and the state at the time its last memtable was frozen.
pub(super) struct Open {
    pub(super) run: Arc<Run>,
    pub(super) spill_state: SpillState,
}

/// The runs that a directory has beside its database.
pub(super) struct Recovered {
    /// What the database lacks, oldest first.
    pub(super) runs: Vec<Open>,
    /// Numbers of those that hold nothing which is not there already.
    obsolete: Vec<u64>,
    /// A number that is not taken.
    pub(super) next: u64,
}

impl Recovered {
    /// Finds the runs without changing anything. `base` is the database's state.
    pub(super) fn find(db_dir: &DbDirectory, base: &SpillState) -> Result<Self, Fault> {
        let numbers = db_dir.runs()?;
        let next = numbers.last().map_or(Ok(0), |last| last.checked_add(1).ok_or(()));
        let next = next.map_err(|()| Fault::Damaged("run files have no numbers left".into()))?;
        let mut found = Self { runs: Vec::new(), obsolete: Vec::new(), next };
        for (nth, number) in numbers.iter().enumerate() {
            let is_newest = nth + 1 == numbers.len();
            found.take(db_dir, *number, is_newest, base).map_err(|fault| match fault {
                Fault::Damaged(what) => {
                    Fault::Damaged(format!("{}: {what}", db_dir.describe_run(*number)))
                }
                other => other,
            })?;
        }
        Ok(found)
    }

    fn take(
        &mut self,
        db_dir: &DbDirectory,
        number: u64,
        is_newest: bool,
        base: &SpillState,
    ) -> Result<(), Fault> {
        let before = self.runs.last().map_or(base, |open| &open.spill_state);
        match Run::load(db_dir.open_run(number)?, number, before)? {
            None if is_newest => self.obsolete.push(number),
            Some(Loaded { run, spill_state, after, is_torn }) if is_newest || !is_torn => {
                if after == before.applied {
                    self.runs.push(Open { run: Arc::new(run), spill_state });
                } else if spill_state.applied <= base.applied {
                    self.obsolete.push(number);
                } else {
                    return Err(Fault::Damaged(format!(
                        "it goes on after log entry {after:?}, but what comes before it ends at {:?}",
                        before.applied
                    )));
                }
            }
            _ => return Err(Fault::Damaged("it is cut short, or its checksums do not fit".into())),
        }
        Ok(())
    }

    /// Rolls the database's state forward through the runs, and returns the result.
    pub(super) fn roll_forward(
        &self,
        base: SpillState,
        opened: &mut Opened,
    ) -> Result<SpillState, Fault> {
        for open in &self.runs {
            if !opened.state.leases.restore_touched(&open.spill_state.touched) {
                let what = "keys of a run are attached to a lease that is not there";
                return Err(Fault::Damaged(what.into()));
            }
        }
        let Some(Open { spill_state, .. }) = self.runs.last() else { return Ok(base) };
        let state = &mut opened.state;
        (state.revision, state.compacted) = (spill_state.revision, spill_state.compacted);
        (state.sizes, state.quota) = (spill_state.sizes, spill_state.quota);
        state.alarms.clone_from(&spill_state.alarms);
        state.members =
            spill_state.members.iter().map(|member| (member.id, member.clone())).collect();
        state.auth = Arc::clone(&spill_state.auth);
        Ok(spill_state.clone().written())
    }

    /// Syncs the runs that were found, and removes obsolete ones.
    pub(super) fn settle(&mut self, db_dir: &DbDirectory) -> Result<(), Fault> {
        if let Some(Open { run, .. }) = self.runs.last() {
            run.settle()?;
        }
        self.obsolete.drain(..).try_for_each(|number| db_dir.remove_run(number))
    }
}
