//! Judges the store's status and the cluster's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;

use api::{Key, Kind, Object, time};
use base::size;
use pod_health::conditions::Polarity;
use pod_health::summary::{Summary, reason, summarize};
use pod_health::{Facts, Warnings, event_uid};
use store_client::{AlarmType, parse_alarm};

use crate::status::heartbeats::Heartbeat;
use crate::status::{Health, Line};

const QUOTA_PERCENT_HIGH: u64 = 80;

/// The lines about the store's size and its `errors`, which are alarms or the lack of a leader.
pub(crate) fn store(used: u64, quota: u64, errors: &[String]) -> Vec<Line> {
    let defragment = format!(
        "run `{}` here, and likewise on each other master; if that frees too little, delete \
         objects, or restart a master with a larger --store-quota, and run the command again",
        advice::command!("defrag")
    );
    let usage = match quota {
        0 => size::binary(used),
        _ => format!("{} of {}", size::binary(used), size::binary(quota)),
    };
    let problem = |error: &String| {
        let text = match parse_alarm(error) {
            Some(AlarmType::Nospace) => {
                format!("{usage} used, writes are refused ({error}); {defragment}")
            }
            Some(AlarmType::Corrupt) => {
                format!(
                    "its members' data differ ({error}); if one master differs from the rest, run \
                     `{}` there; if not, see `{}`",
                    advice::on_machine!("MASTER", "node rejoin"),
                    advice::command!("snapshot restore FILE")
                )
            }
            Some(AlarmType::None) | None => error.clone(),
        };
        Health::Problem.line("store", text)
    };

    if !errors.is_empty() {
        errors.iter().map(problem).collect()
    } else if quota > 0 && used > quota / 100 * QUOTA_PERCENT_HIGH {
        vec![Health::Warning.line("store", format!("{usage} used; {defragment}"))]
    } else {
        vec![Health::Ok.line("store", format!("{usage} used"))]
    }
}

/// Whether the node controller has found the node silent. Its other conditions are then out of date.
pub(crate) fn is_silent(node: &Object) -> bool {
    node.condition("Ready").is_some_and(|ready| ready["status"] == "Unknown")
}

/// The line for a Node's condition, unless that is healthy. Anybody may add conditions, so one
/// whose type does not tell good from bad gives only a warning.
fn fault(node: &str, condition: &Value) -> Option<Line> {
    let kind = condition["type"].as_str()?;
    let polarity = Polarity::of(kind);
    let is_good = polarity == Polarity::Good;
    let predicate = match (condition["status"].as_str(), is_good) {
        (Some("True"), true) | (Some("False"), false) => return None,
        (Some("True"), false) => "has",
        (_, true) => "is not",
        (_, false) => "may have",
    };

    let health = if polarity == Polarity::Unknown { Health::Warning } else { Health::Problem };
    Some(health.line("node", format!("{node} {predicate} {kind}: {}", reason(condition))))
}

