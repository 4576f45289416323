//! Lists the explanations of a namespace's objects for the dashboard's overview. Pure.
//!
//! Whoever asks `why` has seen a failure, while the overview is also open when all is well. So it
//! leaves out what is switched off on purpose, only a moment old, or just being deleted.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use object_model::Object;

use super::{Explanation, Finding, Level, Step};
use crate::{is_ready, time};

/// Within this time, objects that are applied together arrive, and a program opens its port.
const PATIENCE: SignedDuration = SignedDuration::from_secs(3);
/// The time that a deletion may take. A namespace or a claim waits for its pods to stop.
const DELETION_PATIENCE: SignedDuration = SignedDuration::from_secs(60);

#[derive(Debug, Default)]
pub struct Survey {
    pub problems: Vec<Problem>,
    /// What the rules cannot judge.
    pub unchecked: BTreeSet<String>,
    /// What could not be read, or was not reached.
    pub gaps: BTreeSet<String>,
    /// The gaps are too large for an all-clear.
    pub is_incomplete: bool,
}

/// An object with causes of its own.
#[derive(Debug)]
pub struct Problem {
    pub object: Object,
    /// Faults, then doubts. Never empty.
    pub findings: Vec<Finding>,
    /// What `why` prints about the object.
    pub text: String,
    /// The object is a pod that is not ready or is being deleted. It may merely be on its way,
    /// which [`crate::card`] decides.
    pub is_pod_down: bool,
}

impl Survey {
    pub fn add(&mut self, object: Object, explanation: Explanation, now: Timestamp) {
        let is_recent = |moment: Timestamp| now.duration_since(moment) < PATIENCE;
        let deleting_for = object.deletion_timestamp().map(|since| now.duration_since(since));
        if object.creation_timestamp().is_some_and(is_recent)
            || deleting_for.is_some_and(|elapsed| elapsed < DELETION_PATIENCE)
            || explanation.is_of_idle_claim(&object)
        {
            return;
        }

        let Explanation { mut findings, text, unchecked, blockers, .. } = explanation;
        self.unchecked.extend(unchecked);

        let is_off = object.int("/spec/replicas") == Some(0) || object.flag("/spec/suspend");
        let level_min = if is_off { Level::Fault } else { Level::Doubt };
        findings.retain(|finding| finding.level >= level_min);
        if blockers.iter().chain([&object]).filter_map(ready_since).any(is_recent) {
            findings.retain(|finding| finding.step != Step::Socket);
        }
        if findings.is_empty() {
            return;
        }

        findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
        let is_pod_down = object.kind() == "Pod" && (!is_ready(&object) || object.is_deleting());
        self.problems.push(Problem { object, findings, text, is_pod_down });
    }
}

fn ready_since(pod: &Object) -> Option<Timestamp> {
    let ready = pod.condition("Ready").filter(|ready| ready["status"] == "True")?;
    time(&ready["lastTransitionTime"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Facts;
    use crate::why::observed_tests::{NOW, log, pod};
    use crate::why::related::tests::object;

    #[test]
    fn a_ready_pod_that_logs_errors_is_a_problem() {
        let logs = vec![log(&[(1, "wget: bad address 'cache:81'")])];
        let mut survey = Survey::default();
        for facts in [Facts::default(), Facts { logs, ..Facts::default() }] {
            survey.add(pod("web"), crate::why::explain(&pod("web"), &facts, NOW), NOW);
        }

        let [problem] = &survey.problems[..] else { panic!("{survey:?}") };
        assert!(problem.text.contains("bad address") && !problem.is_pod_down, "{problem:?}");
    }

    #[test]
    fn what_is_switched_off_or_new_is_no_problem() {
        let just_ready = "status: {conditions: [{type: Ready, status: 'True', \
            lastTransitionTime: '1970-01-01T00:00:00Z'}]}";
        for (kind, fields, level, count) in [
            ("Deployment", "spec: {replicas: 1}", Level::Note, 0),
            ("Deployment", "spec: {replicas: 1}", Level::Doubt, 1),
            ("Deployment", "spec: {replicas: 0}", Level::Doubt, 0),
            ("CronJob", "spec: {suspend: true}", Level::Doubt, 0),
            ("CronJob", "spec: {suspend: true}", Level::Fault, 1),
            ("PersistentVolumeClaim", "status: {phase: Pending}", Level::Doubt, 0),
            ("Service", "metadata: {creationTimestamp: '1970-01-01T00:00:00Z'}", Level::Fault, 0),
            ("Namespace", "metadata: {deletionTimestamp: '1969-12-31T23:59:30Z'}", Level::Fault, 0),
            ("Namespace", "metadata: {deletionTimestamp: '1969-12-31T23:58:00Z'}", Level::Fault, 1),
            ("Pod", just_ready, Level::Fault, 0),
        ] {
            let finding = Finding::new("Cause.", "Remedy.").rated(level).at(Step::Socket);
            let mut survey = Survey::default();
            survey.add(object(kind, "a", fields), Explanation::new("a", vec![finding], true), NOW);
            assert_eq!(survey.problems.len(), count, "{kind} {fields} {level:?}");
        }
    }
}
