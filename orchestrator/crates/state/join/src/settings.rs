//! What all machines of a cluster must agree on. It is kept in the store.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Addon;
use crate::cluster_flags::ClusterFlags;
use api::{IpRange, IpRanges};
use registry::key;
use store_client::{Entry, Store, StoreError, Txn, WatchFrom};

/// The settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredSettings", into = "StoredSettings")]
pub struct Settings {
    /// The ranges of all pods.
    pub cluster_cidr: IpRanges,
    /// The ranges of Services.
    pub service_cidr: IpRanges,
    /// The domain of the names of Services and pods.
    pub domain: String,
    /// Further names and addresses in the certificate of every API server.
    pub tls_sans: Vec<String>,
    /// The address that one of the masters holds for all.
    pub api_vip: Option<IpAddr>,
    /// How packets of pods travel between nodes.
    pub transport: Transport,
    /// The cluster id of the store, by which a node asks for its masters. A restore changes it.
    pub store_id: Option<u64>,
    /// Further flags that hold for all masters.
    pub flags: ClusterFlags,
}

impl Settings {
    /// The public addresses that flags have given the API. Which master has which is not said.
    pub fn public_api_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let addresses = self.tls_sans.iter().filter_map(|name| name.parse().ok());
        addresses.filter(|address| api::ip::is_public(*address))
    }

    /// Whether a node's components must restart to go from these to `other`.
    pub fn differs_for_nodes(&self, other: &Self) -> bool {
        let used = |it: &Self| (it.cluster_cidr, it.service_cidr, it.domain.clone(), it.transport);
        let of_nodes = [Addon::Dns, Addon::KubeProxy, Addon::NetworkPolicy];
        used(self) != used(other)
            || self.security().is_hardened != other.security().is_hardened
            || of_nodes.into_iter().any(|addon| self.is_disabled(addon) != other.is_disabled(addon))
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

/// [`Settings`] as JSON. Secondary ranges have fields of their own, which earlier releases ignore.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredSettings {
    cluster_cidr: IpRange,
    secondary_cluster_cidr: Option<IpRange>,
    service_cidr: IpRange,
    secondary_service_cidr: Option<IpRange>,
    domain: String,
    tls_sans: Vec<String>,
    api_vip: Option<IpAddr>,
    transport: Transport,
    store_id: Option<u64>,
    #[serde(default)]
    flags: ClusterFlags,
}

impl From<Settings> for StoredSettings {
    fn from(settings: Settings) -> Self {
        Self {
            cluster_cidr: settings.cluster_cidr.primary(),
            secondary_cluster_cidr: settings.cluster_cidr.secondary(),
            service_cidr: settings.service_cidr.primary(),
            secondary_service_cidr: settings.service_cidr.secondary(),
            domain: settings.domain,
            tls_sans: settings.tls_sans,
            api_vip: settings.api_vip,
            transport: settings.transport,
            store_id: settings.store_id,
            flags: settings.flags,
        }
    }
}

impl From<StoredSettings> for Settings {
    fn from(stored: StoredSettings) -> Self {
        let both = |primary: IpRange, secondary: Option<IpRange>| {
            IpRanges::first_of_each([primary].into_iter().chain(secondary)).expect("there is one")
        };
        Self {
            cluster_cidr: both(stored.cluster_cidr, stored.secondary_cluster_cidr),
            service_cidr: both(stored.service_cidr, stored.secondary_service_cidr),
            domain: stored.domain,
            tls_sans: stored.tls_sans,
            api_vip: stored.api_vip,
            transport: stored.transport,
            store_id: stored.store_id,
            flags: stored.flags,
        }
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
    /// Encrypted by WireGuard.
    Wireguard {
        /// The UDP port.
        port: u16,
    },
    /// By routes to the nodes' addresses, which must be on one link.
    Direct,
    /// A CNI plugin connects the pods.
    Cni,
}

impl Transport {
    /// The UDP port at which a node receives the packets of pods.
    pub fn udp_port(self) -> Option<u16> {
        match self {
            Self::Vxlan { port, .. } | Self::Wireguard { port } => Some(port),
            Self::Direct | Self::Cni => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn dual_stack_leaves_the_fields_of_earlier_releases_as_they_are() {
        let earlier = json!({"clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/12",
            "domain": "cluster.local", "tlsSans": [], "transport": "direct"});
        let mut settings: Settings = from_value(earlier.clone()).expect("readable");
        settings.cluster_cidr = "10.244.0.0/16,fd00:1::/56".parse().expect("ranges");
        settings.service_cidr = "10.96.0.0/12,fd00:2::/112".parse().expect("ranges");

        let stored = json!(settings);
        for (field, value) in earlier.as_object().expect("an object") {
            assert_eq!(stored[field], *value);
        }
        assert_eq!(from_value::<Settings>(stored).expect("readable"), settings);
    }
}
