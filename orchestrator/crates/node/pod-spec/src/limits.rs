//! Pod-level cgroup settings: CPU shares from the pod's requests, and its own limits or the sum of
//! its containers'.

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};

use crate::oci::{CPU_PERIOD_US, amount};
use api::resources::{PodResources, RESIZABLE, scalar};

/// The kernel's bounds for `cpu.shares`.
pub const SHARES_MIN: u64 = 2;
pub const SHARES_MAX: u64 = 262_144;
/// The value of [`PodLimits::pids`] that sets no limit.
pub const NO_PIDS_LIMIT: i64 = -1;

/// Settings of a pod's cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodLimits {
    /// The CPU weight: 1024 for each requested CPU.
    pub cpu_shares: u64,
    /// The CPU time in each period, in microseconds; `None` for no limit.
    pub cpu_quota_us: Option<i64>,
    /// The memory limit in bytes; `None` for no limit.
    pub memory: Option<i64>,
    /// The most processes and threads; negative for no limit.
    pub pids: i64,
}

impl PodLimits {
    /// The settings for one container.
    pub fn of_container(container: &Container) -> Self {
        Self::of(&PodSpec { containers: vec![container.clone()], ..PodSpec::default() })
    }

    /// These settings with the higher of each limit of `self` and `other`.
    #[must_use]
    pub fn widened(self, other: Self) -> Self {
        let wider = |one: Option<i64>, other: Option<i64>| Some(one?.max(other?));
        Self {
            cpu_quota_us: wider(self.cpu_quota_us, other.cpu_quota_us),
            memory: wider(self.memory, other.memory),
            ..self
        }
    }

    /// The settings for a pod.
    pub fn of(spec: &PodSpec) -> Self {
        let resources = PodResources::from(spec);
        // A pod is limited if it has a limit of its own, or if every container has one.
        let limit = |name: &str| {
            let mut all = resources.containers.iter().chain(&resources.init_containers);
            let is_limited = scalar(&resources.resources.limits, name) > 0
                || all.all(|container| scalar(&container.resources.limits, name) > 0);
            if !is_limited {
                return None;
            }
            let total = scalar(&resources.limits(), name);
            if total > 0 { Some(total) } else { None }
        };

        // The kernel accepts no quota below one millisecond.
        let quota = |milli: i64| (milli.saturating_mul(CPU_PERIOD_US) / 1000).max(1000);
        Self {
            cpu_shares: shares(scalar(&resources.requests(), "cpu")),
            cpu_quota_us: limit("cpu").map(quota),
            memory: limit("memory"),
            pids: NO_PIDS_LIMIT,
        }
    }
}

/// The container with the pod's limit for each resource that it does not limit itself. Programs
/// size their heaps and thread pools by their own cgroup, and cannot see the pod's.
pub fn with_pod_limits(container: &Container, pod: Option<&ResourceRequirements>) -> Container {
    let mut limited = container.clone();
    for (name, limit) in pod.and_then(|pod| pod.limits.as_ref()).into_iter().flatten() {
        // Zero is no limit on CPU and memory, but is one on huge pages.
        let own = amount(container, "limits", name);
        if own.is_none_or(|own| own.is_zero() && RESIZABLE.contains(&name.as_str())) {
            let limits = limited.resources.get_or_insert_default().limits.get_or_insert_default();
            limits.insert(name.clone(), limit.clone());
        }
    }
    limited
}

/// Each container's share of the memory that the pod requests beyond its containers.
pub(crate) fn spare_memory(spec: &PodSpec) -> i64 {
    let mut resources = PodResources::from(spec);
    let of_pod = scalar(&resources.requests(), "memory");
    // Without the pod-level resources, the requests are those of the containers.
    resources.resources = api::resources::Resources::default();
    let spare = of_pod.saturating_sub(scalar(&resources.requests(), "memory"));
    spare.max(0) / i64::try_from(containers(spec).count()).unwrap_or(1).max(1)
}

/// Converts millicores to `cpu.shares`.
pub fn shares(milli: i64) -> u64 {
    u64::try_from(milli.saturating_mul(1024) / 1000).unwrap_or(0).clamp(SHARES_MIN, SHARES_MAX)
}

