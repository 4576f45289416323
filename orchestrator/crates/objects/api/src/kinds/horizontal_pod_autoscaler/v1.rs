//! Conversion between `autoscaling/v1` and `v2`.
//!
//! `v1` has fields for CPU utilization only. Other metrics, the scaling behavior and their statuses
//! are kept as JSON in annotations. So the round trip loses nothing, and a `v1` client can set
//! everything.

use serde_json::{Map, Value, json};

use super::{DEFAULT_CPU_UTILIZATION, cpu_utilization_metric};
use crate::object::{Object, escape};
use crate::schema;

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const STATUSES: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
/// Annotations that older Kubernetes versions wrote.
const TOLERANCES: [&str; 2] = [
    "autoscaling.alpha.kubernetes.io/scale-down-tolerance",
    "autoscaling.alpha.kubernetes.io/scale-up-tolerance",
];

/// The field mapping of one metric source between `v1` and `v2`.
struct Source {
    /// The field for this type of metric.
    name: &'static str,
    /// Each `v1` field, and a pointer to it in `v2`.
    fields: &'static [(&'static str, &'static str)],
    /// A quantity that `v1` requires; zero if unset.
    always: Option<&'static str>,
}

const SPEC_SOURCES: [Source; 5] = [
    Source {
        name: "object",
        fields: &[
            ("target", "/describedObject"),
            ("metricName", "/metric/name"),
            ("selector", "/metric/selector"),
            ("targetValue", "/target/value"),
            ("averageValue", "/target/averageValue"),
        ],
        always: Some("targetValue"),
    },
    Source {
        name: "pods",
        fields: &[
            ("metricName", "/metric/name"),
            ("selector", "/metric/selector"),
            ("targetAverageValue", "/target/averageValue"),
        ],
        always: Some("targetAverageValue"),
    },
    Source {
        name: "resource",
        fields: &[
            ("name", "/name"),
            ("targetAverageUtilization", "/target/averageUtilization"),
            ("targetAverageValue", "/target/averageValue"),
        ],
        always: None,
    },
    Source {
        name: "containerResource",
        fields: &[
            ("name", "/name"),
            ("container", "/container"),
            ("targetAverageUtilization", "/target/averageUtilization"),
            ("targetAverageValue", "/target/averageValue"),
        ],
        always: None,
    },
    Source {
        name: "external",
        fields: &[
            ("metricName", "/metric/name"),
            ("metricSelector", "/metric/selector"),
            ("targetValue", "/target/value"),
            ("targetAverageValue", "/target/averageValue"),
        ],
        always: None,
    },
];

const STATUS_SOURCES: [Source; 5] = [
    Source {
        name: "object",
        fields: &[
            ("target", "/describedObject"),
            ("metricName", "/metric/name"),
            ("selector", "/metric/selector"),
            ("currentValue", "/current/value"),
            ("averageValue", "/current/averageValue"),
        ],
        always: Some("currentValue"),
    },
    Source {
        name: "pods",
        fields: &[
            ("metricName", "/metric/name"),
            ("selector", "/metric/selector"),
            ("currentAverageValue", "/current/averageValue"),
        ],
        always: Some("currentAverageValue"),
    },
    Source {
        name: "resource",
        fields: &[
            ("name", "/name"),
            ("currentAverageUtilization", "/current/averageUtilization"),
            ("currentAverageValue", "/current/averageValue"),
        ],
        always: Some("currentAverageValue"),
    },
    Source {
        name: "containerResource",
        fields: &[
            ("name", "/name"),
            ("container", "/container"),
            ("currentAverageUtilization", "/current/averageUtilization"),
            ("currentAverageValue", "/current/averageValue"),
        ],
        always: Some("currentAverageValue"),
    },
    Source {
        name: "external",
        fields: &[
            ("metricName", "/metric/name"),
            ("metricSelector", "/metric/selector"),
            ("currentValue", "/current/value"),
            ("currentAverageValue", "/current/averageValue"),
        ],
        always: Some("currentValue"),
    },
];

/// Converts from the storage version.
pub(super) fn from_v2(mut autoscaler: Object) -> Object {
    let mut take = |pointer: &str| match autoscaler.remove(pointer) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    };
    let metrics = take("/spec/metrics");
    let statuses = take("/status/currentMetrics");
    let conditions = take("/status/conditions");
    let behavior = autoscaler.remove("/spec/behavior");
    drop_annotations(&mut autoscaler);
    autoscaler.set("/apiVersion", "autoscaling/v1");

    let cpu_target = |metric: &Value| cpu_utilization(metric, "/resource/target").cloned();
    if let Some(percent) = metrics.iter().find_map(cpu_target) {
        autoscaler.set("/spec/targetCPUUtilizationPercentage", percent);
    }
    let others = metrics.iter().filter(|metric| cpu_target(metric).is_none());
    annotate(
        &mut autoscaler,
        METRICS,
        others.map(|metric| metric_to_v1(metric, &SPEC_SOURCES)).collect(),
    );
    if let Some(behavior) = behavior {
        autoscaler
            .set_annotation(BEHAVIOR, &recased(&behavior, char::to_ascii_uppercase).to_string());
    }
    if autoscaler.get("/status").is_some() {
        let measured = |metric| cpu_utilization(metric, "/resource/current").cloned();
        if let Some(percent) = statuses.iter().rev().find_map(measured) {
            autoscaler.set("/status/currentCPUUtilizationPercentage", percent);
        }
        for field in ["/status/currentReplicas", "/status/desiredReplicas"] {
            if autoscaler.get(field).is_none() {
                autoscaler.set(field, 0);
            }
        }
    }
    let statuses = statuses.iter().map(|metric| metric_to_v1(metric, &STATUS_SOURCES)).collect();
    annotate(&mut autoscaler, STATUSES, statuses);
    annotate(&mut autoscaler, CONDITIONS, conditions);
    autoscaler
}

