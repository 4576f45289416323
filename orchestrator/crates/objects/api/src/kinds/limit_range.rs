//! `LimitRanges`: the minimum and maximum resources of a pod, container or PVC in a namespace.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{pod, resource_quota};
use crate::defaults::{Fields, each, ensure, inner};
use crate::object::Object;
use crate::quantity::Quantity;
use crate::table::{CREATED, Layout};
use crate::validate::error::{Causes, Path, entries, items, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

const AMOUNTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

pub(super) struct LimitRanges;

impl KindStrategy for LimitRanges {
    fn resource(&self) -> Resource {
        Resource::new("", "LimitRange", "limitranges").short("limits")
    }
}

impl Scheme for LimitRanges {
    /// The default limit defaults to the maximum, and the default request to the default limit.
    fn set_defaults(&self, range: &mut Object) {
        let Some(spec) = inner(range.content_mut(), "spec") else { return };
        for limit in each(spec, "limits") {
            AMOUNTS.iter().for_each(|amounts| pod::round(limit, amounts));
            if limit.get("type").is_some_and(|kind| kind == "Container") {
                for (field, from) in
                    [("default", "max"), ("defaultRequest", "default"), ("defaultRequest", "min")]
                {
                    complete(limit, field, from);
                }
            }
        }
    }
}

impl UpdateStrategy for LimitRanges {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for LimitRanges {
    fn validate(&self, range: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(range, causes);
    }
}

impl TableConvertor for LimitRanges {
    fn layout(&self) -> Layout {
        CREATED
    }
}

impl_defaults!(LimitRanges: CreateStrategy, DeleteStrategy, Allocation);

fn complete(limit: &mut Fields, field: &str, from: &str) {
    let Some(Value::Object(from)) = limit.get(from).cloned() else { return };
    let amounts = ensure(limit, field);
    for (name, amount) in from {
        amounts.entry(name).or_insert(amount);
    }
}

fn check(range: &Object, causes: &mut Causes) {
    let Some(spec) = range.get("/spec") else { return };
    let mut seen = BTreeSet::new();
    for (path, limit) in items(spec, "limits", &Path::root("spec")) {
        let kind = text(limit, "type");
        let field = path.child("type");
        let wrong = names::qualified_name(kind);
        if wrong.is_empty()
            && !kind.contains('/')
            && !matches!(kind, "Pod" | "Container" | "PersistentVolumeClaim")
        {
            causes.invalid(&field, kind, "must be a standard limit type or fully qualified");
        }
        causes.invalid_all(&field, kind, wrong);
        if !seen.insert(kind) {
            causes.duplicate(&field, kind);
        }
        check_limit(limit, kind, &path, causes);
    }
}

fn check_limit(limit: &Value, kind: &str, path: &Path, causes: &mut Causes) {
    let mut resources = BTreeSet::new();
    for field in AMOUNTS {
        if kind == "Pod" && field.starts_with("default") {
            if entries(limit, field).next().is_some() {
                causes.forbidden(&path.child(field), "may not be specified when `type` is 'Pod'");
            }
            continue;
        }
        for (name, _) in entries(limit, field) {
            resources.insert(name.as_str());
            let path = path.child(field).key(name);
            if matches!(kind, "Pod" | "Container") {
                pod::resource_name(name, &path, causes);
            } else {
                causes.invalid_all(&path, name, resource_quota::resource_name(name));
            }
        }
    }
    let bounds = ["/min/storage", "/max/storage"];
    if kind == "PersistentVolumeClaim" && bounds.iter().all(|bound| limit.pointer(bound).is_none())
    {
        let why = "either minimum or maximum storage value is required, but neither was provided";
        causes.required(&path.child("limits"), why);
    }
    resources.into_iter().for_each(|resource| compare(limit, resource, path, causes));
}

/// The amounts of one resource must fit each other.
fn compare(limit: &Value, resource: &str, path: &Path, causes: &mut Causes) {
    let given = |field: &str| limit.get(field)?.get(resource);
    let amount = |field: &str| given(field).and_then(Quantity::from_json);
    let formatted = |field: &str| match given(field) {
        Some(Value::String(text)) => text.clone(),
        other => other.map(Value::to_string).unwrap_or_default(),
    };
    // The smaller, the larger, the field that is blamed, the value that is shown, and their names.
    let order = [
        ("min", "max", "min", "min", "min value", "max value"),
        (
            "min",
            "defaultRequest",
            "defaultRequest",
            "defaultRequest",
            "min value",
            "default request value",
        ),
        (
            "defaultRequest",
            "max",
            "defaultRequest",
            "defaultRequest",
            "default request value",
            "max value",
        ),
        (
            "defaultRequest",
            "default",
            "defaultRequest",
            "defaultRequest",
            "default request value",
            "default limit value",
        ),
        ("min", "default", "default", "min", "min value", "default value"),
        ("default", "max", "default", "max", "default value", "max value"),
    ];
    for (small, large, field, shown, first, second) in order {
        if let (Some(smaller), Some(larger)) = (amount(small), amount(large))
            && smaller > larger
        {
            let why = format!(
                "{first} {} is greater than {second} {}",
                formatted(small),
                formatted(large)
            );
            causes.invalid(&path.child(field).key(resource), formatted(shown), &why);
        }
    }
    let field = path.child("maxLimitRequestRatio").key(resource);
    ratio(amount, &formatted("maxLimitRequestRatio"), &field, causes);
    if !pod::overcommits(resource)
        && let (Some(default), Some(request)) = (amount("default"), amount("defaultRequest"))
        && default != request
    {
        let why = format!(
            "default value {} must equal to defaultRequest value {} in {resource}",
            formatted("default"),
            formatted("defaultRequest")
        );
        causes.invalid(
            &path.child("defaultRequest").key(resource),
            formatted("defaultRequest"),
            &why,
        );
    }
}

/// Validates `maxLimitRequestRatio`.
fn ratio(amount: impl Fn(&str) -> Option<Quantity>, given: &str, path: &Path, causes: &mut Causes) {
    let Some(ratio) = amount("maxLimitRequestRatio") else { return };
    if ratio < Quantity::from_units(1) {
        causes.invalid(path, given, &format!("ratio {given} is less than 1"));
    }
    if let (Some(min), Some(max)) = (amount("min"), amount("max")) {
        #[expect(clippy::cast_precision_loss, reason = "amounts are compared as upstream does")]
        let [ratio, min, max] = [ratio, min, max].map(|amount| amount.milli() as f64);
        if ratio / 1000.0 > max / min {
            let why = format!("ratio {given} is greater than max/min = {:.6}", max / min);
            causes.invalid(path, given, &why);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::testing::messages;

    #[test]
    fn defaults_follow_from_bounds() {
        let limit = json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}});
        let mut range =
            Object::from_value(json!({"spec": {"limits": [limit]}})).expect("an object");
        LimitRanges.set_defaults(&mut range);
        assert_eq!(range.get("/spec/limits/0/default"), Some(&json!({"cpu": "2"})));
        let requests = json!({"cpu": "2", "memory": "1Mi"});
        assert_eq!(range.get("/spec/limits/0/defaultRequest"), Some(&requests));
    }

    #[test]
    fn bounds_fit_each_other() {
        let errors = |limit: Value| {
            let all = messages(check, json!({"spec": {"limits": [limit]}}));
            all.iter().map(|error| error.replace("spec.limits[0].", "")).collect::<Vec<_>>()
        };
        let fine = json!({"type": "Pod", "min": {"cpu": "1"}, "max": {"cpu": "2"}});
        assert!(errors(fine).is_empty());
        assert_eq!(
            errors(json!({"type": "Container", "min": {"cpu": "2"}, "max": {"cpu": "1"}})),
            ["min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1"]
        );
        assert_eq!(
            errors(
                json!({"type": "Pod", "default": {"cpu": "1"}, "maxLimitRequestRatio": {"cpu": "0"}})
            ),
            [
                "default: Forbidden: may not be specified when `type` is 'Pod'",
                "maxLimitRequestRatio[cpu]: Invalid value: \"0\": ratio 0 is less than 1",
            ]
        );
        assert_eq!(
            errors(json!({"type": "PersistentVolumeClaim"})),
            ["limits: Required value: either minimum or maximum storage value is required, but \
              neither was provided"]
        );
        assert_eq!(
            errors(json!({"type": "Pod", "min": {"cpu": "1"}, "max": {"cpu": "2"},
                "maxLimitRequestRatio": {"cpu": "3"}})),
            ["maxLimitRequestRatio[cpu]: Invalid value: \"3\": ratio 3 is greater than max/min = \
              2.000000"]
        );
    }
}
