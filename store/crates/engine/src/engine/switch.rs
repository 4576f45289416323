//! Switches readers to new [`Tables`] after a freeze or a checkpoint.

use std::sync::Arc;

use super::{
    base::Base,
    checkpoint_state::CheckpointState,
    memtable::{Log, Memtable},
    queue::Frozen,
    shared::{HELD, Shared},
    tables::Tables,
};

impl Shared {
    /// Turns the active memtable into a frozen one, if anything was applied since the last time.
    pub(super) fn freeze(&self) {
        let mut core = self.core();
        // After a fault the state may be that of half an entry.
        if !core.dirty || self.queue().failed.is_some() {
            return;
        }

        core.dirty = false;
        let touched = core.state.leases.take_touched();
        let state = CheckpointState { touched, ..core.checkpoint_state() };
        let table = self.change_tables(|tables| {
            let table = std::mem::take(&mut tables.active);
            tables.frozen.insert(0, Arc::clone(&table));
            table
        });

        self.queue().frozen.push_back(Arc::new(Frozen { table, state }));
        self.queue_changed.notify_all();
    }

    /// Switches readers from the oldest frozen memtables to the base that has them. The log of the
    /// newest becomes [`Tables::recent`], and the previous one is returned.
    pub(super) fn checkpointed(
        &self,
        written: &[Arc<Memtable>],
        base: Arc<Base>,
    ) -> Option<Arc<Log>> {
        let replaced_log = self.change_tables(|tables| {
            tables.base = base;
            for table in written {
                let oldest = tables.frozen.pop().expect("what was written is frozen");
                assert!(Arc::ptr_eq(&oldest, table), "memtables are written in order");
            }
            let newest = written.iter().rev().find(|table| table.log.first().is_some())?;
            Some(std::mem::replace(&mut tables.recent, Arc::clone(&newest.log)))
        });

        self.queue().frozen.drain(..written.len());
        self.queue_changed.notify_all();
        replaced_log
    }

    /// Takes the log of the last written memtable from readers, who find it on the disk instead.
    pub(super) fn take_recent(&self) -> Option<Arc<Log>> {
        self.current().tables.recent.first()?;
        Some(self.change_tables(|tables| std::mem::take(&mut tables.recent)))
    }

    pub(super) fn rebase(&self, base: Arc<Base>) {
        self.change_tables(|tables| tables.base = base);
    }

    fn change_tables<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> T {
        let mut current = self.current.write().expect(HELD);
        let mut tables = Tables::clone(&current.tables);
        let changed = change(&mut tables);
        let former = std::mem::replace(&mut current.tables, Arc::new(tables));
        // Ending the last read of a commit takes redb's locks.
        drop(current);
        drop(former);
        changed
    }
}
