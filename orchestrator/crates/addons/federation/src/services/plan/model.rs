//! What hub and members tell each other about Services: the specs of the hub's kinds.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use api::Key;
use api::validate::names::dns_label;

/// The most endpoints that a cluster exports for one Service: as many as an EndpointSlice holds.
pub(crate) const EXPORTED_ENDPOINTS_MAX: usize = 1000;
/// The most endpoints of all clusters together, so that an ImportedService fits one request.
pub(crate) const IMPORTED_ENDPOINTS_MAX: usize = 5000;
/// The most ports of one export, and the most subsets, each of which becomes an EndpointSlice.
pub(crate) const PORTS_MAX: usize = 100;
pub(crate) const SUBSETS_MAX: usize = 32;
/// Each export takes an address in every member.
pub(crate) const EXPORTS_PER_MEMBER_MAX: usize = 1000;

/// The spec of an ExportedService: one cluster's Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Export {
    /// The `creationTimestamp` on the hub, which a member cannot backdate.
    #[serde(skip)]
    pub(crate) created: String,
    pub(crate) properties: Properties,
    pub(crate) backends: Backends,
}

/// The spec of an ImportedService: the exports of all clusters, merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Import {
    pub(crate) properties: Properties,
    pub(crate) ports: Vec<Port>,
    /// By cluster. An import without any is the hub's order to remove it.
    pub(crate) clusters: BTreeMap<String, Backends>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) conflict: Option<Cause>,
}

/// What all exports of a Service should agree on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Properties {
    pub(crate) headless: bool,
    /// The time-out of the session affinity `ClientIP`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) affinity_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) internal_traffic_policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) traffic_distribution: Option<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
}

/// The ports and endpoints of one cluster's Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Backends {
    pub(crate) ports: Vec<Port>,
    pub(crate) subsets: Vec<Subset>,
}

/// Endpoints with the same target ports, which have the names of the Service's ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Subset {
    pub(crate) ports: Vec<Port>,
    pub(crate) endpoints: Vec<Endpoint>,
}

/// A port, as Services, ServiceImports and EndpointSlices write it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Port {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    pub(crate) protocol: String,
    pub(crate) port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) app_protocol: Option<String>,
}

/// An endpoint that serves. Others are not exported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub(crate) address: Ipv4Addr,
    /// It is not ready, and gets connections only if no endpoint is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) terminating: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hostname: Option<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<Box<str>>,
    /// Stays in its cluster: another may have a node of the same name.
    #[serde(skip)]
    pub(crate) node: Option<Box<str>>,
}

/// The reason and message of a condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cause {
    pub(crate) reason: String,
    pub(crate) message: String,
}

impl Cause {
    pub(crate) fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into() }
    }
}

impl Port {
    /// Whether a client cannot tell the two apart.
    pub(crate) fn has_number_of(&self, other: &Self) -> bool {
        self.port == other.port && self.protocol == other.protocol
    }
}

impl Backends {
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.subsets.iter().flat_map(|subset| &subset.endpoints)
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Endpoint) -> bool) {
        self.subsets.iter_mut().for_each(|subset| subset.endpoints.retain(&mut keep));
        self.subsets.retain(|subset| !subset.endpoints.is_empty());
    }

    /// Keeps at most `max` endpoints, the ready ones first.
    pub(crate) fn truncate(&mut self, max: usize) {
        let mut ready = self.endpoints().filter(|endpoint| !endpoint.terminating).count().min(max);
        let mut terminating = max - ready;
        self.retain(|endpoint| {
            let room = if endpoint.terminating { &mut terminating } else { &mut ready };
            let fits = *room > 0;
            *room -= usize::from(fits);
            fits
        });
    }
}

/// The name on the hub of a Service's export and import: `NAME.NAMESPACE`.
pub(crate) fn hub_name(service: &Key) -> String {
    format!("{}.{}", service.name, service.namespace.as_deref().unwrap_or_default())
}

/// The reverse of [`hub_name`].
pub(crate) fn service_key(hub_name: &str) -> Option<Key> {
    let (name, namespace) = hub_name.split_once('.')?;
    [name, namespace]
        .iter()
        .all(|label| dns_label(label).is_empty())
        .then(|| Key::namespaced(namespace, name))
}

/// Stands for a value in comparisons and names: 16 hexadecimal digits.
pub(crate) fn digest(value: &Value) -> String {
    let hash = Sha256::digest(value.to_string());
    format!("{:016x}", u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes")))
}
