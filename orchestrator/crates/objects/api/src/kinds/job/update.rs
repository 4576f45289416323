//! Validation of Job updates. The pod template may change only while the Job is suspended and has
//! no pods.

use serde_json::Value;

use super::is_true;
use crate::object::Object;
use crate::schema;
use crate::validate::error::{Causes, Path};

const TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";
const SPEC: &str = "io.k8s.api.batch.v1.JobSpec";

/// The scheduling directives and metadata, which a queueing controller changes before it starts a
/// Job.
const DIRECTIVES: [&str; 6] = [
    "/spec/affinity/nodeAffinity",
    "/spec/nodeSelector",
    "/spec/tolerations",
    "/spec/schedulingGates",
    "/metadata/annotations",
    "/metadata/labels",
];

/// Validates an update.
pub(super) fn check(before: &Object, after: &Object, causes: &mut Causes) {
    let path = Path::root("spec");
    check_completions(before, after, &path.child("completions"), causes);
    check_template(before, after, &path.child("template"), causes);
    let empty = serde_json::Map::new();
    let fields =
        |job: &Object| job.get("/spec").and_then(Value::as_object).unwrap_or(&empty).clone();
    let old = fields(before);
    let new = fields(after);
    for field in [
        "selector",
        "completionMode",
        "podFailurePolicy",
        "backoffLimitPerIndex",
        "managedBy",
        "successPolicy",
    ] {
        if !schema::semantic_eq_field(SPEC, field, &old, &new) {
            let value = new.get(field).cloned().unwrap_or_default();
            causes.invalid(&path.child(field), value, "field is immutable");
        }
    }
}

/// An Indexed Job's `completions` may change only together with `parallelism`.
fn check_completions(before: &Object, after: &Object, path: &Path, causes: &mut Causes) {
    let completions = |job: &Object| job.int("/spec/completions");
    if completions(before) == completions(after) {
        return;
    }
    let value = after.get("/spec/completions").cloned().unwrap_or_default();
    if after.text("/spec/completionMode") != Some("Indexed") {
        causes.invalid(path, value, "field is immutable");
    } else if completions(after).is_some() && completions(after) != after.int("/spec/parallelism") {
        causes.invalid(path, value, "can only be modified in tandem with spec.parallelism");
    }
}

fn check_template(before: &Object, after: &Object, path: &Path, causes: &mut Causes) {
    let template = |job: &Object| job.get("/spec/template").cloned().unwrap_or_default();
    let mut old = template(before);
    let new = template(after);
    let suspended = before.get("/spec/suspend") == Some(&Value::Bool(true));
    let idle = before.text("/status/startTime").is_none() || is_true(before, "Suspended");
    let is_mutable = suspended && idle && before.int("/status/active").unwrap_or(0) == 0;
    if is_mutable {
        DIRECTIVES.iter().for_each(|pointer| take_over(&mut old, &new, pointer));
        for list in ["containers", "initContainers"] {
            let names = |template: &Value| {
                let all = template.pointer(&format!("/spec/{list}")).and_then(Value::as_array);
                all.into_iter().flatten().map(|item| item["name"].clone()).collect::<Vec<_>>()
            };
            for nth in 0..if names(&old) == names(&new) { names(&new).len() } else { 0 } {
                take_over(&mut old, &new, &format!("/spec/{list}/{nth}/resources"));
            }
        }
    }
    if !schema::semantic_eq(TEMPLATE, Some(&old), Some(&new)) {
        let (path, value) =
            if is_mutable { (&path.child("spec"), &new["spec"]) } else { (path, &new) };
        causes.invalid(path, value.clone(), "field is immutable");
    }
}

/// Copies the value at a pointer from `new` to `old`. A parent left empty is removed.
fn take_over(old: &mut Value, new: &Value, pointer: &str) {
    let (owner, field) = pointer.rsplit_once('/').expect("a pointer begins with a slash");
    match new.pointer(pointer) {
        Some(value) => crate::object::set(old, pointer, value.clone()),
        None => {
            let Some(fields) = old.pointer_mut(owner).and_then(Value::as_object_mut) else {
                return;
            };
            fields.remove(field);
            if fields.is_empty() && new.pointer(owner).is_none() {
                take_over(old, new, owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn job(more: &Value) -> Object {
        let pod = json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"});
        let spec = json!({"template": {"spec": pod}, "completions": 3, "parallelism": 3});
        let mut value = json!({"spec": spec});
        json_patch::merge(&mut value, more);
        Object::from_value(value).expect("an object")
    }

    fn errors(before: Value, change: &Value) -> Vec<String> {
        let mut after = before.clone();
        json_patch::merge(&mut after, change);
        let mut causes = Causes::default();
        check(&job(&before), &job(&after), &mut causes);
        causes.into_vec().into_iter().map(|cause| cause.field).collect()
    }

    #[test]
    fn a_running_job_keeps_its_template() {
        let placed = json!({"spec": {"template": {"spec": {"nodeSelector": {"a": "b"}}}}});
        assert_eq!(errors(json!({}), &placed), ["spec.template"]);
        let suspended = json!({"spec": {"suspend": true}});
        assert!(errors(suspended.clone(), &placed).is_empty());
        let affinity = json!({"spec": {"template": {"spec": {"affinity": {"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": []}}}}}});
        assert!(errors(suspended.clone(), &affinity).is_empty());
        let cpu = json!([{"name": "c", "image": "i", "resources": {"limits": {"cpu": "1"}}}]);
        let resources = json!({"spec": {"template": {"spec": {"containers": cpu}}}});
        assert!(errors(suspended.clone(), &resources).is_empty());
        let image = json!({"spec": {"template": {"spec": {"containers": [{"name": "c"}]}}}});
        assert_eq!(errors(suspended, &image), ["spec.template.spec"]);
        let started = json!({"spec": {"suspend": true}, "status": {"startTime": "t", "active": 1}});
        assert_eq!(errors(started, &placed), ["spec.template"]);
    }

    #[test]
    fn only_an_indexed_job_is_elastic() {
        let more = json!({"spec": {"completions": 5, "parallelism": 5}});
        assert_eq!(errors(json!({}), &more), ["spec.completions"]);
        let indexed = json!({"spec": {"completionMode": "Indexed"}});
        assert!(errors(indexed.clone(), &more).is_empty());
        assert_eq!(errors(indexed, &json!({"spec": {"completions": 5}})), ["spec.completions"]);
    }
}
