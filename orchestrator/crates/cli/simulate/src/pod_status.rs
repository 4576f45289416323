//! The life of a pod whose containers start and stop at once. *Pure.*

use std::net::Ipv4Addr;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use api::validate::error::text;
use api::{Object, time};
use controller_runtime::condition::{Condition, set_pod_condition};
use controller_runtime::view::Node;

/// The reason of a pod that has come to a simulated node without asking for one.
const REFUSED: &str = "NodeIsSimulated";
/// The exit code after SIGTERM.
const TERMINATED: i32 = 143;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

/// A write that a pod needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Report(Phase),
    Delete,
}

/// What the status of a pod takes from its node.
#[derive(Clone, Copy)]
pub(crate) struct Host {
    pub(crate) address: Ipv4Addr,
    pub(crate) is_tainted: bool,
    pub(crate) job_duration: Duration,
}

impl Host {
    /// The next write, and the time until it is due.
    pub(crate) fn next_step(&self, pod: &Object, now: Timestamp) -> Option<(Duration, Step)> {
        let report = |phase| Some((Duration::ZERO, Step::Report(phase)));
        let is_job = matches!(pod.text("/spec/restartPolicy"), Some("Never" | "OnFailure"));
        let is_running = pod.text("/status/phase") == Some("Running");
        if has_ended(pod) {
            let grace = pod.int("/metadata/deletionGracePeriodSeconds").unwrap_or(0);
            let waits_for_finalizers = grace == 0 && pod.finalizers().next().is_some();
            let needs_delete = pod.is_deleting() && !waits_for_finalizers;
            return needs_delete.then_some((Duration::ZERO, Step::Delete));
        }
        if pod.is_deleting() {
            return report(if is_running && !is_job { Phase::Succeeded } else { Phase::Failed });
        }
        // A real pod that tolerates every taint must neither get traffic nor seem to do its work.
        let mut tolerations = pod.items("/spec/tolerations").iter();
        if self.is_tainted
            && !tolerations.any(|toleration| toleration["key"] == Node::SIMULATED_LABEL)
        {
            return report(Phase::Pending).filter(|_| pod.text("/status/reason") != Some(REFUSED));
        }
        let is_current = is_running
            && pod.int("/status/observedGeneration").unwrap_or(0) == pod.generation()
            && pod.text("/status/hostIP").and_then(|ip| ip.parse().ok()) == Some(self.address)
            && holds(pod, "Ready") == passes_gates(pod);
        if !is_current {
            return report(Phase::Running);
        }
        let started = time::parse(pod.text("/status/startTime").filter(|_| is_job)?)?;
        let age = Duration::try_from(now.duration_since(started)).unwrap_or_default();
        Some((self.job_duration.saturating_sub(age), Step::Report(Phase::Succeeded)))
    }

    /// Sets the kubelet's part of the status. Without an `address` the pod keeps its own.
    pub(crate) fn set_status(
        &self,
        pod: &mut Object,
        phase: Phase,
        address: Option<Ipv4Addr>,
        now: Timestamp,
    ) {
        pod.set("/status/phase", format!("{phase:?}"));
        pod.set("/status/observedGeneration", pod.generation());
        set_conditions(pod, phase, now);
        if phase == Phase::Pending {
            let key = Node::SIMULATED_LABEL;
            pod.set("/status/reason", REFUSED);
            pod.set("/status/message", format!("the pod has no toleration with the key {key}"));
            return;
        }
        pod.remove("/status/reason");
        pod.remove("/status/message");
        if let Some(address) = address {
            for (field, ip) in [("/status/hostIP", self.address), ("/status/podIP", address)] {
                pod.set(field, ip.to_string());
                pod.set(&format!("{field}s"), json!([{"ip": ip}]));
            }
        }
        set_containers(pod, phase, &time::seconds(now));
    }
}

pub(crate) fn has_ended(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed"))
}

fn holds(pod: &Object, condition: &str) -> bool {
    pod.condition(condition).is_some_and(|found| found["status"] == "True")
}

fn passes_gates(pod: &Object) -> bool {
    pod.items("/spec/readinessGates").iter().all(|gate| holds(pod, text(gate, "conditionType")))
}

fn set_conditions(pod: &mut Object, phase: Phase, now: Timestamp) {
    let why_not = match phase {
        Phase::Pending => REFUSED,
        Phase::Running => "ReadinessGatesNotReady",
        Phase::Succeeded => "PodCompleted",
        Phase::Failed => "PodFailed",
    };
    let runs = phase == Phase::Running;
    for (kind, holds) in [
        ("PodScheduled", true),
        ("PodReadyToStartContainers", runs),
        ("Initialized", phase != Phase::Pending),
        ("ContainersReady", runs),
        ("Ready", runs && passes_gates(pod)),
    ] {
        let (status, reason) = if holds { ("True", "") } else { ("False", why_not) };
        set_pod_condition(pod, Condition { kind, status, reason, message: "" }, now);
    }
}

