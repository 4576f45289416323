//! Builds the status of one container: whether it waits, runs or has terminated, and why.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, VolumeMount};
use serde_json::{Value, json};

use super::{Ids, StatusInput, timestamp};
use crate::pod::desired::{DesiredContainer, RestartAction};
use crate::pod::plan::{FAILED_MOUNT, SANDBOX, is_finished};
use api::time;
use pod_spec::container::{exit_status, latest_attempt};
use shim::{ContainerPhase, ContainerState};

/// The status of one container.
pub(super) fn container_status(
    input: &StatusInput<'_>,
    ids: Ids<'_>,
    spec: &Container,
    desired: &DesiredContainer,
) -> Value {
    let latest = latest_attempt(input.state, &spec.name);
    let (state, last) = states(input, ids, spec, latest);
    let id = latest.map_or("", |(id, _)| id.as_str());
    let running = latest.is_some_and(|(_, latest)| latest.phase == ContainerPhase::Running)
        && !(input.starting)(id);
    let succeeded = latest
        .and_then(|(_, latest)| exit_status(&latest.phase))
        .is_some_and(|(code, _)| code == 0);

    // An ordinary init container is ready once it has succeeded.
    let before_main = !desired.sidecar && input.wish.init.contains(desired);
    let mut value = json!({
        "name": spec.name,
        "image": latest.map_or_else(|| spec.image.as_deref().unwrap_or(""), |(_, latest)| &latest.image),
        "imageID": latest.map_or("", |(_, latest)| &latest.image_id),
        "restartCount": latest.map_or(0, |(_, latest)| latest.attempt),
        "ready": if before_main { succeeded } else { running && (input.ready)(id) },
        "started": running && (before_main || (input.started)(id)),
        "state": state,
        "lastState": last,
    });

    if !id.is_empty() {
        value["containerID"] = ids(id).into();
        let mounts = spec.volume_mounts.iter().flatten().map(mount);
        value["volumeMounts"] = mounts.collect::<Vec<_>>().into();
        // A restarted kubelet finds an unfinished resize of inherited limits by this field.
        if input.spec.resources.is_some() {
            value["resources"] = json!({});
        }
        if let Some(resources) = &spec.resources {
            value["resources"] = json!(resources);
            if let Some(requests) = &resources.requests {
                value["allocatedResources"] = json!(requests);
            }
        }
    }
    value
}

fn mount(mount: &VolumeMount) -> Value {
    let mut value = json!({"name": mount.name, "mountPath": mount.mount_path});
    if mount.read_only == Some(true) {
        value["readOnly"] = true.into();
        let recursive =
            matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
        value["recursiveReadOnly"] = if recursive { "Enabled" } else { "Disabled" }.into();
    }
    value
}

