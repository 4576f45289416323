//! Validation of autoscalers: the scale target, the metrics and the behavior.

use serde_json::Value;

use crate::kinds::pod;
use crate::object::Object;
use crate::quantity::Quantity;
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::names;

const WINDOW_MAX_S: i64 = 3600;
const PERIOD_MAX_S: i64 = 1800;

/// Types of metrics, and the field that each of them needs.
const SOURCES: [(&str, &str); 5] = [
    ("ContainerResource", "containerResource"),
    ("External", "external"),
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
];

/// How strictly the `apiVersion` of an object reference is validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    /// It must name a group.
    Grouped,
    /// It may also be the core group.
    Any,
    /// It is not validated, because the stored object already has it.
    Unchecked,
}

/// Validates an autoscaler; `before` is the stored one on update.
pub(super) fn check(autoscaler: &Object, before: Option<&Object>, causes: &mut Causes) {
    let Some(spec) = autoscaler.get("/spec") else {
        causes.required(&Path::root("spec").child("maxReplicas"), "");
        return;
    };
    let path = Path::root("spec");
    let number = |field: &str| spec.get(field).and_then(Value::as_i64);
    let min = number("minReplicas");
    let max = number("maxReplicas");
    let field = path.child("maxReplicas");
    causes.not_negative(&path.child("minReplicas"), spec.get("minReplicas"));
    match max.unwrap_or(0) {
        0 => causes.required(&field, ""),
        max if max < 0 => causes.invalid(&field, max, "must be greater than or equal to 1"),
        _ => {}
    }
    if min.is_some_and(|min| max.unwrap_or(0) < min) {
        let why = "must be greater than or equal to `minReplicas`";
        causes.invalid(&field, max.unwrap_or(0), why);
    }
    let target = |scaler: &Object| {
        let part = |field| scaler.get(&format!("/spec/scaleTargetRef/{field}")).cloned();
        (part("apiVersion"), part("kind"))
    };
    let version = match before {
        Some(before) if target(before) == target(autoscaler) => Version::Unchecked,
        _ if autoscaler.text("/spec/scaleTargetRef/kind") == Some("ReplicationController") => {
            Version::Any
        }
        _ => Version::Grouped,
    };
    let none = Value::Null;
    let reference = spec.get("scaleTargetRef").unwrap_or(&none);
    validate_reference(reference, version, &path.child("scaleTargetRef"), causes);
    metrics(spec, min, before, &path, causes);
    for direction in ["scaleUp", "scaleDown"] {
        if let Some(rules) = spec.get("behavior").and_then(|behavior| behavior.get(direction)) {
            scaling(rules, &path.child("behavior").child(direction), causes);
        }
    }
}

fn validate_reference(reference: &Value, version: Version, path: &Path, causes: &mut Causes) {
    for field in ["kind", "name"] {
        let given = text(reference, field);
        if given.is_empty() {
            causes.required(&path.child(field), "");
        }
        causes.invalid_all(&path.child(field), given, names::path_segment(given));
    }
    let given = text(reference, "apiVersion");
    if let Some(why) = api_version_error(given, version) {
        causes.invalid(&path.child("apiVersion"), given, &why);
    }
}

fn api_version_error(given: &str, version: Version) -> Option<String> {
    match given.split('/').collect::<Vec<_>>()[..] {
        _ if version == Version::Unchecked => None,
        [_] | ["", _] if version == Version::Grouped => {
            Some("apiVersion must specify API group".into())
        }
        [_] | [_, _] => None,
        _ => Some(format!("unexpected GroupVersion string: {given}")),
    }
}