fn set_containers(pod: &mut Object, phase: Phase, now: &str) {
    let start = pod.text("/status/startTime").unwrap_or(now).to_owned();
    let ended = |code: i32, reason: &str, at: &str| {
        let end = json!({"exitCode": code, "reason": reason, "startedAt": start, "finishedAt": at});
        json!({"terminated": end})
    };
    for list in ["initContainer", "container"] {
        let status = |container: &Value| {
            let is_init = list == "initContainer" && container["restartPolicy"] != "Always";
            let runs = phase == Phase::Running && !is_init;
            let state = match phase {
                _ if is_init => ended(0, "Completed", &start),
                Phase::Running => json!({"running": {"startedAt": start}}),
                Phase::Succeeded => ended(0, "Completed", now),
                Phase::Pending | Phase::Failed => ended(TERMINATED, "Error", now),
            };
            json!({
                "name": container["name"], "image": container["image"], "imageID": "",
                "ready": runs || is_init, "started": runs, "restartCount": 0, "state": state,
            })
        };
        let statuses = Vec::from_iter(pod.items(&format!("/spec/{list}s")).iter().map(status));
        if !statuses.is_empty() {
            pod.set(&format!("/status/{list}Statuses"), statuses);
        }
    }
    pod.set("/status/startTime", start);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;
    const HOST: Host = Host {
        address: Ipv4Addr::new(240, 0, 1, 1),
        is_tainted: true,
        job_duration: Duration::from_secs(5),
    };

    fn pod(restart_policy: &str) -> Object {
        let tolerations = json!([{"key": Node::SIMULATED_LABEL}]);
        let spec = json!({"restartPolicy": restart_policy, "tolerations": tolerations});
        Object::from_value(json!({"metadata": {"generation": 1}, "spec": spec})).expect("an object")
    }

    /// Takes the steps that the pod needs, and lists them with their delays.
    fn steps(pod: &mut Object) -> Vec<String> {
        let next = || {
            let (pause, step) = HOST.next_step(pod, NOW)?;
            match step {
                Step::Report(phase) => HOST.set_status(pod, phase, Some(HOST.address), NOW),
                Step::Delete => pod.set("/metadata/deletionGracePeriodSeconds", 0),
            }
            Some(format!("{} {step:?}", pause.as_secs()))
        };
        std::iter::from_fn(next).take(5).collect()
    }

    #[test]
    fn a_job_completes_unless_it_is_deleted() {
        assert_eq!(steps(&mut pod("OnFailure")), ["0 Report(Running)", "5 Report(Succeeded)"]);
        let mut deleted = pod("Never");
        deleted.set("/metadata/deletionTimestamp", time::seconds(NOW));
        deleted.set("/metadata/deletionGracePeriodSeconds", 30);
        deleted.add_finalizer("batch.kubernetes.io/job-tracking");
        assert_eq!(steps(&mut deleted), ["0 Report(Failed)", "0 Delete"]);
    }

    #[test]
    fn a_pod_that_a_crashed_master_has_only_marked_is_deleted() {
        let mut marked = pod("Never");
        marked.set("/status/phase", "Succeeded");
        api::lifecycle::mark_as_deleting(&mut marked, 0, NOW);
        assert_eq!(HOST.next_step(&marked, NOW), Some((Duration::ZERO, Step::Delete)));
    }

    #[test]
    fn readiness_waits_for_gates_and_comes_back_after_the_node_was_declared_dead() {
        let mut pod = pod("Always");
        pod.set("/spec/readinessGates", json!([{"conditionType": "gate"}]));
        for (kind, status, is_ready) in
            [("gate", "False", false), ("gate", "True", true), ("Ready", "False", true)]
        {
            pod.set_condition(json!({"type": kind, "status": status}));
            assert_eq!(steps(&mut pod), ["0 Report(Running)"]);
            assert_eq!(holds(&pod, "Ready"), is_ready);
        }
    }

    #[test]
    fn a_pod_that_tolerates_everything_does_not_seem_to_run() {
        let mut pod = pod("Never");
        pod.set("/spec/tolerations", json!([{"operator": "Exists"}]));
        assert_eq!(steps(&mut pod), ["0 Report(Pending)"]);
        assert!(!holds(&pod, "Ready") && pod.get("/status/podIP").is_none());
    }
}
