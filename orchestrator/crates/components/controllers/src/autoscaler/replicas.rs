//! The replica calculator: how many replicas one metric needs. *Pure.* Values are in thousandths.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::count;
use api::resources::PodResources;
use api::validate::error::text;
use api::{Object, Quantity};
use controller_runtime::view::Pod;

/// For this long after a pod starts, its CPU usage from before it was ready is ignored.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);
/// A pod that turned unready this soon after its start counts as never having been ready.
const INITIAL_READINESS: SignedDuration = SignedDuration::from_secs(30);
const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// The scale target and its pods.
pub(super) struct Workload {
    /// `spec.replicas` of its scale.
    pub(super) current: i64,
    /// `status.replicas`.
    pub(super) observed: i64,
    /// Each pod with its [`resources_only`].
    pub(super) pods: Vec<(Arc<Pod>, Arc<Object>)>,
    /// The range of usage-to-target ratios that causes no scaling.
    pub(super) tolerance: RangeInclusive<f64>,
    pub(super) now: Timestamp,
}

/// A metric of one pod.
pub(super) struct PodMetric {
    pub(super) value: i64,
    /// The start of the sample window; set for CPU metrics only.
    pub(super) cpu_since: Option<Timestamp>,
}

/// Metrics by pod name.
pub(super) type PodMetrics = BTreeMap<String, PodMetric>;

/// The target of a per-pod metric.
#[derive(Clone, Copy)]
pub(super) enum MetricTarget<'a> {
    Average(i64),
    /// A percentage of the requests of `container`, or of all containers if the name is empty.
    Utilization {
        percent: i64,
        resource: &'a str,
        container: &'a str,
    },
}

/// The summed values and requests of a group of pods. For an average-value target each pod counts
/// as requesting 100, so that the percentage equals the average.
#[derive(Default, Clone, Copy)]
struct Sum {
    pods: i64,
    value: i128,
    requests: i128,
}

impl Sum {
    fn plus(self, other: Self) -> Self {
        Self {
            pods: self.pods + other.pods,
            value: self.value + other.value,
            requests: self.requests + other.requests,
        }
    }

    fn percent(self) -> i64 {
        (self.value * 100 / self.requests).try_into().unwrap_or(i64::MAX)
    }
}

impl Workload {
    /// Returns the replica count, the average value, and the level that is compared with the
    /// target. Unready pods and pods without a metric are given values that dampen the change.
    pub(super) fn replicas_for_pod_metric(
        &self,
        readings: &PodMetrics,
        goal: MetricTarget<'_>,
    ) -> anyhow::Result<[i64; 3]> {
        let [ready, unready, missing] = self.group(readings, goal)?;
        ensure!(
            ready.pods > 0,
            "did not receive metrics for targeted pods (pods might be unready)"
        );
        ensure!(ready.requests > 0, "no metrics returned matched known pods");
        let (target, busy) = match goal {
            MetricTarget::Average(value) => (value, value),
            MetricTarget::Utilization { percent, .. } => (percent, percent.max(100)),
        };
        let direction = ready.percent().cmp(&target);
        let all = match direction {
            std::cmp::Ordering::Less => {
                ready.plus(Sum { value: missing.requests * i128::from(busy) / 100, ..missing })
            }
            std::cmp::Ordering::Equal => ready,
            std::cmp::Ordering::Greater => ready.plus(missing).plus(unready),
        };
        let ratio = all.percent() as f64 / target as f64;
        let replicas = ceil(ratio * all.pods as f64);
        let reversed =
            all.percent().cmp(&target) != direction || replicas.cmp(&self.current) != direction;
        let stays = self.tolerance.contains(&ratio) || (all.pods > ready.pods && reversed);
        let average = (ready.value / i128::from(ready.pods)).try_into().unwrap_or(i64::MAX);
        Ok([if stays { self.current } else { replicas }, average, ready.percent()])
    }

