//! A template's status, made from those of its copies.
//!
//! `kubectl rollout status` and Helm compare the counts with `spec.replicas`, once `observedGeneration`
//! is current. So that they wait for every member:
//!
//! - `observedGeneration` and the conditions stay as they are until all copies have been observed, and
//!   are then those of the copy that is worst off.
//! - A surplus of ready replicas in one member does not make up for a lack in another.
//! - If the members are to run more than `spec.replicas` together, the sums are scaled down to it.

use serde_json::{Value, json};

use super::Template;
use crate::work::model::{Phase, Report};
use crate::work::resource::{CLAIMS, DAEMON_SETS, JOBS};
use api::Object;
use api::validate::error::list;

const COUNT_MAX: i64 = i32::MAX as i64;
const PROGRESS_COUNTS: &[&str] = &[
    "/updatedReplicas",
    "/currentReplicas",
    "/fullyLabeledReplicas",
    "/readyReplicas",
    "/availableReplicas",
];
const DAEMON_COUNTS: &[&str] = &[
    "/currentNumberScheduled",
    "/updatedNumberScheduled",
    "/numberReady",
    "/numberAvailable",
    "/numberUnavailable",
    "/numberMisscheduled",
];
const BUDGET_COUNTS: &[&str] =
    &["/expectedPods", "/desiredHealthy", "/currentHealthy", "/disruptionsAllowed"];
const AUTOSCALER_COUNTS: &[&str] = &["/currentReplicas", "/desiredReplicas"];

/// The copy in a healthy member.
pub(super) struct CopyStatus {
    phase: Phase,
    desired: i64,
    generation: i64,
    status: Object,
}

impl CopyStatus {
    pub(super) fn new(phase: Phase, desired: Option<i64>, report: &Report) -> Self {
        let desired = desired.unwrap_or(0);
        let status = report.object_status.parse();
        Self { phase, desired: desired.clamp(0, COUNT_MAX), generation: report.generation, status }
    }

    fn count(&self, field: &str) -> i64 {
        let is_outdated = field.starts_with("/updated") && !self.phase.is_observed();
        self.status.int(field).filter(|_| !is_outdated).unwrap_or(0).clamp(0, COUNT_MAX)
    }
}

/// The new status, if it differs. `absent` divided replicas have no healthy member.
pub(super) fn aggregate(template: &Template, copies: &[CopyStatus], absent: i64) -> Option<Value> {
    if !template.resource.has_status || template.is_finished {
        return None;
    }
    let old = template.status.parse();
    // A custom object that no operator has seen yet has no status, and is behind the others.
    let worst = copies.iter().min_by_key(|copy| (copy.phase, !copy.status.fields().is_empty()));
    let worst = worst.filter(|copy| copy.phase.is_observed());
    let mut status = worst.map_or_else(|| old.clone(), |copy| translated(template, copy));
    match template.id.resource.as_str() {
        _ if template.id.has_replicas() => replicas(template, copies, absent, &mut status),
        DAEMON_SETS => daemon_set(copies, &mut status),
        "poddisruptionbudgets.policy" => add_up(copies, &mut status, BUDGET_COUNTS),
        "horizontalpodautoscalers.autoscaling" => add_up(copies, &mut status, AUTOSCALER_COUNTS),
        JOBS => status = job(&old, worst?, copies),
        "pods" => status = pod(&old, &status),
        // A claim may stay pending in a member that runs none of its pods.
        CLAIMS => {
            let best = copies.iter().max_by_key(|copy| copy.phase);
            status = translated(template, best.filter(|copy| copy.phase.is_observed())?);
        }
        "services" | "ingresses.networking.k8s.io" if worst.is_some() || copies.is_empty() => {
            // A member may have reported any JSON here.
            status.set("/loadBalancer", json!({}));
            for address in copies.iter().flat_map(|copy| copy.status.items("/loadBalancer/ingress"))
            {
                status.add_item("/loadBalancer/ingress", address);
            }
        }
        "cronjobs.batch" => drop(status.remove("/active")),
        _ if template.resource.is_custom => return (status != old).then(|| status.into_value()),
        _ => return None,
    }
    // It may never fall, and the copy that is worst off changes.
    status.remove("/collisionCount");
    (!is_equivalent(status.as_value(), old.as_value())).then(|| status.into_value())
}

