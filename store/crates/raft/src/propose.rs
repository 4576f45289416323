//! The batcher: packs proposals into entries, and returns the outcomes to their callers.
//!
//! All commands that wait when the batcher looks become one entry, bounded in number and bytes; a
//! few entries are in flight at a time, so that the disk works on the next one while the last is
//! applied. Under load entries fill by themselves, and without load a command goes out alone and at
//! once. openraft's own cost, and that of the log, is paid per entry.
//!
//! In a cluster an entry also costs messages, and a sync on every member. There a small entry waits
//! for those in flight, but not longer than [`HOLD_MAX`] after the last of them. Under load it
//! then waits a little more, for its [`BatchTarget`].
//!
//! The batcher runs on the Raft thread: handing an entry to openraft and taking its response back
//! then costs no thread switch.
//!
//! **What a caller may conclude.** An error before an entry is made is definite: the command was
//! not and will not be applied. After that only an outcome is definite: a caller that stops waiting
//! must treat the result as unknown.

use super::batch_target::{BatchTarget, GATHER_MAX};
use super::coalesce::HOLD_BYTES_MAX;
use super::commit_delay::{CommitDelay, ENOUGH_PROPOSALS};
use super::forward::Reply;
use super::replies::{Caller, ReplyBatch};
use super::types::{Batch, Origin};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use store_engine::command::Command;
use store_engine::limits::{
    ENTRIES_IN_FLIGHT_MAX, PROPOSAL_BYTES_PER_ENTRY, PROPOSALS_PER_ENTRY_MAX,
};
use store_engine::logging;
use store_engine::wal::writer::{AbortOnPanic, check_size};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

/// The least time between two small entries in flight. Members that are further apart, or have
/// slower disks, keep several in flight.
const HOLD_MAX: Duration = Duration::from_millis(10);

/// Why a request has no outcome. Nothing here is deterministic: a retry may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// Too many requests are queued. Not applied.
    #[error("too many requests")]
    Overloaded,
    /// This member does not lead. Not carried out.
    #[error("this member does not lead")]
    NoLeader { leader: Option<u64> },
    /// Larger than an entry of the log may be. Not carried out.
    #[error("a command of {bytes} bytes does not fit into the log")]
    TooLarge { bytes: usize },
    /// A read or another request without effects timed out.
    #[error("timed out")]
    Timeout,
    /// The command may or may not have been carried out, or may yet be.
    #[error("the outcome is unknown")]
    Unknown,
    /// The outcome is unknown, and the leader has changed since.
    #[error("the outcome is unknown: the leader has changed")]
    LeaderFailed,
    /// This member is a learner, and takes no writes.
    #[error("this member is a learner")]
    Learner,
    /// The node is stopping. Not carried out.
    #[error("the node has stopped")]
    Stopped,
}

/// Commands that stay together, and their caller.
pub(crate) struct Proposal {
    pub(crate) commands: Vec<Command>,
    /// An upper bound of the commands' size in the log.
    pub(crate) bytes: usize,
    /// The commands need an entry of their own.
    pub(crate) is_alone: bool,
    pub(crate) caller: Caller,
}

/// The destination of the batcher's entries.
pub(crate) trait EntrySink {
    /// The origin for the next entry.
    fn origin(&self) -> Option<Origin>;

    /// Whether a sole voter has a [`CommitDelay`].
    fn delays_commits(&self) -> bool {
        false
    }

    /// Submits one entry. `callers` get the reply. Returns false, and drops them, if the node
    /// stops.
    fn write(&self, batch: Batch, callers: Callers) -> impl Future<Output = bool>;
}

