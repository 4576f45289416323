//! Describes a HorizontalPodAutoscaler of `autoscaling/v2`.

use serde_json::Value;

use super::page::{ANNOTATIONS, CREATED, LABELS, NAME, NAMESPACE, Page, or};
use crate::print::items;

/// The field that holds a metric, and its title.
const METRICS: [(&str, &str); 5] = [
    ("resource", "resource {name} on pods"),
    ("containerResource", "resource {name} of container \"{container}\" on pods"),
    ("pods", "\"{metric.name}\" on pods"),
    ("object", "\"{metric.name}\" on {describedObject.kind}/{describedObject.name}"),
    ("external", "\"{metric.name}\""),
];

pub(super) fn autoscaler(page: &mut Page, autoscaler: &Value) {
    let spec = &autoscaler["spec"];
    let status = &autoscaler["status"];
    let reference = "Reference:\t{spec.scaleTargetRef.kind}/{spec.scaleTargetRef.name}";
    page.lines(autoscaler, &[NAME, NAMESPACE, LABELS, ANNOTATIONS, CREATED, reference]);
    page.line("Metrics:\t( current / target )");
    for (index, wanted) in items(&spec["metrics"]).iter().enumerate() {
        page.line(&metric(page, wanted, &status["currentMetrics"][index]));
    }
    page.lines(spec, &["Min replicas:\t{minReplicas|<unset>}", "Max replicas:\t{maxReplicas}"]);
    page.optional(&spec["behavior"], &["Behavior:"]);
    for (title, direction) in [("  Scale Up:", "scaleUp"), ("  Scale Down:", "scaleDown")] {
        let rules = &spec["behavior"][direction];
        page.optional(
            rules,
            &[title, "    Stabilization Window: {stabilizationWindowSeconds?} seconds"],
        );
        page.section(
            &[&page.text(rules, "    Select Policy: {selectPolicy|Max}"), "    Policies:"],
            &rules["policies"],
            "      - Type: {type}\tValue: {value}\tPeriod: {periodSeconds} seconds",
        );
    }
    let pods = "{spec.scaleTargetRef.kind} pods:\t{status.currentReplicas|0} current / \
                {status.desiredReplicas|0} desired";
    page.lines(autoscaler, &[pods]);
    page.section(
        &["Conditions:", "  Type\tStatus\tReason\tMessage", "  ----\t------\t------\t-------"],
        &status["conditions"],
        "  {type}\t{status}\t{reason}\t{message}",
    );
}

fn metric(page: &Page, wanted: &Value, measured: &Value) -> String {
    let Some((field, title)) = METRICS.into_iter().find(|(field, _)| wanted[field].is_object())
    else {
        return page.text(wanted, "  <unknown metric type {type:quoted}>");
    };
    let target = &wanted[field]["target"];
    let (note, current, goal) = match (field, target["averageValue"].is_string()) {
        ("object" | "external", true) => {
            (" (target average value)", "{averageValue}", "{averageValue}")
        }
        ("object" | "external", false) => (" (target value)", "{value}", "{value}"),
        (_, true) => ("", "{averageValue}", "{averageValue}"),
        (_, false) => (
            "  (as a percentage of request)",
            "{averageUtilization?}% ({averageValue})",
            "{averageUtilization}%",
        ),
    };
    let title = page.text(&wanted[field], title);
    let goal = page.text(target, goal);
    let current = page.text(&measured[field]["current"], current);
    format!("  {title}{note}:\t{} / {goal}", or(&current, "<unknown>"))
}
