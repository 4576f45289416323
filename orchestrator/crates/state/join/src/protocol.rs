//! What a machine and a master say to each other: one `POST` of JSON.
//!
//! The machine's key is not in the message. It is that of the TLS client certificate, self-signed,
//! so the handshake proves that the machine holds it. Both sides ignore fields that they do not know.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::version::Version;
use crate::{Role, Settings};
use api::IpRange;
pub use component_client::SERVER_NAME;
use pki::machine::NodeCertificates;

/// Binds a name to the client's key. It needs a bootstrap token as the bearer token.
pub const JOIN_PATH: &str = "/orchestrator/v1/join";
/// Issues new certificates to a node. It needs only the key that the name is bound to.
/// A master gets the new keys of a [rotation](crate::rotation) here.
pub const RENEW_PATH: &str = "/orchestrator/v1/renew";
/// The keys of encryption at rest, in `pki/`; only a cluster that has used it has the file.
pub(crate) const ENCRYPTION_KEYS: &str = "encryption-config.json";

/// The request, on either path.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// The machine's name.
    pub name: String,
    /// What it is to be.
    pub role: Role,
    /// The release that it runs.
    pub version: Version,
    /// For the kubelet's serving certificate. The first is the address of the Node.
    pub addresses: Vec<IpAddr>,
    /// The range that it had before its Node was deleted.
    pub preferred_pod_cidr: Option<IpRange>,
}

/// The response. It holds secrets, and so has no `Debug`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Grant {
    pub(crate) pod_cidr: IpRange,
    pub(crate) settings: Settings,
    pub(crate) masters: Vec<SocketAddr>,
    /// For a node.
    pub(crate) certificates: Option<NodeCertificates>,
    /// For a master: the files of `pki/` that all masters share, by name.
    pub(crate) pki: BTreeMap<String, String>,
    /// For a master during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) new_keys: Option<pki::rotation::NewKeys>,
}