/// Converts `cpu.shares` to the `cpu.weight` of cgroup v2, from 1 to 10000.
pub fn weight(shares: u64) -> u64 {
    1 + (shares.clamp(SHARES_MIN, SHARES_MAX) - SHARES_MIN) * 9999 / (SHARES_MAX - SHARES_MIN)
}

/// Converts a container's `cpu.shares` to `cpu.weight` as container runtimes do: along a curve that
/// maps the default of v1 to that of v2.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "between 1 and 10000")]
pub fn container_weight(shares: u64) -> u64 {
    let bits = (shares.clamp(SHARES_MIN, SHARES_MAX) as f64).log2();
    10_f64.powf((bits - 1.0) * (bits + 126.0) / 612.0).ceil() as u64
}

/// Main and init containers.
pub fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().chain(spec.init_containers.iter().flatten())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn limits(spec: Value) -> PodLimits {
        PodLimits::of(&serde_json::from_value(spec).expect("a spec"))
    }

    fn container(requests: Value, limits: Value) -> Value {
        json!({"name": "a", "resources": {"requests": requests, "limits": limits}})
    }

    #[test]
    fn a_pod_weighs_what_its_containers_ask_for() {
        let two = container(json!({"cpu": "2"}), json!({}));
        let half = container(json!({"cpu": "500m"}), json!({"cpu": "1", "memory": "1Mi"}));
        let pod = limits(json!({"containers": [two, half]}));
        assert_eq!((pod.cpu_shares, pod.cpu_quota_us, pod.memory), (2560, None, None));
        let pod = limits(json!({"containers": [half, half]}));
        assert_eq!(pod.cpu_quota_us, Some(200_000), "every container has a limit");
        assert_eq!((pod.cpu_shares, pod.memory), (1024, Some(2 << 20)));
        let none = limits(json!({"containers": [{"name": "a"}]}));
        assert_eq!((none.cpu_shares, none.memory), (SHARES_MIN, None));
    }

    #[test]
    fn containers_share_the_resources_of_their_pod() {
        let own = container(json!({}), json!({"cpu": "0", "memory": "2Mi"}));
        let of_pod =
            json!({"requests": {"memory": "4Mi"}, "limits": {"cpu": "1", "memory": "8Mi"}});
        let spec = json!({"containers": [own, {"name": "b"}], "resources": of_pod});
        let spec: PodSpec = serde_json::from_value(spec).expect("a spec");
        assert_eq!((PodLimits::of(&spec).memory, spare_memory(&spec)), (Some(8 << 20), 1 << 20));
        for (one, memory) in spec.containers.iter().zip([2 << 20, 8 << 20]) {
            let got = PodLimits::of_container(&with_pod_limits(one, spec.resources.as_ref()));
            assert_eq!((got.cpu_quota_us, got.memory), (Some(100_000), Some(memory)));
        }
    }

    #[test]
    fn steps_of_the_start_count_when_they_need_more() {
        let one = container(json!({"cpu": "1"}), json!({}));
        let big = container(json!({"cpu": "4"}), json!({}));
        let mut sidecar = one.clone();
        sidecar["restartPolicy"] = json!("Always");
        for (init, shares) in [
            (json!([big]), 4096),
            (json!([sidecar]), 2048),
            (json!([sidecar, big]), 5120),
            (json!([big, sidecar]), 4096),
        ] {
            let spec = json!({"initContainers": init, "containers": [one]});
            assert_eq!(limits(spec).cpu_shares, shares, "{init}");
        }
        let spec = json!({"containers": [one], "overhead": {"cpu": "250m"}});
        assert_eq!(limits(spec).cpu_shares, 1280);
    }

    #[test]
    fn weights_of_both_versions_agree_at_the_ends() {
        assert_eq!([SHARES_MIN, 1024, SHARES_MAX].map(weight), [1, 39, 10_000]);
        assert_eq!([0, 1000, i64::MAX].map(shares), [2, 1024, SHARES_MAX]);
    }
}
