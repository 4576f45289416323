//! Pod creation and deletion for the workload controllers, like upstream's `PodControl`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::parallel::{self, IN_FLIGHT_MAX};
use crate::enqueue::has_same_membership;
use crate::write;
use api::kinds::POD;
use controller_runtime::view::{ObjectRef, Pod};
use controller_runtime::{Change, Error};
use master_runtime::Api;

/// A pod that its node rejects at once is not replaced in a tight loop.
pub(super) const POD_LIFETIME_MIN: Duration = Duration::from_secs(1);

/// The most pods that a reconcile creates or deletes after it has visited so many objects. With a
/// fixed limit, the visits for each pod would grow with the size of its owner.
pub(super) fn burst(visited: usize) -> usize {
    (visited / 4).max(500)
}

/// Calls an event handler only for the changes that a set of pods acts on or counts. A binding, an
/// address or a container's state is not worth a pass over all pods of the set.
pub(super) fn on_lifecycle_change(
    handler: impl Fn(&Change<'_, Pod>) + Send + Sync + 'static,
) -> impl Fn(&Change<'_, Pod>) + Send + Sync + 'static {
    let state = |pod: &Pod| {
        (pod.is_ready(), pod.ready_since(), pod.meta.is_deleting(), pod.meta.malformed.is_some())
    };
    move |change| {
        let is_same = change.old.zip(change.new).is_some_and(|(old, new)| {
            old.phase == new.phase
                && state(old) == state(new)
                && old.target_node().is_none_or(|node| new.target_node() == Some(node))
                && has_same_membership(&old.meta, &new.meta)
        });
        if !is_same {
            handler(change);
        }
    }
}

/// A pod built from an owner's template. The server generates the suffix of its name.
pub(super) fn from_template(template: &Value, owner: &ObjectRef) -> Value {
    let mut metadata = json!({
        "generateName": format!("{}-", owner.key.name),
        "namespace": owner.key.namespace,
    });
    // `json!` would copy the values that these assignments move.
    metadata["ownerReferences"] = Value::Array(vec![owner.controller_reference()]);
    for field in ["labels", "annotations", "finalizers"] {
        match template["metadata"].get(field) {
            None | Some(Value::Null) => {}
            Some(value) => metadata[field] = value.clone(),
        }
    }

    let mut pod = json!({"apiVersion": "v1", "kind": "Pod"});
    pod["metadata"] = metadata;
    pod["spec"] = template["spec"].clone();
    pod
}

/// Calls `act` `count` times in batches of 1, 2, 4 …, and stops after the first batch with a
/// failure: an invalid template then fails once instead of 500 times. Returns the number of
/// successes.
pub(super) async fn slow_start<E, F: Future<Output = Result<(), E>>>(
    count: usize,
    act: impl Fn(usize) -> F,
) -> (usize, Result<(), E>) {
    let mut done = 0;
    let mut batch = 1;
    while done < count {
        let next = done..count.min(done + batch);
        let size = next.len();
        let all = join_all(next.map(&act)).await;

        let good = all.iter().filter(|result| result.is_ok()).count();
        done += good;
        if good < size {
            return (done, all.into_iter().collect());
        }
        batch = IN_FLIGHT_MAX.min(batch * 2);
    }
    (done, Ok(()))
}

/// Creates `count` pods with slow start. Returns how many were created. That a terminating
/// namespace refuses them is no failure.
pub(super) async fn create(
    owner: &ObjectRef,
    count: usize,
    pod: impl Fn(usize) -> Value + Send + Sync,
    api: &Api,
) -> (usize, Result<(), Error>) {
    match slow_start(count, |nth| create_one(owner, pod(nth), api)).await {
        (created, Err(error)) if is_namespace_terminating(&error) => (created, Ok(())),
        outcome => outcome,
    }
}

pub(super) fn is_namespace_terminating(error: &Error) -> bool {
    let Error::Refused(status) = error else { return false };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}

async fn create_one(owner: &ObjectRef, pod: Value, api: &Api) -> Result<(), Error> {
    let created = match api.create(&POD, pod).await {
        Err(error) if is_namespace_terminating(&error) => return Err(error),
        created => created.map(|pod| format!("Created pod: {}", pod.name())),
    };
    write::report(owner, "Create", created, "Error creating", api)
}

/// Deletes pods and records events. Returns the first failure.
pub(super) async fn delete(pods: &[Arc<Pod>], owner: &ObjectRef, api: &Api) -> Result<(), Error> {
    parallel::each(pods, |pod| async move {
        let deleted = write::delete(&**pod, api).await;
        let deleted = deleted.map(|()| format!("Deleted pod: {}", pod.meta.name));
        write::report(owner, "Delete", deleted, "Error deleting", api)
    })
    .await
}

/// How long until a ready pod counts as available; `None` when it does.
pub(super) fn available_in(pod: &Pod, min_ready_seconds: i64, now: Timestamp) -> Option<Duration> {
    if min_ready_seconds <= 0 {
        return None;
    }
    let since = pod.ready_since().unwrap_or(now);
    if controller_runtime::clock::is_ahead(since, now) {
        return None;
    }

    let left = since.as_second() + min_ready_seconds - now.as_second();
    u64::try_from(left).ok().filter(|left| *left > 0).map(Duration::from_secs)
}

/// Whether a pod has terminated and is too young to be replaced yet.
pub(super) fn terminated_early(pod: &Pod, now: Timestamp) -> bool {
    pod.is_terminal()
        && pod
            .meta
            .created
            .is_some_and(|at| now.duration_since(at).unsigned_abs() < POD_LIFETIME_MIN)
}

/// What is left of a back-off that began with a failure at `failed`. Pods are replaced after it.
pub(super) fn backoff_left(
    backoff: Duration,
    failed: Timestamp,
    now: Timestamp,
) -> Option<Duration> {
    if controller_runtime::clock::is_ahead(failed, now) {
        return None;
    }
    let left = SignedDuration::try_from(backoff).ok()? - now.duration_since(failed);
    if left.is_positive() { Some(left.unsigned_abs()) } else { None }
}