/// A copy's status, with each `observedGeneration` in terms of the template.
fn translated(template: &Template, copy: &CopyStatus) -> Object {
    let mut status = copy.status.clone();
    let mut values = vec![status.as_value_mut()];
    while let Some(value) = values.pop() {
        if let Some(observed) = value["observedGeneration"].as_i64() {
            let behind = i64::from(observed < copy.generation);
            value["observedGeneration"] = (template.generation - behind).max(0).into();
        }
        match value {
            Value::Array(items) => values.extend(items),
            Value::Object(fields) => values.extend(fields.values_mut()),
            _ => {}
        }
    }
    status
}

fn replicas(template: &Template, copies: &[CopyStatus], absent: i64, status: &mut Object) {
    let desired = i128::from(copies.iter().map(|copy| copy.desired).sum::<i64>() + absent);
    let wanted = i128::from(template.replicas.unwrap_or(0));
    let mut set = |field: &str, sum: i64, rounding: i128| {
        let scaled = (i128::from(sum) * wanted + rounding).checked_div(desired);
        let count = scaled.and_then(|count| count.try_into().ok()).unwrap_or(sum);
        set_count(status, field, count);
    };
    // These are rounded up and the others down, so rounding never finishes a rollout.
    for field in ["/replicas", "/unavailableReplicas", "/terminatingReplicas"] {
        set(field, copies.iter().map(|copy| copy.count(field)).sum(), desired - 1);
    }
    for field in PROGRESS_COUNTS {
        set(field, copies.iter().map(|copy| copy.count(field).min(copy.desired)).sum(), 0);
    }
}

/// An unobserved copy, or the lack of any, counts as a missing pod: 0 of 0 would end a rollout.
fn daemon_set(copies: &[CopyStatus], status: &mut Object) {
    const DESIRED: &str = "/desiredNumberScheduled";
    add_up(copies, status, DAEMON_COUNTS);
    let desired =
        copies.iter().map(|copy| copy.count(DESIRED).max(i64::from(!copy.phase.is_observed())));
    set_count(status, DESIRED, if copies.is_empty() { 1 } else { desired.sum() });
}

/// A Job has completed when all copies have, and failed when one has. Its counters may not fall.
fn job(old: &Object, worst: &CopyStatus, copies: &[CopyStatus]) -> Object {
    let mut status = old.clone();
    let is_finished = worst.phase.is_finished();
    add_up(if is_finished { &[] } else { copies }, &mut status, &["/active", "/ready"]);
    let succeeded = copies.iter().map(|copy| copy.count("/succeeded")).min().unwrap_or(0);
    let failed = copies.iter().map(|copy| copy.count("/failed")).sum();
    for (field, count) in [("/succeeded", succeeded), ("/failed", failed)] {
        set_count(&mut status, field, count.max(old.int(field).unwrap_or(0)));
    }
    let times = |field| copies.iter().filter_map(move |copy| copy.status.text(field));
    if let Some(start) = old.text("/startTime").or_else(|| times("/startTime").min()) {
        status.set("/startTime", start);
        if worst.phase == Phase::Complete {
            status.set("/completionTime", times("/completionTime").fold(start, Ord::max));
        }
    }
    // The conditions that announce an end could not be taken back if another copy ended otherwise.
    let conditions = worst.status.items("/conditions").iter();
    let conditions = conditions.filter(|condition| is_finished || condition["type"] == "Suspended");
    status.set("/conditions", json!(Vec::from_iter(conditions)));
    status
}

/// Addresses and the like mean nothing on the hub.
fn pod(old: &Object, worst: &Object) -> Object {
    let mut status = old.clone();
    for field in [
        "/observedGeneration",
        "/phase",
        "/reason",
        "/message",
        "/conditions",
        "/containerStatuses",
    ] {
        status.copy(worst, field);
    }
    status
}

fn add_up(copies: &[CopyStatus], status: &mut Object, fields: &[&str]) {
    for field in fields {
        set_count(status, field, copies.iter().map(|copy| copy.count(field)).sum());
    }
}

/// Zero is left out, so a kind gets no count that it does not have.
fn set_count(status: &mut Object, field: &str, count: i64) {
    match count {
        0 => drop(status.remove(field)),
        count => status.set(field, count.min(COUNT_MAX)),
    }
}

/// Equality for a built-in kind, where the server drops and adds zero values.
pub(super) fn is_equivalent(one: &Value, other: &Value) -> bool {
    if one.is_object() || other.is_object() {
        let mut fields = [one, other].into_iter().filter_map(Value::as_object).flatten();
        return fields.all(|(name, _)| is_equivalent(&one[name], &other[name]));
    }
    let is_zero = |value: &Value| {
        value.is_null() || *value == 0 || (value.is_array() && list(value).is_empty())
    };
    one == other || (is_zero(one) && is_zero(other))
}