fn metrics(
    spec: &Value,
    min: Option<i64>,
    before: Option<&Object>,
    path: &Path,
    causes: &mut Causes,
) {
    let is_wrong = |metric: &Value| {
        let object =
            metric.pointer("/object/describedObject").filter(|_| metric["type"] == "Object");
        object.is_some_and(|object| {
            api_version_error(text(object, "apiVersion"), Version::Any).is_some()
        })
    };
    let had_wrong = before.is_some_and(|old| old.items("/spec/metrics").iter().any(is_wrong));
    let version = if had_wrong { Version::Unchecked } else { Version::Any };
    let mut of_others = false;
    for (path, metric) in items(spec, "metrics", path) {
        of_others |= matches!(text(metric, "type"), "Object" | "External");
        check_metric(metric, version, &path, causes);
    }
    if min == Some(0) && !of_others {
        // Zero pods have no resource metrics to scale up on.
        let why = "must specify at least one Object or External metric to support scaling to zero \
                   replicas";
        causes.forbidden(&path.child("metrics"), why);
    }
}

fn check_metric(metric: &Value, version: Version, path: &Path, causes: &mut Causes) {
    let kind = text(metric, "type");
    let field = path.child("type");
    if kind.is_empty() {
        causes.required(&field, "must specify a metric source type");
    }
    let wanted = SOURCES.iter().find(|(one, _)| *one == kind).map(|(_, source)| *source);
    if wanted.is_none() {
        causes.supported(&field, Some(&kind.into()), &SOURCES.map(|(kind, _)| kind));
    }
    // Only the first source is looked into, in the order of the API's definition.
    let order = ["object", "external", "pods", "resource", "containerResource"];
    let present: Vec<&str> =
        order.into_iter().filter(|source| metric.get(source).is_some()).collect();
    if let Some(first) = present.first() {
        check_source(first, &metric[first], version, &path.child(first), causes);
    }
    if let Some(wanted) = wanted.filter(|wanted| !present.contains(wanted)) {
        let why = "must populate information for the given metric source";
        causes.required(&path.child(wanted), why);
    }
    if present.len() != 1 {
        for other in present.iter().filter(|source| Some(**source) != wanted) {
            causes.forbidden(&path.child(other), "must populate the given metric source only");
        }
    }
}

fn check_source(name: &str, source: &Value, version: Version, path: &Path, causes: &mut Causes) {
    let none = Value::Null;
    if name == "object" {
        let object = source.get("describedObject").unwrap_or(&none);
        validate_reference(object, version, &path.child("describedObject"), causes);
    }
    if name.ends_with("esource") {
        measured_resource(name, source, path, causes);
    } else {
        let path = path.child("metric").child("name");
        let metric = source.get("metric").map_or("", |metric| text(metric, "name"));
        if metric.is_empty() {
            causes.required(&path, "must specify a metric name");
        }
        causes.invalid_all(&path, metric, names::path_segment(metric));
    }
    let (target, path) = (source.get("target").unwrap_or(&none), path.child("target"));
    check_target(target, &path, causes);
    let has = |field: &str| target.get(field).is_some();
    let neither = |one, other| !has(one) && !has(other);
    match name {
        "object" if neither("value", "averageValue") => {
            let why = "must set either a target value or averageValue";
            causes.required(&path.child("averageValue"), why);
        }
        "pods" if !has("averageValue") => {
            let why = "must specify a positive target averageValue";
            causes.required(&path.child("averageValue"), why);
        }
        "external" if neither("value", "averageValue") => {
            let why = "must set either a target value for metric or a per-pod target";
            causes.required(&path.child("averageValue"), why);
        }
        "external" if has("value") && has("averageValue") => {
            let why = "may not set both a target value for metric and a per-pod target";
            causes.forbidden(&path.child("value"), why);
        }
        "object" | "pods" | "external" => {}
        _ if neither("averageUtilization", "averageValue") => {
            let why = "must set either a target raw value or a target utilization";
            causes.required(&path.child("averageUtilization"), why);
        }
        _ if has("averageUtilization") && has("averageValue") => {
            let why = "may not set both a target raw value and a target utilization";
            causes.forbidden(&path.child("averageValue"), why);
        }
        _ => {}
    }
}

