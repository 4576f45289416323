//! One lease for all that a process holds in the store while it lives: its candidacies and its
//! address. Renewals are not logged, so an idle session writes nothing.
//!
//! The store ends a lease no sooner than its TTL after the last renewal was *sent*. Until then the
//! lease is valid. If no further renewal is confirmed in time, it has *lapsed*: it may be gone, and
//! whoever relied on it must stop. It may also have survived, as after a loss of quorum; then it is
//! handed out again, with its keys.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Store, StoreError};

/// How long the keys of a dead process stay. A new leader of the store begins to count anew.
const TTL: Duration = Duration::from_secs(4);
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// A renewal that went to a dead leader is given up in time for another.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);
/// Pause after the store has refused a lease, as a full one does.
const REFUSED_RETRY: Duration = Duration::from_secs(5);

/// Keeps a lease alive until it is dropped.
#[derive(Debug)]
pub struct Session {
    lease: watch::Receiver<Option<Lease>>,
    _task: JoinSet<()>,
}

/// A lease, for as long as it is valid without a break.
#[derive(Debug, Clone)]
pub struct Lease {
    id: i64,
    valid_until: Arc<Mutex<Instant>>,
    pub(super) lapsed: CancellationToken,
}

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Lease {}
impl std::panic::UnwindSafe for Lease {}

impl Store {
    /// The session that the clones of this handle share.
    pub fn session(&self) -> Arc<Session> {
        let mut shared = self.session.lock();
        shared.upgrade().unwrap_or_else(|| {
            let (current, lease) = watch::channel(None);
            let mut task = JoinSet::new();
            task.spawn(run(self.clone(), current));
            let session = Arc::new(Session { lease, _task: task });
            *shared = Arc::downgrade(&session);
            session
        })
    }
}

impl Session {
    /// Waits for a valid lease.
    #[tasks::boxed]
    pub async fn lease(&self) -> Lease {
        let mut current = self.lease.clone();
        loop {
            let lease = current.borrow_and_update().clone();
            if let Some(lease) = lease.filter(Lease::is_valid) {
                return lease;
            }
            if current.changed().await.is_err() {
                // The runtime is shutting down.
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Lease {
    /// Its id in the store.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// False from the moment that it lapses, also for a process that was frozen and has not yet run
    /// its timers.
    pub fn is_valid(&self) -> bool {
        !self.lapsed.is_cancelled() && Instant::now() < *self.valid_until()
    }

    /// Resolves when it has lapsed.
    pub async fn lapsed(&self) {
        self.lapsed.cancelled().await;
    }

    fn valid_until(&self) -> MutexGuard<'_, Instant> {
        self.valid_until.lock()
    }
}

async fn run(store: Store, current: watch::Sender<Option<Lease>>) {
    loop {
        let asked = Instant::now();
        let id = match store.lease_grant(TTL.as_secs().cast_signed()).await {
            Ok(id) => id,
            Err(StoreError::Unavailable(_) | StoreError::Unknown(_)) => {
                sleep(RETRY).await;
                continue;
            }
            Err(error) => {
                logging::warn!(%error, "no lease, so this process can lead nothing");
                sleep(REFUSED_RETRY).await;
                continue;
            }
        };
        let mut renewed = Some(asked);
        while let Some(at) = renewed {
            let valid_until = Arc::new(Mutex::new(at + TTL));
            let lease = Lease { id, valid_until, lapsed: CancellationToken::new() };
            current.send_replace(Some(lease.clone()));
            hold(&store, &lease, at).await;
            logging::warn!("this process's lease in the store was not renewed in time");
            renewed = renew(&store, id).await;
        }
    }
}

/// Renews a lease until it lapses.
async fn hold(store: &Store, lease: &Lease, mut renewed: Instant) {
    let _lapse = lease.lapsed.drop_guard_ref();
    loop {
        sleep_until(renewed + RENEW_EVERY).await;
        match timeout_at(renewed + TTL, renew(store, lease.id)).await {
            Ok(Some(at)) if lease.is_valid() => renewed = at,
            _ => return,
        }
        *lease.valid_until() = renewed + TTL;
    }
}

/// Tries until the store answers. Returns when the renewal was sent, or `None` if the lease is gone.
async fn renew(store: &Store, id: i64) -> Option<Instant> {
    loop {
        let asked = Instant::now();
        match timeout(RENEW_TIMEOUT, store.lease_keep_alive(id)).await {
            Ok(Ok(_)) => return Some(asked),
            Ok(Err(StoreError::LeaseNotFound)) => return None,
            Ok(Err(_)) => sleep(RETRY).await,
            Err(_) => {}
        }
    }
}
