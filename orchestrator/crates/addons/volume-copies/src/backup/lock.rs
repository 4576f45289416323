//! The locks in the store by which masters, and the commands on them, take turns.
//!
//! Each has a lease of its own, so it ends soon after its holder has crashed or was cancelled. The
//! repositories do not depend on them for their integrity: they have locks too.

use std::time::Duration;

use anyhow::ensure;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use backup_state::records::{self, ROOT};
use store_client::{Range, Store, Txn};

const LEASE_SECONDS: i64 = 15;
const RENEWAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);
/// The longest wait for a lock. A pod's hook may hold up the backup of its volume this long.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// What a lock guards in one place.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// Beginning the first timeline.
    Beginning,
    /// Pruning, and comparing the catalog with the place.
    Maintenance,
    /// Reading the backups in the background.
    Scrub,
    /// The repository of this PersistentVolume, or of the images.
    Volume(&'a str),
    /// The versions that a snapshot is about to name. Each save has a lock of its own.
    Snapshot(&'a str),
}

impl Subject<'_> {
    fn key(self, place_id: &str) -> String {
        let name = match self {
            Self::Beginning => "beginning".to_owned(),
            Self::Maintenance => "maintenance".to_owned(),
            Self::Scrub => "scrub".to_owned(),
            Self::Volume(name) => format!("volumes/{name}"),
            Self::Snapshot(token) => format!("snapshots/{token}"),
        };
        format!("{ROOT}locks/{place_id}/{name}")
    }
}

/// Releases the locks in a restored store, whose holders are of the former cluster.
#[tasks::boxed]
pub async fn release_locks(store: &Store) -> anyhow::Result<()> {
    for lock in records::read_all(store, Range::prefix(format!("{ROOT}locks/"))).await? {
        store.txn(Txn::new().delete(lock.key)).await?;
    }
    Ok(())
}

/// A held lock. One that is dropped without [`Self::release`] ends with its lease.
pub struct Lock {
    store: Store,
    lease: i64,
    _renewal: JoinSet<()>,
}

impl Lock {
    /// Waits for the lock.
    pub(crate) async fn acquire(
        store: &Store,
        place_id: &str,
        subject: Subject<'_>,
    ) -> anyhow::Result<Self> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            if let Some(lock) = Self::try_acquire(store, place_id, subject).await? {
                return Ok(lock);
            }
            ensure!(Instant::now() < deadline, "another backup has been under way for an hour");
            sleep(POLL).await;
        }
    }

    /// Takes the lock; `None` if it is held already.
    pub(crate) async fn try_acquire(
        store: &Store,
        place_id: &str,
        subject: Subject<'_>,
    ) -> anyhow::Result<Option<Self>> {
        let key = subject.key(place_id);
        if store.get(key.clone()).await?.is_some() {
            return Ok(None);
        }

        let lock = Self::new(store.clone(), store.lease_grant(LEASE_SECONDS).await?);
        let take = Txn::new().when_absent(key.clone()).put_with_lease(key, "", lock.lease);
        if store.txn(take).await?.succeeded {
            return Ok(Some(lock));
        }
        lock.release().await;
        Ok(None)
    }

    /// Whether any master or command is saving a snapshot.
    pub(crate) async fn is_snapshot_under_way(
        store: &Store,
        place_id: &str,
    ) -> anyhow::Result<bool> {
        let all = Range { count_only: true, ..Range::prefix(Subject::Snapshot("").key(place_id)) };
        Ok(store.range(&all).await?.count > 0)
    }

    fn new(store: Store, lease: i64) -> Self {
        let mut renewal = JoinSet::new();
        let renewing = store.clone();
        renewal.spawn(async move {
            loop {
                sleep(RENEWAL).await;
                let _ = renewing.lease_keep_alive(lease).await;
            }
        });
        Self { store, lease, _renewal: renewal }
    }

    /// Revokes the lease, which deletes the lock's key. If that fails, the lease expires.
    pub async fn release(self) {
        let _ = self.store.lease_revoke(self.lease).await;
    }
}
