//! Adapts our [`StateMachine`] to openraft's.
//!
//! [`StateMachine`] is what Raft needs of the engine; tests put a recorder in its place. One whole
//! entry is applied at a time, and its callers are answered right after it. That happens on the
//! [apply thread](super::apply_thread), so that heartbeats, votes and replication go on meanwhile. A
//! member that is alone has none of those, and applies its short entries on the Raft thread.
//!
//! **Snapshots.** The engine writes checkpoints by itself and reports each one that has become
//! durable. To "build" a snapshot in openraft's sense is to name the newest of them: nothing is
//! copied, and it only marks how far the log may be purged. A snapshot for another member is read
//! from the applied state on demand ([`super::snapshots`]).
//!
//! Raft's own part of the applied state (term and membership) is stored by the engine as opaque
//! bytes, in the transaction that stores the data. It is handed over only when it changes.

use super::apply_thread::ApplyThread;
use super::leadership::Progress;
use super::log_store::LogStore;
use super::snapshots::{Incoming, Outgoing};
use super::types::{AppliedState, Batch, Entry, LogId, StoredMembership, Types, log_id};
use crate::seeded_bugs::Bug;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use store_engine::command::{Command, Outcome};
use store_engine::logging;
use store_engine::machine::large::may_take_long;
use store_engine::wal;
use store_engine::wal::writer::AbortOnPanic;
use tokio::time::Instant;

/// How long entries are applied before the thread's other tasks have a turn.
const APPLY_SLICE: Duration = Duration::from_millis(5);

/// A log index with Raft's part of the state at that index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub index: u64,
    /// The last `raft_state` that [`StateMachine::apply`] was given, up to this index.
    pub raft_state: Bytes,
}

/// A failure of the state machine, which stops the node.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The state machine, as Raft needs it.
pub trait StateMachine: Send + Sync + 'static {
    /// A handle for requesting checkpoints from other tasks.
    type Checkpoints: Checkpoints;

    /// The last applied entry, durable or not; `None` before the first.
    fn applied(&self) -> Option<Checkpoint>;

    /// How long to delay the next entry before calling this again.
    fn backpressure(&mut self) -> Option<Duration> {
        None
    }

    /// Whether a long entry is applied and still being written, which may delay later entries.
    fn is_writing_long_entry(&self) -> bool {
        false
    }

    /// Applies one entry. `raft_state` replaces the one before; `None` leaves it.
    fn apply(
        &mut self,
        index: u64,
        raft_state: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Vec<Outcome>, Failure>;

    fn checkpoints(&self) -> Self::Checkpoints;

    /// Makes each checkpoint wait until its entries are durable in `log`.
    fn stay_behind(&self, log: &wal::Wal);

    /// Replaces the whole state by a newer snapshot from another member.
    fn install(&mut self, snapshot: Whole<Self::Checkpoints>) -> Result<(), Failure>;

    /// Whether nothing was applied since a snapshot was installed: the log may not be aligned with
    /// it yet.
    fn is_as_installed(&self) -> bool;
}

/// A completely received snapshot.
pub(crate) type Whole<C> = <<C as Checkpoints>::Incoming as Incoming>::Whole;

/// The durable side of a state machine: checkpoints, and sending and receiving snapshots.
pub trait Checkpoints: Clone + Send + Sync + 'static {
    type Outgoing: Outgoing;
    type Incoming: Incoming;

    /// A snapshot of the applied state, for another member.
    fn snapshot(&self) -> Option<(Checkpoint, Self::Outgoing)>;

    /// Starts to receive a snapshot, or resumes the partial one in `before`. Blocks on the disk.
    fn receive(
        &self,
        head: Bytes,
        before: Option<Self::Incoming>,
    ) -> Result<Self::Incoming, Failure>;

    /// The newest durable checkpoint.
    fn durable(&self) -> Option<Checkpoint>;

    /// A number that grows while the state machine makes progress, also within one entry.
    fn steps(&self) -> u64 {
        0
    }

    /// Brings into memory what applying a write of this key will read. Blocks on the disk.
    #[doc(hidden)]
    fn read_ahead(&self, _key: &Bytes) {}

    /// Waits for the next checkpoint that becomes durable, or for the failure after which none will.
    fn next(&mut self) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Makes all that is applied durable, now.
    fn force(&self) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// openraft's `RaftStateMachine`, implemented on a [`StateMachine`].
