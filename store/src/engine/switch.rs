//! Switches readers to new [`Tables`] after a freeze, a spill or a checkpoint.

use std::sync::Arc;

use super::{
    base::Base,
    checkpoint::Frozen,
    memtable::{Log, Memtable},
    meta::SpillState,
    recover::Open,
    run::Run,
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
        let spill_state = SpillState {
            applied: core.applied,
            raft: core.raft.clone(),
            revision: core.state.revision,
            compacted: core.state.compacted,
            sizes: core.state.sizes,
            counts: core.counts.clone(),
            quota: core.state.quota,
            touched: core.state.leases.take_touched(),
            alarms: core.state.alarms.clone(),
            members: core.state.members.values().cloned().collect(),
            auth: core.state.auth.clone(),
        };

        let table = {
            let mut current = self.current.write().expect(HELD);
            let tables = &current.tables;
            let table = tables.active.clone();
            current.tables = Arc::new(Tables {
                active: Arc::new(Memtable::default()),
                frozen: std::iter::once(&table).chain(&tables.frozen).cloned().collect(),
                runs: tables.runs.clone(),
                base: tables.base.clone(),
                recent: tables.recent.clone(),
            });
            table
        };

        self.queue().frozen.push_back(Arc::new(Frozen { table, spill_state }));
        self.queue_changed.notify_all();
    }

    /// Switches readers from the oldest frozen memtable to the run that it was spilled into, which
    /// replaces `before`. If the memtable has revisions, its log becomes [`Tables::recent`], and
    /// the previous one is returned.
    pub(super) fn spilled(
        &self,
        table: &Arc<Memtable>,
        before: Option<&Arc<Run>>,
        open: Open,
    ) -> Option<Arc<Log>> {
        let run = &open.run;
        let replaced_log = self.change_tables(|tables| {
            let oldest = tables.frozen.pop().expect("what was spilled is frozen");
            assert!(Arc::ptr_eq(&oldest, table), "memtables are spilled in order");
            match before {
                None => tables.runs.insert(0, run.clone()),
                Some(before) => {
                    let newest = std::mem::replace(&mut tables.runs[0], run.clone());
                    assert!(Arc::ptr_eq(&newest, before), "a run grows by its own successor");
                }
            }

            let has_revisions = oldest.log.first().is_some();
            if has_revisions {
                Some(std::mem::replace(&mut tables.recent, oldest.log.clone()))
            } else {
                None
            }
        });

        let mut queue = self.queue();
        queue.frozen.pop_front();
        queue.spilling = false;
        queue.open = Some(open);
        self.update_fill_level(&queue);
        self.set_pace();
        self.queue_changed.notify_all();
        replaced_log
    }

    /// Switches readers from the oldest run to the checkpoint that it was written into.
    pub(super) fn written(&self, run: &Arc<Run>, base: Arc<Base>) {
        self.change_tables(|tables| {
            let oldest = tables.runs.pop().expect("what was written is there");
            assert!(Arc::ptr_eq(&oldest, run), "runs are written in order");
            tables.base = base;
        });
    }

    /// Takes the log of the last spilled memtable from readers, who find it on the disk instead.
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
        current.tables = Arc::new(tables);
        changed
    }
}
