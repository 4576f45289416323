//! One pipelined stream of entries from the leader to a follower.
//!
//! - The task that reads the replies also drives the stream, so both end together: openraft lends it
//!   the log reader and needs that back at once.
//! - Only the Raft thread may poll openraft's stream of requests. On another thread it could pair an old
//!   vote with a later leader's commit index, and a follower would apply entries that were overwritten.
//! - Each reply is credited to the message it replies to ([`super::acks`]).

use super::acks::Stamp;
use super::coalesce::{Coalescer, Due};
use super::leadership::{Leadership, Progress};
use super::peers::{self, AppendEntries, AppendEntriesReplies, AppendEntriesReply};
use super::types::{self, Types, log_id, to_wal, wal_id, wal_vote};
use futures_util::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::{EntryPayload, LogIdOptionExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::PollSender;

pub(crate) type Replicated = Result<AppendResult<Types>, RPCError<Types>>;

/// One replication stream; lives as long as openraft reads its replies.
pub(crate) struct Session<'a, S> {
    progress: &'a Progress,
    to: u64,
    /// openraft's stream of requests; `None` once it has ended.
    input: Option<S>,
    unsent: Coalescer,
    /// Expires when the unsent append is due.
    timer: Pin<Box<Sleep>>,
    outgoing: PollSender<AppendEntries>,
    /// The stamps of the messages in flight. Each gets one reply, in this order.
    in_flight: VecDeque<Stamp>,
    /// The entry after which the stream began.
    from: u64,
    /// The follower's match index.
    matched: &'a mut Option<u64>,
    /// openraft purges nothing that a stream has yet to deliver, so a stream that falls behind this
    /// index is ended.
    abandoned: WatchStream<u64>,
    /// openraft waits for the replies of a stream that it has closed, which a follower that hangs
    /// never sends. So the stream ends with this term.
    term: u64,
    leadership: WatchStream<Leadership>,
    has_failed: bool,
}

impl<'a, S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Session<'a, S> {
    /// A stream that begins with `first` and goes on with `input`. `outgoing` must be a new queue.
    pub(crate) fn new(
        progress: &'a Progress,
        (to, matched): (u64, &'a mut Option<u64>),
        (first, input): (&AppendEntriesRequest<Types>, S),
        outgoing: &mpsc::Sender<AppendEntries>,
    ) -> Self {
        let mut session = Self {
            progress,
            to,
            input: Some(input),
            unsent: Coalescer::default(),
            timer: Box::pin(sleep(Duration::ZERO)),
            outgoing: PollSender::new(outgoing.clone()),
            in_flight: VecDeque::new(),
            from: first.prev_log_id.map_or(0, |previous| previous.index),
            matched,
            abandoned: WatchStream::from_changes(progress.abandoned.subscribe()),
            term: first.vote.leader_id.term,
            leadership: WatchStream::from_changes(progress.subscribe()),
            has_failed: false,
        };

        session.push(first);
        outgoing.try_send(session.take().expect("was pushed")).expect("the queue is new");
        session
    }

    /// The next reply. The first error is the last item: openraft drains a closed stream past errors.
    pub(crate) fn poll(
        &mut self,
        replies: &mut AppendEntriesReplies,
        context: &mut Context<'_>,
    ) -> Poll<Option<Replicated>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let reply = ready!(self.poll_reply(replies, context));
        self.has_failed = matches!(reply, Some(Err(_)));
        Poll::Ready(reply)
    }

    /// Sends what is due, then polls for a reply.
    fn poll_reply(
        &mut self,
        replies: &mut AppendEntriesReplies,
        context: &mut Context<'_>,
    ) -> Poll<Option<Replicated>> {
        let end =
            |why| Poll::Ready(Some(Err(RPCError::Unreachable(Unreachable::from_string(why)))));
        while let Poll::Ready(Some(now)) = self.leadership.poll_next_unpin(context) {
            if now.term > self.term {
                return end("the term has ended");
            }
        }

        if let Err(why) = self.send(context) {
            return end(why);
        }
        while let Poll::Ready(Some(abandoned)) = self.abandoned.poll_next_unpin(context) {
            if self.from.max(self.matched.unwrap_or(0)) < abandoned {
                return end("it is too far behind");
            }
        }

        let reply = ready!(replies.poll_next_unpin(context));
        if let Some(Ok(appended)) = reply
            && let Some(stamp) = self.in_flight.pop_front()
        {
            self.progress.acks.record_reply(self.to, stamp, appended);
        }

        match reply {
            Some(Ok(AppendEntriesReply::Matched(Some(upto)))) => {
                *self.matched = Some(upto.index);
                let has_more_in_flight = self.unsent.matched(upto);
                if has_more_in_flight {
                    // The follower makes progress, so its stall timer restarts.
                    let now = Instant::now();
                    self.progress.acks.stalled().insert(self.to, now);
                } else {
                    self.progress.acks.stalled().remove(&self.to);
                }
            }
            // openraft would send the same again at once. The member stops at the next heartbeat.
            Some(Ok(AppendEntriesReply::Conflict(at))) if Some(at.index) <= *self.matched => {
                return end("it has lost entries that it has acknowledged");
            }
            _ => {}
        }
        Poll::Ready(reply.map(replicated))
    }

