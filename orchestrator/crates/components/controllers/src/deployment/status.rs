//! Computes a Deployment's status, without I/O. `kubectl rollout status` and
//! `kubectl wait --for=condition=Available` depend on the conditions, so their texts are
//! upstream's.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::rollout::{Bounds, Plan};
use api::time;
use controller_runtime::view::{Condition, Deployment, DeploymentStatus};

const AVAILABLE: &str = "Available";
const PROGRESSING: &str = "Progressing";
const FAILURE: &str = "ReplicaFailure";
const DONE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
pub(super) const CREATE_ERROR: &str = "ReplicaSetCreateError";
const PAUSED: &str = "DeploymentPaused";

/// The new status, and the delay until the progress deadline.
pub(super) fn status(
    deployment: &Deployment,
    plan: &Plan,
    now: Timestamp,
) -> (DeploymentStatus, Option<Duration>) {
    let mut status = counts(deployment, plan);

    let min_available = deployment.spec.replicas - Bounds::of(deployment).unavailable();
    let (holds, reason, message) = if status.available_replicas >= min_available {
        ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
    } else {
        ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
    };
    set(&mut status.conditions, condition(AVAILABLE, holds, reason, message.to_owned()), now);

    progress(deployment, plan, &mut status, now);

    // A ReplicaSet that cannot create or delete pods passes its condition on to the Deployment.
    let failure = plan
        .new
        .iter()
        .chain(&plan.old)
        .flat_map(|set| &set.set.status.conditions)
        .find(|condition| condition.kind == FAILURE);
    match failure {
        Some(failure) => set(&mut status.conditions, failure.clone(), now),
        None => status.conditions.retain(|condition| condition.kind != FAILURE),
    }

    let wake = deadline(deployment, &status.conditions).and_then(|at| {
        // One second more, because stored times are truncated to seconds.
        u64::try_from(at - now.as_second() + 1).ok().map(Duration::from_secs)
    });
    (status, wake.filter(|wait| !wait.is_zero()))
}

/// The status after the new ReplicaSet could not be created.
pub(super) fn refused(
    deployment: &Deployment,
    message: String,
    now: Timestamp,
) -> DeploymentStatus {
    let mut status = deployment.status.clone();
    if has_deadline(deployment) {
        set(&mut status.conditions, condition(PROGRESSING, "False", CREATE_ERROR, message), now);
    }
    status
}

/// Whether the Deployment has a progress deadline; `i32::MAX` means none.
fn has_deadline(deployment: &Deployment) -> bool {
    deployment.spec.progress_deadline_seconds.is_some_and(|seconds| seconds < i64::from(i32::MAX))
}

fn counts(deployment: &Deployment, plan: &Plan) -> DeploymentStatus {
    let all = || plan.old.iter().chain(&plan.new);
    let sum = |number: fn(&super::rollout::PlannedSet) -> i64| all().map(number).sum::<i64>();
    let available = sum(|set| set.set.status.available_replicas);
    let created = plan.create.as_ref().map_or(0, |create| create.replicas);
    let desired = sum(|set| set.replicas) + created;

    DeploymentStatus {
        replicas: sum(|set| set.set.status.replicas),
        updated_replicas: plan.new.as_ref().map_or(0, |new| new.set.status.replicas),
        ready_replicas: sum(|set| set.set.status.ready_replicas),
        available_replicas: available,
        unavailable_replicas: (desired - available).max(0),
        terminating_replicas: sum(|set| set.set.status.terminating_replicas),
        observed_generation: deployment.meta.generation,
        collision_count: deployment.status.collision_count,
        conditions: deployment.status.conditions.clone(),
    }
}

