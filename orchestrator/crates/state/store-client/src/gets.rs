//! Batches concurrent reads of single keys into one call.
//!
//! A call costs both ends several times as much as the lookup of a key. Each batch is a read-only
//! transaction that begins after all its reads were requested, so each read is still linearizable.
//! While a call is in flight, the next batch collects reads until it ends, or for [`LINGER`].
//! So batches grow with the load, and a lone read does not wait.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::connection::Connection;
use super::{Entry, StoreError, Txn, read_only};

/// Keys per call: this many of the largest values fit one response.
const BATCH_MAX: usize = 32;
/// Calls in flight, and reads that wait for one.
const PENDING_MAX: usize = 1024;
/// How long a batch waits for an earlier call, which may be slow or stuck.
const LINGER: Duration = Duration::from_millis(5);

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

    pub(super) async fn get(&self, key: Bytes) -> GetResult {
        let (reply, response) = oneshot::channel();
        // A closed queue drops `reply`, which fails the response.
        if let Err(TrySendError::Full(get)) = self.queue.try_send((key, reply)) {
            self.send_when_room(get).await;
        }
        response.await.map_err(|_| StoreError::Unavailable("the client has stopped".into()))?
    }

    #[tasks::boxed]
    async fn send_when_room(&self, get: Get) {
        let _ = self.queue.send(get).await;
    }
}

/// Runs one call at a time. A call gets its own task only if the next batch cannot wait for it.
async fn run(channel: Connection, mut queued: mpsc::Receiver<Get>) {
    let mut earlier_calls = JoinSet::new();
    let mut batch = Vec::with_capacity(BATCH_MAX);
    loop {
        if batch.is_empty() {
            let Some(first) = queued.recv().await else { return };
            batch.push(first);
        }
        if batch.len() + queued.len() < BATCH_MAX {
            // Requests that are ready to run add their keys first.
            tokio::task::yield_now().await;
        }
        let room = BATCH_MAX - batch.len();
        batch.extend(std::iter::from_fn(|| queued.try_recv().ok()).take(room));

        let (keys, replies) = batch.drain(..).unzip();
        // A panic fails the reads of its batch, and no later ones.
        let current = AssertUnwindSafe(call(channel.clone(), keys, replies));
        let mut current = Box::pin(current.catch_unwind());
        tokio::select! {
            biased;
            _ = &mut current => continue,
            () = linger(&mut queued, &mut batch) => {}
        }

        while earlier_calls.try_join_next().is_some() {}
        earlier_calls.spawn(current);
        if earlier_calls.len() >= PENDING_MAX {
            earlier_calls.join_next().await;
        }
    }
}

/// Begins the next batch, and returns when it must be sent. Cancel-safe.
async fn linger(queued: &mut mpsc::Receiver<Get>, batch: &mut Vec<Get>) {
    if queued.recv_many(batch, BATCH_MAX).await < BATCH_MAX {
        tokio::time::sleep(LINGER).await;
    }
}

async fn call(channel: Connection, keys: Vec<Bytes>, replies: Vec<oneshot::Sender<GetResult>>) {
    let mut response = read_only(&channel, &Txn::get_all(keys)).await;
    for (nth, reply) in replies.into_iter().enumerate() {
        let found = match &mut response {
            Ok(response) => Ok(response.reads.get_mut(nth).and_then(Vec::pop)),
            Err(error) => Err(error.clone()),
        };
        // The caller may have given up.
        let _ = reply.send(found);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use crate::Store;

    #[tokio::test]
    async fn a_read_is_sent_after_a_call_has_panicked() {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let store = Store::from_handler(|_| {
            CALLS.fetch_add(1, Ordering::Relaxed);
            panic!("a bug in a call")
        });

        for calls in 1..=2 {
            store.get("key").await.expect_err("the call panics");
            assert_eq!(CALLS.load(Ordering::Relaxed), calls);
        }
    }
}
