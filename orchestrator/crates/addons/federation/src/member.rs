//! A member as the hub's controllers see it, read from its ClusterProfile.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::names::{GROUP, SYSTEM_NAMESPACE};
use api::{Key, Object, Quantity};

/// The condition that is true while a member renews its Lease.
pub(crate) const HEALTHY: &str = "ControlPlaneHealthy";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) joined: Timestamp,
    /// When the hub found it silent; `None` while it is healthy.
    pub(crate) unhealthy_since: Option<Timestamp>,
    /// What its schedulable nodes have left after the requests of their pods.
    pub(crate) free: Capacity,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) cpu_millis: i64,
    pub(crate) memory_bytes: i64,
    pub(crate) pods: i64,
}

impl Member {
    /// The key of a member's ClusterProfile.
    pub(crate) fn key(name: &str) -> Key {
        Key::namespaced(SYSTEM_NAMESPACE, name)
    }

    /// `None` before its agent has first reported, and while it is being removed.
    pub(crate) fn of(profile: &Object) -> Option<Self> {
        let health = profile.condition(HEALTHY).filter(|_| !profile.is_deleting())?;
        let since = health["lastTransitionTime"].as_str().and_then(api::time::parse);
        Some(Self {
            name: profile.name().to_owned(),
            labels: profile.labels().map(|(key, value)| (key.into(), value.into())).collect(),
            joined: profile.creation_timestamp()?,
            unhealthy_since: (health["status"] != "True").then(|| since.unwrap_or_default()),
            free: Capacity::of_profile(profile, "free"),
        })
    }
}

impl Capacity {
    /// From the properties that begin with `which`: `free` or `allocatable`.
    pub(crate) fn of_profile(profile: &Object, which: &str) -> Self {
        let amount = |resource: &str| {
            let text = property(profile, &format!("{which}-{resource}"));
            text.and_then(Quantity::parse).unwrap_or(Quantity::ZERO)
        };
        Self {
            cpu_millis: amount("cpu").milli(),
            memory_bytes: amount("memory").units(),
            pods: amount("pods").units(),
        }
    }
}

/// One of the federation's own entries in a ClusterProfile's `status.properties`.
pub(crate) fn property<'a>(profile: &'a Object, name: &str) -> Option<&'a str> {
    let name = format!("{name}.{GROUP}");
    profile.items("/status/properties").iter().find(|entry| entry["name"] == name)?["value"]
        .as_str()
}
