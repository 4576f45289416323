//! What all machines of a cluster must agree on. It is kept in the store.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::cluster_flags::ClusterFlags;
use api::Cidr;
use registry::key;
use store_client::{Entry, Store, StoreError, Txn, WatchFrom};

/// The settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The range of all pods.
    pub cluster_cidr: Cidr,
    /// The range of Services.
    pub service_cidr: Cidr,
    /// The domain of the names of Services and pods.
    pub domain: String,
    /// Further names and addresses in the certificate of every API server.
    pub tls_sans: Vec<String>,
    /// The address that one of the masters holds for all.
    pub api_vip: Option<Ipv4Addr>,
    /// How packets of pods travel between nodes.
    pub transport: Transport,
    /// The cluster id of the store, by which a node asks for its masters. A restore changes it.
    #[serde(default)]
    pub store_id: Option<u64>,
    /// Further flags that hold for all masters.
    #[serde(default)]
    pub flags: ClusterFlags,
}

impl Settings {
    /// Whether a node's components must restart to go from these to `other`.
    pub fn differs_for_nodes(&self, other: &Self) -> bool {
        let used = |it: &Self| (it.cluster_cidr, it.service_cidr, it.domain.clone(), it.transport);
        used(self) != used(other) || self.security().is_hardened != other.security().is_hardened
    }

    /// The settings in the store; `None` until the first master has started.
    #[tasks::boxed]
    pub async fn read(store: &Store) -> Result<Option<Self>, StoreError> {
        store.get(key::SETTINGS).await?.as_ref().map(decode).transpose()
    }

    /// A line for each flag of a present master that contradicts the cluster.
    #[tasks::boxed]
    pub async fn read_overruled(store: &Store) -> Result<Vec<String>, StoreError> {
        let Some(settings) = Self::read(store).await? else { return Ok(Vec::new()) };
        let masters = crate::version::of_masters(store).await?;
        Ok(settings.overruled(|name| masters.contains_key(name)))
    }

    /// Replaces the stored settings by what `change` makes of them, and returns the result.
    /// `change` may be called several times; if it changes nothing, nothing is written.
    pub async fn update<E: From<StoreError>>(
        store: &Store,
        change: impl Fn(Option<&Self>) -> Result<Self, E>,
    ) -> Result<Self, E> {
        loop {
            let entry = store.get(key::SETTINGS).await?;
            let before = entry.as_ref().map(decode).transpose()?;
            let after = change(before.as_ref())?;
            if before.as_ref() == Some(&after) {
                return Ok(after);
            }
            let txn = Txn::new()
                .when_modified_at(
                    key::SETTINGS,
                    entry.as_ref().map_or(0, |entry| entry.mod_revision),
                )
                .put(key::SETTINGS, after.encode_over(entry.as_ref()));
            if store.txn(txn).await?.succeeded {
                return Ok(after);
            }
        }
    }

    /// Waits until the stored settings differ from these, and returns them.
    #[tasks::boxed]
    pub async fn changed(&self, store: &Store) -> Result<Self, StoreError> {
        loop {
            let found = store.range(&store_client::Range::key(key::SETTINGS)).await?;
            let stored = found.entries.first().map(decode).transpose()?;
            if let Some(stored) = stored.filter(|stored| stored != self) {
                return Ok(stored);
            }
            let key = key::SETTINGS.into();
            let start_revision = found.revision + 1;
            let from = WatchFrom { key, start_revision, ..WatchFrom::default() };
            store.watch(from).await?.recv().await.transpose()?;
        }
    }

    /// Keeps the fields that only a newer master knows.
    fn encode_over(&self, before: Option<&Entry>) -> String {
        let before = before.and_then(|entry| serde_json::from_slice(&entry.value).ok());
        let mut fields: serde_json::Map<_, _> = before.unwrap_or_default();
        if let serde_json::Value::Object(own) = serde_json::json!(self) {
            fields.extend(own);
        }
        serde_json::Value::Object(fields).to_string()
    }
}

pub(crate) fn decode(entry: &Entry) -> Result<Settings, StoreError> {
    serde_json::from_slice(&entry.value)
        .map_err(|error| StoreError::Config(format!("{} cannot be read: {error}", key::SETTINGS)))
}

/// How packets of pods travel between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// Encapsulated in UDP.
    Vxlan {
        /// The UDP port.
        port: u16,
        /// The network identifier, which tells this cluster's packets from another's.
        vni: u32,
    },
    /// By routes to the nodes' addresses, which must be on one link.
    Direct,
    /// A CNI plugin connects the pods.
    Cni,
}
