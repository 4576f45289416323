//! The built-in parts that other software can replace, and which of them a cluster has turned off.
//! Pure.
//!
//! `--disable` is among the [shared flags](crate::cluster_flags), so all masters and nodes agree.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use crate::Settings;
use crate::cluster_flags::Values;

/// The name of the flag.
pub const DISABLE: &str = "disable";
/// The former switch for [`Addon::CloudController`].
pub const NO_CLOUD_CONTROLLER: &str = "no-cloud-controller";

/// A built-in part that `--disable` turns off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Addon {
    /// The addresses of LoadBalancer Services.
    ServiceLb,
    /// The provider IDs and addresses of Nodes, and with them the load balancers.
    CloudController,
    /// Ingresses and Gateways.
    Ingress,
    Dns,
    /// The provisioner of local volumes.
    LocalStorage,
    /// The API `metrics.k8s.io`.
    MetricsServer,
    KubeProxy,
    NetworkPolicy,
    /// The pod network. The cluster keeps this choice as its [`crate::Transport`].
    Network,
    GatewayApiCrds,
    VolumeSnapshotCrds,
}

impl Addon {
    pub const ALL: [Self; 11] = [
        Self::ServiceLb,
        Self::CloudController,
        Self::Ingress,
        Self::Dns,
        Self::LocalStorage,
        Self::MetricsServer,
        Self::KubeProxy,
        Self::NetworkPolicy,
        Self::Network,
        Self::GatewayApiCrds,
        Self::VolumeSnapshotCrds,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::ServiceLb => "servicelb",
            Self::CloudController => "cloud-controller",
            Self::Ingress => "ingress",
            Self::Dns => "dns",
            Self::LocalStorage => "local-storage",
            Self::MetricsServer => "metrics-server",
            Self::KubeProxy => "kube-proxy",
            Self::NetworkPolicy => "network-policy",
            Self::Network => "network",
            Self::GatewayApiCrds => "gateway-api-crds",
            Self::VolumeSnapshotCrds => "volume-snapshot-crds",
        }
    }

    /// The name that k3s has for the same part, if it is another.
    pub fn alias(self) -> Option<&'static str> {
        match self {
            Self::Ingress => Some("traefik"),
            Self::Dns => Some("coredns"),
            _ => None,
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|addon| addon.name() == name || addon.alias() == Some(name))
    }
}

impl fmt::Display for Addon {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// The parts that the shared flags turn off. A name that only a later release knows is skipped.
pub fn disabled(values: &Values) -> BTreeSet<Addon> {
    disabled_names(values).filter_map(Addon::from_name).collect()
}

pub(crate) fn disabled_names(values: &Values) -> impl Iterator<Item = &str> {
    values.get(DISABLE).and_then(Value::as_str).into_iter().flat_map(|list| list.split(','))
}

impl Settings {
    /// Whether the cluster has turned this part off.
    pub fn is_disabled(&self, addon: Addon) -> bool {
        match addon {
            Addon::Network => self.transport == crate::Transport::Cni,
            Addon::ServiceLb if self.is_disabled(Addon::CloudController) => true,
            Addon::CloudController
                if self.flags.values.get(NO_CLOUD_CONTROLLER) == Some(&Value::Bool(true)) =>
            {
                true
            }
            _ => disabled(&self.flags.values).contains(&addon),
        }
    }
}
