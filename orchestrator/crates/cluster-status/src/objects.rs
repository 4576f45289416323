//! Judges the store's status and the cluster's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::{Health, Line};
use api::{Key, Kind, Object, time};
use base::size;
use pod_health::summary::{Summary, reason, summarize};
use pod_health::{Facts, Warnings, event_uid};

/// A kubelet renews its lease every 10 s, for 40 s.
const HEARTBEAT_TIMEOUT: SignedDuration = SignedDuration::from_secs(40);
const QUOTA_PERCENT_HIGH: u64 = 80;

/// `errors` are the store's alarms, and its lack of a leader.
pub(crate) fn store(used: u64, quota: u64, errors: &[String]) -> Vec<Line> {
    const DEFRAGMENT: &str =
        "delete objects, then run: eval \"$(orchestrator env)\"; etcdctl defrag";
    let usage = match quota {
        0 => size::binary(used),
        _ => format!("{} of {}", size::binary(used), size::binary(quota)),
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

pub(crate) fn node(node: &Object, lease: Option<&Object>, now: Timestamp) -> Vec<Line> {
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
        problems
            .extend(present.map(|condition| format!("{name} has {kind}: {}", reason(condition))));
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
pub(crate) fn nodes_in_short(lines: Vec<Line>) -> Vec<Line> {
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
pub(crate) struct PodTally {
    /// By the uid of their pod.
    warnings: BTreeMap<String, Warnings>,
    counts: BTreeMap<&'static str, usize>,
    lines: Vec<Line>,
}

impl PodTally {
    /// All events must come before the first pod.
    pub(crate) fn note_event(&mut self, event: &Object) {
        let text = |pointer| event.text(pointer).unwrap_or_default();
        if text("/type") == "Warning" && text("/involvedObject/kind") == "Pod" {
            let uid = text("/involvedObject/uid").to_owned();
            self.warnings.entry(uid).or_default().add(event.as_value());
        }
    }

    pub(crate) fn add(&mut self, pod: &Object, now: Timestamp) {
        let warnings = self.warnings.remove(event_uid(pod)).unwrap_or_default();
        let line = |health: Health, why| health.line("pods", format!("{}: {why}", pod.key()));
        match summarize(pod, &Facts { warnings, ..Facts::default() }, now) {
            Summary::Fine(state) => *self.counts.entry(state).or_default() += 1,
            Summary::Suspect(state, why) => {
                *self.counts.entry(state).or_default() += 1;
                self.lines.push(line(Health::Warning, why));
            }
            Summary::Failing(why) => self.lines.push(line(Health::Problem, why)),
            Summary::Lost(why) => self.lines.push(line(Health::Warning, why)),
        }
    }

    pub(crate) fn lines(self) -> Vec<Line> {
        let Self { counts, mut lines, .. } = self;
        lines.sort_by_key(|line| line.health != Health::Problem);
        if !counts.is_empty() {
            let counts = counts.iter().map(|(state, count)| format!("{count} {state}"));
            lines.insert(0, Health::Ok.line("pods", Vec::from_iter(counts).join(", ")));
        }
        lines
    }
}

/// The Service that this EndpointSlice gives a ready endpoint, or this Service if it needs none.
pub(crate) fn served_service(object: &Object) -> Option<Key> {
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
pub(crate) fn webhooks(kind: &Kind, configuration: &Object, served: &BTreeSet<Key>) -> Vec<Line> {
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