pub(crate) struct Machine<S: StateMachine> {
    /// Shared only with a job on `thread`, which is waited for.
    inner: Arc<Mutex<S>>,
    thread: ApplyThread,
    applied: Option<LogId>,
    state: AppliedState,
    progress: Arc<Progress>,
    /// The source of the batches for which openraft passes placeholders.
    log: Option<LogStore>,
    /// Time used of the current [`APPLY_SLICE`].
    busy: Duration,
}

/// What openraft hands around as a snapshot. Boxed, because its size is that of every message and
/// command in openraft's core, which moves several for each entry.
pub(crate) enum Contents<C: Checkpoints> {
    /// No data: openraft only needs the snapshot's log position.
    Named,
    Outgoing(Box<C::Outgoing>),
    Whole(Box<Whole<C>>),
}

/// A snapshot without contents is never sent, nor installed.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot has no contents")]
struct NoContents;

/// Reads openraft's view of a checkpoint.
fn read(checkpoint: Option<&Checkpoint>) -> io::Result<(Option<LogId>, AppliedState)> {
    let Some(checkpoint) = checkpoint else { return Ok((None, AppliedState::default())) };
    let state = AppliedState::decode(checkpoint.raft_state.clone()).map_err(io::Error::other)?;
    let id = wal::LogId { term: state.term, index: checkpoint.index };
    Ok((Some(log_id(id)), state))
}

/// Pairs snapshot contents with openraft's metadata for them.
pub(crate) fn snapshot<C: Checkpoints>(
    checkpoint: &Checkpoint,
    snapshot: Contents<C>,
) -> io::Result<SnapshotOf<Types, Contents<C>>> {
    let (last_log_id, state) = read(Some(checkpoint))?;
    let meta = SnapshotMetaOf::<Types> { last_log_id, last_membership: state.membership };
    Ok(SnapshotOf::<Types, Contents<C>> { meta, snapshot })
}

impl<S: StateMachine> Machine<S> {
    pub(crate) fn new(inner: S, progress: Arc<Progress>) -> io::Result<Self> {
        let (applied, state) = read(inner.applied().as_ref())?;
        if let Some(applied) = &applied {
            progress.apply(applied.leader_id.term, applied.index);
            progress.commit(applied.index);
            progress.apply_membership(&state, applied.index);
        }

        let inner = Arc::new(Mutex::new(inner));
        let thread = ApplyThread::default();
        Ok(Self { inner, thread, applied, state, progress, log: None, busy: Duration::ZERO })
    }

    pub(crate) fn with_log(self, log: LogStore) -> Self {
        Self { log: Some(log), ..self }
    }

    /// Replaces a placeholder by the log's entry. Up to `following` later ones are read into `ahead`.
    fn load(
        &self,
        entry: Entry,
        following: usize,
        ahead: &mut VecDeque<Entry>,
    ) -> io::Result<Entry> {
        let mut loaded = ahead.pop_front();
        if !matches!(&entry.payload, EntryPayload::Normal(batch) if batch.is_placeholder()) {
            return Ok(entry);
        }

        let index = entry.log_id.index;
        if let (None, Some(log)) = (&loaded, &self.log) {
            *ahead = log.read_to_apply(index, index + 1 + following as u64)?.into();
            loaded = ahead.pop_front();
        }
        loaded
            .filter(|loaded| loaded.log_id == entry.log_id)
            .ok_or_else(|| io::Error::other(format!("the log lacks the committed entry {index}")))
    }

    /// Index of the last entry that is applied.
    pub(crate) fn applied(&self) -> Option<u64> {
        self.applied.as_ref().map(|applied| applied.index)
    }

    /// The last entry, if nothing was applied since a snapshot was installed.
    pub(crate) fn installed(&self) -> Option<LogId> {
        let applied = self.applied?;
        if self.inner.lock().is_as_installed() { Some(applied) } else { None }
    }