/// Validates the resource, and the container, of a resource metric.
fn measured_resource(name: &str, source: &Value, path: &Path, causes: &mut Causes) {
    let resource = text(source, "name");
    let field = path.child("name");
    if resource.is_empty() {
        causes.required(&field, "must specify a resource name");
    }
    if name == "containerResource" {
        if !resource.is_empty() {
            pod::resource_name(resource, &field, causes);
        }
        let (container, field) = (text(source, "container"), path.child("container"));
        if container.is_empty() {
            causes.required(&field, "must specify a container");
        } else {
            causes.invalid_all(&field, container, names::dns_label(container));
        }
    }
}

fn check_target(target: &Value, path: &Path, causes: &mut Causes) {
    let kind = text(target, "type");
    let field = path.child("type");
    if kind.is_empty() {
        causes.required(&field, "must specify a metric target type");
    }
    if !matches!(kind, "Utilization" | "Value" | "AverageValue") {
        causes.invalid(&field, kind, "must be either Utilization, Value, or AverageValue");
    }
    for field in ["value", "averageValue"] {
        let Some(given) = target.get(field) else { continue };
        if Quantity::from_json(given).is_some_and(|amount| amount <= Quantity::ZERO) {
            causes.invalid(&path.child(field), given.clone(), "must be positive");
        }
    }
    if let Some(percent) = target.get("averageUtilization").and_then(Value::as_i64)
        && percent < 1
    {
        causes.invalid(&path.child("averageUtilization"), percent, "must be greater than 0");
    }
}

