//! The conditions of a pod: pure, from the statuses of its containers.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use super::wish::{Wanted, Wish};

/// Conditions that are the node's to say.
pub const OURS: [&str; 5] =
    ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

/// What conditions are made from.
pub(super) struct Facts<'a> {
    pub(super) spec: &'a PodSpec,
    pub(super) wish: &'a Wish,
    /// The statuses of init and main containers, as they will be told.
    pub(super) init: &'a [Value],
    pub(super) main: &'a [Value],
    pub(super) phase: &'a str,
    /// The node is ending the pod, whatever its phase still says.
    pub(super) failing: bool,
    pub(super) sandbox: bool,
    /// Any main container has ever started.
    pub(super) begun: bool,
    pub(super) generation: i64,
    pub(super) now: &'a str,
}

/// True, or the reason and the message why not.
type Verdict = Result<&'static str, (&'static str, String)>;

/// All conditions of the pod; `last` is the status before this one.
pub(super) fn conditions(facts: &Facts<'_>, last: &Value) -> Vec<Value> {
    let old = last.get("conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    // Conditions of others (readiness gates, schedulers) are not ours to drop.
    let foreign = |one: &&Value| !OURS.contains(&one["type"].as_str().unwrap_or(""));
    let others: Vec<Value> = old.iter().filter(foreign).cloned().collect();
    let containers_ready = containers_ready(facts);
    let ready = containers_ready.clone().and_then(|_| gates_open(facts.spec, &others));
    let sandbox = if facts.sandbox {
        Ok("")
    } else {
        Err(("PodSandboxNotReady", "The pod has no running sandbox".to_owned()))
    };
    let verdicts = [sandbox, initialized(facts), ready, containers_ready, Ok("")];
    let ours =
        OURS.iter().zip(verdicts).map(|(kind, verdict)| condition(facts, &old, kind, verdict));
    ours.chain(others).collect()
}

fn names_where<'a>(
    statuses: &'a [Value],
    wanted: &'a [Wanted],
    holds: impl Fn(&Value, &Wanted) -> bool + 'a,
) -> impl Iterator<Item = &'a str> {
    let pairs = statuses.iter().zip(wanted);
    pairs.filter(move |(status, one)| holds(status, one)).map(|(_, one)| one.name.as_str())
}

fn containers_ready(facts: &Facts<'_>) -> Verdict {
    match facts.phase {
        "Succeeded" => return Err(("PodCompleted", String::new())),
        "Failed" => return Err(("PodFailed", String::new())),
        _ if facts.failing => return Err(("PodFailed", String::new())),
        _ => {}
    }
    let unready = names_where(facts.init, &facts.wish.init, |status, one| {
        one.sidecar && status["ready"] != true
    })
    .chain(names_where(facts.main, &facts.wish.main, |status, _| status["ready"] != true));
    let unready: Vec<&str> = unready.collect();
    if unready.is_empty() {
        return Ok("");
    }
    let message = format!("containers with unready status: [{}]", unready.join(" "));
    Err(("ContainersNotReady", message))
}

/// Conditions of others on which the pod's readiness depends, too.
fn gates_open(spec: &PodSpec, others: &[Value]) -> Verdict {
    let complaints: Vec<String> = spec
        .readiness_gates
        .iter()
        .flatten()
        .filter_map(|gate| {
            let kind = gate.condition_type.as_str();
            match others.iter().find(|one| one["type"] == kind) {
                None => Some(format!(
                    "corresponding condition of pod readiness gate \"{kind}\" does not exist."
                )),
                Some(one) if one["status"] == "True" => None,
                Some(one) => Some(format!(
                    "the status of pod readiness gate \"{kind}\" is not \"True\", but {}",
                    one["status"].as_str().unwrap_or("Unknown")
                )),
            }
        })
        .collect();
    if complaints.is_empty() {
        return Ok("");
    }
    Err(("ReadinessGatesNotReady", complaints.join(", ")))
}

fn initialized(facts: &Facts<'_>) -> Verdict {
    if facts.phase == "Succeeded" {
        return Ok("PodCompleted");
    }
    if facts.begun {
        return Ok("");
    }
    let incomplete: Vec<&str> = names_where(facts.init, &facts.wish.init, |status, one| {
        status[if one.sidecar { "started" } else { "ready" }] != true
    })
    .collect();
    if incomplete.is_empty() {
        return Ok("");
    }
    let message = format!("containers with incomplete status: [{}]", incomplete.join(" "));
    Err(("ContainersNotInitialized", message))
}

fn condition(facts: &Facts<'_>, old: &[Value], kind: &str, verdict: Verdict) -> Value {
    let (status, reason, message) = match verdict {
        Ok(reason) => ("True", reason, String::new()),
        Err((reason, message)) => ("False", reason, message),
    };
    let since = old
        .iter()
        .find(|one| one["type"] == kind && one["status"] == status)
        .and_then(|one| one.get("lastTransitionTime"))
        .cloned()
        .unwrap_or_else(|| facts.now.into());
    let mut value = json!({
        "type": kind, "status": status, "lastProbeTime": null, "lastTransitionTime": since,
        "observedGeneration": facts.generation,
    });
    if !reason.is_empty() {
        value["reason"] = reason.into();
    }
    if !message.is_empty() {
        value["message"] = message.into();
    }
    value
}
