//! The embedded store's continuous backup: where it goes, and what each master reports of it.
//!
//! Only the store's leader knows how far the backup goes. The reports are keys of the store, so that
//! `status` on any master shows them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use bucket::Location;
use registry::key::CONTINUOUS_BACKUP_REPORTS as REPORTS;
use store::config::BackupConfig;
use store_client::{Range, Store, Txn};

/// The changes are in this folder below that of the snapshots.
pub(crate) const FOLDER: &str = "store";
/// A backup that is no further behind is not reported as behind.
pub(crate) const LAG_NORMAL: Duration = Duration::from_secs(5);
/// A backup that is slow, and does not fail, may be so far behind before that is a problem.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(30);

/// What the cluster's settings ask for.
#[derive(Debug, Clone)]
pub(crate) struct Backup {
    /// The folder or bucket of the snapshots.
    pub(crate) place: Location,
    pub(crate) retention: Duration,
}

impl Backup {
    pub(crate) fn config(&self) -> BackupConfig {
        let mut config = BackupConfig::new(self.place.below(FOLDER));
        config.retention = self.retention;
        config.can_wait = super::bookkeeping::can_wait;
        config
    }
}

/// How the backup goes on one master.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Report {
    /// The path or URL of [`Backup::place`].
    pub(crate) place: String,
    /// Whether the master's member leads the store, and so saves the changes.
    pub(crate) is_writer: bool,
    /// The time of the oldest change that cannot be restored, in seconds since 1970.
    pub(crate) behind_since: Option<i64>,
    /// When this master last had to start again from a snapshot, in seconds since 1970.
    pub(crate) gap_at: Option<i64>,
    /// Why the last attempt has failed.
    pub(crate) error: Option<String>,
    /// Whether a snapshot in the place has this master's present keys.
    pub(crate) has_keys: bool,
    /// Why such a snapshot cannot be saved.
    pub(crate) keys_error: Option<String>,
}

impl Report {
    #[tasks::boxed]
    pub(crate) async fn publish(&self, store: &Store, master: &str) -> anyhow::Result<()> {
        store.txn(Txn::new().put(format!("{REPORTS}{master}"), serde_json::to_vec(self)?)).await?;
        Ok(())
    }

    /// Deletes the report of a master, if there is one.
    #[tasks::boxed]
    pub(crate) async fn withdraw(store: &Store, master: &str) -> anyhow::Result<()> {
        let key = format!("{REPORTS}{master}");
        if store.get(key.clone()).await?.is_some() {
            store.txn(Txn::new().delete(key)).await?;
        }
        Ok(())
    }

    /// All reports by the names of their masters. Earlier releases kept those of removed masters.
    #[tasks::boxed]
    pub(crate) async fn read_all(store: &Store) -> anyhow::Result<BTreeMap<String, Self>> {
        let mut reports = BTreeMap::new();
        for entry in store.range(&Range::prefix(REPORTS)).await?.entries {
            let master = String::from_utf8_lossy(&entry.key[REPORTS.len()..]).into_owned();
            reports.insert(master, serde_json::from_slice(&entry.value)?);
        }
        Ok(reports)
    }
}
