//! An engine that is driven as Raft drives it, so that large deletes take their own way.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use bytes::Bytes;
use store::{
    command::{Command, RevisionEvents},
    engine::{Applied, Budget, Engine, Reader, transfer::Received},
    fault::Fault,
    raft::{Applier, Failure, Observer, StateMachine as _},
};

use crate::world::IDENTITY;

pub(crate) struct Driver {
    applier: Applier<Reporter>,
    reader: Reader,
    reports: mpsc::Receiver<Applied>,
    /// The entry of the last large delete.
    large_delete: Option<u64>,
}

struct Reporter(mpsc::SyncSender<Applied>);

impl Observer for Reporter {
    fn applied(&mut self, _: &[Command], applied: &mut Applied, _: Duration) {
        self.0.send(applied.clone()).unwrap();
    }

    fn reads_large_deletes(&self) -> bool {
        true
    }

    fn installed(&mut self) {}
}

fn as_fault(failure: Failure) -> Fault {
    *failure.downcast::<Fault>().expect("an engine fails with a fault")
}

impl Driver {
    pub(crate) fn new(engine: Engine) -> Self {
        assert_eq!(engine.identity(), IDENTITY);
        let reader = engine.reader();
        let (report, reports) = mpsc::sync_channel(1);
        Self {
            applier: Applier::new(engine, Reporter(report)),
            reader,
            reports,
            large_delete: None,
        }
    }

    pub(crate) fn reader(&self) -> Reader {
        self.reader.clone()
    }

    pub(crate) fn applied(&self) -> (Option<u64>, Bytes) {
        self.applier.applied().map(|at| (Some(at.index), at.raft_state)).unwrap_or_default()
    }

    pub(crate) fn apply(
        &mut self,
        index: u64,
        raft: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Applied, Fault> {
        let before = self.reader.view().revision();
        self.applier.apply(index, raft, commands).map_err(as_fault)?;

        let applied = self.reports.recv().unwrap();
        if applied.events.is_empty() && self.reader.view().revision() > before {
            self.large_delete = Some(index);
        }
        Ok(applied)
    }

    /// The events of the entry that was applied last. Those of a large delete are in the history.
    pub(crate) fn events(&self, applied: Applied) -> Vec<Arc<RevisionEvents>> {
        if self.large_delete != Some(applied.index) {
            return applied.events;
        }
        let view = self.reader.view();
        view.history(view.revision(), Budget { revisions: 1, bytes: 1 }).unwrap().revised
    }

    /// Whether a large delete is applied and not yet in the database.
    pub(crate) fn has_pending_delete(&self) -> bool {
        self.reader.durable().borrow().written < self.large_delete
    }

    pub(crate) fn install(&mut self, snapshot: Received) -> Result<(), Fault> {
        self.applier.install(snapshot).map_err(as_fault)
    }

    pub(crate) fn checkpoint(&self) -> Result<(), Fault> {
        let wanted = self.reader.request_checkpoint();
        let mut durable = self.reader.durable();
        let mut failed = self.reader.fault();
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            tokio::select! {
                _ = durable.wait_for(|durable| durable.written >= wanted) => Ok(()),
                fault = failed.wait_for(Option::is_some) => Err(fault.unwrap().clone().unwrap()),
            }
        })
    }
}
