//! How many replicas one metric asks for. *Pure.* Values are in thousandths.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context as _, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::count;
use api::resources::PodResources;
use api::validate::error::text;
use api::{Object, Quantity, time};

/// For so long after its start, what a pod burns before it is ready does not count.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);
/// A pod that is unready since so soon after its start has never been ready.
const INITIAL_READINESS: SignedDuration = SignedDuration::from_secs(30);
const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// What is scaled.
pub(super) struct Workload {
    /// `spec.replicas` of its scale.
    pub(super) current: i64,
    /// `status.replicas`.
    pub(super) observed: i64,
    pub(super) pods: Vec<Object>,
    /// Ratios of usage to target that change nothing.
    pub(super) tolerated: RangeInclusive<f64>,
    pub(super) now: Timestamp,
}

/// A metric of one pod.
pub(super) struct Reading {
    pub(super) value: i64,
    /// When its measurement began, if it is the use of processors.
    pub(super) cpu_since: Option<Timestamp>,
}

/// By the name of the pod.
pub(super) type Readings = BTreeMap<String, Reading>;

/// What a metric of pods should be.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    Average(i64),
    /// Of the requests of one container, or of all if it is empty.
    Utilization {
        percent: i64,
        resource: &'a str,
        container: &'a str,
    },
}

/// Values and requests of some pods. Without requests, each pod counts as asking for 100, which
/// makes a percentage an average.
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
    /// The replicas, the average value and the level that is compared with the goal. Pods without a
    /// reading, and those that are not ready, are assumed to speak against the change.
    pub(super) fn by_pods(&self, readings: &Readings, goal: Goal<'_>) -> anyhow::Result<[i64; 3]> {
        let [ready, unready, missing] = self.group(readings, goal)?;
        ensure!(
            ready.pods > 0,
            "did not receive metrics for targeted pods (pods might be unready)"
        );
        ensure!(ready.requests > 0, "no metrics returned matched known pods");
        let (target, busy) = match goal {
            Goal::Average(value) => (value, value),
            Goal::Utilization { percent, .. } => (percent, percent.max(100)),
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
        let stays = self.tolerated.contains(&ratio) || (all.pods > ready.pods && reversed);
        let average = (ready.value / i128::from(ready.pods)).try_into().unwrap_or(i64::MAX);
        Ok([if stays { self.current } else { replicas }, average, ready.percent()])
    }

    fn group(&self, readings: &Readings, goal: Goal<'_>) -> anyhow::Result<[Sum; 3]> {
        ensure!(!self.pods.is_empty(), NO_PODS);
        let [mut ready, mut unready, mut missing] = [Sum::default(); 3];
        for pod in self.pods.iter().filter(|pod| !pod.is_deleting()) {
            let (group, value) = match (pod.text("/status/phase"), readings.get(pod.name())) {
                (Some("Failed"), _) => continue,
                (Some("Pending"), _) => (&mut unready, 0),
                (_, None) => (&mut missing, 0),
                (_, Some(Reading { cpu_since: Some(since), .. }))
                    if self.is_starting(pod, *since).unwrap_or(true) =>
                {
                    (&mut unready, 0)
                }
                (_, Some(reading)) => (&mut ready, reading.value),
            };
            let requests = match goal {
                Goal::Average(_) => 100,
                Goal::Utilization { resource, container, .. } => request(pod, resource, container)?,
            };
            *group = group.plus(Sum { pods: 1, value: value.into(), requests: requests.into() });
        }
        Ok([ready, unready, missing])
    }

    fn is_starting(&self, pod: &Object, measured_since: Timestamp) -> Option<bool> {
        let (ready, started) =
            (pod.condition("Ready")?, time::parse(pod.text("/status/startTime")?)?);
        let (unready, turned) =
            (ready["status"] == "False", time::parse(text(ready, "lastTransitionTime"))?);
        Some(if self.now.duration_since(started) < CPU_INITIALIZATION {
            unready || measured_since < turned
        } else {
            unready && turned.duration_since(started) < INITIAL_READINESS
        })
    }

    /// For one value of the whole workload that falls as ready pods are added.
    pub(super) fn by_value(&self, value: i64, target: i64) -> anyhow::Result<i64> {
        let ratio = value as f64 / target as f64;
        if self.current == 0 {
            return Ok(ceil(ratio));
        }
        if self.tolerated.contains(&ratio) {
            return Ok(self.current);
        }
        ensure!(!self.pods.is_empty(), "unable to calculate ready pods: {NO_PODS}");
        let is_ready = |pod: &&Object| {
            pod.text("/status/phase") == Some("Running")
                && pod.condition("Ready").is_some_and(|one| one["status"] == "True")
        };
        Ok(ceil(ratio * count(self.pods.iter().filter(is_ready).count()) as f64))
    }

    /// For one value that the pods share: the replicas, and the present share of each.
    pub(super) fn by_share(&self, value: i64, target: i64) -> (i64, i64) {
        let needed = value as f64 / target as f64;
        let stays = self.tolerated.contains(&(needed / self.observed as f64));
        (
            if stays { self.observed } else { ceil(needed) },
            ceil(value as f64 / self.observed.max(1) as f64),
        )
    }
}

fn request(pod: &Object, resource: &str, container: &str) -> anyhow::Result<i64> {
    let name = pod.name();
    if container.is_empty() && pod.get("/spec/resources/requests").is_some() {
        let request = PodResources::of(pod).requests().remove(resource).map(Quantity::milli);
        return request
            .with_context(|| format!("missing pod-level request for {resource} in Pod {name}"));
    }
    let sidecars =
        pod.items("/spec/initContainers").iter().filter(|one| one["restartPolicy"] == "Always");
    let all = pod.items("/spec/containers").iter().chain(sidecars);
    let mut sum = None;
    for one in all.filter(|one| container.is_empty() || one["name"] == container) {
        let own = text(one, "name");
        let missing = || format!("missing request for {resource} in container {own} of Pod {name}");
        let request = milli(&one["resources"]["requests"][resource]).with_context(missing)?;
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