/// Converts to the storage version. A malformed annotation is ignored.
pub(super) fn to_v2(mut autoscaler: Object) -> Object {
    let read = |name: &str| serde_json::from_str(autoscaler.annotation(name)?).ok();
    let metrics = read(METRICS).and_then(|all| metrics_to_v2(&all, &SPEC_SOURCES, "MetricSpec"));
    let statuses =
        read(STATUSES).and_then(|all| metrics_to_v2(&all, &STATUS_SOURCES, "MetricStatus"));
    let conditions = read(CONDITIONS).and_then(|all: Value| {
        let all = all.as_array()?.iter();
        all.map(|condition| well_typed(condition.clone(), "HorizontalPodAutoscalerCondition"))
            .collect()
    });
    let behavior = read(BEHAVIOR).and_then(|all: Value| {
        let behavior = recased(&all, char::to_ascii_lowercase);
        well_typed(behavior, "HorizontalPodAutoscalerBehavior").filter(|all| *all != json!({}))
    });
    drop_annotations(&mut autoscaler);
    autoscaler.set("/apiVersion", "autoscaling/v2");

    let percent = autoscaler.remove("/spec/targetCPUUtilizationPercentage");
    let percent = percent.as_ref().and_then(Value::as_i64);
    let mut metrics: Vec<Value> = metrics.unwrap_or_default();
    metrics.extend(percent.map(cpu_utilization_metric));
    if metrics.is_empty() {
        metrics.push(cpu_utilization_metric(DEFAULT_CPU_UTILIZATION));
    }
    autoscaler.set("/spec/metrics", metrics);
    if let Some(behavior) = behavior {
        autoscaler.set("/spec/behavior", behavior);
    }
    let measured = autoscaler.remove("/status/currentCPUUtilizationPercentage").map(|percent| {
        let current = json!({"averageUtilization": percent});
        vec![json!({"type": "Resource", "resource": {"name": "cpu", "current": current}})]
    });
    let status: [(_, Option<Vec<Value>>); 2] =
        [("currentMetrics", statuses.or(measured)), ("conditions", conditions)];
    for (field, value) in status {
        if let Some(value) = value {
            autoscaler.set(&format!("/status/{field}"), value);
        }
    }
    autoscaler
}

/// The utilization in percent, if the metric is the CPU metric that `v1` has a field for.
fn cpu_utilization<'a>(metric: &'a Value, pointer: &str) -> Option<&'a Value> {
    let is_cpu = metric.pointer("/resource/name").is_some_and(|name| name == "cpu");
    let percent = metric.pointer(pointer)?.get("averageUtilization");
    percent.filter(|_| is_cpu && metric["type"] == "Resource")
}

fn annotate(autoscaler: &mut Object, name: &str, items: Vec<Value>) {
    if !items.is_empty() {
        autoscaler.set_annotation(name, &Value::from(items).to_string());
    }
}

fn drop_annotations(autoscaler: &mut Object) {
    for name in [METRICS, STATUSES, CONDITIONS, BEHAVIOR].into_iter().chain(TOLERANCES) {
        autoscaler.remove(&format!("/metadata/annotations/{}", escape(name)));
    }
    if autoscaler.get("/metadata/annotations") == Some(&json!({})) {
        autoscaler.remove("/metadata/annotations");
    }
}

/// Converts a metric to `v1`.
fn metric_to_v1(metric: &Value, sources: &[Source]) -> Value {
    let mut made = json!({"type": metric["type"]});
    for source in sources {
        let Some(given) = metric.get(source.name) else { continue };
        let fields = source.fields.iter();
        let fields = fields
            .filter_map(|(own, pointer)| Some(((*own).into(), given.pointer(pointer)?.clone())));
        let mut fields: Map<String, Value> = fields.collect();
        if let Some(always) = source.always {
            fields.entry(always).or_insert_with(|| "0".into());
        }
        made[source.name] = fields.into();
    }
    made
}

/// Converts the metrics of an annotation to `v2`; `None` if any is malformed.
fn metrics_to_v2(metrics: &Value, sources: &[Source], definition: &str) -> Option<Vec<Value>> {
    metrics
        .as_array()?
        .iter()
        .map(|metric| well_typed(metric_to_v2(metric, sources)?, definition))
        .collect()
}

