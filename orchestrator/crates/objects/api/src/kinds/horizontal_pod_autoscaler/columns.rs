//! The table row of an autoscaler: current and target values of its metrics.

use jiff::Timestamp;
use serde_json::Value;

use super::v1;
use crate::kinds::workload::int;
use crate::object::Object;
use crate::table::{Column, Layout, age, column, name};

/// How many metrics a row lists before "+ N more".
const SHOWN_MAX: usize = 2;

const COLUMNS: &[Column] = &[
    column("Name"),
    column("Reference"),
    column("Targets"),
    column("MinPods"),
    column("MaxPods"),
    column("Replicas"),
    column("Age"),
];

pub(super) const LAYOUT: Layout = Layout { columns: COLUMNS, cells };

pub(super) const LAYOUT_V1: Layout =
    Layout { columns: COLUMNS, cells: |object, now| cells(&v1::to_v2(object.clone()), now) };

fn cells(autoscaler: &Object, now: Timestamp) -> Vec<Value> {
    let target = |field| autoscaler.text(&format!("/spec/scaleTargetRef/{field}")).unwrap_or("");
    let min = autoscaler.int("/spec/minReplicas");
    vec![
        name(autoscaler),
        format!("{}/{}", target("kind"), target("name")).into(),
        targets(autoscaler).into(),
        min.map_or_else(|| "<unset>".into(), |min| min.to_string()).into(),
        int(autoscaler, "/spec/maxReplicas").into(),
        int(autoscaler, "/status/currentReplicas").into(),
        age(autoscaler, now),
    ]
}

fn targets(autoscaler: &Object) -> String {
    let metrics = autoscaler.items("/spec/metrics");
    let measured = autoscaler.items("/status/currentMetrics");
    if metrics.is_empty() {
        return "<none>".into();
    }
    let shown = metrics.iter().take(SHOWN_MAX).enumerate();
    let shown: Vec<String> = shown.map(|(nth, metric)| target(metric, measured.get(nth))).collect();
    let shown = shown.join(", ");
    match metrics.len().checked_sub(SHOWN_MAX) {
        Some(more) if more > 0 => format!("{shown} + {more} more..."),
        _ => shown,
    }
}

/// The current and the target value: `cpu: 40%/80%`.
fn target(metric: &Value, measured: Option<&Value>) -> String {
    let source = match metric["type"].as_str() {
        Some("External") => "external",
        Some("Pods") => "pods",
        Some("Object") => "object",
        Some("Resource") => "resource",
        Some("ContainerResource") => "containerResource",
        _ => return "<unknown type>".into(),
    };
    let wanted = |field: &str| metric.get(source)?.get("target")?.get(field);
    let current = |field: &str| {
        let value = measured.and_then(|metric| metric.get(source)?.get("current")?.get(field));
        value.map_or_else(|| "<unknown>".to_owned(), text)
    };
    let average = wanted("averageValue").map(text);
    let of_resource = metric[source]["name"].as_str();
    match (average, of_resource) {
        (Some(wanted), Some(name)) => format!("{name}: {}/{wanted}", current("averageValue")),
        (None, Some(name)) => {
            let percent = |value: &Value| format!("{value}%");
            let current = measured.and_then(|metric| {
                metric.get(source)?.get("current")?.get("averageUtilization").map(percent)
            });
            let wanted = wanted("averageUtilization").map(percent);
            let current = current.as_deref().unwrap_or("<unknown>");
            format!("{name}: {current}/{}", wanted.as_deref().unwrap_or("<auto>"))
        }
        (Some(wanted), None) if source == "pods" => format!("{}/{wanted}", current("averageValue")),
        (Some(wanted), None) => format!("{}/{wanted} (avg)", current("averageValue")),
        (None, None) => {
            format!("{}/{}", current("value"), wanted("value").map(text).unwrap_or_default())
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;

    #[test]
    fn a_row_tells_measures_and_aims() {
        let cpu = json!({"type": "Resource", "resource": {
            "name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80},
        }});
        let requests = json!({"type": "External", "external": {
            "metric": {"name": "r"}, "target": {"type": "AverageValue", "averageValue": "30"},
        }});
        let target = json!({"kind": "Deployment", "name": "web"});
        let spec = |metrics: Value| {
            json!({
                "scaleTargetRef": target,
                "minReplicas": 1,
                "maxReplicas": 4,
                "metrics": metrics,
            })
        };
        let measured = json!([{"type": "Resource", "resource": {
            "name": "cpu", "current": {"averageUtilization": 40, "averageValue": "4m"},
        }}]);
        let status = json!({"currentReplicas": 2, "currentMetrics": measured});
        let row = |metrics| {
            let scaler = json!({"spec": spec(metrics), "status": status});
            shown(&kinds::HORIZONTAL_POD_AUTOSCALER, scaler)
        };
        assert_eq!(
            row(json!([cpu])),
            json!(["x", "Deployment/web", "cpu: 40%/80%", "1", 4, 2, "5m"])
        );
        assert_eq!(
            row(json!([cpu, requests, requests]))[2],
            "cpu: 40%/80%, <unknown>/30 (avg) + 1 more..."
        );
        let older = json!({
            "spec": {"scaleTargetRef": target, "maxReplicas": 4, "targetCPUUtilizationPercentage": 50},
        });
        assert_eq!(
            shown(&kinds::HORIZONTAL_POD_AUTOSCALER_V1, older),
            json!(["x", "Deployment/web", "cpu: <unknown>/50%", "<unset>", 4, 0, "5m"])
        );
    }
}
