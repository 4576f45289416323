//! Judges the store's status and the cluster's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{Health, Line};
use crate::check::size;
use api::{Key, Kind, Object, time};

/// A kubelet renews its lease every 10 s, for 40 s.
const HEARTBEAT_TIMEOUT: SignedDuration = SignedDuration::from_secs(40);
/// A pod may take this long to start or to stop without giving a reason.
const POD_PATIENCE: SignedDuration = SignedDuration::from_mins(5);
const QUOTA_PERCENT_HIGH: u64 = 80;

/// `errors` are the store's alarms, and its lack of a leader.
pub(super) fn store(used: u64, quota: u64, errors: &[String]) -> Vec<Line> {
    const DEFRAGMENT: &str =
        "delete objects, then run: eval \"$(orchestrator env)\"; etcdctl defrag";
    let usage = match quota {
        0 => size(used),
        _ => format!("{} of {}", size(used), size(quota)),
    };
    let problem = |error: &String| {
        let full = format!(
            "{usage} used, writes are refused ({error}); {DEFRAGMENT}; etcdctl alarm disarm"
        );
        Health::Problem.line("store", if error.contains("NOSPACE") { &full } else { error })
    };
    if !errors.is_empty() {
        errors.iter().map(problem).collect()
    } else if quota > 0 && used > quota / 100 * QUOTA_PERCENT_HIGH {
        vec![Health::Warning.line("store", format!("{usage} used; {DEFRAGMENT}"))]
    } else {
        vec![Health::Ok.line("store", format!("{usage} used"))]
    }
}

/// `Reason: message` of a condition, a container's state or an event.
fn reason(of: &Value) -> String {
    let parts = ["reason", "message"].into_iter().filter_map(|field| of[field].as_str());
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join(": ")
}

pub(super) fn node(node: &Object, lease: Option<&Object>, now: Timestamp) -> Vec<Line> {
    let name = node.name();
    let mut problems = Vec::new();
    let renewed = lease.and_then(|lease| time::parse(lease.text("/spec/renewTime")?));
    match (node.condition("Ready"), renewed) {
        (Some(ready), _) if ready["status"] != "True" => {
            problems.push(format!("{name} is not Ready: {}", reason(ready)));
        }
        (Some(_), Some(at)) if now.duration_since(at) <= HEARTBEAT_TIMEOUT => {}
        (Some(_), Some(at)) => {
            problems.push(format!("{name} has sent no heartbeat for {}", time::age(at, now)));
        }
        _ => problems.push(format!("{name} has not reported yet")),
    }
    for kind in ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"] {
        let present = node.condition(kind).filter(|condition| condition["status"] == "True");
        problems.extend(present.map(|one| format!("{name} has {kind}: {}", reason(one))));
    }
    let mut lines = Vec::from_iter(problems.iter().map(|text| Health::Problem.line("node", text)));
    if node.flag("/spec/unschedulable") {
        let text = format!("{name} takes no new pods; run: kubectl uncordon {name}");
        lines.push(Health::Warning.line("node", text));
    } else if lines.is_empty() {
        lines.push(Health::Ok.line("node", format!("{name} is Ready")));
    }
    lines
}

/// Puts the lines of nodes that need attention first, and counts the others if they are many.
pub(super) fn nodes_in_short(lines: Vec<Line>) -> Vec<Line> {
    let (well, mut lines): (Vec<_>, Vec<_>) =
        lines.into_iter().partition(|line| line.health == Health::Ok);
    lines.sort_by_key(|line| line.health != Health::Problem);
    match well.len() {
        ..=3 => lines.extend(well),
        count => lines.insert(0, Health::Ok.line("node", format!("{count} are Ready"))),
    }
    lines
}

/// Counts the pods that are fine, and has a line for each other one.
#[derive(Default)]
pub(super) struct PodTally {
    counts: BTreeMap<&'static str, usize>,
    lines: Vec<Line>,
}

impl PodTally {
    /// `warning` is the last event of that type about the pod.
    pub(super) fn add(&mut self, object: &Object, warning: Option<&str>, now: Timestamp) {
        let line = |health: Health, why| health.line("pods", format!("{}: {why}", object.key()));
        match pod(object, warning, now) {
            PodState::Fine(state) => *self.counts.entry(state).or_default() += 1,
            PodState::Failing(why) => self.lines.push(line(Health::Problem, why)),
            PodState::Lost(why) => self.lines.push(line(Health::Warning, why)),
        }
    }

