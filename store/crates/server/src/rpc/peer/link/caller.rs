//! The calling side of a link: matches responses to calls and to streams of entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use parking_lot::{Mutex, MutexGuard};
use proto::peer::{self as pb, frame::Body, link_request::Call, link_response::Reply};
use store_raft::AppendEntries;
use tokio::sync::{mpsc, oneshot};

use super::super::convert;
use super::frames::{DEFERRED_MAX, Flush, FrameWriter};

/// Appends of one stream that may await their replies. The follower has room for them all, so it
/// never stops reading the link.
pub(super) const WINDOW_APPENDS: usize = 64;

/// Bytes of entries that may await their replies: enough for those in flight between distant sites.
/// The last append may exceed it.
const WINDOW_BYTES: usize = 8 << 20;

// Deferred replies must not close the window.
const _: () = assert!(DEFERRED_MAX < WINDOW_APPENDS);

/// One end of a link.
#[derive(Default)]
pub(in crate::rpc::peer) struct Link {
    /// The id of the process at the other end. An older release has none.
    pub(super) process: Option<u64>,
    /// Both ends speak a protocol that has [`super::unary`] calls.
    pub(super) has_unary_calls: bool,
    pub(super) writer: FrameWriter,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    last_id: u64,
    waiting: BTreeMap<u64, Waiter>,
    is_closed: bool,
}

enum Waiter {
    Call(oneshot::Sender<Reply>),
    Stream(mpsc::Sender<Reply>),
}

fn broken() -> Reply {
    Reply::Error("the connection is broken".to_owned())
}

impl Link {
    pub(super) fn new(process: Option<u64>, has_unary_calls: bool) -> Self {
        Self { process, has_unary_calls, ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock()
    }

    /// Makes one call. If the link breaks, the peer may have received it.
    pub(in crate::rpc::peer) async fn call(self: Arc<Self>, call: Call) -> Reply {
        let (waiter, reply) = oneshot::channel();
        let pending = self.register(Waiter::Call(waiter));
        pending.send(call);
        reply.await.unwrap_or_else(|_| broken())
    }

    /// Opens a stream of entries. Polling for its replies sends the appends.
    pub(in crate::rpc::peer) fn replicate(
        self: Arc<Self>,
        appends: mpsc::Receiver<AppendEntries>,
    ) -> impl Stream<Item = Reply> {
        let (waiter, replies) = mpsc::channel(WINDOW_APPENDS + 1);
        let pending = self.register(Waiter::Stream(waiter));
        let mut stream =
            Replication { pending, appends, replies, in_flight: VecDeque::new(), is_ended: false };
        futures_util::stream::poll_fn(move |context| stream.poll(context))
    }

    /// Allocates the id of a call. On a closed link the waiter is dropped, which fails the call.
    fn register(self: Arc<Self>, waiter: Waiter) -> Pending {
        let mut calls = self.lock();
        calls.last_id += 1;
        let id = calls.last_id;
        if !calls.is_closed {
            calls.waiting.insert(id, waiter);
        }
        drop(calls);
        Pending { link: self, id }
    }

    /// Hands a response to its caller, unless that has stopped waiting.
    pub(super) fn deliver(&self, id: u64, reply: Reply) {
        let mut calls = self.lock();
        if let Some(Waiter::Stream(replies)) = calls.waiting.get(&id) {
            // After a lost reply, the next would be credited to the wrong append.
            if replies.try_send(reply).is_err() {
                calls.waiting.remove(&id);
            }
        } else if let Some(Waiter::Call(caller)) = calls.waiting.remove(&id) {
            drop(caller.send(reply));
        }
    }

    /// Fails all calls, present and future.
    pub(super) fn close(&self) {
        *self.lock() = Calls { is_closed: true, ..Calls::default() };
    }
}

/// A call or a stream that takes responses until it is dropped.
struct Pending {
    link: Arc<Link>,
    id: u64,
}

impl Pending {
    fn send(&self, call: Call) {
        let request = Body::Request(pb::LinkRequest { call: Some(call) });
        self.link.writer.send(self.id, request, Flush::Now);
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.link.lock().waiting.remove(&self.id);
    }
}

/// The leader's end of a stream of entries.
struct Replication {
    pending: Pending,
    appends: mpsc::Receiver<AppendEntries>,
    replies: mpsc::Receiver<Reply>,
    /// The bytes of each append that awaits its reply.
    in_flight: VecDeque<usize>,
    is_ended: bool,
}

impl Replication {
    /// Sends appends while the window has room, then polls for the next reply.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        while !self.is_ended
            && self.in_flight.len() < WINDOW_APPENDS
            && self.in_flight.iter().sum::<usize>() < WINDOW_BYTES
            && let Poll::Ready(append) = self.appends.poll_recv(context)
        {
            let Some(append) = append else {
                self.end();
                break;
            };
            self.in_flight.push_back(append.entries.iter().map(|entry| entry.body.len()).sum());
            self.pending.send(Call::Replicate(convert::append(append)));
        }

        if self.is_ended && self.in_flight.is_empty() {
            return Poll::Ready(None);
        }

        let reply = ready!(self.replies.poll_recv(context)).unwrap_or_else(broken);
        self.in_flight.pop_front();
        if matches!(reply, Reply::Error(_)) {
            self.in_flight.clear();
            self.end();
        }
        Poll::Ready(Some(reply))
    }

    fn end(&mut self) {
        if !self.is_ended {
            self.is_ended = true;
            self.pending.send(Call::End(pb::EndOfStream {}));
        }
    }
}

impl Drop for Replication {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _};

    use super::*;
    use store_engine::wal::{Entry, LogId, Vote};

    #[test]
    fn a_late_response_reaches_no_other_call_and_a_closed_link_fails_all() {
        let link = Arc::new(Link::default());
        let call = || Arc::clone(&link).call(Call::ReadIndex(1)).boxed();
        assert_eq!(call().now_or_never(), None);
        let mut second = call();
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!(link.lock().waiting.len(), 1);
        link.deliver(1, Reply::ReadIndex(pb::ReadIndexResponse { index: Some(7) }));
        assert_eq!((&mut second).now_or_never(), None);
        link.close();
        assert_eq!(
            [second.now_or_never(), call().now_or_never()],
            [Some(broken()), Some(broken())]
        );
    }

    #[test]
    fn a_stream_keeps_to_its_window() {
        for (bytes, window) in [(1, WINDOW_APPENDS), (WINDOW_BYTES / 2, 2)] {
            let (link, (queue, appends)) = (Arc::new(Link::default()), mpsc::channel(100));
            let entry =
                Entry { id: LogId { term: 1, index: 0 }, tag: 1, body: vec![0; bytes].into() };
            let vote = Vote { term: 1, node: 1, committed: true };
            let append =
                AppendEntries { vote, previous: None, entries: vec![entry], committed: None };
            while queue.try_send(append.clone()).is_ok() {}
            let mut replies = Arc::clone(&link).replicate(appends).boxed();
            assert_eq!((replies.next().now_or_never(), queue.capacity()), (None, window));
            link.deliver(1, Reply::Append(pb::AppendResponse::default()));
            assert!(replies.next().now_or_never().is_some());
            assert_eq!((replies.next().now_or_never(), queue.capacity()), (None, window + 1));
            link.close();
            assert_eq!(replies.collect().now_or_never(), Some(vec![broken()]));
        }
    }
}
