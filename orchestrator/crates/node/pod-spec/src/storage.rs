//! Ephemeral storage limits. Pure; upstream's rules, order and messages.
//!
//! Usage is the containers' writable layers, their logs, disk-backed `emptyDir` volumes, and the
//! files that the kubelet mounts. A pod that exceeds a limit is evicted.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};

use api::quantity::{Format, Quantity};
use api::resources::{PodResources, scalar};

const RESOURCE: &str = "ephemeral-storage";
/// Pods of this priority or more are critical, and never evicted.
pub const CRITICAL: i32 = 2_000_000_000;
/// The reason in the status of an evicted pod.
pub const EVICTED: &str = "Evicted";
/// The grace period of a pod that is evicted at once.
pub const EVICTION_GRACE_MS: i64 = 1_000;

/// The signals by which evictions for the limit of a volume, a pod and a container are counted.
pub const LIMIT_SIGNALS: [&str; 3] =
    ["emptydirfs.limit", "ephemeralpodfs.limit", "ephemeralcontainerfs.limit"];

/// The bytes of ephemeral storage that a pod uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// By container: its writable layer, its logs and the volumes that its image declares.
    pub containers: BTreeMap<String, i64>,
    /// The bytes of each disk-backed `emptyDir`, by its name.
    pub volumes: BTreeMap<String, i64>,
    /// `/etc/hosts` and its neighbours, and termination messages.
    pub files: i64,
}

/// The bytes that count against the pod's limit.
pub fn total_bytes(usage: &Usage) -> i64 {
    usage.containers.values().chain(usage.volumes.values()).sum::<i64>() + usage.files
}

/// The volumes that count as ephemeral storage: each disk-backed `emptyDir`.
pub fn volumes(spec: &PodSpec) -> impl Iterator<Item = &Volume> {
    let on_disk = |volume: &&Volume| {
        let source = volume.empty_dir.as_ref();
        source.is_some_and(|source| source.medium.as_deref().is_none_or(str::is_empty))
    };
    spec.volumes.iter().flatten().filter(on_disk)
}

/// Whether there is any limit to watch.
pub fn is_limited(spec: &PodSpec) -> bool {
    spec.priority.unwrap_or(0) < CRITICAL
        && (volumes(spec).any(|volume| volume_limit(volume).is_some()) || pod_limit(spec).is_some())
}

/// The first limit that is exceeded, as the message of the eviction.
pub fn exceeded(spec: &PodSpec, usage: &Usage) -> Option<String> {
    exceeded_signal(spec, usage).map(|(_, message)| message)
}

/// The first limit that is exceeded: its signal among [`LIMIT_SIGNALS`], and the eviction's
/// message.
pub fn exceeded_signal(spec: &PodSpec, usage: &Usage) -> Option<(&'static str, String)> {
    let [of_volume, of_pod, of_container] = LIMIT_SIGNALS;

    for volume in volumes(spec) {
        let used = usage.volumes.get(&volume.name).copied().unwrap_or(0);
        if let Some((limit, text)) = volume_limit(volume)
            && used > limit
        {
            let name = &volume.name;
            let why = format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{text}\". ");
            return Some((of_volume, why));
        }
    }

    if let Some(limit) = pod_limit(spec)
        && total_bytes(usage) > limit
    {
        let why = format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {}. ",
            Quantity::from_units(limit).to_text(Format::Binary)
        );
        return Some((of_pod, why));
    }

    let init = spec.init_containers.iter().flatten();
    let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    spec.containers.iter().chain(sidecars).find_map(|container| {
        let (limit, text) = container_limit(container)?;
        let used = usage.containers.get(&container.name).copied().unwrap_or(0);
        let name = &container.name;
        let why =
            format!("Container {name} exceeded its local ephemeral storage limit \"{text}\". ");
        (used > limit).then_some((of_container, why))
    })
}

/// A limit in bytes and as it was written; zero is none.
fn limit(text: &str) -> Option<(i64, &str)> {
    let bytes = Quantity::parse(text)?.units();
    (bytes > 0).then_some((bytes, text))
}

fn pod_limit(spec: &PodSpec) -> Option<i64> {
    let bytes = scalar(&PodResources::from(spec).limits(), RESOURCE);
    (bytes > 0).then_some(bytes)
}

fn volume_limit(volume: &Volume) -> Option<(i64, &str)> {
    limit(&volume.empty_dir.as_ref()?.size_limit.as_ref()?.0)
}

fn container_limit(container: &Container) -> Option<(i64, &str)> {
    limit(&container.resources.as_ref()?.limits.as_ref()?.get(RESOURCE)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn limits_are_checked_in_upstreams_order_and_words() {
        let container = |name: &str| {
            let limits = json!({"ephemeral-storage": "1Mi"});
            json!({"name": name, "resources": {"limits": limits}})
        };
        let spec: PodSpec = serde_json::from_value(json!({
            "containers": [container("a"), container("b")],
            "volumes": [
                {"name": "v", "emptyDir": {"sizeLimit": "500k"}},
                {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1"}}],
        }))
        .expect("a spec");
        assert!(is_limited(&spec));
        let with = |a: i64, b: i64, v: i64| {
            let containers = BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]);
            let volumes = BTreeMap::from([("v".to_owned(), v)]);
            exceeded(&spec, &Usage { containers, volumes, files: 0 }).unwrap_or_default()
        };
        assert_eq!(with(1 << 20, 1000, 500_000), "");
        let volume = "Usage of EmptyDir volume \"v\" exceeds the limit \"500k\". ";
        assert_eq!(with(3 << 20, 0, 500_001), volume);
        let pod = "Pod ephemeral local storage usage exceeds the total limit of containers 2Mi. ";
        assert_eq!(with(1 << 20, 1 << 20, 1), pod);
        let container = "Container b exceeded its local ephemeral storage limit \"1Mi\". ";
        assert_eq!(with(0, (1 << 20) + 1, 0), container);
    }

    #[test]
    fn a_limit_of_zero_and_a_critical_pod_are_not_watched() {
        let spec = |limit: &str, priority: i32| -> PodSpec {
            let volume = json!({"name": "v", "emptyDir": {"sizeLimit": limit}});
            let spec = json!({"containers": [], "volumes": [volume], "priority": priority});
            serde_json::from_value(spec).expect("a spec")
        };
        let watched =
            [spec("1", 0), spec("0", 0), spec("1", CRITICAL)].map(|spec| is_limited(&spec));
        assert_eq!(watched, [true, false, false]);
    }
}
