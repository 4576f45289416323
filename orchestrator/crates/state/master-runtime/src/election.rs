//! Leader election among several processes, by leases of the store.
//!
//! Every candidate writes a key below the election's prefix, on the lease of its process; the key
//! with the lowest create revision is the leader. A candidate that stops deletes its key, and one
//! that dies loses it with its lease. The key is named by the candidate's identity, so a process
//! that starts again after a crash takes over its predecessor's place at once.
//!
//! A leader works in a [`Term`], which ends when the lease lapses. Three things keep one term from
//! disturbing the next:
//!
//! - Its writes are fenced: each takes effect only while its key is unchanged.
//! - [`Caches::synced`](controller_runtime::Caches::synced) waits until the caches show all that
//!   earlier terms wrote.
//! - What it has subscribed to a cache is dropped when it ends.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use controller_runtime::term::TermBounds;
use registry::Registry;
use store_client::{Fence, Lease, Range, Session, Store, StoreError, Txn, WatchFrom, prefix_end};
use tasks::Run;

/// Pause after a failure of the store.
const PAUSE: Duration = Duration::from_millis(500);
/// Without a quorum a candidate cannot resign; its lease then ends by itself.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    static CURRENT: Term;
}

/// An election that this process takes part in.
#[derive(Debug, Clone)]
pub struct Election {
    store: Store,
    prefix: String,
    identity: String,
}

/// The time for which a candidate leads without a break.
#[derive(Debug, Clone)]
pub struct Term {
    fence: Fence,
    bounds: TermBounds,
    began: Instant,
}

impl Term {
    /// The term that this task works in.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Makes `work`, which is to be spawned, a part of the current term, if there is one.
    pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
        let term = Self::current();
        async move {
            match term {
                Some(term) => term.scope(work).await,
                None => work.await,
            }
        }
    }

    /// When it began.
    pub fn began(&self) -> Instant {
        self.began
    }

    fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), self.bounds.scope(self.fence.scope(work)))
    }
}

impl Election {
    /// An election among the candidates of `name`, each with an `identity` of its own.
    pub fn new(store: Store, name: &str, identity: &str) -> Self {
        let prefix = registry::key::election(name);
        Self { store, prefix, identity: identity.to_owned() }
    }

    /// Runs `lead` while this process leads; ends when `stop` does, or with the first error of
    /// `lead`. The token given to `lead` ends when the lead is lost.
    pub async fn run<E, F>(
        &self,
        stop: &CancellationToken,
        mut lead: impl FnMut(CancellationToken) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>>,
    {
        let mut candidate = Candidate::new(self);
        while let Some(term) = candidate.win(stop).await {
            let _end = term.bounds.ended.drop_guard_ref();
            let mut led = Box::pin(term.scope(async { lead(term.bounds.ended.clone()).await }));
            let led = tokio::select! {
                led = &mut led => led,
                () = term.fence.closed() => {
                    logging::warn!(election = self.prefix, "leadership lost");
                    term.bounds.ended.cancel();
                    led.await
                }
            };
            // A key that has outlasted a lapse of its lease keeps its place.
            if led.is_err() || !term.bounds.ended.is_cancelled() {
                candidate.resign().await;
            }
            led?;
        }
        candidate.resign().await;
        Ok(())
    }
}

/// Runs `work` while `identity` leads a component, or without an identity until `stop`.
pub(crate) async fn lead<E, F: Future<Output = Result<(), E>>>(
    registry: &Registry,
    component: &str,
    identity: Option<&str>,
    stop: CancellationToken,
    mut work: impl FnMut(CancellationToken) -> F,
) -> Result<(), E> {
    let Some(identity) = identity else {
        let _running = registry.register(component);
        return work(stop).await;
    };
    Election::new(registry.store().clone(), component, identity).run(&stop, work).await
}

/// This process in an election.
#[derive(Clone)]
struct Candidate {
    store: Store,
    session: Arc<Session>,
    prefix: String,
    identity: String,
    /// The lease that its key was last written with.
    entered: Option<i64>,
}

impl Candidate {
    fn new(election: &Election) -> Self {
        let Election { store, prefix, identity } = election.clone();
        Self { session: store.session(), store, prefix, identity, entered: None }
    }

    fn key(&self) -> String {
        format!("{}{}", self.prefix, self.identity)
    }

    /// Waits to become the leader; `None` after `stop`.
    #[tasks::boxed]
    async fn win(&mut self, stop: &CancellationToken) -> Option<Term> {
        let campaigns = async {
            loop {
                let lease = self.session.lease().await;
                let campaign = tokio::select! {
                    campaign = self.campaign(&lease) => campaign,
                    () = lease.lapsed() => continue,
                };
                match campaign {
                    Ok(won) => return won,
                    Err(error) => {
                        logging::warn!(election = self.prefix, %error, "cannot campaign for leadership; retrying")
                    }
                }
                sleep(PAUSE).await;
            }
        };
        let (fence, revision) = stop.run_until_cancelled(campaigns).await?;
        logging::info!(election = self.prefix, identity = self.identity, "leading");
        let bounds = TermBounds { revision, ended: stop.child_token() };
        Some(Term { fence, bounds, began: Instant::now() })
    }

    /// Enters the election, and returns at a revision at which no key is older than its own.
    async fn campaign(&mut self, lease: &Lease) -> Result<(Fence, i64), StoreError> {
        let key = self.key();
        loop {
            let all = self.store.range(&Range::prefix(self.prefix.clone())).await?;
            match all.entries.iter().find(|entry| entry.key == key.as_bytes()) {
                Some(own) if own.lease == lease.id() => {
                    self.record_entry(lease);
                    if all.entries.iter().all(|entry| entry.create_revision >= own.create_revision)
                    {
                        return Ok((
                            Fence::new(key, own.mod_revision, lease.clone()),
                            all.revision,
                        ));
                    }
                }
                // A later process has this identity. Taking the key back would never end.
                Some(_) if self.entered.is_some() => {}
                _ => {
                    let enter =
                        Txn::new().put_with_lease(key.clone(), self.identity.clone(), lease.id());
                    self.store.txn(enter).await?;
                    self.record_entry(lease);
                    continue;
                }
            }
            let from = WatchFrom {
                range_end: prefix_end(self.prefix.as_bytes()),
                key: self.prefix.clone().into(),
                start_revision: all.revision + 1,
                ..WatchFrom::default()
            };
            self.store.watch(from).await?.recv().await.transpose()?;
        }
    }

    /// The lease outlives a component that panics. Its key must not, or a component that keeps
    /// failing here would never run on another master.
    fn record_entry(&mut self, lease: &Lease) {
        self.entered = Some(lease.id());
        if let Some(run) = Run::current() {
            let candidate = self.clone();
            run.after_failure(self.key(), Box::pin(async move { candidate.resign().await }));
        }
    }

    /// Deletes its key, so that the next candidate need not wait for the lease.
    #[tasks::boxed]
    async fn resign(&self) {
        let Some(lease) = self.entered else { return };
        let leave = Txn::new().when_leased(self.key(), lease).delete(self.key());
        let _ = timeout(RESIGN_TIMEOUT, self.store.txn(leave)).await;
    }
}
