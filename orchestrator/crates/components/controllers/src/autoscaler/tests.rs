//! Table tests of the autoscaler's arithmetic.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::behavior::{History, tolerance};
use super::replicas::{MetricTarget, PodMetric, PodMetrics, Workload, resources_only};
use api::Object;

/// Pods that request one CPU each. Each word is a pod's usage; a leading `!` marks an unready pod,
/// and `?` is a pod without a metric.
fn workload(words: &str) -> (Workload, PodMetrics) {
    let (now, mut pods, mut readings) = (Timestamp::UNIX_EPOCH, Vec::new(), PodMetrics::new());
    for (nth, word) in words.split_whitespace().enumerate() {
        let (ready, at) = (if word.starts_with('!') { "False" } else { "True" }, now.to_string());
        let pod = Object::from_value(json!({
            "metadata": {"name": nth.to_string()},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
            "status": {
                "phase": "Running", "startTime": at,
                "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": at}],
            },
        }))
        .expect("an object");
        pods.push((Arc::new(pod.typed().expect("a pod")), Arc::new(resources_only(&pod))));
        if let Ok(value) = word.trim_start_matches('!').parse() {
            readings.insert(nth.to_string(), PodMetric { value, cpu_since: Some(now) });
        }
    }
    let current = crate::count(pods.len());
    (
        Workload { current, observed: current, pods, tolerance: tolerance(&Value::Null), now },
        readings,
    )
}

#[test]
fn pods_that_say_nothing_speak_against_a_change() {
    for (pods, percent, expected) in [
        ("300 500 700", 30, 5),
        ("!300 500 700", 30, 4),
        ("400 !500 !700", 30, 3),
        ("100 300 500 250 250", 50, 3),
        ("100 300 500 !250 !250", 50, 2),
        ("1010 1030 1020", 100, 3),
        ("400 95 ? ?", 100, 3),
        ("1900 ?", 100, 2),
        ("100 ? ?", 20, 3),
    ] {
        let (workload, readings) = workload(pods);
        let goal = MetricTarget::Utilization { percent, resource: "cpu", container: "" };
        assert_eq!(
            workload.replicas_for_pod_metric(&readings, goal).expect(pods)[0],
            expected,
            "{pods}"
        );
    }
    let (workload, readings) = workload("100 100 100 ?");
    assert_eq!(
        workload.replicas_for_pod_metric(&readings, MetricTarget::Average(400)).expect("has pods"),
        [2, 100, 100]
    );
    let goal = MetricTarget::Utilization { percent: 1, resource: "memory", container: "" };
    let refusal = workload.replicas_for_pod_metric(&readings, goal).expect_err("none is requested");
    assert_eq!(refusal.to_string(), "missing request for memory in container c of Pod 0");
}

#[test]
fn a_value_of_the_whole_counts_ready_pods_and_wakes_from_zero() {
    let (three, none) = (workload("1 1 !1").0, workload("").0);
    assert_eq!(
        [
            three.replicas_for_value(200, 100).ok(),
            three.replicas_for_value(105, 100).ok(),
            none.replicas_for_value(250, 100).ok()
        ],
        [4, 3, 3].map(Some)
    );
    assert_eq!(
        [
            three.replicas_for_average_value(450, 100),
            three.replicas_for_average_value(315, 100),
            none.replicas_for_average_value(0, 100)
        ],
        [(5, 150), (3, 105), (0, 0)]
    );
}

/// The replica count after each recommendation; they are a minute apart.
fn follow(spec: &Value, mut current: i64, recommended: &[i64]) -> Vec<i64> {
    let mut history = History::default();
    let steps = (0..).step_by(60_000).zip(recommended).map(|(now, recommended)| {
        let (stable, _) = history.stabilize(spec, current, *recommended, now);
        let (next, _) = history.limit(spec, current, stable, now);
        history.record_change(next - current, now);
        current = next;
        next
    });
    steps.collect()
}

#[test]
fn changes_are_stabilized_and_limited() {
    let plain = json!({"minReplicas": 2, "maxReplicas": 10});
    assert_eq!(follow(&plain, 2, &[50, 1, 1, 1, 1, 1]), [4, 8, 10, 10, 10, 2]);
    let with = |select: &str, window: i64| {
        let rules = json!({"selectPolicy": select, "stabilizationWindowSeconds": window, "policies": [
            {"type": "Pods", "value": 4, "periodSeconds": 120},
            {"type": "Percent", "value": 10, "periodSeconds": 120},
        ]});
        json!({"maxReplicas": 100, "behavior": {"scaleUp": rules, "scaleDown": rules}})
    };
    assert_eq!(follow(&with("Max", 0), 80, &[10, 10, 10]), [72, 72, 64]);
    assert_eq!(follow(&with("Min", 0), 80, &[10, 10, 10]), [76, 76, 72]);
    assert_eq!(follow(&with("Min", 0), 11, &[90, 90, 90]), [13, 13, 15]);
    assert_eq!(follow(&with("Disabled", 0), 5, &[9, 1]), [5, 5]);
    assert_eq!(follow(&with("Max", 90), 5, &[9, 7, 9, 4, 3]), [5, 5, 7, 7, 4]);
}