/// A container's `state` and `lastState`.
fn states(
    input: &StatusInput<'_>,
    ids: Ids<'_>,
    spec: &Container,
    latest: Option<(&String, &ContainerState)>,
) -> (Value, Value) {
    let name = spec.name.as_str();
    let waiting = |reason: &str, message: Option<&str>| {
        let mut inner = json!({"reason": reason});
        if let Some(message) = message.filter(|message| !message.is_empty()) {
            inner["message"] = message.into();
        }
        json!({"waiting": inner})
    };

    let previous = latest.and_then(|(_, latest)| {
        let before = pod_spec::container::id(name, latest.attempt.checked_sub(1)?);
        let container = input.state.containers.get(&before)?;
        Some(terminated(input, ids, &before, container))
    });
    let previous = previous.unwrap_or_else(|| json!({}));

    let failure = input.memory.waits.get(name).or_else(|| input.memory.waits.get(SANDBOX));
    // A container whose volumes are missing counts as being created. Its message says why, as the
    // event does, which the node's own `status` may not read.
    let has_init = !input.wish.init.is_empty() && input.wish.find(name).is_some();
    let creating = if has_init { "PodInitializing" } else { "ContainerCreating" };
    let failure = failure.and_then(|wait| match wait.reason {
        FAILED_MOUNT if wait.message.is_empty() => None,
        FAILED_MOUNT => Some(waiting(creating, Some(&wait.message))),
        reason => Some(waiting(reason, Some(&wait.message))),
    });

    let Some((id, container)) = latest else {
        return (failure.unwrap_or_else(|| waiting(creating, None)), json!({}));
    };
    match &container.phase {
        ContainerPhase::Starting => (waiting("ContainerCreating", None), previous),
        ContainerPhase::Running if (input.starting)(id) => {
            (waiting("ContainerCreating", None), previous)
        }
        ContainerPhase::Running => {
            let started = time::seconds(timestamp(container.started_ms));
            (json!({"running": {"startedAt": started}}), previous)
        }
        ContainerPhase::Failed { .. }
        | ContainerPhase::Exited { .. }
        | ContainerPhase::Lost { .. } => {
            let end = terminated(input, ids, id, container);
            if let Some(failure) = failure
                && may_wait_again(input, spec, container)
            {
                return (failure, end);
            }

            let crash = input.memory.crashes.get(name).filter(|crash| {
                crash.attempt == container.attempt && crash.until_ms > input.now_ms
            });
            match crash {
                Some(crash) if input.wish.deleting.is_none() && input.memory.failed.is_none() => {
                    let message = format!(
                        "back-off {} restarting failed container={name} pod={}({})",
                        base::duration::format(Duration::from_millis(
                            crash.delay_ms.unsigned_abs()
                        )),
                        input.name,
                        input.uid
                    );
                    (waiting("CrashLoopBackOff", Some(&message)), end)
                }
                _ => (end, previous),
            }
        }
    }
}

/// Whether a container that has ended may be shown as waiting. The API refuses that unless its
/// restart policy restarts it, and a pod that ends must show its exit codes.
fn may_wait_again(input: &StatusInput<'_>, spec: &Container, container: &ContainerState) -> bool {
    let is_ending = input.wish.deleting.is_some()
        || input.memory.failed.is_some()
        || is_finished(input.wish, input.state);

    // With `Always`, also an init container that has succeeded, and runs again in a new sandbox.
    let policy = spec.restart_policy.as_deref().or(input.spec.restart_policy.as_deref());
    let ended = input.wish.find(&spec.name).zip(exit_status(&container.phase));
    let restarts = ended.is_some_and(|(desired, (code, _))| {
        policy == Some("Always") || desired.restart_action(code) != RestartAction::NoRestart
    });
    restarts && !is_ending
}

/// The `terminated` state of an attempt; an empty state if it still runs.
fn terminated(
    input: &StatusInput<'_>,
    ids: Ids<'_>,
    id: &str,
    container: &ContainerState,
) -> Value {
    let (code, signal, reason, message, finished) = match &container.phase {
        ContainerPhase::Failed { message, finished_ms } => {
            (128, 0, "StartError", Some(message.clone()), *finished_ms)
        }
        ContainerPhase::Exited { code, signal, oom, finished_ms } => {
            let reason = match (code, oom) {
                (0, _) => "Completed",
                (_, true) => "OOMKilled",
                (_, false) => "Error",
            };
            (*code, *signal, reason, None, *finished_ms)
        }
        ContainerPhase::Lost { finished_ms } => {
            let message = "The container could not be located when the pod was taken over";
            (137, 0, "ContainerStatusUnknown", Some(message.to_owned()), *finished_ms)
        }
        ContainerPhase::Starting | ContainerPhase::Running => return json!({}),
    };

    let mut inner = json!({
        "exitCode": code,
        "reason": reason,
        "startedAt": time::seconds(timestamp(container.started_ms)),
        "finishedAt": time::seconds(timestamp(finished)),
        "containerID": ids(id),
    });
    if signal != 0 {
        inner["signal"] = signal.into();
    }
    if let Some(message) = message.or_else(|| input.messages.get(id).cloned()) {
        inner["message"] = message.into();
    }
    json!({"terminated": inner})
}
