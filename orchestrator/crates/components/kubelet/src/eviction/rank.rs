//! Which pod is evicted, and what its status says. Pure; upstream's order and messages.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use super::policy::{Policy, Resource};
use super::tracker::Shortage;
use crate::pod::desired::millis;
use crate::pod::plan::PodFailure;
use api::Object;
use api::resources::{self, PodResources, scalar};
use pod_spec::storage::{EVICTED, EVICTION_GRACE_MS};

/// How the message of every node-pressure eviction begins.
pub(super) const LOW_ON_RESOURCE: &str = "The node was low on resource: ";

/// A pod that may be evicted, with its usage of the resource that is short.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) pod: Arc<Object>,
    pub(super) used: i64,
    /// The usage by container name, for memory and storage.
    pub(super) containers: BTreeMap<String, i64>,
}

fn priority(pod: &Object) -> i64 {
    pod.int("/spec/priority").unwrap_or(0)
}

/// The pod to evict: one that exceeds its request, then by lowest priority, then by largest excess.
pub(super) fn first(resource: Resource, candidates: Vec<Candidate>) -> Option<Candidate> {
    candidates.into_iter().min_by_key(|Candidate { pod, used, .. }| {
        let excess = used - scalar(&PodResources::of(pod).requests(), resource.name());
        let is_within_request = resource != Resource::Pids && excess <= 0;
        (is_within_request, priority(pod), Reverse(excess))
    })
}

/// How the victim's pod fails.
pub(super) fn failure(victim: &Candidate, shortage: &Shortage, policy: &Policy) -> PodFailure {
    let resource = shortage.signal.resource();
    let name = resource.name();
    let threshold = resource.text(shortage.threshold);
    let available = resource.text(shortage.available);
    let mut message = format!(
        "{LOW_ON_RESOURCE}{name}. Threshold quantity: {threshold}, available: {available}. "
    );

    let lists = ["/spec/containers", "/spec/initContainers"];
    for container in lists.into_iter().flat_map(|list| victim.pod.items(list)) {
        let container_name = container["name"].as_str().unwrap_or_default();
        let requested = scalar(&resources::read(&container["resources"]["requests"]), name);
        let used = victim.containers.get(container_name).copied().unwrap_or(0);
        if used > requested {
            let used = resource.text(used);
            let requested = resource.text(requested);
            let _ = write!(
                message,
                "Container {container_name} was using {used}, request is {requested}, has larger \
                 consumption of {name}. "
            );
        }
    }

    let grace_ms = match policy.max_pod_grace_period {
        _ if shortage.is_hard => Some(EVICTION_GRACE_MS),
        ..0 => None,
        seconds => Some(millis(seconds).max(EVICTION_GRACE_MS)),
    };
    PodFailure { reason: EVICTED.to_owned(), message, grace_ms }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::Signal;
    use super::*;

    fn candidate(&(name, priority, request, used): &(&str, i64, i64, i64)) -> Candidate {
        let container = json!({"name": "c", "resources": {"requests": {"memory": request}}});
        let spec = json!({"priority": priority, "containers": [container]});
        let pod = Object::from_value(json!({"metadata": {"name": name}, "spec": spec}));
        let containers = [("c".to_owned(), used)].into();
        Candidate { pod: Arc::new(pod.expect("an object")), used, containers }
    }

    #[test]
    fn pods_go_by_request_then_priority_then_usage() {
        let order = |resource| {
            let mut left = vec![
                ("within", -5, 900, 800),
                ("important", 10, 0, 700),
                ("slightly-over", 0, 500, 600),
                ("far-over", 0, 100, 300),
            ];
            let mut names = Vec::new();
            while let Some(next) = first(resource, left.iter().map(candidate).collect()) {
                left.retain(|pod| pod.0 != next.pod.name());
                names.push(next.pod.name().to_owned());
            }
            names
        };
        assert_eq!(order(Resource::Memory), ["far-over", "slightly-over", "important", "within"]);
        assert_eq!(order(Resource::Pids), ["within", "slightly-over", "far-over", "important"]);
    }

    #[test]
    fn the_status_has_upstreams_words_and_only_soft_evictions_give_time() {
        let victim = candidate(&("p", 0, 1 << 20, 3 << 20));
        let fail = |is_hard, max_pod_grace_period| {
            let (signal, threshold, available) = (Signal::Memory, 100 << 20, 5 << 10);
            let policy = Policy { max_pod_grace_period, ..Policy::default() };
            failure(&victim, &Shortage { signal, threshold, available, is_hard }, &policy)
        };
        assert_eq!(
            fail(true, 0).message,
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 5Ki. \
             Container c was using 3Mi, request is 1Mi, has larger consumption of memory. "
        );
        let cases = [(true, 20), (false, 20), (false, 0), (false, -1)];
        let grace = cases.map(|(is_hard, seconds)| fail(is_hard, seconds).grace_ms);
        assert_eq!(grace, [Some(1000), Some(20_000), Some(1000), None]);
    }

    #[test]
    fn static_pods_and_system_priorities_are_critical() {
        use crate::pod::static_pod::is_critical;
        let of_priority = |priority| Object::clone(&candidate(&("p", priority, 0, 0)).pod);
        assert!(is_critical(&of_priority(2_000_000_000)));
        let mut pod = of_priority(1_000_000_000);
        assert!(!is_critical(&pod));
        pod.set_annotation("kubernetes.io/config.source", "file");
        assert!(is_critical(&pod));
        pod.set_resource_version(7);
        assert!(!is_critical(&pod), "a client can write any annotation");
    }
}
