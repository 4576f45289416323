//! Jobs: pods that run until enough of them have succeeded.
//!
//! A Job finds its pods by its own uid, which the server writes into the selector and the template
//! unless `manualSelector` is set.

mod policy;
mod spec;
mod status;
mod update;

use serde_json::Value;

pub(super) use self::spec::{apply_parts, check as check_spec, warnings as job_warnings};
use super::pod;
use super::workload::{containers, int, name_warning, selector, spec, validate_selector_matches};
use crate::lifecycle::DeleteOptions;
use crate::object::Object;
use crate::table::{Layout, age, column, name, wide};
use crate::time;
use crate::validate::error::{Causes, Path};
use crate::validate::{Limits, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// Labels by which a Job knows its pods, each with the pointer to its value in the Job.
const LABELS: [(&str, &str); 4] = [
    ("controller-uid", "/metadata/uid"),
    ("job-name", "/metadata/name"),
    ("batch.kubernetes.io/controller-uid", "/metadata/uid"),
    ("batch.kubernetes.io/job-name", "/metadata/name"),
];
const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";

pub(super) struct Jobs;

impl KindStrategy for Jobs {
    fn resource(&self) -> Resource {
        Resource::new("batch", "Job", "jobs").category("all").with_generation().with_status()
    }
}

impl Scheme for Jobs {
    fn set_defaults(&self, job: &mut Object) {
        let labels = job.get("/spec/template/metadata/labels").cloned();
        // Wait for the selector: the template labels generated with it are copied to the Job too.
        let selects = job.get("/spec/selector").is_some();
        if let Some(labels) = labels.filter(|_| selects && job.labels().next().is_none()) {
            job.set("/metadata/labels", labels);
        }
        if let Some(spec) = crate::defaults::inner(job.content_mut(), "spec") {
            spec::apply(spec);
            crate::defaults::fill(spec, "manualSelector", false);
        }
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[("status.successful", "/status/succeeded")]
    }
}

impl CreateStrategy for Jobs {
    fn prepare_for_create(&self, job: &mut Object) {
        if has_manual_selector(job) {
            return;
        }
        for (label, pointer) in LABELS {
            let label = format!("/spec/template/metadata/labels/{}", crate::object::escape(label));
            if job.get(&label).is_none() {
                let value = job.text(pointer).unwrap_or("").to_owned();
                job.set(&label, value);
            }
        }
        let label = format!("/spec/selector/matchLabels/{}", crate::object::escape(UID_LABEL));
        if job.get(&label).is_none() {
            let uid = job.uid().to_owned();
            job.set(&label, uid);
        }
    }

    fn warnings_on_create(&self, job: &Object) -> Vec<String> {
        name_warning(job).into_iter().collect()
    }
}

impl DeleteStrategy for Jobs {
    /// For compatibility with clients that predate garbage collection, as upstream.
    fn orphans_by_default(&self) -> bool {
        true
    }

    fn warning_on_delete(&self, options: &DeleteOptions) -> Option<&'static str> {
        options.propagation.is_none().then_some(
            "child pods are preserved by default when jobs are deleted; set \
             propagationPolicy=Background to remove them or set propagationPolicy=Orphan to \
             suppress this warning",
        )
    }
}

impl Validation for Jobs {
    fn validate(&self, job: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let (spec, path) = (spec(job), Path::root("spec"));
        check_spec(&spec, &path, causes);
        let selector = spec.get("selector");
        match selector {
            None => causes.required(&path.child("selector"), ""),
            Some(selector) => meta::selector(selector, &path.child("selector"), causes),
        }
        validate_selector_matches(
            selector,
            spec.get("template").unwrap_or(&Value::Null),
            &path.child("template"),
            causes,
        );
        validate_indexed_name(job, causes);
    }

    fn validate_create(&self, job: &Object, causes: &mut Causes) {
        if !has_manual_selector(job) {
            check_labels(job, causes);
        }
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        update::check(before, after, causes);
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        status::check(before, after, causes);
    }

    fn spec_warnings(&self, object: &Object) -> Vec<String> {
        let many = job_warnings(&object["spec"], "spec");
        many.into_iter().chain(pod::warnings(object, "/spec/template")).collect()
    }
}

impl TableConvertor for Jobs {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Jobs: UpdateStrategy, Allocation);

fn has_manual_selector(job: &Object) -> bool {
    job.get("/spec/manualSelector") == Some(&Value::Bool(true))
}

/// The client's labels and selector must not contradict the generated ones.
fn check_labels(job: &Object, causes: &mut Causes) {
    let path = Path::root("spec.template.metadata.labels");
    let template = job.get("/spec/template/metadata/labels").cloned().unwrap_or_default();
    for (label, pointer) in LABELS {
        let expected = job.text(pointer).unwrap_or("");
        if template.get(label).and_then(Value::as_str) != Some(expected) {
            causes.invalid(&path.key(label), template.clone(), &format!("must be '{expected}'"));
        }
    }
    let own: serde_json::Map<String, Value> = LABELS
        .iter()
        .map(|(label, pointer)| ((*label).to_owned(), job.text(pointer).into()))
        .collect();
    let given = job.get("/spec/selector").cloned().unwrap_or_default();
    let selector = crate::LabelSelector::from_json(&given);
    if selector.is_some_and(|selector| !selector.matches_labels(Some(&Value::Object(own)))) {
        causes.invalid(&Path::root("spec.selector"), given, "`selector` not auto-generated");
    }
}