fn scaling(rules: &Value, path: &Path, causes: &mut Causes) {
    let field = path.child("stabilizationWindowSeconds");
    match rules.get("stabilizationWindowSeconds").and_then(Value::as_i64) {
        Some(seconds) if seconds < 0 => {
            causes.invalid(&field, seconds, "must be greater than or equal to zero");
        }
        Some(seconds) if seconds > WINDOW_MAX_S => {
            let why = format!("must be less than or equal to {WINDOW_MAX_S}");
            causes.invalid(&field, seconds, &why);
        }
        _ => {}
    }
    let select = rules.get("selectPolicy");
    causes.supported(&path.child("selectPolicy"), select, &["Disabled", "Max", "Min"]);
    if rules.get("policies").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        causes.required(&path.child("policies"), "must specify at least one Policy");
    }
    for (path, policy) in items(rules, "policies", path) {
        let kind = Value::from(text(policy, "type"));
        causes.supported(&path.child("type"), Some(&kind), &["Percent", "Pods"]);
        let number = |field: &str| policy.get(field).and_then(Value::as_i64).unwrap_or(0);
        for field in ["value", "periodSeconds"] {
            if number(field) <= 0 {
                causes.invalid(&path.child(field), number(field), "must be greater than zero");
            }
        }
        if number("periodSeconds") > PERIOD_MAX_S {
            let why = format!("must be less than or equal to {PERIOD_MAX_S}");
            causes.invalid(&path.child("periodSeconds"), number("periodSeconds"), &why);
        }
    }
    if let Some(tolerance) = rules.get("tolerance")
        && Quantity::from_json(tolerance).is_some_and(Quantity::is_negative)
    {
        let why = "must be greater than or equal to 0";
        causes.invalid(&path.child("tolerance"), tolerance.clone(), why);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::testing::messages;

    fn errors(change: Value) -> Vec<String> {
        let mut spec = json!({
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "minReplicas": 1, "maxReplicas": 3,
        });
        let fields = spec.as_object_mut().expect("an object");
        fields.extend(change.as_object().expect("an object").clone());
        messages(|scaler, causes| check(scaler, None, causes), json!({"spec": spec}))
    }

    #[test]
    fn bounds_and_target() {
        assert!(errors(json!({})).is_empty());
        let cases = [
            (
                json!({"maxReplicas": 0}),
                vec![
                    "spec.maxReplicas: Required value",
                    "spec.maxReplicas: Invalid value: 0: must be greater than or equal to `minReplicas`",
                ],
            ),
            (
                json!({"minReplicas": 0}),
                vec![
                    "spec.metrics: Forbidden: must specify at least one Object or External metric to \
                 support scaling to zero replicas",
                ],
            ),
            (
                json!({"scaleTargetRef": {"kind": "Deployment", "name": "a/b"}}),
                vec![
                    "spec.scaleTargetRef.name: Invalid value: \"a/b\": may not contain '/'",
                    "spec.scaleTargetRef.apiVersion: Invalid value: \"\": apiVersion must specify API \
                 group",
                ],
            ),
            (json!({"scaleTargetRef": {"kind": "ReplicationController", "name": "a"}}), vec![]),
            (
                json!({"scaleTargetRef": {"apiVersion": "a/b/c", "kind": "K", "name": "a"}}),
                vec![
                    "spec.scaleTargetRef.apiVersion: Invalid value: \"a/b/c\": unexpected GroupVersion \
                 string: a/b/c",
                ],
            ),
        ];
        for (change, expected) in cases {
            assert_eq!(errors(change), expected);
        }
    }

    #[test]
    fn a_metric_has_its_source_and_no_other() {
        let resource =
            json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 5}});
        let wrong = |metric: Value| {
            let all = errors(json!({"metrics": [metric]}));
            all.iter().map(|error| error.replace("spec.metrics[0].", "")).collect::<Vec<_>>()
        };
        assert!(wrong(json!({"type": "Resource", "resource": resource})).is_empty());
        assert_eq!(
            wrong(json!({"type": "Pods", "resource": resource})),
            ["pods: Required value: must populate information for the given metric source"]
        );
        assert_eq!(
            wrong(
                json!({"type": "Resource", "resource": resource, "pods": {"metric": {"name": "a"},
                "target": {"type": "AverageValue", "averageValue": "0"}}})
            ),
            [
                "pods.target.averageValue: Invalid value: \"0\": must be positive",
                "pods: Forbidden: must populate the given metric source only",
            ]
        );
        assert_eq!(
            wrong(json!({"type": "External", "external": {}})),
            [
                "external.metric.name: Required value: must specify a metric name",
                "external.target.type: Required value: must specify a metric target type",
                "external.target.type: Invalid value: \"\": must be either Utilization, Value, or \
                 AverageValue",
                "external.target.averageValue: Required value: must set either a target value for \
                 metric or a per-pod target",
            ]
        );
    }

    #[test]
    fn rules_of_scaling_are_bounded() {
        let policy = |kind: &str, value: i64, period: i64| {
            json!({
                "type": kind, "value": value, "periodSeconds": period,
            })
        };
        let wrong = |rules: Value| {
            let all = errors(json!({"behavior": {"scaleUp": rules}}));
            all.iter().map(|error| error.replace("spec.behavior.scaleUp.", "")).collect::<Vec<_>>()
        };
        assert!(wrong(json!({"policies": [policy("Pods", 1, 1800)]})).is_empty());
        assert_eq!(
            wrong(json!({"stabilizationWindowSeconds": 3601, "selectPolicy": "All"})),
            [
                "stabilizationWindowSeconds: Invalid value: 3601: must be less than or equal to 3600",
                "selectPolicy: Unsupported value: \"All\": supported values: \"Disabled\", \
                 \"Max\", \"Min\"",
                "policies: Required value: must specify at least one Policy",
            ]
        );
        assert_eq!(
            wrong(json!({"policies": [policy("Nodes", 0, 1801)], "tolerance": "-1"})),
            [
                "policies[0].type: Unsupported value: \"Nodes\": supported values: \"Percent\", \
                 \"Pods\"",
                "policies[0].value: Invalid value: 0: must be greater than zero",
                "policies[0].periodSeconds: Invalid value: 1801: must be less than or equal to 1800",
                "tolerance: Invalid value: \"-1\": must be greater than or equal to 0",
            ]
        );
    }
}
