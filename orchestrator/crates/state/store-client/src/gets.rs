//! Batches concurrent reads of single keys into one call.
//!
//! A call costs both ends several times as much as the lookup of a key. Each batch is a read-only
//! transaction that begins after all its reads were requested, so each read is still linearizable.
//! While a call is in flight, the next batch collects reads until a call ends, or for [`LINGER`].
//! So batches grow with the load, and a lone read does not wait.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::connection::Connection;
use super::{Entry, Range, StoreError, Txn, read_only};

/// Keys per call: this many of the largest values fit one response.
const BATCH_MAX: usize = 32;
/// Calls in flight, and reads that wait for one.
const PENDING_MAX: usize = 1024;
/// How long a batch waits for an earlier call, which may be slow or stuck.
const LINGER: Duration = Duration::from_millis(1);

type GetResult = Result<Option<Entry>, StoreError>;
type Get = (Bytes, oneshot::Sender<GetResult>);

/// The queue of reads, and the task that empties it.
#[derive(Debug)]
pub(super) struct GetBatcher {
    queue: mpsc::Sender<Get>,
    _task: JoinSet<()>,
}

impl GetBatcher {
    pub(super) fn start(channel: Connection) -> Self {
        let (queue, queued) = mpsc::channel(PENDING_MAX);
        let mut task = JoinSet::new();
        task.spawn(run(channel, queued));
        Self { queue, _task: task }
    }

    #[tasks::boxed]
    pub(super) async fn get(&self, key: Bytes) -> GetResult {
        let stopped = || StoreError::Unavailable("the client has stopped".into());
        let (reply, response) = oneshot::channel();
        self.queue.send((key, reply)).await.map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())?
    }
}

async fn run(channel: Connection, mut queued: mpsc::Receiver<Get>) {
    let mut calls = JoinSet::new();
    while let Some(first) = queued.recv().await {
        while calls.try_join_next().is_some() {}
        let is_batch_full = queued.len() + 1 >= BATCH_MAX;
        if calls.len() >= PENDING_MAX {
            calls.join_next().await;
        } else if calls.is_empty() {
            // Requests that are ready to run add their keys first.
            tokio::task::yield_now().await;
        } else if !is_batch_full {
            let _ = tokio::time::timeout(LINGER, calls.join_next()).await;
        }

        let others = std::iter::from_fn(|| queued.try_recv().ok());
        let batch = [first].into_iter().chain(others).take(BATCH_MAX).collect();
        calls.spawn(call(channel.clone(), batch));
    }
}

async fn call(channel: Connection, batch: Vec<Get>) {
    let txn = batch.iter().fold(Txn::new(), |txn, (key, _)| txn.read(&Range::key(key.clone())));
    let response = read_only(&channel, &txn).await;
    for (nth, (_, reply)) in batch.into_iter().enumerate() {
        let found = response.as_ref().map(|response| response.entry(nth).cloned());
        // The caller may have given up.
        let _ = reply.send(found.map_err(Clone::clone));
    }
}