/// Turns proposals into entries until the last sender is gone. Subtracts each proposal it takes
/// from `waiting`, the bytes of all queued proposals.
pub(crate) async fn batch(
    mut proposals: mpsc::Receiver<Proposal>,
    waiting: Arc<AtomicUsize>,
    entries: impl EntrySink,
    segment_bytes: u64,
) {
    let _guard = AbortOnPanic("the batcher");
    let in_flight = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT_MAX));
    let bytes_max = usize::try_from(segment_bytes / 8).unwrap_or(usize::MAX);
    let bytes_max = bytes_max.min(PROPOSAL_BYTES_PER_ENTRY);

    // A proposal that could not join the previous entry, and starts the next.
    let mut carried_over: Option<Proposal> = None;
    let mut hold = pin!(sleep(HOLD_MAX));
    let mut delay = CommitDelay::default();
    let mut target = BatchTarget::default();
    let started = Instant::now();

    loop {
        let permit = in_flight.clone().acquire_owned().await.expect("never closed");
        let first = match carried_over.take() {
            Some(proposal) => proposal,
            None => match proposals.recv().await {
                Some(proposal) => proposal,
                None => return,
            },
        };

        // Only entries of a cluster have an origin. There, a small entry waits until no other is in
        // flight, or until the hold expires.
        let origin = entries.origin();
        if origin.is_some() {
            if waiting.load(Ordering::Relaxed) < HOLD_BYTES_MAX {
                let others = u32::try_from(ENTRIES_IN_FLIGHT_MAX - 1).expect("they are few");
                tokio::select! {
                    biased;
                    _ = in_flight.acquire_many(others) => {}
                    () = &mut hold => {}
                }
            }
            hold.as_mut().reset(Instant::now() + HOLD_MAX);
        }

        // Fill the entry with the proposals that are queued by now, or come in time for the target.
        let deadline = Instant::now() + GATHER_MAX;
        let mut pending = PendingEntry { bytes_max, ..PendingEntry::default() };
        let is_alone = first.is_alone;
        pending.take(first);
        while !is_alone && pending.has_room() {
            let is_small = pending.bytes < HOLD_BYTES_MAX && !target.is_met(pending.waiting.len());
            let next = if is_small && origin.is_some() {
                timeout_at(deadline, proposals.recv()).await.ok().flatten()
            } else {
                proposals.try_recv().ok()
            };

            let Some(next) = next else { break };
            if next.is_alone || !pending.fits(&next) {
                carried_over = Some(next);
                break;
            }
            pending.take(next);
        }
        waiting.fetch_sub(pending.bytes, Ordering::Relaxed);
        target.record(pending.waiting.len(), started.elapsed());

        let pause = delay.after(pending.waiting.len());
        pending.send(&entries, origin, permit, segment_bytes).await;

        // During a burst, a sole voter may pause so that more proposals share the next sync.
        let has_backlog = carried_over.is_some() || proposals.len() >= ENOUGH_PROPOSALS;
        if let Some(pause) = pause
            && origin.is_none()
            && !has_backlog
            && entries.delays_commits()
        {
            sleep(pause).await;
        }
    }
}

/// Commands for one entry.
#[derive(Default)]
struct PendingEntry {
    commands: Vec<Command>,
    /// The total size of the proposals taken, including cancelled ones.
    bytes: usize,
    bytes_max: usize,
    waiting: Vec<Waiter>,
}

struct Waiter {
    /// How many of the entry's commands are this caller's.
    commands: usize,
    caller: Caller,
}

impl PendingEntry {
    fn has_room(&self) -> bool {
        self.commands.len() < PROPOSALS_PER_ENTRY_MAX && self.bytes < self.bytes_max
    }

    fn fits(&self, proposal: &Proposal) -> bool {
        self.commands.len() + proposal.commands.len() <= PROPOSALS_PER_ENTRY_MAX
            && self.bytes + proposal.bytes <= self.bytes_max
    }

    fn take(&mut self, proposal: Proposal) {
        self.bytes += proposal.bytes;
        // Drop a proposal whose caller has already given up.
        if proposal.caller.is_cancelled() {
            return;
        }
        self.waiting.push(Waiter { commands: proposal.commands.len(), caller: proposal.caller });
        self.commands.extend(proposal.commands);
    }

    /// Encodes the entry and submits it, unless all its callers have given up.
    async fn send(
        self,
        entries: &impl EntrySink,
        origin: Option<Origin>,
        permit: OwnedSemaphorePermit,
        segment_bytes: u64,
    ) {
        let waiting = self.waiting;
        if waiting.is_empty() {
            return;
        }

        let batch = Batch::new(self.commands, origin);
        let bytes = batch.body().len();
        // Only a single proposal can be too large: several are batched by their upper bounds.
        if check_size(bytes, segment_bytes).is_err() {
            return refuse(waiting, Unavailable::TooLarge { bytes });
        }

        if !entries.write(batch, Callers { waiting, permit }).await {
            logging::debug!("dropped a proposal because the node is stopping");
        }
    }
}

