//! DaemonSets: a pod on every node that fits.

use serde_json::{Value, json};

use super::pod;
use super::workload::{
    check_status, containers, default_template, int, is_zero_or_unset, selector, spec,
    validate_int_or_percent, validate_non_negative, validate_restart_always,
    validate_selector_and_template,
};
use crate::defaults::{ensure, fill};
use crate::object::{Object, Part};
use crate::schema;
use crate::table::{Layout, age, column, joined, name, number, wide};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path, entries, text};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// Counts the templates a DaemonSet has had, as clients before ControllerRevisions expect.
const GENERATION: &str = "deprecated.daemonset.template.generation";
const TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";

pub(super) struct DaemonSets;

impl KindStrategy for DaemonSets {
    fn resource(&self) -> Resource {
        Resource::new("apps", "DaemonSet", "daemonsets")
            .short("ds")
            .category("all")
            .with_generation()
            .with_status()
    }
}

impl Scheme for DaemonSets {
    fn set_defaults(&self, set: &mut Object) {
        if set.annotation(GENERATION).is_none() {
            set.set_annotation(GENERATION, "0");
        }
        let Some(spec) = set.undefaulted(Part::Spec) else { return };
        let strategy = ensure(spec, "updateStrategy");
        fill(strategy, "type", "RollingUpdate");
        if strategy["type"] == "RollingUpdate" {
            let rolling = ensure(strategy, "rollingUpdate");
            fill(rolling, "maxUnavailable", 1);
            fill(rolling, "maxSurge", 0);
        }
        fill(spec, "revisionHistoryLimit", 10);
        default_template(spec);
    }
}

impl CreateStrategy for DaemonSets {
    fn prepare_for_create(&self, set: &mut Object) {
        let given = set.annotation(GENERATION).and_then(|text| text.parse::<i64>().ok());
        set.set_annotation(GENERATION, &given.unwrap_or(1).max(1).to_string());
    }

    fn initial_status(&self, _: &Object) -> Option<Value> {
        let fields = [
            "currentNumberScheduled",
            "numberMisscheduled",
            "desiredNumberScheduled",
            "numberReady",
        ];
        Some(fields.iter().map(|field| ((*field).to_owned(), json!(0))).collect())
    }
}

impl UpdateStrategy for DaemonSets {
    fn prepare_for_update(&self, before: &Object, after: &mut Object) {
        let count = before.annotation(GENERATION).and_then(|text| text.parse::<i64>().ok());
        let old = before.get("/spec/template");
        let new = after.get("/spec/template");
        let changed = !schema::semantic_eq(TEMPLATE, old, new);
        let count = count.unwrap_or(1) + i64::from(changed);
        after.set_annotation(GENERATION, &count.to_string());
    }
}

impl Validation for DaemonSets {
    fn validate(&self, set: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(set, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/spec/selector");
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_status(before, after, "readyReplicas", causes);
    }

    fn spec_warnings(&self, object: &Object) -> Vec<String> {
        pod::warnings(object, "/spec/template")
    }
}

impl TableConvertor for DaemonSets {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(DaemonSets: DeleteStrategy, Allocation);

fn check(set: &Object, causes: &mut Causes) {
    let spec = spec(set);
    let path = Path::root("spec");
    validate_selector_and_template(&spec, &path, "daemonset", causes);
    validate_restart_always(&spec, &path, "DaemonSet", causes);
    validate_non_negative(&spec, &path, &["minReadySeconds", "revisionHistoryLimit"], causes);
    let path = path.child("updateStrategy");
    let empty = json!({});
    let strategy = spec.get("updateStrategy").unwrap_or(&empty);
    match (text(strategy, "type"), strategy.get("rollingUpdate")) {
        ("OnDelete", _) => {}
        ("RollingUpdate", Some(rolling)) => {
            check_rolling(rolling, &path.child("rollingUpdate"), causes);
        }
        ("RollingUpdate", None) => causes.required(&path.child("rollingUpdate"), ""),
        _ => causes.supported(&path, Some(strategy), &["RollingUpdate", "OnDelete"]),
    }
}

/// Exactly one of `maxSurge` and `maxUnavailable` must be non-zero.
fn check_rolling(rolling: &Value, path: &Path, causes: &mut Causes) {
    let unavailable = rolling.get("maxUnavailable");
    let surge = rolling.get("maxSurge");
    validate_int_or_percent(unavailable, &path.child("maxUnavailable"), true, causes);
    validate_int_or_percent(surge, &path.child("maxSurge"), true, causes);
    match (is_zero_or_unset(unavailable), is_zero_or_unset(surge)) {
        (false, false) => {
            let given = surge.cloned().unwrap_or_default();
            let why = "may not be set when maxUnavailable is non-zero";
            causes.invalid(&path.child("maxSurge"), given, why);
        }
        (true, true) => {
            causes.required(&path.child("maxUnavailable"), "cannot be 0 when maxSurge is 0");
        }
        _ => {}
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        number("Desired"),
        number("Current"),
        number("Ready"),
        number("Up-to-date"),
        number("Available"),
        column("Node Selector"),
        column("Age"),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    cells: |set, now| {
        let status = |field: &str| int(set, &format!("/status/{field}")).into();
        let pod = set.get("/spec/template/spec").cloned().unwrap_or_default();
        let nodes: Vec<String> = entries(&pod, "nodeSelector")
            .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or("")))
            .collect();
        vec![
            name(set),
            status("desiredNumberScheduled"),
            status("currentNumberScheduled"),
            status("numberReady"),
            status("updatedNumberScheduled"),
            status("numberAvailable"),
            joined(&nodes, "<none>"),
            age(set, now),
            containers(set, "name"),
            containers(set, "image"),
            selector(set),
        ]
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::testing::messages;

    fn set(more: &Value) -> Object {
        let labels = json!({"app": "log"});
        let template = json!({
            "metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]},
        });
        let selector = json!({"matchLabels": labels});
        let mut value = json!({"spec": {"selector": selector, "template": template}});
        json_patch::merge(&mut value, more);
        let mut set = Object::from_value(value).expect("an object");
        DaemonSets.prepare_for_create(&mut set);
        DaemonSets.set_defaults(&mut set);
        set
    }

    #[test]
    fn a_pod_goes_before_or_after_the_next_but_not_both() {
        let errors = |unavailable: Value, surge: Value| {
            let rolling = json!({"maxUnavailable": unavailable, "maxSurge": surge});
            let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
            let set = set(&json!({"spec": {"updateStrategy": strategy}}));
            messages(check, set.as_value().clone())
        };
        assert_eq!(errors(json!(1), json!(0)), Vec::<String>::new());
        assert!(errors(json!(0), json!("10%")).is_empty());
        assert_eq!(errors(json!(1), json!(1)).len(), 1);
        assert_eq!(
            errors(json!(0), json!("0%")),
            ["spec.updateStrategy.rollingUpdate.maxUnavailable: Required value: cannot be 0 when \
              maxSurge is 0"]
        );
    }

    #[test]
    fn templates_are_counted() {
        let before = set(&json!({}));
        assert_eq!(before.annotation(GENERATION), Some("1"));
        let mut same = before.clone();
        same.remove("/metadata/annotations");
        DaemonSets.prepare_for_update(&before, &mut same);
        assert_eq!(same.annotation(GENERATION), Some("1"));
        let mut other = before.clone();
        other.set("/spec/template/spec/containers/0/image", "j");
        DaemonSets.prepare_for_update(&before, &mut other);
        assert_eq!(other.annotation(GENERATION), Some("2"));
    }
}
