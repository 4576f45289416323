//! Ingresses, their classes, and network policies.

use k8s_openapi::api::networking::v1::{IPBlock, IngressClassSpec, IngressSpec, NetworkPolicyPort};
use serde::Deserialize;

use super::core::ServiceStatus;
use super::{Meta, View, or_default};
use api::LabelSelector;

/// An Ingress.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Ingress {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The Ingress's rules.
    #[serde(default, deserialize_with = "or_default")]
    pub spec: IngressSpec,
    /// Where the Ingress is served.
    #[serde(default, deserialize_with = "or_default")]
    pub status: ServiceStatus,
}

/// An IngressClass.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct IngressClass {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// Names the class's controller.
    #[serde(default, deserialize_with = "or_default")]
    pub spec: IngressClassSpec,
}

/// A NetworkPolicy.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct NetworkPolicy {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The pods that the policy isolates, and the traffic that it allows.
    #[serde(default, deserialize_with = "or_default")]
    pub spec: PolicySpec,
}

/// The pods that a policy isolates, and the traffic that it allows.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicySpec {
    /// The pods the policy applies to.
    #[serde(deserialize_with = "or_default")]
    pub pod_selector: LabelSelector,
    /// `Ingress`, `Egress` or both.
    #[serde(deserialize_with = "or_default")]
    pub policy_types: Vec<String>,
    /// Connections that the selected pods may accept.
    #[serde(deserialize_with = "or_default")]
    pub ingress: Vec<PolicyRule>,
    /// Connections that the selected pods may open.
    #[serde(deserialize_with = "or_default")]
    pub egress: Vec<PolicyRule>,
}

/// Allowed connections. An empty list does not restrict them.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct PolicyRule {
    /// The other end.
    #[serde(rename = "from", alias = "to", deserialize_with = "or_default")]
    pub peers: Vec<PolicyPeer>,
    /// Destination ports.
    #[serde(deserialize_with = "or_default")]
    pub ports: Vec<NetworkPolicyPort>,
}

/// Pods, or a range of addresses.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyPeer {
    /// All pods if absent.
    pub pod_selector: Option<LabelSelector>,
    /// The policy's own namespace if absent.
    pub namespace_selector: Option<LabelSelector>,
    /// Excludes the selectors.
    pub ip_block: Option<IPBlock>,
}

view!(Ingress, IngressClass, NetworkPolicy);