    fn group(&self, readings: &PodMetrics, goal: MetricTarget<'_>) -> anyhow::Result<[Sum; 3]> {
        ensure!(!self.pods.is_empty(), NO_PODS);
        let [mut ready, mut unready, mut missing] = [Sum::default(); 3];
        for (pod, resources) in self.pods.iter().filter(|(pod, _)| !pod.meta.is_deleting()) {
            let (group, value) = match (pod.phase.as_str(), readings.get(&pod.meta.name)) {
                ("Failed", _) => continue,
                ("Pending", _) => (&mut unready, 0),
                (_, None) => (&mut missing, 0),
                (_, Some(PodMetric { cpu_since: Some(since), .. }))
                    if self.is_starting(pod, *since).unwrap_or(true) =>
                {
                    (&mut unready, 0)
                }
                (_, Some(reading)) => (&mut ready, reading.value),
            };
            let requests = match goal {
                MetricTarget::Average(_) => 100,
                MetricTarget::Utilization { resource, container, .. } => {
                    request(&pod.meta.name, resources, resource, container)?
                }
            };
            *group = group.plus(Sum { pods: 1, value: value.into(), requests: requests.into() });
        }
        Ok([ready, unready, missing])
    }

    fn is_starting(&self, pod: &Pod, measured_since: Timestamp) -> Option<bool> {
        let ready = pod.condition("Ready")?;
        let started = pod.started?;
        let unready = ready.status == "False";
        let turned = ready.transition?;
        Some(if self.now.duration_since(started) < CPU_INITIALIZATION {
            unready || measured_since < turned
        } else {
            unready && turned.duration_since(started) < INITIAL_READINESS
        })
    }

    /// The replica count for a `Value` target: a workload-wide value that falls as ready pods are
    /// added.
    pub(super) fn replicas_for_value(&self, value: i64, target: i64) -> anyhow::Result<i64> {
        let ratio = value as f64 / target as f64;
        if self.current == 0 {
            return Ok(ceil(ratio));
        }
        if self.tolerance.contains(&ratio) {
            return Ok(self.current);
        }
        ensure!(!self.pods.is_empty(), "unable to calculate ready pods: {NO_PODS}");
        let ready = self.pods.iter().filter(|(pod, _)| pod.phase == "Running" && pod.is_ready());
        Ok(ceil(ratio * count(ready.count()) as f64))
    }

    /// The replica count for an `AverageValue` target, and the current value per pod.
    pub(super) fn replicas_for_average_value(&self, value: i64, target: i64) -> (i64, i64) {
        let needed = value as f64 / target as f64;
        let stays = self.tolerance.contains(&(needed / self.observed as f64));
        (
            if stays { self.observed } else { ceil(needed) },
            ceil(value as f64 / self.observed.max(1) as f64),
        )
    }
}

/// A pod reduced to the fields that its requests follow from, so that replicas are equal.
pub(super) fn resources_only(pod: &Object) -> Object {
    let pick = |from: &Value, fields: &[&str]| -> Value {
        fields.iter().filter_map(|field| Some((*field, from.get(*field)?.clone()))).collect()
    };
    let mut spec = pick(&pod.as_value()["spec"], &["resources", "overhead"]);
    for list in ["containers", "initContainers"] {
        let containers = pod.items(&format!("/spec/{list}")).iter();
        spec[list] = containers
            .map(|container| pick(container, &["name", "resources", "restartPolicy"]))
            .collect();
    }
    Object::from_value(json!({"spec": spec})).expect("it is a JSON object")
}

fn request(name: &str, pod: &Object, resource: &str, container: &str) -> anyhow::Result<i64> {
    if container.is_empty() && pod.get("/spec/resources/requests").is_some() {
        let request = PodResources::of(pod).requests().remove(resource).map(Quantity::milli);
        return request
            .with_context(|| format!("missing pod-level request for {resource} in Pod {name}"));
    }
    let sidecars =
        pod.items("/spec/initContainers").iter().filter(|entry| entry["restartPolicy"] == "Always");
    let all = pod.items("/spec/containers").iter().chain(sidecars);
    let mut sum = None;
    for entry in all.filter(|entry| container.is_empty() || entry["name"] == container) {
        let own = text(entry, "name");
        let missing = || format!("missing request for {resource} in container {own} of Pod {name}");
        let request = milli(&entry["resources"]["requests"][resource]).with_context(missing)?;
        sum = Some(request.saturating_add(sum.unwrap_or(0)));
    }
    sum.with_context(|| format!("container {container} not found in Pod {name}"))
}

pub(super) fn milli(quantity: &Value) -> Option<i64> {
    Quantity::from_json(quantity).map(Quantity::milli)
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn ceil(number: f64) -> i64 {
    number.ceil() as i64
}
