//! A follower's replies to heartbeats, which wait for no disk.
//!
//! The reply tells the leader only that this member has no later term. openraft's core may be waiting
//! for a vote's sync or for apply, and a slow disk would then stall reads and depose the
//! leader. So the reply is made here, and openraft gets the heartbeat afterwards.

use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::peers::AppendEntries;
use super::types::{self, Types, log_id};
use futures_util::StreamExt;
use openraft::Raft;
use openraft::raft::{AppendEntriesRequest, AppendError};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Heartbeats that openraft may leave unanswered. Later ones wait for its core, so that a member
/// whose core hangs stops counting as active.
const UNANSWERED_MAX: usize = 64;

/// Heartbeats on their way to the Raft thread.
const QUEUED_MAX: usize = 8;

/// Accepts heartbeats, on any thread.
#[derive(Clone)]
pub(crate) struct Heartbeats {
    progress: Arc<Progress>,
    accepted: mpsc::Sender<AppendEntriesRequest<Types>>,
}

impl Heartbeats {
    /// Also returns the task that hands the heartbeats to openraft.
    pub(crate) fn new<S: StateMachine>(
        raft: Raft<Types, Machine<S>>,
        progress: Arc<Progress>,
    ) -> (Self, impl Future<Output = ()>) {
        let (accepted, queue) = mpsc::channel(QUEUED_MAX);
        let reverted = progress.reverted.clone();
        let deliver = ReceiverStream::new(queue).for_each_concurrent(UNANSWERED_MAX, move |next| {
            let raft = raft.clone();
            let reverted = reverted.clone();
            async move {
                // A heartbeat follows the last entry that this member has acknowledged.
                if let Ok(Err(AppendError::Conflict { .. })) = raft.append_entries(next).await {
                    reverted.cancel();
                }
            }
        });
        (Self { progress, accepted }, deliver)
    }

    /// Whether this is a heartbeat that may be acknowledged at once. If not, openraft must decide.
    pub(crate) fn accept(&self, append: &AppendEntries) -> bool {
        let (AppendEntries { vote, previous, committed, .. }, progress) = (append, &self.progress);
        // The term is raised before any vote of a later term leaves this member.
        if !append.entries.is_empty()
            || vote.term < progress.leadership().term
            || previous.is_some_and(|previous| previous.index > progress.last())
        {
            return false;
        }
        // A leader that has committed an entry sends such a message only to confirm a read.
        if previous.is_none() && committed.is_none() && progress.applied_term() == vote.term {
            return true;
        }
        progress.record_leader_contact(vote.term, vote.node);
        let request = AppendEntriesRequest {
            vote: types::vote(*vote),
            prev_log_id: previous.map(log_id),
            entries: Vec::new(),
            leader_commit: committed.map(log_id),
        };
        self.accepted.try_send(request).is_ok()
    }
}
