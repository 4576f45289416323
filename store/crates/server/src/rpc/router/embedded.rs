//! Transactions and watches of a client in this process, as messages instead of bytes.
//!
//! They run in the caller's task, and their responses share keys and values with the store. Limits,
//! errors and call metrics are those of a gRPC client without credentials, and a stopping member
//! drains them as it drains connections. Both services authorize each request themselves.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_server::Kv as _;
use store_raft::Unavailable;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};
use tonic::{Code, Request, Response, Status};

use super::Router;
use crate::metrics::{self, METHODS};
use crate::rpc::kv::Kv;
use crate::rpc::status;
use crate::rpc::watch::{self, Frames};

type TxnResult = Result<Response<pb::TxnResponse>, Status>;
type WatchResult = Result<BoxStream<'static, Result<pb::WatchResponse, Status>>, Status>;

pub type TxnHandler = Box<dyn Fn(pb::TxnRequest) -> BoxFuture<'static, TxnResult> + Send + Sync>;
pub type WatchHandler = Box<dyn Fn(mpsc::Receiver<pb::WatchRequest>) -> WatchResult + Send + Sync>;

/// A client in this process.
pub struct EmbeddedClient {
    /// Weak, so that a client of a stopped store does not keep its files open.
    pub(crate) router: Weak<Router>,
    /// A stopping member waits for its tokens. A call drops its token after the router.
    pub(crate) clients: TaskTracker,
}

impl EmbeddedClient {
    pub fn into_handlers(self) -> (TxnHandler, WatchHandler) {
        let [txn, watch] = ["/etcdserverpb.KV/Txn", "/etcdserverpb.Watch/Watch"]
            .map(|path| metrics::find(path).expect("it is in the table"));
        let client = Arc::new(self);
        let watcher = Arc::clone(&client);
        let txn: TxnHandler =
            Box::new(move |request| Arc::clone(&client).txn(txn, request).boxed());
        let watch: WatchHandler = Box::new(move |requests| watcher.watch(watch, requests));
        (txn, watch)
    }

    /// Counts the start of a call, unless the member stops.
    fn start(&self, method: usize) -> Result<Arc<Router>, Status> {
        let router = self.router.upgrade().filter(|router| !router.member.stopping.is_cancelled());
        let router = router.ok_or_else(|| status::unavailable(Unavailable::Stopped))?;
        router.metrics.started(method, None);
        Ok(router)
    }

    async fn txn(self: Arc<Self>, method: usize, request: pb::TxnRequest) -> TxnResult {
        // A read is often ready at once: a loop of them must not keep its thread.
        tokio::task::coop::consume_budget().await;
        let _client = self.clients.token();
        let router = self.start(method)?;
        let began = Instant::now();

        let kv = Kv::new(Arc::clone(&router.member));
        let bytes = request.encoded_len();
        let result = if bytes > router.message_bytes_max {
            Err(status::message_too_large(bytes, router.message_bytes_max))
        } else {
            let response = AssertUnwindSafe(kv.txn(Request::new(request))).catch_unwind();
            match router.member.stopping_peers.run_until_cancelled(response).await {
                Some(Ok(result)) => result,
                Some(Err(_)) => Err(router.panicked()),
                None => Err(status::unavailable(Unavailable::Unknown)),
            }
        };

        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        let took = began.elapsed();
        router.slow.request(METHODS[method].path, code, took);
        router.metrics.handled(method, code, took);
        result
    }

    /// Starts a Watch call that fails without a leader, as if the client had sent `hasleader`.
    fn watch(&self, method: usize, requests: mpsc::Receiver<pb::WatchRequest>) -> WatchResult {
        let client = self.clients.token();
        let router = self.start(method)?;
        let began = Instant::now();
        if router.member.raft.status().leader.is_none() {
            let refusal = status::unavailable(Unavailable::NoLeader { leader: None });
            router.metrics.handled(method, refusal.code(), began.elapsed());
            return Err(refusal);
        }

        let metrics = Arc::clone(&router.metrics);
        let requests = ReceiverStream::new(requests).map(move |request| {
            metrics.received(method, 1);
            Ok(request)
        });
        let mut running = Some(Watch {
            frames: watch::embedded(&router.member, requests.boxed()),
            ended: leaderless_or_stopped(&router),
            router,
            method,
            began,
            code: Code::Cancelled,
            _client: client,
        });

        let responses = stream::poll_fn(move |context| {
            let Some(watch) = &mut running else { return Poll::Ready(None) };
            let polled = catch_unwind(AssertUnwindSafe(|| watch.poll_response(context)));
            let response = match polled {
                Ok(polled) => ready!(polled),
                Err(_) => Err(watch.router.panicked()),
            };
            if let Err(status) = &response {
                watch.code = status.code();
                running = None;
            }
            Poll::Ready(Some(response))
        });
        Ok(responses.boxed())
    }
}

/// Resolves to the status that ends a watch: the leader stays lost, or the member stops.
fn leaderless_or_stopped(router: &Router) -> BoxFuture<'static, Status> {
    let leaderless = router.leaderless();
    // A child has a lock of its own, and this future is polled for every response.
    let stop = router.member.stopping_peers.child_token();
    Box::pin(async move {
        let ended = stop.run_until_cancelled(leaderless).await;
        ended.unwrap_or_else(|| status::unavailable(Unavailable::Stopped))
    })
}

/// A Watch call in progress.
struct Watch {
    frames: Frames,
    ended: BoxFuture<'static, Status>,
    router: Arc<Router>,
    method: usize,
    began: Instant,
    /// How the call has ended, for the metrics.
    code: Code,
    _client: TaskTrackerToken,
}

impl Watch {
    /// Polls for the next response. Must not be called again after an error.
    fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<pb::WatchResponse, Status>> {
        // Polled first, so that a stream that is always ready ends too.
        if let Poll::Ready(status) = self.ended.poll_unpin(context) {
            return Poll::Ready(Err(status));
        }
        let frame = ready!(self.frames.poll_next_unpin(context));
        let frame = frame.expect("a session ends with an error")?;
        self.router.metrics.sent(self.method, 1);
        Poll::Ready(Ok(frame.into_response()))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.router.metrics.handled(self.method, self.code, self.began.elapsed());
    }
}
