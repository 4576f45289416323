//! What requests may take of the server, all together.
//!
//! Each pool stops one way in which a few clients would keep out all others: reads and writes have
//! places of their own, as upstream, and so have requests that stay (watches, followed logs). A
//! write takes its place when its body is there, so a slow upload costs memory and nothing else,
//! and the memory of all uploads is bounded too. Who finds such a pool empty is told to come back in
//! a second.
//!
//! Lists and large bodies are worked on a few at a time; the others wait for their turn.

use std::pin::pin;
use std::sync::Arc;
use std::task::ready;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

use api::Status;
use api::limits::{
    BODIES_KIB_MAX, DECODED_KIB_MAX, LARGE_BODIES_MAX, LARGE_BODY_BYTES, LISTS_MAX,
    LONG_RUNNING_MAX, READS_MAX, RESERVED_MAX, WRITES_MAX,
};

/// A part of a pool, given back when it is dropped.
pub(crate) type Share = OwnedSemaphorePermit;

/// The pools of one server.
pub(crate) struct Pools {
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    staying: Arc<Semaphore>,
    bodies: Arc<Semaphore>,
    lists: Arc<Semaphore>,
    decoded: Semaphore,
    large: Arc<Semaphore>,
}

impl Pools {
    pub(crate) fn new() -> Self {
        let pool = |size| Arc::new(Semaphore::new(size));
        Self {
            reads: pool(READS_MAX),
            writes: pool(WRITES_MAX),
            reserved: pool(RESERVED_MAX),
            staying: pool(LONG_RUNNING_MAX),
            bodies: pool(BODIES_KIB_MAX),
            lists: pool(LISTS_MAX),
            decoded: Semaphore::new(DECODED_KIB_MAX),
            large: pool(LARGE_BODIES_MAX),
        }
    }

    /// A place for a request that ends soon.
    pub(crate) fn place(&self, verb: &str) -> Result<Share, Status> {
        let reads = matches!(verb, "get" | "list");
        take(if reads { &self.reads } else { &self.writes }, 1)
    }

    /// A place for an administrator who has found no other.
    pub(crate) fn reserved_place(&self) -> Result<Share, Status> {
        take(&self.reserved, 1)
    }

    /// A place for a request that stays.
    pub(crate) fn place_to_stay(&self) -> Result<Share, Status> {
        take(&self.staying, 1)
    }

    /// Room for a body that has grown to so many bytes, in place of the room it had.
    pub(crate) fn room(&self, had: &mut Option<Share>, bytes: usize) -> Result<(), Status> {
        let needed = bytes.div_ceil(1024);
        let missing = needed.saturating_sub(had.as_ref().map_or(0, Share::num_permits));
        if missing > 0 {
            let more = take(&self.bodies, missing)?;
            match had {
                Some(had) => had.merge(more),
                None => *had = Some(more),
            }
        }
        Ok(())
    }

    /// The turn to write a long list.
    pub(crate) async fn list(&self) -> Share {
        self.lists.clone().acquire_owned().await.expect("no pool is ever closed")
    }

    /// Works on a request with a body of so many bytes. Where that may take long it happens beside
    /// the threads that serve all connections, so that none of them waits. A request that waits, as
    /// for a webhook, gives up its turn meanwhile.
    pub(crate) async fn work<T>(&self, body_bytes: usize, request: impl Future<Output = T>) -> T {
        let runtime = Handle::current();
        if body_bytes < LARGE_BODY_BYTES || runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return request.await;
        }
        let kib = u32::try_from(body_bytes >> 10).expect("a body is bounded");
        let _room = self.decoded.acquire_many(kib).await.expect("no pool is ever closed");
        let (mut turns, mut request) = (PollSemaphore::new(Arc::clone(&self.large)), pin!(request));
        let in_turns = std::future::poll_fn(|context| {
            let _turn = ready!(turns.poll_acquire(context));
            tokio::task::block_in_place(|| request.as_mut().poll(context))
        });
        in_turns.await
    }
}

fn take(pool: &Arc<Semaphore>, count: usize) -> Result<Share, Status> {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    pool.clone()
        .try_acquire_many_owned(count)
        .map_err(|_| Status::too_many_requests("Too many requests, please try again later.", 1))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    /// Goal: a large body keeps no other request waiting, even where one thread serves them all.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn long_work_leaves_the_threads_to_others() {
        let (begin, begun) = oneshot::channel();
        let (serve, served) = std::sync::mpsc::sync_channel(1);
        let long = tokio::spawn(async move {
            let work = async move {
                begin.send(()).expect("somebody waits for it");
                served.recv_timeout(Duration::from_secs(20))
            };
            Pools::new().work(LARGE_BODY_BYTES, work).await
        });
        begun.await.expect("the work begins");
        let other = tokio::spawn(async move { serve.send(()) });
        assert_eq!(long.await.expect("no panic"), Ok(()), "another request was served meanwhile");
        other.await.expect("no panic").expect("the work waited for it");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn large_bodies_that_wait_hold_up_no_other() {
        let (pools, count) = (Pools::new(), LARGE_BODIES_MAX + 1);
        let all_begun = tokio::sync::Barrier::new(count);
        let request = || tokio::time::timeout(Duration::from_secs(20), all_begun.wait());
        let requests = (0..count).map(|_| pools.work(LARGE_BODY_BYTES, request()));
        assert!(futures_util::future::join_all(requests).await.iter().all(Result::is_ok));
    }

    #[test]
    fn watches_and_reads_have_limits_of_their_own() {
        let pools = Pools::new();
        let watches: Vec<Share> = std::iter::from_fn(|| pools.place_to_stay().ok()).collect();
        let reads: Vec<Share> = std::iter::from_fn(|| pools.place("list").ok()).collect();
        assert_eq!((watches.len(), reads.len()), (LONG_RUNNING_MAX, READS_MAX));
        assert_eq!(pools.place_to_stay().expect_err("full").code, 429);
    }

    #[test]
    fn writes_keep_no_reader_out() {
        let pools = Pools::new();
        let writes: Vec<Share> =
            (0..WRITES_MAX).map(|_| pools.place("create").expect("room")).collect();
        assert_eq!(pools.place("patch").expect_err("full").code, 429);
        assert!(pools.place("get").is_ok() && pools.place("list").is_ok());
        drop(writes);
        assert!(pools.place("patch").is_ok());
    }

    #[test]
    fn bodies_take_what_they_hold() {
        let pools = Pools::new();
        let mut slow = None;
        pools.room(&mut slow, 1).expect("room");
        pools.room(&mut slow, 1000).expect("room");
        assert_eq!(slow.as_ref().map(Share::num_permits), Some(1), "a slow upload costs little");
        pools.room(&mut slow, BODIES_KIB_MAX << 10).expect("room");
        assert_eq!(pools.room(&mut None, 1).expect_err("full").code, 429);
    }
}