    pub(super) fn lines(self) -> Vec<Line> {
        let Self { counts, mut lines } = self;
        lines.sort_by_key(|line| line.health != Health::Problem);
        if !counts.is_empty() {
            let counts = counts.iter().map(|(state, count)| format!("{count} {state}"));
            lines.insert(0, Health::Ok.line("pods", Vec::from_iter(counts).join(", ")));
        }
        lines
    }
}

/// Keeps the time and text of the last warning about each pod, by its uid.
pub(super) fn note_warning(event: &Object, last: &mut BTreeMap<String, (String, String)>) {
    let text = |pointer| event.text(pointer).unwrap_or_default().to_owned();
    if text("/type") == "Warning" && text("/involvedObject/kind") == "Pod" {
        let known = last.entry(text("/involvedObject/uid")).or_default();
        *known = std::mem::take(known).max((text("/lastTimestamp"), reason(event.as_value())));
    }
}

#[derive(Debug, PartialEq, Eq)]
enum PodState {
    /// A word by which such pods are counted.
    Fine(&'static str),
    Failing(String),
    /// It has failed, and nothing will replace it.
    Lost(String),
}

fn pod(pod: &Object, warning: Option<&str>, now: Timestamp) -> PodState {
    let is_overdue =
        |since: Option<Timestamp>| since.is_some_and(|at| now.duration_since(at) > POD_PATIENCE);
    let is_false = |kind| pod.condition(kind).filter(|condition| condition["status"] == "False");
    let phase = pod.text("/status/phase").unwrap_or("Pending");
    if pod.is_deleting() {
        if !is_overdue(pod.deletion_timestamp()) {
            return PodState::Fine("stopping");
        }
        let finalizers = pod.finalizers().map(|name| format!(", waiting for finalizer {name}"));
        return PodState::Failing(format!("stuck in Terminating{}", String::from_iter(finalizers)));
    }
    match phase {
        "Succeeded" => return PodState::Fine("completed"),
        // Its controller has made another, or has given up and says so itself.
        "Failed" if pod.controller().is_some() => return PodState::Fine("failed"),
        "Failed" => {
            let why = containers_failure(pod).unwrap_or_else(|| reason(&pod.as_value()["status"]));
            return PodState::Lost(format!("Failed, {why}"));
        }
        _ if pod.condition("Ready").is_some_and(|ready| ready["status"] == "True") => {
            return PodState::Fine("running");
        }
        _ => {}
    }
    match is_false("PodScheduled") {
        Some(gated) if gated["reason"] == "SchedulingGated" => return PodState::Fine("gated"),
        Some(unscheduled) => return PodState::Failing(reason(unscheduled)),
        None => {}
    }
    if let Some(why) = containers_failure(pod) {
        return PodState::Failing(why);
    }
    let unready =
        is_false("Ready").and_then(|ready| time::parse(ready["lastTransitionTime"].as_str()?));
    match (warning, is_overdue(unready.or_else(|| pod.creation_timestamp()))) {
        // A readiness probe usually fails a few times while a container starts.
        (Some(warning), overdue) if overdue || phase == "Pending" => {
            PodState::Failing(warning.into())
        }
        (_, true) => PodState::Failing(format!("{phase}, and still not ready")),
        (_, false) => PodState::Fine("starting"),
    }
}

fn containers_failure(pod: &Object) -> Option<String> {
    let lists = ["/status/initContainerStatuses", "/status/containerStatuses"];
    lists.iter().flat_map(|list| pod.items(list)).find_map(container_failure)
}

fn container_failure(status: &Value) -> Option<String> {
    let (name, state) = (status["name"].as_str()?, &status["state"]);
    let exit = |ended: &Value| {
        let code = ended["exitCode"].as_i64().filter(|code| *code != 0)?;
        Some(format!("exited with {code} ({})", reason(ended)))
    };
    let why = match state["waiting"]["reason"].as_str() {
        None | Some("ContainerCreating" | "PodInitializing") => exit(&state["terminated"])?,
        Some(waiting @ "CrashLoopBackOff") => exit(&status["lastState"]["terminated"])
            .map_or_else(|| waiting.to_owned(), |exit| format!("{waiting}, {exit}")),
        Some(_) => reason(&state["waiting"]),
    };
    Some(format!("container {name}: {why}"))
}

/// The Service that this EndpointSlice gives a ready endpoint, or this Service if it needs none.
pub(super) fn served_service(object: &Object) -> Option<Key> {
    if object.text("/spec/type") == Some("ExternalName") {
        return Some(object.key());
    }
    let service = object.label("kubernetes.io/service-name")?;
    let is_ready = |endpoint: &Value| endpoint["conditions"]["ready"] != false;
    let namespace =
        object.namespace().filter(|_| object.items("/endpoints").iter().any(is_ready))?;
    Some(Key::namespaced(namespace, service))
}

/// One line for each Service of a configuration's webhooks that is not among `served`.
pub(super) fn webhooks(kind: &Kind, configuration: &Object, served: &BTreeSet<Key>) -> Vec<Line> {
    let line = |webhook: &Value| {
        let service = &webhook["clientConfig"]["service"];
        let service = Key::namespaced(service["namespace"].as_str()?, service["name"].as_str()?);
        let text = format!("Service {service} has no ready endpoint");
        let remove = format!("kubectl delete {} {}", kind.singular, configuration.name());
        (!served.contains(&service)).then(|| match webhook["failurePolicy"].as_str() {
            Some("Ignore") => {
                Health::Warning.line("webhooks", format!("{text}, so its webhook is skipped"))
            }
            _ => Health::Problem.line(
                "webhooks",
                format!("{text}, so its webhook refuses writes; mend it, or run: {remove}"),
            ),
        })
    };
    let mut lines = Vec::from_iter(configuration.items("/webhooks").iter().filter_map(line));
    lines.sort_by(|one, other| one.text.cmp(&other.text));
    lines.dedup();
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const START: &str = "2026-01-01T00:00:00Z";

    fn after(seconds: i64) -> Timestamp {
        time::parse(START).expect("a time") + SignedDuration::from_secs(seconds)
    }

    fn object(mut value: Value) -> Object {
        value["metadata"] = json!({"name": "a", "creationTimestamp": START});
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn a_pod_fails_with_its_reason_and_may_take_time_without_one() {
        let judge = |status: &Value, warning, seconds| match pod(
            &object(json!({"status": status})),
            warning,
            after(seconds),
        ) {
            PodState::Fine(word) => word.to_owned(),
            PodState::Failing(why) => format!("! {why}"),
            PodState::Lost(why) => why,
        };
        let waiting = |reason| {
            let last = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
            let state = json!({"waiting": {"reason": reason, "message": "why"}});
            json!({"containerStatuses": [{"name": "c", "state": state, "lastState": last}]})
        };
        let crashed = "! container c: CrashLoopBackOff, exited with 137 (OOMKilled)";
        assert_eq!(judge(&waiting("CrashLoopBackOff"), None, 0), crashed);
        assert_eq!(judge(&waiting("ErrImagePull"), None, 0), "! container c: ErrImagePull: why");
        let creating = waiting("ContainerCreating");
        assert_eq!(judge(&creating, None, 60), "starting");
        assert_eq!(judge(&creating, Some("FailedMount"), 1), "! FailedMount");
        assert_eq!(judge(&creating, None, 600), "! Pending, and still not ready");
        let running = json!({"phase": "Running"});
        assert_eq!(judge(&running, Some("Unhealthy"), 60), "starting");
        assert_eq!(judge(&running, Some("Unhealthy"), 600), "! Unhealthy");
        assert_eq!(
            judge(&json!({"phase": "Failed", "reason": "Evicted"}), None, 0),
            "Failed, Evicted"
        );
    }

    #[test]
    fn a_node_needs_a_heartbeat_and_no_pressure() {
        let lease = object(json!({"spec": {"renewTime": START}}));
        let judge = |pressure: &str, seconds| {
            let disk = json!({"type": "DiskPressure", "status": pressure, "reason": "Full"});
            let conditions = json!([{"type": "Ready", "status": "True"}, disk]);
            let one = object(json!({"status": {"conditions": conditions}}));
            node(&one, Some(&lease), after(seconds))
        };
        assert_eq!(judge("False", 10), [Health::Ok.line("node", "a is Ready")]);
        assert_eq!(judge("True", 10), [Health::Problem.line("node", "a has DiskPressure: Full")]);
        let silent = Health::Problem.line("node", "a has sent no heartbeat for 90s");
        assert_eq!(judge("False", 90), [silent]);
    }

    #[test]
    fn a_store_warns_before_it_is_full() {
        assert_eq!(store(1 << 20, 2 << 30, &[])[0].text, "1 MiB of 2.0 GiB used");
        assert_eq!(store(1900 << 20, 2 << 30, &[])[0].health, Health::Warning);
        let full = &store(2 << 30, 2 << 30, &["memberID:1 alarm:NOSPACE".into()])[0];
        assert!(full.health == Health::Problem && full.text.ends_with("etcdctl alarm disarm"));
    }
}
