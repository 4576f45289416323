//! The connection between a master's components and its member of the store, with its faults.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, watch};
use tonic::Status;
use tonic::body::Body;

use crate::scheduler::{self, Wait};
use crate::seeded::Bug;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{TxnRequest, WatchResponse};
use store::Node;
use store_client::Store;

/// A gRPC message follows a flag and its length.
const HEAD_BYTES: usize = 5;

/// Outlasts the restarts of its master.
#[derive(Default)]
pub(crate) struct Tap {
    /// The master stops at this crash point from now. There is one before and one after each write.
    pub(crate) crash_in: Mutex<Option<u32>>,
    /// The master is paused at that point, for the nemesis to kill it.
    pub(crate) crashed: Notify,
    /// The share of the writes that are made, and answered with a timeout.
    pub(crate) lost_answers: Mutex<f64>,
    pub(crate) lag: watch::Sender<Option<Lag>>,
    pub(crate) bug: Mutex<Option<Bug>>,
}

/// Some watches deliver nothing, so their caches are stale while the others go on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lag {
    /// Each watch has drawn one of these bits.
    pub(crate) watches: u64,
    pub(crate) end: LagEnd,
}

/// What becomes of the events that were held back.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LagEnd {
    Delivered,
    /// They are lost with the stream, and the watch must be resumed.
    Broken,
    /// They are lost for good, and the cache must list again.
    Compacted,
}

impl Tap {
    pub(crate) fn connect(self: &Arc<Self>, node: &Node) -> Store {
        let (tap, member) = (Arc::clone(self), Arc::new(node.unary_handler()));
        Store::from_handler(move |request| {
            let (tap, member) = (Arc::clone(&tap), Arc::clone(&member));
            match request.uri().path() {
                "/etcdserverpb.KV/Txn" if tap.looks_at_writes() => Box::pin(async move {
                    let (request, is_write) = tap.before_txn(request).await;
                    let response = member(request).await;
                    if is_write { tap.after_write(response) } else { response }
                }),
                "/etcdserverpb.Watch/Watch" => {
                    Box::pin(async move { member(request).await.map(|events| tap.watch(events)) })
                }
                "/etcdserverpb.Lease/LeaseTimeToLive" if *tap.bug.lock() == Some(Bug::KeepRole) => {
                    Box::pin(std::future::pending())
                }
                _ => member(request),
            }
        })
    }

    fn looks_at_writes(&self) -> bool {
        self.crash_in.lock().is_some()
            || *self.lost_answers.lock() > 0.0
            || self.bug.lock().is_some()
    }

    /// Also says whether the transaction writes.
    async fn before_txn(&self, request: Request<Body>) -> (Request<Body>, bool) {
        let (head, body) = request.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let mut txn = TxnRequest::decode(bytes.slice(HEAD_BYTES..)).unwrap();
        self.bug.lock().take_if(|bug| bug.changes_txn(&mut txn));
        let mut operations = txn.success.iter();
        let is_write = operations.any(|it| !matches!(it.request, Some(Operation::RequestRange(_))));
        if is_write {
            self.crash_point();
        }
        (Request::from_parts(head, Body::new(Full::new(framed(&txn)))), is_write)
    }

    fn after_write(&self, response: Response<Body>) -> Response<Body> {
        self.crash_point();
        if rand::random_bool(*self.lost_answers.lock()) {
            return Status::unavailable("etcdserver: request timed out").into_http();
        }
        response
    }

    fn crash_point(&self) {
        let is_due = |left: &mut u32| {
            *left -= 1;
            *left == 0
        };
        if self.crash_in.lock().take_if(is_due).is_some() {
            self.crashed.notify_one();
            scheduler::change(scheduler::process(), |process| process.is_paused = true);
            scheduler::block(Wait::Deadline, None);
        }
    }

    /// Each frame of `events` has whole messages.
    fn watch(self: Arc<Self>, events: Body) -> Body {
        let bit = 1 << rand::random_range(0..u64::BITS);
        let frames = stream::unfold((self, events), move |(tap, mut events)| async move {
            let frame = loop {
                let frame = events.frame().await?;
                let data = frame.as_ref().ok().and_then(Frame::data_ref);
                let bug = *tap.bug.lock();
                if !bug.zip(data).is_some_and(|(bug, data)| bug.drops_events(data)) {
                    break frame;
                }
            };
            let frame = match tap.hold(bit).await {
                LagEnd::Delivered => frame,
                LagEnd::Broken => Err(Status::unavailable("the stream is broken")),
                LagEnd::Compacted => {
                    let end =
                        WatchResponse { canceled: true, compact_revision: 1, ..Default::default() };
                    Ok(Frame::data(framed(&end)))
                }
            };
            Some((frame, (tap, events)))
        });
        Body::new(StreamBody::new(futures_util::StreamExt::fuse(frames)))
    }

    /// Waits while the watch with this bit lags.
    async fn hold(&self, bit: u64) -> LagEnd {
        let lag = self.lag.borrow().filter(|lag| lag.watches & bit != 0);
        let Some(lag) = lag else { return LagEnd::Delivered };
        self.lag.subscribe().changed().await.unwrap();
        lag.end
    }
}

fn framed(message: &impl Message) -> Bytes {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    [&[0][..], &length, &message.encode_to_vec()].concat().into()
}