/// The Job's name plus an index is the hostname of a pod, and must be a DNS label.
fn validate_indexed_name(job: &Object, causes: &mut Causes) {
    let completions = job.int("/spec/completions").unwrap_or(0);
    if job.text("/spec/completionMode") != Some("Indexed") || completions <= 0 {
        return;
    }
    let longest = format!("{}-{}", job.name(), completions - 1);
    if !names::dns_label(&longest).is_empty() {
        let why = format!("will not able to create pod with invalid DNS label: {longest}");
        causes.invalid(&Path::root("metadata.name"), job.name(), &why);
    }
}

/// Whether a condition is true.
fn is_true(job: &Object, condition: &str) -> bool {
    job.condition(condition).is_some_and(|found| found["status"] == "True")
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Status"),
        column("Completions"),
        column("Duration"),
        column("Age"),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    cells: |job, now| {
        let at = |pointer: &str| job.text(pointer).and_then(time::parse);
        let duration = at("/status/startTime")
            .map(|start| time::age(start, at("/status/completionTime").unwrap_or(now)));
        vec![
            name(job),
            status_cell(job).into(),
            completions(job).into(),
            duration.unwrap_or_default().into(),
            age(job, now),
            containers(job, "name"),
            containers(job, "image"),
            selector(job),
        ]
    },
};

fn status_cell(job: &Object) -> &'static str {
    let ended = ["Complete", "Failed"].into_iter().find(|condition| is_true(job, condition));
    let underway = ["Suspended", "FailureTarget", "SuccessCriteriaMet"];
    match ended {
        Some(ended) => ended,
        None if job.is_deleting() => "Terminating",
        None => underway.into_iter().find(|condition| is_true(job, condition)).unwrap_or("Running"),
    }
}

fn completions(job: &Object) -> String {
    let succeeded = int(job, "/status/succeeded");
    match (job.int("/spec/completions"), int(job, "/spec/parallelism")) {
        (Some(completions), _) => format!("{succeeded}/{completions}"),
        (None, parallelism @ 2..) => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::lifecycle;
    use crate::table::shown;

    fn bare() -> Value {
        let pod = json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"});
        json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": "pi", "namespace": "a"},
            "spec": {"template": {"spec": pod}},
        })
    }

    /// The object as it would be stored, and what is wrong with it.
    fn created(value: Value) -> (Object, Vec<String>) {
        let mut job = Object::from_value(value).expect("an object");
        let now = jiff::Timestamp::UNIX_EPOCH;
        lifecycle::before_create(&kinds::JOB, &mut job, "u1", now).expect("valid");
        Jobs.set_defaults(&mut job);
        let mut causes = Causes::default();
        let limits = Limits {
            service_cidr: "10.96.0.0/16".parse().expect("a range"),
            node_ports: (30_000, 32_767),
        };
        Jobs.validate(&job, None, limits, &mut causes);
        Jobs.validate_create(&job, &mut causes);
        let causes = causes.into_vec().into_iter();
        (job, causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect())
    }

    #[test]
    fn a_bare_job_finds_its_pods_by_its_uid() {
        let (job, wrong) = created(bare());
        assert_eq!(wrong, Vec::<String>::new());
        let labels = json!({
            "controller-uid": "u1", "batch.kubernetes.io/controller-uid": "u1",
            "job-name": "pi", "batch.kubernetes.io/job-name": "pi",
        });
        assert_eq!(job.get("/spec/template/metadata/labels"), Some(&labels));
        assert_eq!(job.get("/metadata/labels"), Some(&labels), "the Job takes them over");
        let selector = json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u1"}});
        assert_eq!(job.get("/spec/selector"), Some(&selector));
        for (field, value) in [
            ("parallelism", json!(1)),
            ("completions", json!(1)),
            ("backoffLimit", json!(6)),
            ("completionMode", json!("NonIndexed")),
            ("suspend", json!(false)),
            ("podReplacementPolicy", json!("TerminatingOrFailed")),
            ("manualSelector", json!(false)),
        ] {
            assert_eq!(job.get(&format!("/spec/{field}")), Some(&value), "{field}");
        }
    }

    #[test]
    fn labels_of_another_job_are_refused() {
        let mut value = bare();
        value["spec"]["template"]["metadata"] = json!({"labels": {"job-name": "other"}});
        let (_, wrong) = created(value);
        assert_eq!(wrong.len(), 1, "{wrong:?}");
        assert!(wrong[0].starts_with("spec.template.metadata.labels[job-name]: Invalid value"));
        assert!(wrong[0].ends_with("must be 'pi'"));
    }

    #[test]
    fn an_indexed_job_leaves_room_for_the_index() {
        let mut value = bare();
        value["metadata"]["name"] = "a".repeat(62).into();
        assert!(created(value.clone()).1.is_empty());
        value["spec"]["completions"] = 2.into();
        value["spec"]["completionMode"] = "Indexed".into();
        assert!(created(value).1[0].contains("will not able to create pod"));
    }

    #[test]
    fn jobs_say_how_far_they_are() {
        let job = |spec: Value, status: Value| {
            let cells = shown(&kinds::JOB, json!({"spec": spec, "status": status}));
            cells.as_array().expect("a list")[1..4]
                .iter()
                .map(|cell| cell.as_str().unwrap_or("?").to_owned())
                .collect::<Vec<_>>()
        };
        let started = json!({"startTime": "2026-01-01T00:00:00Z", "succeeded": 1});
        assert_eq!(job(json!({"completions": 3}), started), ["Running", "1/3", "5m"]);
        let done = json!({
            "startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:00:09Z",
            "succeeded": 1, "conditions": [
                {"type": "SuccessCriteriaMet", "status": "True"},
                {"type": "Complete", "status": "True"},
            ],
        });
        assert_eq!(job(json!({"parallelism": 4}), done), ["Complete", "1/1 of 4", "9s"]);
        assert_eq!(job(json!({}), json!({})), ["Running", "0/1", ""]);
    }
}
