//! The conditions of a pod: pure, from the statuses of its containers.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use super::desired::{DesiredContainer, DesiredPod};

/// The pod conditions that the kubelet owns.
pub const KUBELET_CONDITIONS: [&str; 5] =
    ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

/// The input from which conditions are computed.
pub(super) struct ConditionInput<'a> {
    pub(super) spec: &'a PodSpec,
    pub(super) desired_pod: &'a DesiredPod,
    /// The new statuses of init and main containers.
    pub(super) init: &'a [Value],
    pub(super) main: &'a [Value],
    pub(super) phase: &'a str,
    /// The kubelet is failing the pod, although its phase may not show that yet.
    pub(super) failing: bool,
    pub(super) sandbox: bool,
    /// Any main container has ever started.
    pub(super) main_started: bool,
    pub(super) generation: i64,
    pub(super) now: &'a str,
}

/// `Ok(reason)` if the condition is true, else the reason and the message.
type ConditionResult = Result<&'static str, (&'static str, String)>;

/// All conditions of the pod; `last` is the status before this one.
pub(super) fn conditions(input: &ConditionInput<'_>, last: &Value) -> Vec<Value> {
    let old = last.get("conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    // Keep the conditions owned by others (readiness gates, schedulers).
    let foreign = |condition: &&Value| {
        !KUBELET_CONDITIONS.contains(&condition["type"].as_str().unwrap_or(""))
    };
    let others: Vec<Value> = old.iter().filter(foreign).cloned().collect();

    let containers_ready = containers_ready(input);
    let ready = containers_ready.clone().and_then(|_| readiness_gates(input.spec, &others));
    let sandbox = if input.sandbox {
        Ok("")
    } else {
        Err(("PodSandboxNotReady", "The pod has no running sandbox".to_owned()))
    };

    // In the order of `KUBELET_CONDITIONS`.
    let results = [sandbox, initialized(input), ready, containers_ready, Ok("")];
    let ours = KUBELET_CONDITIONS
        .iter()
        .zip(results)
        .map(|(kind, result)| condition(input, &old, kind, result));
    ours.chain(others).collect()
}

/// The names of the containers for whose status `holds` is true.
fn names_where<'a>(
    statuses: &'a [Value],
    desired: &'a [DesiredContainer],
    holds: impl Fn(&Value, &DesiredContainer) -> bool + 'a,
) -> impl Iterator<Item = &'a str> {
    let pairs = statuses.iter().zip(desired);
    pairs
        .filter(move |(status, desired)| holds(status, desired))
        .map(|(_, desired)| desired.name.as_str())
}

fn containers_ready(input: &ConditionInput<'_>) -> ConditionResult {
    match input.phase {
        "Succeeded" => return Err(("PodCompleted", String::new())),
        "Failed" => return Err(("PodFailed", String::new())),
        _ if input.failing => return Err(("PodFailed", String::new())),
        _ => {}
    }

    let unready = names_where(input.init, &input.desired_pod.init, |status, desired| {
        desired.sidecar && status["ready"] != true
    })
    .chain(names_where(input.main, &input.desired_pod.main, |status, _| status["ready"] != true));
    let unready: Vec<&str> = unready.collect();
    if unready.is_empty() {
        return Ok("");
    }
    let message = format!("containers with unready status: [{}]", unready.join(" "));
    Err(("ContainersNotReady", message))
}

/// Checks the pod's readiness gates against the conditions owned by others.
fn readiness_gates(spec: &PodSpec, others: &[Value]) -> ConditionResult {
    let messages: Vec<String> = spec
        .readiness_gates
        .iter()
        .flatten()
        .filter_map(|gate| {
            let kind = gate.condition_type.as_str();
            match others.iter().find(|condition| condition["type"] == kind) {
                None => Some(format!(
                    "corresponding condition of pod readiness gate \"{kind}\" does not exist."
                )),
                Some(found) if found["status"] == "True" => None,
                Some(found) => Some(format!(
                    "the status of pod readiness gate \"{kind}\" is not \"True\", but {}",
                    found["status"].as_str().unwrap_or("Unknown")
                )),
            }
        })
        .collect();
    if messages.is_empty() {
        return Ok("");
    }
    Err(("ReadinessGatesNotReady", messages.join(", ")))
}

fn initialized(input: &ConditionInput<'_>) -> ConditionResult {
    if input.phase == "Succeeded" {
        return Ok("PodCompleted");
    }
    if input.main_started {
        return Ok("");
    }

    let incomplete: Vec<&str> =
        names_where(input.init, &input.desired_pod.init, |status, desired| {
            status[if desired.sidecar { "started" } else { "ready" }] != true
        })
        .collect();
    if incomplete.is_empty() {
        return Ok("");
    }
    let message = format!("containers with incomplete status: [{}]", incomplete.join(" "));
    Err(("ContainersNotInitialized", message))
}

/// Builds one condition. It keeps its transition time from `old` unless its status has changed.
fn condition(
    input: &ConditionInput<'_>,
    old: &[Value],
    kind: &str,
    result: ConditionResult,
) -> Value {
    let (status, reason, message) = match result {
        Ok(reason) => ("True", reason, String::new()),
        Err((reason, message)) => ("False", reason, message),
    };
    let since = old
        .iter()
        .find(|condition| condition["type"] == kind && condition["status"] == status)
        .and_then(|condition| condition.get("lastTransitionTime"))
        .cloned()
        .unwrap_or_else(|| input.now.into());

    let mut value = json!({
        "type": kind, "status": status, "lastProbeTime": null, "lastTransitionTime": since,
        "observedGeneration": input.generation,
    });
    if !reason.is_empty() {
        value["reason"] = reason.into();
    }
    if !message.is_empty() {
        value["message"] = message.into();
    }
    value
}