    #[cfg(test)]
    pub(crate) fn checkpoints(&self) -> S::Checkpoints {
        self.inner.lock().checkpoints()
    }

    pub(crate) fn into_inner(self) -> S {
        Arc::into_inner(self.inner).expect("no entry is being applied").into_inner()
    }

    fn backpressure(&self) -> Option<Duration> {
        self.inner.lock().backpressure()
    }

    /// Whether `id` is the only voter of the applied membership. Also true before the first entry,
    /// when nothing can have been replicated.
    pub(crate) fn is_sole_voter(&self, id: u64) -> bool {
        self.state.membership.membership().voter_ids().all(|voter| voter == id)
    }

    /// Nothing is applied beyond the last checkpoint, and no leader is known yet.
    fn is_first_replayed(&self) -> bool {
        self.progress.leadership().leader.is_none()
            && self.inner.lock().checkpoints().durable().map(|durable| durable.index)
                == self.applied()
    }

    /// Applies one entry and returns what became of its commands.
    pub(crate) fn apply_one(&mut self, entry: &Entry) -> io::Result<Vec<Outcome>> {
        let outcomes = self.begin(entry)?.apply(&self.inner, &self.progress)?;
        self.finish(entry);
        Ok(outcomes)
    }

    /// Like [`Self::apply_one`], but leaves this thread free if anything may need it meanwhile.
    async fn apply_without_blocking(&mut self, entry: &Entry) -> io::Result<Vec<Outcome>> {
        let work = self.begin(entry)?;
        let is_long = work.commands.iter().any(may_take_long);
        let outcomes = if is_long || self.progress.has_others() {
            let (inner, progress) = (Arc::clone(&self.inner), Arc::clone(&self.progress));
            self.progress.watchdog.set_applying_long(is_long);
            let applied = self.thread.run(move || work.apply(&inner, &progress)).await;
            self.progress.watchdog.set_applying_long(false);
            applied?
        } else {
            work.apply(&self.inner, &self.progress)?
        };
        self.finish(entry);
        Ok(outcomes)
    }

    /// Applies Raft's part of an entry (term and membership), and returns the state machine's part.
    fn begin(&mut self, entry: &Entry) -> io::Result<Work> {
        let _guard = AbortOnPanic("applying an entry");
        let term = entry.log_id.leader_id.term;
        let index = entry.log_id.index;
        assert!(
            self.applied.as_ref().is_none_or(|applied| applied.index < index),
            "entry {index} applied twice"
        );

        let mut raft_state_changed = self.state.term != term || self.applied.is_none();
        self.state.term = term;
        let commands = match &entry.payload {
            EntryPayload::Blank => Arc::default(),
            EntryPayload::Normal(_)
                if Bug::SkipEntryAfterRestart.is_seeded() && self.is_first_replayed() =>
            {
                Arc::default()
            }
            EntryPayload::Normal(batch) => batch.commands().map_err(io::Error::other)?,
            EntryPayload::Membership(membership) => {
                self.state.change(StoredMembership::new(Some(entry.log_id), membership.clone()));
                self.progress.apply_membership(&self.state, index);
                raft_state_changed = true;
                Arc::default()
            }
        };

        let raft_state = if raft_state_changed { Some(self.state.encode()) } else { None };
        Ok(Work { index, raft_state, commands })
    }

    /// Records that an entry is applied.
    fn finish(&mut self, entry: &Entry) {
        self.applied = Some(entry.log_id);
        self.progress.apply(entry.log_id.leader_id.term, entry.log_id.index);
        if matches!(entry.payload, EntryPayload::Membership(_)) {
            self.progress.notify_membership_applied();
        }
    }
}

/// The arguments of [`StateMachine::apply`].
struct Work {
    index: u64,
    raft_state: Option<Bytes>,
    commands: Arc<Vec<Command>>,
}