/// Updates the condition `Progressing`, as upstream's `syncRolloutStatus`.
fn progress(deployment: &Deployment, plan: &Plan, status: &mut DeploymentStatus, now: Timestamp) {
    if !has_deadline(deployment) {
        status.conditions.retain(|condition| condition.kind != PROGRESSING);
        return;
    }

    let current = find_progressing(&status.conditions).cloned();
    let reason = current.as_ref().map_or("", |current| current.reason.as_str());
    if deployment.spec.paused {
        if reason != PAUSED && reason != TIMED_OUT {
            let message = "Deployment is paused".to_owned();
            set(&mut status.conditions, condition(PROGRESSING, "Unknown", PAUSED, message), now);
        }
        return;
    }
    if reason == PAUSED {
        let message = "Deployment is resumed".to_owned();
        let resumed = condition(PROGRESSING, "Unknown", "DeploymentResumed", message);
        set(&mut status.conditions, resumed, now);
    }

    if let Some(create) = &plan.create {
        let message = format!("Created new replica set {:?}", create.name);
        record_progress(&mut status.conditions, "NewReplicaSetCreated", message, now);
        return;
    }

    let (kind, name) = match &plan.new {
        Some(new) => ("ReplicaSet", &new.set.meta.name),
        None => ("Deployment", &deployment.meta.name),
    };
    if plan.new.is_some() && find_progressing(&status.conditions).is_none() {
        let message = format!("Found new replica set \"{name}\"");
        set(
            &mut status.conditions,
            condition(PROGRESSING, "True", "FoundNewReplicaSet", message),
            now,
        );
    }

    // After a finished rollout, scaling or a lost pod does not start the deadline again.
    if status.updated_replicas == status.replicas && reason == DONE {
        return;
    }

    let was = &deployment.status;
    let desired = deployment.spec.replicas;
    let complete = status.updated_replicas == desired
        && status.replicas == desired
        && status.available_replicas == desired;
    let moved = status.updated_replicas > was.updated_replicas
        || status.replicas - status.updated_replicas < was.replicas - was.updated_replicas
        || status.ready_replicas > was.ready_replicas
        || status.available_replicas > was.available_replicas;

    if complete {
        let message = format!("{kind} \"{name}\" has successfully progressed.");
        set(&mut status.conditions, condition(PROGRESSING, "True", DONE, message), now);
    } else if moved {
        let message = format!("{kind} \"{name}\" is progressing.");
        record_progress(&mut status.conditions, "ReplicaSetUpdated", message, now);
    } else if deadline(deployment, &status.conditions).is_some_and(|at| at < now.as_second()) {
        let message = format!("{kind} \"{name}\" has timed out progressing.");
        set(&mut status.conditions, condition(PROGRESSING, "False", TIMED_OUT, message), now);
    }
}

/// The progress deadline of an unfinished rollout, in Unix seconds.
fn deadline(deployment: &Deployment, conditions: &[Condition]) -> Option<i64> {
    let seconds = deployment.spec.progress_deadline_seconds?;
    let current = find_progressing(conditions)?;
    if [DONE, TIMED_OUT, PAUSED].contains(&current.reason.as_str()) {
        return None;
    }

    let since = current.update.or(current.transition)?;
    Some(since.as_second().saturating_add(seconds))
}

fn find_progressing(conditions: &[Condition]) -> Option<&Condition> {
    conditions.iter().find(|condition| condition.kind == PROGRESSING)
}

fn condition(kind: &str, status: &str, reason: &str, message: String) -> Condition {
    Condition {
        kind: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        transition: None,
        update: None,
    }
}

/// Sets a condition, unless its status and reason are unchanged.
fn set(conditions: &mut Vec<Condition>, mut new: Condition, now: Timestamp) {
    // Stored times have whole seconds.
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
    new.update = Some(now);
    new.transition = Some(now);

    match conditions.iter_mut().find(|old| old.kind == new.kind) {
        Some(old) if old.status == new.status && old.reason == new.reason => {}
        Some(old) => {
            if old.status == new.status {
                new.transition = old.transition;
            }
            *old = new;
        }
        None => conditions.push(new),
    }
}

/// Sets `Progressing` with a new update time, which restarts the progress deadline.
fn record_progress(conditions: &mut Vec<Condition>, reason: &str, message: String, now: Timestamp) {
    let transition =
        find_progressing(conditions).filter(|old| old.is_true()).and_then(|old| old.transition);
    conditions.retain(|condition| condition.kind != PROGRESSING);
    set(conditions, condition(PROGRESSING, "True", reason, message), now);
    if let (Some(transition), Some(last)) = (transition, conditions.last_mut()) {
        last.transition = Some(transition);
    }
}

/// Whether this controller writes conditions of the type.
pub(super) fn is_own(kind: &str) -> bool {
    [AVAILABLE, PROGRESSING, FAILURE].contains(&kind)
}

/// A condition as it is stored.
pub(super) fn to_value(condition: &Condition) -> Value {
    let mut value = json!({"type": condition.kind, "status": condition.status});
    for (field, text) in [("reason", &condition.reason), ("message", &condition.message)] {
        if !text.is_empty() {
            value[field] = text.as_str().into();
        }
    }
    for (field, at) in
        [("lastUpdateTime", condition.update), ("lastTransitionTime", condition.transition)]
    {
        if let Some(at) = at {
            value[field] = time::seconds(at).into();
        }
    }
    value
}
