//! Limits on requests in flight and on their memory, for all clients together.
//!
//! Each pool blocks one way in which a few clients could starve the others, and is shared out by
//! user or namespace ([`streams::shares`]). Long-running requests (watches, followed logs) have
//! permits, and so have the reads and the writes to which `flow_control` gives no seat. A write
//! takes its seat or permit once its body has arrived, so a slow upload costs only memory, and the
//! memory of all uploads is bounded too. A request that finds no room in such a pool gets a 429
//! with `Retry-After: 1`.
//!
//! Lists, reads of the past and large bodies are processed a few at a time; the others wait.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};

use tokio::runtime::{Handle, RuntimeFlavor};

use api::limits::{
    BODIES_KIB_MAX, DECODED_KIB_MAX, LARGE_BODIES_MAX, LARGE_BODY_BYTES, LISTS_MAX,
    LONG_RUNNING_MAX, READS_MAX, RESERVED_MAX, WRITES_MAX,
};
use api::{Status, user};
use registry::Actor;
use streams::shares::{Owner, Pool, Share};

/// So much of a body is bounded with its stream, like its headers, so that uploads which use up the
/// pool keep no Lease out.
const SMALL_BODY_BYTES: usize = 4 << 10;
/// Requests that read earlier revisions. The store runs as many slow reads at a time and knows no
/// teams, so the queue has to be here.
const PAST_READS_MAX: usize = 4;

/// A permit from a pool, released on drop.
pub(crate) type Permit = Share;

/// The pools of one server.
pub(crate) struct Pools {
    reads: Arc<Pool>,
    writes: Arc<Pool>,
    reserved: Arc<Pool>,
    long_running: Arc<Pool>,
    bodies: Arc<Pool>,
    lists: Arc<Pool>,
    past_reads: Arc<Pool>,
    decoded: Arc<Pool>,
    large: Arc<Pool>,
}

impl Pools {
    pub(super) fn new() -> Self {
        let pool = |max, what| Pool::new(max, format!("{what} that an API server serves at once"));
        let bodies = "bytes of request bodies that an API server holds at once";
        Self {
            reads: pool(READS_MAX, "reads"),
            writes: pool(WRITES_MAX, "writes"),
            reserved: pool(RESERVED_MAX, "further requests of administrators"),
            long_running: pool(LONG_RUNNING_MAX, "watches and streams"),
            bodies: Pool::with_uncounted(BODIES_KIB_MAX << 10, bodies, SMALL_BODY_BYTES),
            lists: pool(LISTS_MAX, "long lists"),
            past_reads: pool(PAST_READS_MAX, "reads of the past"),
            decoded: pool(DECODED_KIB_MAX << 10, "bytes of large bodies"),
            large: pool(LARGE_BODIES_MAX, "large bodies"),
        }
    }

    /// A permit for a request that is not long-running, and has no seat.
    pub(super) fn inflight_permit(&self, actor: &Actor, verb: &str) -> Result<Permit, Status> {
        let pool = if matches!(verb, "get" | "list") { &self.reads } else { &self.writes };
        match take(pool, &Owner::of(actor)) {
            Err(_) if actor.is_in(user::MASTERS) => take(&self.reserved, &Owner::Cluster),
            permit => permit,
        }
    }

    /// A permit for a long-running request.
    pub(crate) fn long_running_permit(&self, actor: &Actor) -> Result<Permit, Status> {
        take(&self.long_running, &Owner::of(actor))
    }

    /// Grows the permit in `held` to cover a body of `bytes`.
    pub(crate) fn reserve_body_memory(
        &self,
        actor: &Actor,
        held: &mut Option<Permit>,
        bytes: usize,
    ) -> Result<(), Status> {
        if bytes <= SMALL_BODY_BYTES {
            return Ok(());
        }
        let held = held.get_or_insert_with(|| self.bodies.empty_share(&Owner::of(actor)));
        if held.resize(bytes) { Ok(()) } else { Err(too_many_requests(held.refusal(), 1)) }
    }

    /// Waits for a permit to write a long list.
    pub(crate) async fn list_permit(&self, actor: &Actor) -> Permit {
        self.lists.wait(&Owner::of(actor), 1).await
    }

    /// Waits for a permit to read earlier revisions from the store, which is long work.
    pub(crate) async fn past_read_permit(&self, actor: &Actor) -> Permit {
        connection::own_task().await;
        self.past_reads.wait(&Owner::of(actor), 1).await
    }

