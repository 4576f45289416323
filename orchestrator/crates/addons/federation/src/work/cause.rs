//! Why a copy does not become ready, from its conditions, its pods and their events. Pure.

use std::collections::VecDeque;

use jiff::{SignedDuration, Timestamp};

use super::model::Phase;
use super::resource::{ObjectId, hash};
use api::{LabelSelector, Object};
use pod_health::summary::{Summary, reason, summarize};
use pod_health::{Facts, last_seen};

/// The conditions by which a controller says that it cannot go on, each with that status.
const OBSTACLES: [(&str, &str); 4] =
    [("ReplicaFailure", "True"), ("Failed", "True"), ("Stalled", "True"), ("Progressing", "False")];
const SEEN_MAX: usize = 8;
/// Twice the longest back-off of a container.
const CYCLE_MAX: SignedDuration = SignedDuration::from_mins(10);

/// Whether a copy in this phase may have a cause.
pub(super) fn is_wanted(id: &ObjectId, phase: Phase) -> bool {
    phase == Phase::Failed
        || (id.has_pods() && matches!(phase, Phase::Pending | Phase::Progressing))
}

/// The parameter of a list that selects a copy's pods.
pub(super) fn pod_selector(id: &ObjectId, copy: &Object) -> Option<(&'static str, String)> {
    let selector = match id.resource.as_str() {
        "pods" => return Some(("fieldSelector", format!("metadata.name={}", id.name))),
        "replicationcontrollers" => LabelSelector::from_map(copy.get("/spec/selector")?),
        _ if id.has_pods() => LabelSelector::from_json(copy.get("/spec/selector")?)?,
        _ => return None,
    };
    Some(("labelSelector", selector.to_text()))
}

/// What is kept of the pods of one copy.
#[derive(Default)]
pub(super) struct Pods {
    /// The unready pod that most likely shows the cause, and whether it seems fine by its status.
    suspect: Option<(bool, Object)>,
    last_created: Option<Timestamp>,
}

impl Pods {
    /// `has_ended` says that the copy is a Job or Pod that has failed.
    pub(super) fn add(&mut self, mut pod: Object, has_ended: bool, now: Timestamp) {
        self.last_created = self.last_created.max(pod.creation_timestamp());
        let is_ready = pod.condition("Ready").is_some_and(|ready| ready["status"] == "True");
        match pod.text("/status/phase") {
            // With a controller, a failed pod would count as one that is being replaced.
            Some("Failed") if has_ended => drop(pod.remove("/metadata/ownerReferences")),
            Some("Failed" | "Succeeded") => return,
            _ if is_ready && !pod.is_deleting() => return,
            _ => {}
        }
        let seems_fine = matches!(summarize(&pod, &Facts::default(), now), Summary::Fine(_));
        let rank = |is_fine, pod: &Object| (is_fine, pod.is_deleting(), pod.creation_timestamp());
        if self
            .suspect
            .as_ref()
            .is_none_or(|(is_fine, it)| rank(seems_fine, &pod) < rank(*is_fine, it))
        {
            self.suspect = Some((seems_fine, pod));
        }
    }

    pub(super) fn suspect(&self) -> Option<&Object> {
        self.suspect.as_ref().map(|(_, pod)| pod)
    }

    /// What is wrong with the suspect, given its events.
    pub(super) fn fault(&self, events: &[Object], now: Timestamp) -> Option<String> {
        let pod = self.suspect()?;
        let mut facts = Facts::default();
        events.iter().for_each(|event| facts.warnings.add(event.as_value()));
        match advice::for_hub(|| summarize(pod, &facts, now)) {
            Summary::Fine(_) => None,
            Summary::Suspect(_, why) | Summary::Failing(why) | Summary::Lost(why) => {
                Some(format!("pod {}: {why}", pod.name()))
            }
        }
    }

    /// Why no further pod is created, given the events of the copy. Only some kinds have a
    /// condition for that.
    pub(super) fn refusal(&self, events: &[Object]) -> Option<String> {
        let refusals = events.iter().filter(|event| event.text("/reason") == Some("FailedCreate"));
        let newest = refusals.map(Object::as_value).max_by_key(|event| last_seen(event))?;
        (last_seen(newest) > self.last_created).then(|| without_pod_name(&reason(newest)))
    }
}

/// What the copy's own conditions say.
pub(super) fn of_conditions(copy: &Object) -> Option<String> {
    let holds = |(name, status): &(&str, &str)| {
        copy.condition(name).filter(|condition| condition["status"] == *status)
    };
    OBSTACLES.iter().find_map(holds).map(|condition| without_pod_name(&reason(condition)))
}