fn refuse(waiting: Vec<Waiter>, why: Unavailable) {
    let mut reply_batch = ReplyBatch::default();
    for waiting in waiting {
        reply_batch.add(waiting.caller, Err(why));
    }
    reply_batch.send();
}

/// The callers of an entry in flight. If this is dropped, they see an unknown outcome.
pub(crate) struct Callers {
    /// In the order of their commands.
    waiting: Vec<Waiter>,
    /// The entry's place among those in flight.
    permit: OwnedSemaphorePermit,
}

impl Callers {
    /// Gives each caller the outcomes of its own commands.
    pub(crate) fn complete(self, reply: Reply) {
        drop(self.permit);
        let mut outcomes = match reply {
            Ok(outcomes) => outcomes.into_iter(),
            Err(why) => return refuse(self.waiting, why),
        };

        let mut reply_batch = ReplyBatch::default();
        for waiter in self.waiting {
            let own: Vec<_> = outcomes.by_ref().take(waiter.commands).collect();
            reply_batch.add(waiter.caller, Ok(own));
        }
        reply_batch.send();
    }

    /// Forgets the callers that have given up, and returns their entry without their commands; `None`
    /// if nobody is left. The entry must be in no log that can still commit it.
    pub(crate) fn drop_cancelled(&mut self, batch: Batch) -> Option<Batch> {
        if !self.waiting.iter().any(|waiter| waiter.caller.is_cancelled()) {
            return Some(batch);
        }

        let commands = batch.commands().expect("this member has encoded them");
        let mut rest = commands.as_slice();
        let mut kept = Vec::new();
        self.waiting.retain(|waiter| {
            let own = rest.split_off(..waiter.commands).expect("each caller has its commands");
            let waits = !waiter.caller.is_cancelled();
            if waits {
                kept.extend_from_slice(own);
            }
            waits
        });

        if self.waiting.is_empty() { None } else { Some(Batch::new(kept, batch.origin)) }
    }

    /// One caller without commands, and the receiver of its reply.
    #[cfg(test)]
    pub(crate) fn single() -> (Self, tokio::sync::oneshot::Receiver<Reply>) {
        let (caller, reply) = Caller::channel();
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("there is one");
        (Self { waiting: vec![Waiter { commands: 0, caller }], permit }, reply)
    }
}

#[cfg(test)]
mod tests {
    use super::super::handle::Handle;
    use super::super::leadership::Progress;
    use super::*;
    use bytes::Bytes;
    use std::task::{Context, Poll, Waker};
    use store_engine::command::Put;
    use tokio::sync::watch;
    use tokio_util::sync::CancellationToken;

    /// Entries go nowhere.
    struct Nowhere;

    impl EntrySink for Nowhere {
        fn origin(&self) -> Option<Origin> {
            None
        }

        async fn write(&self, _: Batch, _: Callers) -> bool {
            false
        }
    }

    /// Goal: proposals that nobody takes hold a bounded number of bytes, and none once they are taken.
    #[tokio::test]
    async fn proposals_that_wait_are_bounded_in_bytes() {
        let (proposals, proposed) = mpsc::channel(1_000);
        let waiting = Arc::new(AtomicUsize::new(0));
        let handle = Handle {
            proposals,
            waiting: waiting.clone(),
            reads: mpsc::channel(1).0,
            changes: mpsc::channel(1).0,
            inbound: None,
            runtime: tokio::runtime::Handle::current(),
            progress: Arc::new(Progress::new(1)),
            request_timeout: Duration::from_secs(7),
            stop: CancellationToken::new(),
            stopped: watch::channel(None).1,
            id: 1,
        };
        // The value is shared, so this test holds it once.
        let value = Bytes::from(vec![0; 1 << 20]);
        let large = Command::Put(Put { value, ..Put::default() });
        let mut callers = Vec::new();
        let refused = loop {
            let mut caller = Box::pin(handle.propose(large.clone()));
            match caller.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(outcome) => break outcome,
                Poll::Pending => callers.push(caller),
            }
        };
        assert_eq!((refused, callers.len()), (Err(Unavailable::Overloaded), 256));
        drop(callers);
        drop(handle);
        batch(proposed, waiting.clone(), Nowhere, 64 << 20).await;
        assert_eq!(waiting.load(Ordering::Relaxed), 0);
    }
}