impl Work {
    fn apply(
        self,
        machine: &Mutex<impl StateMachine>,
        progress: &Progress,
    ) -> io::Result<Vec<Outcome>> {
        let _guard = AbortOnPanic("applying an entry");
        let Self { index, raft_state, commands } = self;
        let began = Instant::now();
        let outcomes = machine.lock().apply(index, raft_state, &commands);
        progress.read_ahead.applied(&commands, began.elapsed());

        let outcomes = outcomes.map_err(io::Error::other)?;
        assert_eq!(outcomes.len(), commands.len(), "one outcome for each command");
        Ok(outcomes)
    }
}

impl<S: StateMachine> RaftStateMachine<Types> for Machine<S> {
    type SnapshotData = Contents<S::Checkpoints>;
    type SnapshotBuilder = Builder<S::Checkpoints>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut ahead = VecDeque::new();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            self.progress.watchdog.wait_for_log().await;

            // Sleep instead of blocking: this thread also sends and answers heartbeats.
            while let Some(wait) = self.backpressure() {
                // Waiting for a long entry to be written is no stall while that makes progress.
                let is_long = self.inner.lock().is_writing_long_entry();
                self.progress.watchdog.set_applying_long(is_long);
                tokio::time::sleep(wait).await;
            }
            self.progress.watchdog.set_applying_long(false);

            let began = Instant::now();
            let entry = self.load(entry, entries.size_hint().0, &mut ahead)?;
            let mut outcomes = self.apply_without_blocking(&entry).await?;

            // In a cluster the callers wait at the entry's origin. Those of a sole voter wait
            // behind openraft's responder.
            if let EntryPayload::Normal(Batch { origin: Some(origin), .. }) = &entry.payload {
                self.progress.pending_proposals.applied(*origin, std::mem::take(&mut outcomes));
            }
            if let Some(responder) = responder {
                responder.send(outcomes);
            }

            self.busy += began.elapsed();
            if self.busy > APPLY_SLICE {
                self.busy = Duration::ZERO;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        let checkpoints = self.inner.lock().checkpoints();
        // Without `force` openraft follows a checkpoint that was just reported.
        if !force && checkpoints.durable().is_none() {
            return None;
        }
        Some(Builder { checkpoints, force })
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Builder { checkpoints: self.inner.lock().checkpoints(), force: true }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: Contents<S::Checkpoints>,
    ) -> Result<(), io::Error> {
        let _guard = AbortOnPanic("installing a snapshot");
        let (Contents::Whole(whole), Some(last)) = (snapshot, meta.last_log_id) else {
            return Err(io::Error::other(NoContents));
        };

        let inner = Arc::clone(&self.inner);
        self.thread.run(move || inner.lock().install(*whole).map_err(io::Error::other)).await?;
        (self.applied, self.state) = read(self.inner.lock().applied().as_ref())?;
        assert_eq!(self.applied, Some(last), "the snapshot is what it was taken for");

        self.progress.apply_membership(&self.state, last.index);
        // Fail pending proposals first: the snapshot's later term would mark them as lost and have
        // them resent.
        self.progress.pending_proposals.fail_all();
        self.progress.commit(last.index);
        self.progress.apply(self.state.term, last.index);
        self.progress.notify_membership_applied();
        logging::info!(entry = last.index, "installed the snapshot of another member");
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, Contents<S::Checkpoints>>>, io::Error> {
        let current = self.inner.lock().checkpoints().snapshot();
        let current =
            current.map(|(at, contents)| snapshot(&at, Contents::Outgoing(Box::new(contents))));
        current.transpose()
    }
}

/// Names the newest durable checkpoint, after making one if that was asked for.
pub(crate) struct Builder<C> {
    checkpoints: C,
    force: bool,
}

impl<C: Checkpoints> RaftSnapshotBuilder<Types> for Builder<C> {
    type SnapshotData = Contents<C>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Contents<C>>, io::Error> {
        if self.force {
            self.checkpoints.force().await.map_err(io::Error::other)?;
        }
        match self.checkpoints.durable() {
            Some(checkpoint) => snapshot(&checkpoint, Contents::Named),
            // Nothing is applied yet: the snapshot of an empty state.
            None => {
                let meta = SnapshotMetaOf::<Types>::default();
                let snapshot = Contents::Named;
                Ok(SnapshotOf::<Types, Contents<C>> { meta, snapshot })
            }
        }
    }
}
