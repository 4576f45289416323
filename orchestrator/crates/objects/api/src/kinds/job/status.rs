//! Validation of a Job's status. External controllers may manage a Job (`managedBy`), and clients
//! rely on terminal conditions that stay and on counters that never fall.
//!
//! A rule applies only when its fields have changed, so that an older fault blocks no update.

use serde_json::Value;

use super::is_true;
use crate::indexes::Indexes;
use crate::object::Object;
use crate::time;
use crate::validate::error::{Causes, Path, items};

/// Validates a status update.
pub(super) fn check(before: &Object, after: &Object, causes: &mut Causes) {
    let change = Change { before, after };
    change.counters(causes);
    change.conditions(causes);
    change.times(causes);
    change.indexes(causes);
    change.finished_pods(causes);
}

struct Change<'a> {
    before: &'a Object,
    after: &'a Object,
}

fn status(field: &str) -> Path {
    Path::root("status").child(field)
}

fn is_finished(job: &Object) -> bool {
    is_true(job, "Complete") || is_true(job, "Failed")
}

impl Change<'_> {
    fn int(&self, field: &str) -> i64 {
        self.after.int(&format!("/status/{field}")).unwrap_or(0)
    }

    fn text(&self, field: &str) -> Option<&str> {
        self.after.text(&format!("/status/{field}"))
    }

    /// Whether a field of the status differs.
    fn changed(&self, field: &str) -> bool {
        let pointer = format!("/status/{field}");
        self.before.get(&pointer) != self.after.get(&pointer)
    }

    fn flipped(&self, condition: &str) -> bool {
        is_true(self.before, condition) != is_true(self.after, condition)
    }

    fn finished_changed(&self) -> bool {
        is_finished(self.before) != is_finished(self.after)
    }

    fn is_indexed(&self) -> bool {
        self.after.text("/spec/completionMode") == Some("Indexed")
    }

    fn counters(&self, causes: &mut Causes) {
        for field in ["active", "succeeded", "failed", "ready", "terminating"] {
            causes.not_negative(&status(field), Some(&self.int(field).into()));
        }
        // An indexed Job that shrinks has fewer indexes that can have succeeded.
        let shrinks = self.is_indexed()
            && self.after.int("/spec/completions") == self.after.int("/spec/parallelism");
        for (field, may_fall) in [("succeeded", shrinks), ("failed", false)] {
            let before = self.before.int(&format!("/status/{field}")).unwrap_or(0);
            if self.int(field) < before && !may_fall {
                let why = format!("cannot decrease the {field} counter");
                causes.invalid(&status(field), self.int(field), &why);
            }
        }
        if (self.changed("ready") || self.changed("active"))
            && self.int("ready") > self.int("active")
        {
            let why = "cannot set more ready pods than active";
            causes.invalid(&status("ready"), self.int("ready"), why);
        }
        let uncounted = self.after.get("/status/uncountedTerminatedPods");
        let mut seen = Vec::new();
        for list in ["succeeded", "failed"] {
            let path = status("uncountedTerminatedPods");
            for (path, uid) in uncounted.iter().flat_map(|pods| items(pods, list, &path)) {
                if uid == "" {
                    causes.invalid(&path, "", "must not be empty");
                } else if seen.contains(&uid) {
                    causes.duplicate(&path, uid.clone());
                }
                seen.push(uid);
            }
        }
    }

    fn conditions(&self, causes: &mut Causes) {
        let is = |condition: &str| is_true(self.after, condition);
        let was = |condition: &str| is_true(self.before, condition);
        let flipped = |one: &str, other: &str| self.flipped(one) || self.flipped(other);
        let complete = is("Complete");
        let failed = is("Failed");
        let met = is("SuccessCriteriaMet");
        let target = is("FailureTarget");
        let lost = ["Failed", "Complete", "FailureTarget"].into_iter();
        for condition in lost.filter(|condition| was(condition) && !is(condition)) {
            let why = format!("cannot disable the terminal {condition}=True condition");
            causes.invalid_without_value(&status("conditions"), &why);
        }
        let rules = [
            (
                flipped("Complete", "Failed") && complete && failed,
                "cannot set Complete=True and Failed=true conditions",
            ),
            (
                flipped("Complete", "FailureTarget") && complete && target,
                "cannot set Complete=True and FailureTarget=true conditions",
            ),
            (
                (self.flipped("Failed") || self.changed("failedIndexes")) && failed && !target,
                "cannot set Failed=True condition without the FailureTarget=true condition",
            ),
            (
                flipped("Complete", "SuccessCriteriaMet") && complete && !met,
                "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
            ),
            (met && failed, "cannot set SuccessCriteriaMet=True and Failed=true conditions"),
            (met && target, "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions"),
            (
                was("SuccessCriteriaMet") && !met,
                "cannot disable the SuccessCriteriaMet=True condition",
            ),
            (
                was("Complete") && !was("SuccessCriteriaMet") && met,
                "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions",
            ),
        ];
        for (_, why) in rules.iter().filter(|(broken, _)| *broken) {
            causes.invalid_without_value(&status("conditions"), why);
        }
    }

    fn times(&self, causes: &mut Causes) {
        let start = self.text("startTime");
        let end = self.text("completionTime");
        let complete = is_true(self.after, "Complete");
        if self.flipped("Complete") || self.changed("completionTime") {
            match end {
                Some(end) if !complete => {
                    let why = "cannot set completionTime when there is no Complete=True condition";
                    causes.invalid(&status("completionTime"), end, why);
                }
                None if complete => {
                    let why = "completionTime is required for Complete jobs";
                    causes.required(&status("completionTime"), why);
                }
                _ => {}
            }
        }
        let at = |text: Option<&str>| text.and_then(time::parse);
        if let (Some(from), Some(to)) = (at(start), at(end))
            && to < from
            && (self.changed("startTime") || self.changed("completionTime"))
        {
            let why = "must be equal to or after `startTime`";
            causes.invalid(&status("completionTime"), end, why);
        }
        if end.is_some()
            && self.changed("completionTime")
            && self.before.text("/status/completionTime").is_some()
        {
            causes.invalid(&status("completionTime"), end, "field is immutable");
        }
        let suspended = self.after.get("/spec/suspend") == Some(&Value::Bool(true));
        let resumes = is_true(self.before, "Suspended") && !is_true(self.after, "Suspended");
        let started = self.before.text("/status/startTime").is_some();
        if started && self.changed("startTime") && !suspended && !resumes {
            let why = "field is immutable for unsuspended job once set";
            causes.invalid(&status("startTime"), start, why);
        }
        let nothing_to_do = suspended && self.after.int("/spec/completions") == Some(0);
        if start.is_none()
            && is_finished(self.after)
            && (self.finished_changed() || self.changed("startTime"))
            && !nothing_to_do
        {
            causes.required(&status("startTime"), "startTime is required for finished job");
        }
    }

    fn indexes(&self, causes: &mut Causes) {
        let Some(completions) = self.after.int("/spec/completions") else { return };
        let mut read = Vec::new();
        for field in ["completedIndexes", "failedIndexes"] {
            let Some(text) = self.text(field) else { continue };
            match Indexes::parse(text, completions) {
                Ok(indexes) => read.push(indexes),
                Err(why) if self.changed(field) => {
                    causes.invalid(&status(field), text, &format!("error parsing {field}: {why}"));
                }
                Err(_) => {}
            }
        }
        let shared = |one: &Indexes, other: &Indexes| one.intersection(other).first();
        if let [completed, failed] = &read[..]
            && let Some(index) = shared(completed, failed)
            && (self.changed("completedIndexes") || self.changed("failedIndexes"))
        {
            let why = format!("failedIndexes and completedIndexes overlap at index: {index}");
            causes.invalid(&status("failedIndexes"), self.text("failedIndexes"), &why);
        }
        let completed = self.text("completedIndexes").filter(|text| !text.is_empty());
        if completed.is_some() && !self.is_indexed() && self.changed("completedIndexes") {
            let why = "cannot set non-empty completedIndexes when non-indexed completion mode";
            causes.invalid(&status("completedIndexes"), completed, why);
        }
        let failed = self.text("failedIndexes");
        let by_index = self.after.get("/spec/backoffLimitPerIndex").is_some();
        if failed.is_some() && !by_index && self.changed("failedIndexes") {
            let why = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
            causes.invalid(&status("failedIndexes"), failed, why);
        }
    }

    /// A finished Job has no active, terminating or uncounted pods.
    fn finished_pods(&self, causes: &mut Causes) {
        if !is_finished(self.after) {
            return;
        }
        for field in ["active", "terminating"] {
            let left = self.int(field);
            if left > 0 && (self.finished_changed() || self.changed(field)) {
                let why = format!("{field}>0 is invalid for finished job");
                causes.invalid(&status(field), left, &why);
            }
        }
        let field = "uncountedTerminatedPods";
        let left = ["succeeded", "failed"].into_iter();
        let mut left = left.map(|list| self.after.items(&format!("/status/{field}/{list}")));
        if left.any(|list| !list.is_empty()) && (self.finished_changed() || self.changed(field)) {
            let given = self.after.get(&format!("/status/{field}")).cloned().unwrap_or_default();
            causes.invalid(&status(field), given, "must be empty for finished job");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(before: Value, after: Value) -> Vec<String> {
        let job = |status: Value| {
            let spec = json!({"completions": 3, "parallelism": 1, "completionMode": "Indexed"});
            Object::from_value(json!({"spec": spec, "status": status})).expect("an object")
        };
        let mut causes = Causes::default();
        check(&job(before), &job(after), &mut causes);
        causes.into_vec().into_iter().map(|cause| cause.message).collect()
    }

    fn conditions(all: &[&str]) -> Value {
        all.iter().map(|kind| json!({"type": kind, "status": "True"})).collect()
    }

    #[test]
    fn an_end_is_announced_and_stays() {
        let start = "2026-01-01T00:00:00Z";
        let target = json!({"startTime": start, "conditions": conditions(&["FailureTarget"])});
        let failed =
            json!({"startTime": start, "conditions": conditions(&["FailureTarget", "Failed"])});
        assert!(errors(target.clone(), failed.clone()).is_empty());
        assert_eq!(
            errors(failed.clone(), target),
            ["Invalid value: cannot disable the terminal Failed=True condition"]
        );
        let sudden = json!({"startTime": start, "conditions": conditions(&["Failed"])});
        assert_eq!(errors(json!({"startTime": start}), sudden).len(), 1);
        let mut busy = failed;
        busy["active"] = 1.into();
        assert!(errors(json!({"startTime": start}), busy)[0].contains("active>0 is invalid"));
    }

    #[test]
    fn counters_never_fall_and_indexes_are_apart() {
        assert_eq!(errors(json!({"failed": 2}), json!({"failed": 1})).len(), 1);
        assert_eq!(errors(json!({}), json!({"ready": 1})).len(), 1);
        let overlap = json!({"completedIndexes": "0-1", "failedIndexes": "1"});
        assert!(errors(json!({}), overlap)[0].contains("overlap at index: 1"));
        assert!(errors(json!({}), json!({"completedIndexes": "0,2"})).is_empty());
    }
}
