//! The lock in the store by which masters, and the commands on them, take turns.
//!
//! It has a lease of its own, so it ends soon after its holder has crashed or was cancelled. The
//! repositories do not depend on it for their integrity: they have locks too.

use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use registry::key::VOLUME_BACKUP_LOCK;
use store_client::{Store, Txn};

const LEASE_SECONDS: i64 = 15;
const RENEWAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);
/// A holder that hangs must not keep the other masters from their snapshots.
const WAIT_MAX: Duration = Duration::from_hours(1);

pub(crate) struct Lock {
    store: Store,
    lease: i64,
    _renewal: JoinSet<()>,
}

impl Lock {
    /// Waits for the lock.
    pub(crate) async fn acquire(store: &Store, master: &str) -> anyhow::Result<Self> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            if let Some(held) = store.get(VOLUME_BACKUP_LOCK).await? {
                if Instant::now() >= deadline {
                    let holder = String::from_utf8_lossy(&held.value);
                    bail!("master {holder} has been busy with backups for more than an hour");
                }
                sleep(POLL).await;
                continue;
            }
            let lock = Self::new(store.clone(), store.lease_grant(LEASE_SECONDS).await?);
            let take = Txn::new().when_absent(VOLUME_BACKUP_LOCK);
            let take = take.put_with_lease(VOLUME_BACKUP_LOCK, master.to_owned(), lock.lease);
            if store.txn(take).await?.succeeded {
                return Ok(lock);
            }
            lock.release().await;
        }
    }

    fn new(store: Store, lease: i64) -> Self {
        let (mut renewal, renewing) = (JoinSet::new(), store.clone());
        renewal.spawn(async move {
            loop {
                sleep(RENEWAL).await;
                let _ = renewing.lease_keep_alive(lease).await;
            }
        });
        Self { store, lease, _renewal: renewal }
    }

    pub(crate) async fn ensure_held(&self) -> anyhow::Result<()> {
        let entry = self.store.get(VOLUME_BACKUP_LOCK).await?;
        ensure!(
            entry.is_some_and(|it| it.lease == self.lease),
            "the lock in the store has expired"
        );
        Ok(())
    }

    pub(crate) async fn release(self) {
        let _ = self.store.lease_revoke(self.lease).await;
    }
}
