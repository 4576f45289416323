//! An engine that is driven as Raft drives it, so that large deletes take their own way.
//!
//! Such a delete stays pending for a few entries, or until a call would wait for it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use store_engine::{
    command::{Command, RevisionEvents},
    engine::{
        Applied, Budget, Engine, EngineConfig, Observer, Reader, Storage, transfer::Received,
    },
    fault::Fault,
    limits::MEMTABLES_FROZEN_MAX,
};

use crate::{
    disk::Disk,
    gate::{Gate, Gated},
    world::{IDENTITY, config},
};

pub(crate) struct Driver {
    engine: Engine,
    reader: Reader,
    /// The entry of the last large delete.
    large_delete: Option<u64>,
    gate: Arc<Gate>,
    /// For how many more entries that delete is kept pending.
    pending_for: usize,
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.release();
    }
}

pub(crate) fn may_be_large_delete(commands: &[Command]) -> bool {
    matches!(commands, [command] if !matches!(command, Command::Put(_)))
}

struct Reporter(Option<Applied>);

impl Observer for Reporter {
    fn applied(&mut self, _: &[Command], applied: &mut Applied, _: Duration) {
        self.0 = Some(applied.clone());
    }

    fn reads_large_deletes(&self) -> bool {
        true
    }

    fn installed(&mut self) {}
}

impl Driver {
    pub(crate) fn open(disk: &Disk, memtable_bytes: usize) -> Result<Self, Fault> {
        let gate = Arc::new(Gate::default());
        let gated = Gated { inner: disk.clone(), gate: Arc::clone(&gate) };
        let storage = Storage::Disk(Arc::new(gated));
        let engine = Engine::open(EngineConfig { storage, ..config(disk, memtable_bytes) })?;
        assert_eq!(engine.identity(), IDENTITY);

        let reader = engine.reader();
        Ok(Self { engine, reader, large_delete: None, gate, pending_for: 0 })
    }

    /// Lets a pending delete be written.
    fn release(&mut self) {
        self.pending_for = 0;
        self.gate.open();
    }

    pub(crate) fn reader(&self) -> Reader {
        self.reader.clone()
    }

    pub(crate) fn applied(&self) -> (Option<u64>, Bytes) {
        self.engine.applied()
    }

    pub(crate) fn apply(
        &mut self,
        index: u64,
        raft: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Applied, Fault> {
        self.pending_for = self.pending_for.saturating_sub(1);
        if may_be_large_delete(commands) {
            self.release();
            self.gate.close_once_applied(self.reader(), index);
        }
        let before = self.reader.view().revision();
        let mut reporter = Reporter(None);
        self.engine.apply_observed(index, raft, commands, &mut reporter)?;

        let applied = reporter.0.unwrap();
        if applied.events.is_empty() && self.reader.view().revision() > before {
            self.large_delete = Some(index);
            // Each later entry may freeze a memtable.
            self.pending_for = MEMTABLES_FROZEN_MAX;
        }
        if !self.has_pending_delete() {
            self.release();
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

    /// Whether a large delete is applied and kept out of the database.
    pub(crate) fn has_pending_delete(&self) -> bool {
        self.pending_for > 0
    }

    pub(crate) fn install(&mut self, snapshot: Received) -> Result<(), Fault> {
        self.release();
        self.engine.install(snapshot)
    }

    pub(crate) fn defragment(&mut self) -> Result<(), Fault> {
        self.release();
        self.reader.defragment_now()
    }

    pub(crate) fn checkpoint(&mut self) -> Result<(), Fault> {
        let wanted = self.reader.request_checkpoint();
        self.release();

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
