//! A ServiceCIDR.

use serde::Deserialize;

use super::{Condition, Meta, View, or_default};
use api::IpRange;

/// One or two ranges from which Services get their cluster IPs.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ServiceCidr {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    #[serde(default, deserialize_with = "or_default")]
    spec: Spec,
    #[serde(default, deserialize_with = "or_default")]
    status: Status,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Spec {
    #[serde(default, deserialize_with = "or_default")]
    cidrs: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Status {
    #[serde(default, deserialize_with = "or_default")]
    conditions: Vec<Condition>,
}

impl ServiceCidr {
    /// The ranges in `spec.cidrs`.
    pub fn ranges(&self) -> impl Iterator<Item = IpRange> {
        self.spec.cidrs.iter().filter_map(|range| IpRange::lenient(range))
    }

    /// The `Ready` condition.
    pub fn ready(&self) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.kind == "Ready")
    }
}

view!(ServiceCidr);