/// The lines about one Node: its heartbeat, its conditions, and whether it is cordoned.
pub(crate) fn node(node: &Object, heartbeat: Option<Heartbeat>) -> Vec<Line> {
    let name = node.name();
    let remedy = if node.is_deleting() {
        let finalizers = &node["metadata"]["finalizers"];
        format!("its Node is deleted, and stays until its finalizers are removed: {finalizers}")
    } else {
        format!(
            "run `{}` there or, if it is gone for good, `{}`",
            advice::on_machine!(name, "status"),
            advice::on_master!("node remove {}", name)
        )
    };
    let silence = match (node.condition("Ready"), heartbeat) {
        (Some(ready), _) if is_silent(node) => {
            Some(format!("{name} is not Ready: {}; {remedy}", reason(ready).trim_end_matches('.')))
        }
        (Some(_), Some(Heartbeat::Alive)) => None,
        (Some(_), Some(Heartbeat::Silent(since))) => {
            Some(format!("{name} has sent no heartbeat since {}; {remedy}", time::seconds(since)))
        }
        _ => Some(format!("{name} has not reported yet")),
    };

    let mut lines = Vec::from_iter(silence.map(|text| Health::Problem.line("node", text)));
    if !is_silent(node) {
        lines.extend(
            node.items("/status/conditions").iter().filter_map(|condition| fault(name, condition)),
        );
    }

    if node.flag("/spec/unschedulable") {
        let text =
            format!("{name} takes no new pods; run: {}", advice::command!("uncordon {}", name));
        lines.push(Health::Warning.line("node", text));
    } else if lines.iter().all(|line| line.health != Health::Problem) {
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
    /// The warning Events, by the UID of their pod.
    warnings: BTreeMap<String, Warnings>,
    counts: BTreeMap<&'static str, usize>,
    lines: Vec<Line>,
}

impl PodTally {
    /// Remembers a warning about a pod. Call it for all Events before the first [`Self::add`].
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
    if !object.items("/endpoints").iter().any(is_ready) {
        return None;
    }
    Some(Key::namespaced(object.namespace()?, service))
}

/// One line for each Service of a configuration's webhooks that is not among `served`.
pub(crate) fn webhooks(kind: &Kind, configuration: &Object, served: &BTreeSet<Key>) -> Vec<Line> {
    let line = |webhook: &Value| {
        let service = &webhook["clientConfig"]["service"];
        let service = Key::namespaced(service["namespace"].as_str()?, service["name"].as_str()?);
        if served.contains(&service) {
            return None;
        }

        let text = format!("Service {service} has no ready endpoint");
        let remove = advice::command!("delete {} {}", kind.singular, configuration.name());
        Some(match webhook["failurePolicy"].as_str() {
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
    lines.sort_by(|line, other| line.text.cmp(&other.text));
    lines.dedup();
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_needs_a_heartbeat_and_no_bad_condition_known_or_not() {
        let judge = |kind: &str, status: &str, heartbeat| {
            let other = json!({"type": kind, "status": status, "reason": "Why"});
            let status = json!({"conditions": [other, {"type": "Ready", "status": "True"}]});
            let object = Object::from_value(json!({"metadata": {"name": "a"}, "status": status}));
            node(&object.expect("an object"), heartbeat).remove(0)
        };
        for (kind, status, text) in [
            ("DiskPressure", "False", "a is Ready"),
            ("KernelReady", "True", "a is Ready"),
            ("Ready", "False", "a is not Ready: Why"),
            ("KernelReady", "False", "a is not KernelReady: Why"),
            ("PeersUnreachable", "True", "a has PeersUnreachable: Why"),
            ("GpuNotReady", "True", "a has GpuNotReady: Why"),
            ("KernelDeadlock", "True", "a has KernelDeadlock: Why"),
            ("ReadonlyFilesystem", "True", "a has ReadonlyFilesystem: Why"),
            ("NTPProblem", "Unknown", "a may have NTPProblem: Why"),
        ] {
            let health = if text == "a is Ready" { Health::Ok } else { Health::Problem };
            assert_eq!(judge(kind, status, Some(Heartbeat::Alive)), health.line("node", text));
        }
        assert_eq!(judge("EtcdIsVoter", "True", Some(Heartbeat::Alive)).health, Health::Warning);
        for heartbeat in [None, Some(Heartbeat::Silent(Timestamp::UNIX_EPOCH))] {
            assert_eq!(judge("DiskPressure", "False", heartbeat).health, Health::Problem);
        }
    }

    #[test]
    fn a_removed_node_is_not_to_be_removed_again() {
        let removed = Object::from_value(json!({
            "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a.test/b"]},
            "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]},
        }));
        let text = node(&removed.expect("an object"), None).remove(0).text;
        assert!(text.contains("a.test/b") && !text.contains("node remove"), "{text}");
    }

    #[test]
    fn only_an_alarm_gets_an_alarms_remedy() {
        let text = |error: &str| store(0, 0, &[error.to_owned()]).remove(0).text;
        assert!(text("memberID:1 alarm:CORRUPT ").contains("snapshot restore"));
        assert!(text("alarm:NOSPACE").contains("orchestrator defrag"));
        assert_eq!(text("cannot sync /CORRUPT"), "cannot sync /CORRUPT");
    }

    #[test]
    fn a_store_warns_before_it_is_full() {
        assert_eq!(store(1 << 20, 2 << 30, &[])[0].text, "1 MiB of 2.0 GiB used");
        assert_eq!(store(1900 << 20, 2 << 30, &[])[0].health, Health::Warning);
        let full = &store(2 << 30, 2 << 30, &["memberID:1 alarm:NOSPACE".into()])[0];
        assert!(full.health == Health::Problem && full.text.contains("orchestrator defrag"));
    }
}