    /// Takes requests from openraft for as long as the transport has room.
    fn send(&mut self, context: &mut Context<'_>) -> Result<(), &'static str> {
        while let Poll::Ready(Ok(())) = self.outgoing.poll_reserve(context) {
            if (self.input.is_none() || self.is_due(context))
                && let Some(append) = self.take()
            {
                // If the transport has ended, the replies say why.
                drop(self.outgoing.send_item(append));
                continue;
            }

            let Some(input) = &mut self.input else {
                self.outgoing.abort_send();
                self.outgoing.close();
                break;
            };
            match input.poll_next_unpin(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.input = None,
                // openraft has resumed a plan from before a purge. It would send empty appends
                // forever; after an error it plans anew.
                Poll::Ready(Some(request))
                    if self.progress.is_purged(request.prev_log_id.next_index()) =>
                {
                    return Err("it needs entries that are purged");
                }
                Poll::Ready(Some(request)) => self.push(&request),
            }
        }
        Ok(())
    }

    /// Whether the held append must go out now. If it is due later, arms the timer.
    fn is_due(&mut self, context: &mut Context<'_>) -> bool {
        match self.unsent.due() {
            None => false,
            Some(Due::Now) => true,
            Some(Due::At(deadline)) => {
                if self.timer.deadline() != deadline {
                    self.timer.as_mut().reset(deadline);
                }
                self.timer.as_mut().poll(context).is_ready()
            }
        }
    }

    /// Hands a request to the coalescer, with the indexes of the entries that the follower
    /// proposed.
    fn push(&mut self, request: &AppendEntriesRequest<Types>) {
        let own = request.entries.iter().filter(|entry| match &entry.payload {
            EntryPayload::Normal(batch) => {
                batch.origin.is_some_and(|origin| origin.member == self.to)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => false,
        });
        let own = own.map(|entry| entry.log_id.index);
        self.unsent.push(outgoing(self.progress, request), own, Instant::now());
    }

    /// Takes the held append from the coalescer, and records it as in flight.
    fn take(&mut self) -> Option<AppendEntries> {
        let now = Instant::now();
        let append = self.unsent.take(now)?;
        if !append.entries.is_empty() {
            self.progress.acks.stalled().entry(self.to).or_insert(now);
        }
        self.in_flight.push_back(self.progress.acks.stamp(append.vote.term));
        Some(append)
    }
}

impl<S> Drop for Session<'_, S> {
    fn drop(&mut self) {
        self.progress.acks.stalled().remove(&self.to);
    }
}

/// Converts a request that is about to be sent. A follower may acknowledge a write as soon as it
/// has the commit index, so from here on no read index may be lower.
pub(crate) fn outgoing(
    progress: &Progress,
    request: &AppendEntriesRequest<Types>,
) -> AppendEntries {
    if let Some(committed) = request.leader_commit {
        progress.commit(committed.index);
    }
    AppendEntries {
        vote: wal_vote(&request.vote),
        previous: request.prev_log_id.as_ref().map(wal_id),
        entries: request.entries.iter().map(to_wal).collect(),
        committed: request.leader_commit.as_ref().map(wal_id),
    }
}

fn replicated(reply: Result<AppendEntriesReply, peers::Unreachable>) -> Replicated {
    // The stream broke: a new one may work at once.
    reply.map(append_result).map_err(|error| RPCError::Network(NetworkError::new(&error)))
}

pub(crate) fn append_result(reply: AppendEntriesReply) -> AppendResult<Types> {
    match reply {
        AppendEntriesReply::Matched(upto) => Ok(upto.map(log_id)),
        AppendEntriesReply::Conflict(at) => {
            Err(AppendError::Conflict { log_id: log_id(at), hint: None })
        }
        AppendEntriesReply::Higher(vote) => Err(AppendError::HigherVote(types::vote(vote))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::pending;

    /// Goal: a member whose disk hangs does not make the leader keep its log forever.
    #[tokio::test]
    async fn a_stream_that_falls_too_far_behind_ends() {
        assert_ends_after(|progress| progress.abandoned.send_modify(|index| *index = 8));
    }

    #[tokio::test]
    async fn a_stream_without_replies_ends_with_its_term() {
        assert_ends_after(|progress| progress.voted(&types::Vote::new(2, 3)));
    }

    fn assert_ends_after(event: fn(&Progress)) {
        let (progress, mut matched) = (Progress::new(1), Some(7));
        let first = AppendEntriesRequest {
            vote: types::Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let (outgoing, _appends) = mpsc::channel(1);
        let mut session =
            Session::new(&progress, (2, &mut matched), (&first, pending()), &outgoing);
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut poll = || session.poll(&mut pending().boxed(), &mut context);
        progress.abandoned.send_replace(7);
        progress.voted(&first.vote);
        assert!(poll().is_pending());
        event(&progress);
        assert!(matches!(poll(), Poll::Ready(Some(Err(_)))));
        assert!(matches!(poll(), Poll::Ready(None)));
    }
}
