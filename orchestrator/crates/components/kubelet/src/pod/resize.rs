//! In-place resize: the differences between a pod's desired resources (its spec), those allocated
//! by the node, and those actuated in its cgroups.

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use serde_json::{Value, json};

use api::resources::RESIZABLE;
use api::validate::error::list;
use pod_spec::limits::{containers, with_pod_limits};
use pod_spec::oci::amount;

/// The pod condition while the desired resources are not allocated.
pub const PENDING: &str = "PodResizePending";
/// The pod condition while the allocated resources are not actuated.
pub const IN_PROGRESS: &str = "PodResizeInProgress";

/// How a running container gets its new resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The container's cgroup is changed while it runs.
    InPlace,
    /// The container is restarted, as its `resizePolicy` asks.
    Restart,
}

/// How to resize a container from `old` to `new`; `None` if their resources are equal.
pub fn step(old: &Container, new: &Container) -> Option<Step> {
    let differs = |name: &&str| {
        ["requests", "limits"].iter().any(|side| amount(old, side, name) != amount(new, side, name))
    };
    let step = |name: &str| {
        let policy = new.resize_policy.iter().flatten().find(|policy| policy.resource_name == name);
        match policy {
            Some(policy) if policy.restart_policy == "RestartContainer" => Step::Restart,
            _ => Step::InPlace,
        }
    };
    RESIZABLE.into_iter().filter(differs).map(step).max()
}

/// Gives each container of `spec` the resources that `of` has for its name.
pub fn assign(spec: &mut PodSpec, of: impl Fn(&str) -> Option<ResourceRequirements>) {
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        container.resources = of(&container.name).or_else(|| container.resources.take());
    }
}

/// The spec with the limits that its containers inherit from the pod.
pub(crate) fn effective(spec: &PodSpec) -> PodSpec {
    let mut all = spec.clone();
    for container in all.containers.iter_mut().chain(all.init_containers.iter_mut().flatten()) {
        *container = with_pod_limits(container, spec.resources.as_ref());
    }
    all
}

/// Gives `spec` all the resources of `source`.
pub fn copy(spec: &mut PodSpec, source: &PodSpec) {
    assign(spec, |name| {
        containers(source).find(|container| container.name == name)?.resources.clone()
    });
    spec.resources.clone_from(&source.resources);
}

/// The resources that a pod's status reports for the container with this `containerID`.
pub fn reported(status: &Value, id: &str) -> Option<ResourceRequirements> {
    let mut all =
        list(&status["containerStatuses"]).iter().chain(list(&status["initContainerStatuses"]));
    let container = all.find(|container| container["containerID"] == id)?;
    serde_json::from_value(container["resources"].clone()).ok()
}

/// The text of an event about a resize to `spec`.
pub fn event_text(what: &str, spec: &PodSpec, generation: i64, error: &str) -> String {
    let brief = |all: &[Container]| -> Value {
        all.iter()
            .map(|container| json!({"name": container.name, "resources": container.resources}))
            .collect()
    };

    let mut summary = json!({"containers": brief(&spec.containers), "generation": generation});
    if let Some(init) = &spec.init_containers {
        summary["initContainers"] = brief(init);
    }
    if let Some(resources) = &spec.resources {
        summary["resources"] = json!(resources);
    }
    if !error.is_empty() {
        summary["error"] = error.into();
    }
    format!("Pod resize {what}: {summary}")
}