    /// Runs a request with a body of `body_bytes`, at least [`LARGE_BODY_BYTES`]. It is polled in
    /// `block_in_place`, so that it does not block the threads that serve all connections. While it
    /// waits, as for a webhook, it releases its turn.
    pub(super) async fn run_large_request<T>(
        &self,
        owner: &Owner,
        body_bytes: usize,
        request: impl Future<Output = T>,
    ) -> T {
        debug_assert!(body_bytes >= LARGE_BODY_BYTES);
        if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
            return request.await;
        }
        connection::own_task().await;
        let _memory = self.decoded.wait(owner, body_bytes).await;
        let mut request = pin!(request);
        let mut turn = pin!(self.large.wait(owner, 1));
        let in_turns = poll_fn(|context| -> Poll<T> {
            let _permit = ready!(turn.as_mut().poll(context));
            // The next turn is not asked for until the request is woken.
            turn.set(self.large.wait(owner, 1));
            tokio::task::block_in_place(|| request.as_mut().poll(context))
        });
        in_turns.await
    }
}

/// One of a pool, or a 429.
pub(crate) fn take(pool: &Arc<Pool>, owner: &Owner) -> Result<Permit, Status> {
    pool.take(owner, 1).map_err(|refusal| too_many_requests(refusal, 1))
}

/// A 429 with upstream's words, and then the limit that was met.
pub(crate) fn too_many_requests(why: impl std::fmt::Display, retry_after_seconds: u32) -> Status {
    let message = format!("Too many requests, please try again later: {why}");
    Status::too_many_requests(message, retry_after_seconds)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    fn account(namespace: &str, nth: usize) -> Actor {
        Actor::system(&user::of_account(namespace, &format!("a{nth}")))
    }

    /// All that the many accounts of one namespace can take.
    fn take_all(take: impl Fn(&Actor) -> Result<Permit, Status>) -> Vec<Permit> {
        (0..).map_while(|nth| take(&account("careless", nth)).ok()).collect()
    }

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
            Pools::new().run_large_request(&Owner::Cluster, LARGE_BODY_BYTES, work).await
        });
        begun.await.expect("the work begins");
        let other = tokio::spawn(async move { serve.send(()) });
        assert_eq!(long.await.expect("no panic"), Ok(()), "another request was served meanwhile");
        other.await.expect("no panic").expect("the work waited for it");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn large_bodies_that_wait_hold_up_no_other() {
        let (pools, count) = (Pools::new(), LARGE_BODIES_MAX + 1);
        let (all_begun, owner) = (tokio::sync::Barrier::new(count), Owner::User("jane".into()));
        let request = || tokio::time::timeout(Duration::from_secs(20), all_begun.wait());
        let run = |_| pools.run_large_request(&owner, LARGE_BODY_BYTES, request());
        let results = futures_util::future::join_all((0..count).map(run)).await;
        assert!(results.iter().all(Result::is_ok));
    }

    #[test]
    fn the_accounts_of_a_team_share_its_watches_reads_and_writes() {
        let (pools, other) = (Pools::new(), account("other", 0));
        let watches = take_all(|actor| pools.long_running_permit(actor));
        let reads = take_all(|actor| pools.inflight_permit(actor, "list"));
        let writes = take_all(|actor| pools.inflight_permit(actor, "patch"));
        assert_eq!([watches.len(), reads.len(), writes.len()], [7500, 300, 150]);
        let refusal = pools.long_running_permit(&account("careless", 0)).expect_err("no room");
        assert!(refusal.code == 429 && refusal.message.contains("7500 of the 10000 watches"));
        assert!(pools.long_running_permit(&other).is_ok());
        assert!(["get", "create"].iter().all(|verb| pools.inflight_permit(&other, verb).is_ok()));
    }

    #[test]
    fn bodies_take_what_they_hold() {
        let (pools, careless, other) = (Pools::new(), account("careless", 0), account("other", 0));
        let mut slow = None;
        for bytes in [1, 5000, 72 << 20] {
            pools.reserve_body_memory(&careless, &mut slow, bytes).expect("room");
        }
        let refusal = pools.reserve_body_memory(&careless, &mut None, 10_000).expect_err("full");
        assert_eq!(refusal.code, 429);
        pools.reserve_body_memory(&careless, &mut None, 1000).expect("a Lease needs no room");
        pools.reserve_body_memory(&other, &mut None, 3 << 20).expect("room for another team");
    }
}