fn metric_to_v2(metric: &Value, sources: &[Source]) -> Option<Value> {
    let mut made = json!({"type": metric.get("type")?});
    for source in sources {
        let Some(given) = metric.get(source.name) else { continue };
        let mut newer = Object::from_value(json!({}))?;
        for (own, pointer) in source.fields {
            if let Some(value) = given.get(own) {
                newer.set(pointer, value.clone());
            }
        }
        if newer.get("/target").is_some() {
            complete_target(source.name, &mut newer);
        }
        made[source.name] = newer.into_value();
    }
    Some(made)
}

/// Sets `target.type`, which follows from the fields that the target has.
fn complete_target(source: &str, metric: &mut Object) {
    let has = |field: &str| metric.get(&format!("/target/{field}")).is_some();
    let kind = match source {
        "object" if !has("averageValue") => "Value",
        "resource" | "containerResource" if has("averageUtilization") => "Utilization",
        "external" if has("value") => "Value",
        _ => "AverageValue",
    };
    if source == "object" && has("averageValue") && metric.text("/target/value") == Some("0") {
        // The zero is there only because `v1` cannot omit the field.
        metric.remove("/target/value");
    }
    metric.set("/target/type", kind);
}

/// The value, if it fits a `v2` definition.
fn well_typed(mut value: Value, definition: &str) -> Option<Value> {
    let definition = format!("io.k8s.api.autoscaling.v2.{definition}");
    schema::unknown_fields(&definition, &mut value).ok()?;
    Some(value)
}

/// Changes the case of every field's first letter: the behavior annotation uses the Go names of
/// Kubernetes' internal type.
fn recased(value: &Value, change: fn(&char) -> char) -> Value {
    match value {
        Value::Object(fields) => {
            let renamed = |(name, value): (&String, &Value)| {
                let mut letters = name.chars();
                let first = letters.next().map(|letter| change(&letter));
                (first.into_iter().chain(letters).collect(), recased(value, change))
            };
            Value::Object(fields.iter().map(renamed).collect())
        }
        Value::Array(items) => items.iter().map(|item| recased(item, change)).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).expect("an object")
    }

    fn stored() -> Object {
        let named = json!({"name": "requests", "selector": {"matchLabels": {"a": "b"}}});
        let service = json!({"kind": "Service", "name": "s", "apiVersion": "v1"});
        object(json!({
            "apiVersion": "autoscaling/v2",
            "metadata": {"name": "a", "annotations": {"own": "1"}},
            "spec": {
                "maxReplicas": 3,
                "metrics": [
                    {"type": "Object", "object": {
                        "describedObject": service, "metric": named,
                        "target": {"type": "Value", "value": "10"},
                    }},
                    {"type": "Object", "object": {
                        "describedObject": service, "metric": {"name": "m"},
                        "target": {"type": "AverageValue", "averageValue": "10"},
                    }},
                    {"type": "Pods", "pods": {
                        "metric": named, "target": {"type": "AverageValue", "averageValue": "1k"},
                    }},
                    {"type": "Resource", "resource": {
                        "name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"},
                    }},
                    {"type": "ContainerResource", "containerResource": {
                        "name": "cpu", "container": "c",
                        "target": {"type": "Utilization", "averageUtilization": 60},
                    }},
                    {"type": "External", "external": {
                        "metric": named, "target": {"type": "Value", "value": "30"},
                    }},
                    cpu_utilization_metric(50),
                ],
                "behavior": {"scaleDown": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]}},
            },
            "status": {
                "currentReplicas": 1, "desiredReplicas": 2,
                "currentMetrics": [{"type": "Resource", "resource": {
                    "name": "cpu", "current": {"averageUtilization": 40, "averageValue": "4m"},
                }}],
                "conditions": [{"type": "AbleToScale", "status": "True"}],
            },
        }))
    }

    #[test]
    fn nothing_is_lost_on_the_way() {
        let older = from_v2(stored());
        assert_eq!(older.int("/spec/targetCPUUtilizationPercentage"), Some(50));
        assert_eq!(older.int("/status/currentCPUUtilizationPercentage"), Some(40));
        assert_eq!(older.annotations().count(), 5);
        assert!(older.annotation(BEHAVIOR).is_some_and(|all| all.contains("\"PeriodSeconds\":60")));
        assert_eq!(to_v2(older), stored());
    }

    #[test]
    fn an_annotation_that_cannot_be_read_says_nothing() {
        for text in ["", "{", "[1]", "[{\"type\":\"Pods\",\"pods\":{\"metricName\":1}}]"] {
            let mut older = object(json!({"spec": {"maxReplicas": 3}}));
            older.set_annotation(METRICS, text);
            older.set_annotation(BEHAVIOR, text);
            let newer = to_v2(older);
            assert_eq!(newer.items("/spec/metrics"), [cpu_utilization_metric(80)], "{text}");
            assert_eq!(newer.get("/spec/behavior"), None);
            assert_eq!(newer.get("/metadata/annotations"), None);
        }
    }
}