/// A pod that is refused has another name in each attempt.
fn without_pod_name(text: &str) -> String {
    let parts = text.split_once("pods \"").and_then(|(a, rest)| Some((a, rest.split_once('"')?.1)));
    parts.map_or_else(|| text.to_owned(), |(before, after)| format!("{before}the pod{after}"))
}

/// The cause that is reported for one order.
///
/// A container that keeps failing goes round in a few states, such as a failed pull and the pause
/// before the next. The report changes with each new state, and not when one comes round again.
#[derive(Default)]
pub(super) struct History {
    reported: String,
    /// When `reported` was last found.
    confirmed: Timestamp,
    seen: VecDeque<u64>,
}

impl History {
    /// Empty if there is no cause.
    pub(super) fn reported(&self) -> &str {
        &self.reported
    }

    pub(super) fn observe(&mut self, cause: String, now: Timestamp) {
        let digest = hash(&[&cause]);
        let is_new = !self.seen.contains(&digest);
        if is_new {
            self.seen.push_front(digest);
            self.seen.truncate(SEEN_MAX);
        }
        let is_over = cause.is_empty()
            || self.reported.is_empty()
            || now.duration_since(self.confirmed) > CYCLE_MAX;
        if is_new || is_over || cause == self.reported {
            (self.reported, self.confirmed) = (cause, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(name: &str, created: i64, status: &Value) -> Object {
        let owners =
            json!([{"apiVersion": "v1", "kind": "A", "name": "a", "uid": "1", "controller": true}]);
        let metadata = json!({"name": name, "creationTimestamp": api::time::seconds(at(created)), "ownerReferences": owners});
        let pod = json!({"metadata": metadata, "spec": {"nodeName": "a"}, "status": status});
        Object::from_value(pod).unwrap()
    }

    fn pods(all: &[&Object], has_ended: bool) -> Pods {
        let mut pods = Pods::default();
        all.iter().for_each(|pod| pods.add((*pod).clone(), has_ended, at(10)));
        pods
    }

    fn warning(reason: &str, message: &str, second: i64) -> Object {
        let time = api::time::seconds(at(second));
        let event =
            json!({"type": "Warning", "reason": reason, "message": message, "lastTimestamp": time});
        Object::from_value(event).unwrap()
    }

    #[test]
    fn the_cause_is_that_of_a_failing_pod_and_a_start_is_none() {
        let state = |phase: &str, state: Value| {
            json!({
                "phase": phase, "containerStatuses": [{"name": "c", "state": state}],
            })
        };
        let ready = pod("old", 0, &json!({"conditions": [{"type": "Ready", "status": "True"}]}));
        let starting = pod("starting", 1, &json!({}));
        let absent = json!({"waiting": {"reason": "ErrImageNeverPull", "message": "no image"}});
        let stuck = pod("stuck", 2, &state("Pending", absent));
        let exit = json!({"terminated": {"exitCode": 3, "reason": "Error"}});
        let failed = pod("failed", 0, &state("Failed", exit));
        let fault = |all: &[&Object], has_ended, events: &[Object]| {
            pods(all, has_ended).fault(events, at(10)).unwrap_or_default()
        };
        assert_eq!(fault(&[&ready, &starting, &failed], false, &[]), "");
        assert_eq!(
            fault(&[&ready, &starting, &stuck], false, &[]),
            "pod stuck: container c: ErrImageNeverPull: no image"
        );
        let unmounted = [warning("FailedMount", "no secret", 5)];
        assert_eq!(
            fault(&[&ready, &starting], false, &unmounted),
            "pod starting: FailedMount: no secret"
        );
        assert_eq!(
            fault(&[&failed], true, &[]),
            "pod failed: Failed, container c: exited with 3 (Error)"
        );
    }

    #[test]
    fn a_refusal_counts_until_another_pod_is_created() {
        let events = [warning("FailedCreate", "pods \"a-x7k2p\" is forbidden: quota", 5)];
        let refusal = |created| pods(&[&pod("a", created, &json!({}))], false).refusal(&events);
        assert_eq!(refusal(4).unwrap(), "FailedCreate: the pod is forbidden: quota");
        assert_eq!(refusal(5), None);
    }

    #[test]
    fn a_cycle_of_states_is_reported_once() {
        let mut history = History::default();
        for (second, found, reported) in [
            (0, "pull fails", "pull fails"),
            (1, "back-off", "back-off"),
            (2, "pull fails", "back-off"),
            (500, "back-off", "back-off"),
            (1000, "pull fails", "back-off"),
            (1200, "pull fails", "pull fails"),
            (1201, "", ""),
            (1202, "back-off", "back-off"),
        ] {
            history.observe(found.to_owned(), at(second));
            assert_eq!(history.reported(), reported, "at {second}");
        }
    }
}
