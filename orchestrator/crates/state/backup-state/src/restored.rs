//! The record that a restore of the cluster leaves in the store. From it the first master brings back
//! the volumes whose Node is deleted, or whose node lacks their directory.

use std::collections::BTreeMap;

use anyhow::Context as _;
use jiff::Timestamp;
use serde_json::{Value, json};

use store_client::{Store, Txn};

const KEY: &str = "/orchestrator/restored";

/// What a cluster was restored to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// A volume comes back from its newest backup at or before this time.
    pub moment: Timestamp,
    /// The backups to take instead, by the names of their PersistentVolumes.
    pub versions: BTreeMap<String, String>,
}

impl Restored {
    /// Replaces the record of an earlier restore.
    #[tasks::boxed]
    pub async fn write(&self, store: &Store) -> anyhow::Result<()> {
        let text = json!({"moment": self.moment.to_string(), "versions": self.versions});
        store.txn(Txn::new().put(KEY, text.to_string())).await?;
        Ok(())
    }

    /// The record, until it is removed.
    #[tasks::boxed]
    pub async fn read(store: &Store) -> anyhow::Result<Option<Self>> {
        let Some(entry) = store.get(KEY).await? else { return Ok(None) };
        let parse = || {
            let mut record: Value = serde_json::from_slice(&entry.value).ok()?;
            let moment = record["moment"].as_str()?.parse().ok()?;
            Some(Self { moment, versions: serde_json::from_value(record["versions"].take()).ok()? })
        };
        parse().map(Some).with_context(|| format!("{KEY} in the store is malformed"))
    }

    /// Removes the record, once each volume has its request.
    #[tasks::boxed]
    pub async fn remove(store: &Store) -> anyhow::Result<()> {
        store.txn(Txn::new().delete(KEY)).await?;
        Ok(())
    }
}
