//! Limits on requests in flight and on their memory, for all clients together. `node_pools.rs` has
//! those of each node.
//!
//! Each pool blocks one way in which a few clients could starve the others. Long-running requests
//! (watches, followed logs) have permits, and so have the reads and the writes to which
//! `flow_control` gives no seat. A write takes its seat or permit once its body has arrived, so a
//! slow upload costs only memory, and the memory of all uploads is bounded too. A request that finds
//! such a pool empty gets a 429 with `Retry-After: 1`.
//!
//! Lists and large bodies are processed a few at a time; the others wait.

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

/// A body up to this size is bounded with its stream, like its headers, so that uploads which use
/// up the pool keep no Lease out.
const SMALL_BODY_BYTES: usize = 4 << 10;

/// A permit from a pool, released on drop.
pub(crate) type Permit = OwnedSemaphorePermit;

/// The pools of one server.
pub(crate) struct Pools {
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    long_running: Arc<Semaphore>,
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
            long_running: pool(LONG_RUNNING_MAX),
            bodies: pool(BODIES_KIB_MAX),
            lists: pool(LISTS_MAX),
            decoded: Semaphore::new(DECODED_KIB_MAX),
            large: pool(LARGE_BODIES_MAX),
        }
    }

    /// A permit for a request that is not long-running.
    pub(crate) fn inflight_permit(&self, verb: &str) -> Result<Permit, Status> {
        let reads = matches!(verb, "get" | "list");
        take(if reads { &self.reads } else { &self.writes }, 1)
    }

    /// A permit for a member of `system:masters` when the ordinary pool is empty.
    pub(crate) fn reserved_permit(&self) -> Result<Permit, Status> {
        take(&self.reserved, 1)
    }

    /// A permit for a long-running request.
    pub(crate) fn long_running_permit(&self) -> Result<Permit, Status> {
        take(&self.long_running, 1)
    }

    /// Grows the permit in `held` to cover a body of `bytes`.
    pub(crate) fn reserve_body_memory(
        &self,
        held: &mut Option<Permit>,
        bytes: usize,
    ) -> Result<(), Status> {
        let needed = bytes.div_ceil(1024);
        let missing = needed.saturating_sub(held.as_ref().map_or(0, Permit::num_permits));
        if missing > 0 && bytes > SMALL_BODY_BYTES {
            let more = take(&self.bodies, missing)?;
            match held {
                Some(held) => held.merge(more),
                None => *held = Some(more),
            }
        }
        Ok(())
    }

    /// Waits for a permit to write a long list.
    pub(crate) async fn list_permit(&self) -> Permit {
        self.lists.clone().acquire_owned().await.expect("no pool is ever closed")
    }

    /// Runs a request with a body of `body_bytes`. A large one is polled in `block_in_place`, so
    /// that it does not block the threads that serve all connections. While it waits, as for a
    /// webhook, it releases its turn.
    pub(crate) async fn run_request<T>(
        &self,
        body_bytes: usize,
        request: impl Future<Output = T>,
    ) -> T {
        let runtime = Handle::current();
        if body_bytes < LARGE_BODY_BYTES || runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return request.await;
        }
        let kib = u32::try_from(body_bytes >> 10).expect("a body is bounded");
        let _memory = self.decoded.acquire_many(kib).await.expect("no pool is ever closed");
        let mut turns = PollSemaphore::new(Arc::clone(&self.large));
        let mut request = pin!(request);
        let in_turns = std::future::poll_fn(|context| {
            let _permit = ready!(turns.poll_acquire(context));
            tokio::task::block_in_place(|| request.as_mut().poll(context))
        });
        in_turns.await
    }
}

pub(super) fn take(pool: &Arc<Semaphore>, count: usize) -> Result<Permit, Status> {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    pool.clone().try_acquire_many_owned(count).map_err(|_| too_many_requests(1))
}

pub(super) fn too_many_requests(retry_after_seconds: u32) -> Status {
    Status::too_many_requests("Too many requests, please try again later.", retry_after_seconds)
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
            Pools::new().run_request(LARGE_BODY_BYTES, work).await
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
        let requests = (0..count).map(|_| pools.run_request(LARGE_BODY_BYTES, request()));
        assert!(futures_util::future::join_all(requests).await.iter().all(Result::is_ok));
    }

    #[test]
    fn watches_and_reads_have_limits_of_their_own() {
        let pools = Pools::new();
        let watches: Vec<Permit> =
            std::iter::from_fn(|| pools.long_running_permit().ok()).collect();
        let reads: Vec<Permit> =
            std::iter::from_fn(|| pools.inflight_permit("list").ok()).collect();
        assert_eq!((watches.len(), reads.len()), (LONG_RUNNING_MAX, READS_MAX));
        assert_eq!(pools.long_running_permit().expect_err("full").code, 429);
    }

    #[test]
    fn writes_keep_no_reader_out() {
        let pools = Pools::new();
        let writes: Vec<Permit> =
            (0..WRITES_MAX).map(|_| pools.inflight_permit("create").expect("room")).collect();
        assert_eq!(pools.inflight_permit("patch").expect_err("full").code, 429);
        assert!(pools.inflight_permit("get").is_ok() && pools.inflight_permit("list").is_ok());
        drop(writes);
        assert!(pools.inflight_permit("patch").is_ok());
    }

    #[test]
    fn bodies_take_what_they_hold() {
        let pools = Pools::new();
        let mut slow = None;
        pools.reserve_body_memory(&mut slow, 1).expect("room");
        pools.reserve_body_memory(&mut slow, 5000).expect("room");
        assert_eq!(slow.as_ref().map(Permit::num_permits), Some(5), "a slow upload costs little");
        pools.reserve_body_memory(&mut slow, BODIES_KIB_MAX << 10).expect("room");
        assert_eq!(pools.reserve_body_memory(&mut None, 5000).expect_err("full").code, 429);
        pools.reserve_body_memory(&mut None, 1000).expect("a Lease needs no room");
    }
}
