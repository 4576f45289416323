//! Builds the engine's initial state from the disk: at a start, and when a snapshot is installed.

use std::{collections::VecDeque, sync::Arc};

use super::{
    backend::{DbDirectory, Store},
    base::Base,
    memtable::{Log, Memtable},
    meta::{Opened, Progress, SpillState},
    recover::{Open, Recovered},
    retired::Retired,
    shared::{Core, Current, Durable, Metadata},
    tables::Tables,
};
use crate::fault::Fault;

/// The initial state that readers and threads share.
pub(super) struct Contents {
    pub(super) core: Core,
    pub(super) current: Current,
    pub(super) durable: Durable,
    /// The run being filled.
    pub(super) open: Option<Open>,
}

/// The work that the background threads resume.
pub(super) struct Backlog {
    pub(super) store: Arc<Store>,
    pub(super) progress: Progress,
    /// The state after the last checkpoint.
    pub(super) written: SpillState,
    /// Runs to be written, oldest first.
    pub(super) sealed: VecDeque<Open>,
    /// The state after the last spill.
    pub(super) spilled: SpillState,
    /// Names the next run.
    pub(super) next_run: u64,
    /// The replaced state, to be dropped in the background.
    pub(super) retired: Retired,
}

/// Takes the runs that belong to a database, and removes all others.
pub(super) fn open(
    db_dir: &DbDirectory,
    store: Arc<Store>,
    mut found: Opened,
    bucket_keys: u64,
) -> Result<(Contents, Backlog), Fault> {
    let counts = found.counts.clone().in_buckets_of(bucket_keys);
    let written = SpillState::of(&found.state, counts, found.applied, found.raft.clone());
    let mut recovered = Recovered::find(db_dir, &written)?;
    let spilled = recovered.roll_forward(written.clone(), &mut found)?;
    recovered.settle(db_dir)?;
    let durable = Durable {
        index: spilled.applied,
        raft: spilled.raft.clone(),
        revision: spilled.revision,
        written: written.applied,
        compacted: found.progress.done,
    };
    let tables = Arc::new(Tables {
        active: Arc::new(Memtable::default()),
        frozen: Vec::new(),
        runs: recovered.runs.iter().rev().map(|open| Arc::clone(&open.run)).collect(),
        base: Base::open(&store, written.revision)?,
        recent: Arc::new(Log::default()),
    });
    let state = found.state;
    let counts = spilled.counts.clone();
    let applied = spilled.applied;
    let raft = spilled.raft.clone();
    let core = Core { state, counts, applied, raft, dirty: false };
    let current = Current {
        tables,
        applied,
        revision: core.state.revision,
        compacted: core.state.compacted,
        sizes: core.state.sizes,
        counts: core.counts.clone(),
        metadata: Arc::new(Metadata::of(&core)),
    };
    let mut sealed = VecDeque::from(recovered.runs);
    let contents = Contents { core, current, durable, open: sealed.pop_back() };
    let progress = found.progress;
    let next_run = recovered.next;
    let retired = Retired::default();
    let backlog = Backlog { store, progress, written, sealed, spilled, next_run, retired };
    Ok((contents, backlog))
}
