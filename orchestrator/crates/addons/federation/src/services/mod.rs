//! Services across clusters, by the Multi-Cluster Services API (KEP-1645).
//!
//! ```text
//!   exporting member             hub, in each member's namespace       every member
//!   ranges, Nodes ─────────────▶ ExportedNetwork ─▶ ImportedNetwork ─▶ ConfigMap ─▶ nodes' routes
//!   ServiceExport, Service, ───▶ ExportedService ─▶ ImportedService ─▶ ServiceImport, derived
//!   EndpointSlices                                                     Service, EndpointSlices
//! ```
//!
//! The derived Service has no selector. It gives an import its address, and any proxy serves it.
//! `plan` decides, and `hub` and `member` read and write.

pub(crate) mod hub;
pub(crate) mod member;
mod plan;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::plan::ranges::Admission;
use crate::names::{API_VERSION, Kind};
use crate::reconcile::Reconciled;
use crate::{Api, Error};
use api::{Key, Object};

/// A hub serves ServiceExports too, so that a policy can place them.
pub(crate) const HUB_CRDS: &str =
    concat!(include_str!("crds/export.yaml"), "---\n", include_str!("crds/hub.yaml"));
const MEMBER_CRDS: &str =
    concat!(include_str!("crds/export.yaml"), "---\n", include_str!("crds/import.yaml"));

const EXPORTED_NETWORK: Kind = Kind::new(API_VERSION, "ExportedNetwork", "exportednetworks");
const IMPORTED_NETWORK: Kind = Kind::new(API_VERSION, "ImportedNetwork", "importednetworks");
const EXPORTED_SERVICE: Kind = Kind::new(API_VERSION, "ExportedService", "exportedservices");
const IMPORTED_SERVICE: Kind = Kind::new(API_VERSION, "ImportedService", "importedservices");

const MCS_VERSION: &str = "multicluster.x-k8s.io/v1beta1";
const SERVICE_EXPORT: Kind = Kind::new(MCS_VERSION, "ServiceExport", "serviceexports");
const SERVICE_IMPORT: Kind = Kind::new(MCS_VERSION, "ServiceImport", "serviceimports");
const SERVICE: Kind = Kind::new("v1", "Service", "services");
const ENDPOINT_SLICE: Kind = Kind::new("discovery.k8s.io/v1", "EndpointSlice", "endpointslices");
const CONFIG_MAP: Kind = Kind::new("v1", "ConfigMap", "configmaps");

/// Why the member of a namespace can share no Services, with the remedy. `NotFound` until the hub has
/// judged its ranges.
pub(crate) async fn refusal(hub: &Api, namespace: &str) -> Result<Option<String>, Error> {
    let path = IMPORTED_NETWORK.path(&network_key(namespace));
    let admission = hub.request(http::Method::GET, &path, user_client::JSON, None).await?;
    Ok(spec::<Admission>(admission).and_then(|admission| admission.refusal))
}

/// The one ExportedNetwork and the one ImportedNetwork in a member's namespace.
fn network_key(namespace: &str) -> Key {
    Key::namespaced(namespace, "pods")
}

/// An object whose spec cannot be read counts as absent.
fn spec<T: DeserializeOwned>(object: Object) -> Option<T> {
    T::deserialize(object.get("/spec")?).ok()
}

async fn write_spec(api: &Api, kind: Kind, key: &Key, spec: &Value) -> Reconciled {
    api.apply(&kind.path(key), &kind.object(key, json!({"spec": spec}))).await.map(|_| None)
}
