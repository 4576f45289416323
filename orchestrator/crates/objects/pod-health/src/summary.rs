//! A pod's diagnosis in one line, for `orchestrator status`. Pure.

use jiff::{SignedDuration, Timestamp};
use object_model::Object;
use serde_json::Value;

use crate::container::{Container, Exit, Fault};
use crate::facts::Warning;
use crate::messages::scheduler::{ReasonKind, reasons};
use crate::rules::{Cause, Diagnosis, Severity, Stage};
use crate::volume::{remedy_if_lost, remedy_if_stranded};
use crate::{Facts, phase, text};

/// A pod may take this long to start or to stop before the cluster counts as unwell.
const PATIENCE: SignedDuration = SignedDuration::from_mins(5);

#[derive(Debug, PartialEq, Eq)]
pub enum Summary {
    /// A word by which such pods are counted.
    Fine(&'static str),
    /// The same, and why it deserves a look all the same.
    Suspect(&'static str, String),
    Failing(String),
    /// It has failed, and nothing will replace it.
    Lost(String),
}

pub fn summarize(pod: &Object, facts: &Facts, now: Timestamp) -> Summary {
    let diagnosis = Diagnosis::of(pod, facts, now);
    let is_overdue = diagnosis.waited > PATIENCE;
    let why = || line(pod, facts, diagnosis.main_cause());
    let word = match diagnosis.stage {
        Stage::Deleting if is_overdue => {
            let finalizers = pod.finalizers().map(|name| format!(", waiting for finalizer {name}"));
            let finalizers = String::from_iter(finalizers);
            let remedy = remedy_if_stranded(pod, None).filter(|_| finalizers.is_empty());
            let remedy = remedy.map(|remedy| format!(". {remedy}")).unwrap_or_default();
            return Summary::Failing(format!("stuck in Terminating{finalizers}{remedy}"));
        }
        // Its controller has made another, or has given up and says so itself.
        Stage::Failed if pod.controller().is_some() => return Summary::Fine("failed"),
        Stage::Failed => return Summary::Lost(format!("Failed, {}", why())),
        Stage::Deleting => "stopping",
        Stage::Completed => "completed",
        Stage::Gated => "gated",
        Stage::Ready => "running",
        Stage::Unscheduled | Stage::Unready => "starting",
    };
    match diagnosis.severity() {
        Severity::Expected if !is_overdue => Summary::Fine(word),
        Severity::Suspect if !is_overdue => Summary::Suspect(word, why()),
        _ => Summary::Failing(why()),
    }
}

/// `Reason: message` of a condition, a status or a container's state.
pub fn reason(of: &Value) -> String {
    joined(text(&of["reason"]), text(&of["message"]))
}

fn joined(reason: &str, message: &str) -> String {
    Vec::from_iter([reason, message].into_iter().filter(|text| !text.is_empty())).join(": ")
}

fn line(pod: &Object, facts: &Facts, cause: Option<&Cause<'_>>) -> String {
    let quote = |warning: &Warning| joined(&warning.reason, &warning.message);
    let specific = cause.and_then(|cause| match cause {
        Cause::Unschedulable(condition) => {
            let is_confined =
                reasons(pod).iter().any(|it| it.kind == ReasonKind::VolumeNodeAffinity);
            let remedy = remedy_if_stranded(pod, None).filter(|_| is_confined);
            Some(reason(condition) + &remedy.map(|remedy| format!(" {remedy}")).unwrap_or_default())
        }
        Cause::Refused(_) | Cause::Stopped(_) => Some(reason(&pod.as_value()["status"])),
        Cause::Volume { reason, message } => Some(match remedy_if_lost(pod, message) {
            Some(remedy) => format!("{reason}: {message}. {remedy}"),
            None => joined(reason, message),
        }),
        Cause::Sandbox(warning) => Some(quote(warning)),
        Cause::NotStarted(warning)
        | Cause::Container(_, Fault::Unready { failure: warning, .. }) => warning.map(quote),
        Cause::Container(container, fault) => of_container(container, fault),
        Cause::ReadinessGates(open) => Some(format!("readiness gates are not true: {open}")),
        _ => None,
    });
    specific
        .or_else(|| facts.warnings.newest_first().next().map(quote))
        .unwrap_or_else(|| format!("{}, and still not ready", phase(pod)))
}

fn of_container(container: &Container<'_>, fault: &Fault<'_>) -> Option<String> {
    let exited = |exit: &Exit<'_>| {
        format!("exited with {} ({})", exit.code.unwrap_or(0), reason(exit.state))
    };
    let why = match fault {
        Fault::ImagePull(_) | Fault::ImageAbsent | Fault::CannotStart => {
            reason(container.waiting())
        }
        Fault::Exited(exit) => exited(exit),
        Fault::BackingOff(Exit { code: None | Some(0), .. }) => "CrashLoopBackOff".to_owned(),
        Fault::BackingOff(exit) => format!("CrashLoopBackOff, {}", exited(exit)),
        Fault::Restarted(exit) => format!("restarted after it {}", exited(exit)),
        Fault::InitUnfinished | Fault::Unready { .. } => return None,
    };
    Some(format!("container {}: {why}", container.name()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn judge(status: &Value, warning: Option<&str>, seconds: i64) -> String {
        let metadata = json!({"creationTimestamp": "1970-01-01T00:00:00Z"});
        let pod = json!({"metadata": metadata, "spec": {"nodeName": "a"}, "status": status});
        let mut facts = Facts::default();
        if let Some(reason) = warning {
            facts.warnings.add(&json!({"type": "Warning", "reason": reason}));
        }
        let now = Timestamp::from_second(seconds).expect("a time");
        match summarize(&Object::from_value(pod).expect("an object"), &facts, now) {
            Summary::Fine(word) => word.to_owned(),
            Summary::Suspect(word, why) => format!("{word}? {why}"),
            Summary::Failing(why) => format!("! {why}"),
            Summary::Lost(why) => why,
        }
    }

    #[test]
    fn a_pod_fails_with_its_reason_and_may_take_time_without_one() {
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
        assert_eq!(judge(&creating, Some("FailedScheduling"), 60), "starting");
        assert_eq!(judge(&creating, Some("FailedMount"), 1), "! FailedMount");
        assert_eq!(judge(&creating, Some("Novel"), 1), "! Novel");
        assert_eq!(judge(&creating, None, 600), "! Pending, and still not ready");
        let running = json!({"phase": "Running"});
        assert_eq!(judge(&running, Some("Unhealthy"), 60), "starting");
        assert_eq!(judge(&running, Some("Unhealthy"), 600), "! Unhealthy");
        let evicted = json!({"phase": "Failed", "reason": "Evicted"});
        assert_eq!(judge(&evicted, None, 0), "Failed, Evicted");
    }

    #[test]
    fn a_pod_that_waits_for_the_node_of_its_volume_names_the_commands() {
        let message = "0/2 nodes are available: 1 node(s) didn't match PersistentVolume's node \
                       affinity, 1 node(s) had untolerated taint(s).";
        let unscheduled = json!({"type": "PodScheduled", "status": "False", "message": message});
        let pod = json!({
            "metadata": {"namespace": "shop", "creationTimestamp": "1970-01-01T00:00:00Z"},
            "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"conditions": [unscheduled]},
        });
        let mut pod = Object::from_value(pod).expect("an object");
        let now = Timestamp::from_second(3600).expect("a time");
        let names_recovery = |pod: &Object| {
            let summary = summarize(pod, &Facts::default(), now);
            matches!(summary, Summary::Failing(why) if why.contains("node remove NODE"))
        };
        assert!(names_recovery(&pod));
        pod.set("/metadata/deletionTimestamp", "1970-01-01T00:00:00Z");
        assert!(names_recovery(&pod));
        pod.set("/spec/volumes", json!([]));
        assert!(!names_recovery(&pod));
    }

    #[test]
    fn a_recent_restart_only_warns_and_hides_no_failure() {
        let restarted = json!({
            "name": "c", "ready": true,
            "state": {"running": {"startedAt": "1970-01-01T00:00:00Z"}},
            "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}},
        });
        let conditions = json!([{"type": "Ready", "status": "True"}]);
        let ready = json!({"conditions": conditions, "containerStatuses": [restarted]});
        let warned = "running? container c: restarted after it exited with 137 (OOMKilled)";
        assert_eq!(judge(&ready, None, 600), warned);
        assert_eq!(judge(&ready, None, 601), "running");
        let stuck = json!({"name": "d", "state": {"waiting": {"reason": "ErrImagePull"}}});
        let both = json!({"containerStatuses": [restarted, stuck]});
        assert_eq!(judge(&both, None, 0), "! container d: ErrImagePull");
    }
}
