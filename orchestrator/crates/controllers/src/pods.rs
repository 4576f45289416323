//! Pods made from a template and taken away again: what the controllers of workloads share.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde_json::{Value, json};

use api::kinds::POD;
use client::api::exactly;
use client::view::{ObjectRef, Pod};
use client::{Api, Error, Severity};

/// Pods made or removed in one run.
pub(super) const BURST: usize = 500;
/// A pod that its node rejects at once is not replaced in a tight loop.
pub(super) const LIFE_MIN: Duration = Duration::from_secs(1);
/// Annotation by which a user says which pods are dear.
pub(super) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// A write that failed, and under which word it is shown.
#[derive(Debug)]
pub(super) struct Trouble {
    pub(super) reason: &'static str,
    pub(super) error: Error,
}

/// A pod of an owner as its template has it. The server chooses the end of its name.
pub(super) fn of_template(template: &Value, owner: &ObjectRef) -> Value {
    let mut metadata = json!({
        "generateName": format!("{}-", owner.key.name),
        "namespace": owner.key.namespace,
        "ownerReferences": [owner.controller_reference()],
    });
    for field in ["labels", "annotations", "finalizers"] {
        match template.pointer(&format!("/metadata/{field}")) {
            None | Some(Value::Null) => {}
            Some(value) => metadata[field] = value.clone(),
        }
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]})
}

/// Does something so many times in batches of 1, 2, 4 … and stops behind the first batch with a
/// failure: a template that no pod can be made from fails once and not five hundred times. Answers how
/// often it was done.
pub(super) async fn slow_start<E, F: Future<Output = Result<(), E>>>(
    count: usize,
    act: impl Fn(usize) -> F,
) -> (usize, Option<E>) {
    let (mut done, mut batch) = (0, 1);
    while done < count {
        let next = done..count.min(done + batch);
        let size = next.len();
        let all = join_all(next.map(&act)).await;
        let good = all.iter().filter(|one| one.is_ok()).count();
        done += good;
        if good < size {
            return (done, all.into_iter().find_map(Result::err));
        }
        batch *= 2;
    }
    (done, None)
}

/// Creates so many pods. Answers how many were made.
pub(super) async fn create(
    owner: &ObjectRef,
    count: usize,
    pod: impl Fn(usize) -> Value + Send + Sync,
    api: &Api,
) -> (usize, Option<Trouble>) {
    slow_start(count, |nth| create_one(owner, pod(nth), api)).await
}

/// Creates one pod, and tells.
async fn create_one(owner: &ObjectRef, pod: Value, api: &Api) -> Result<(), Trouble> {
    match api.create(&POD, pod).await {
        Ok(pod) => {
            let message = format!("Created pod: {}", pod.name());
            api.report(owner, Severity::Normal, "SuccessfulCreate", message);
            Ok(())
        }
        Err(error) => {
            let message = format!("Error creating: {error}");
            api.report(owner, Severity::Warning, "FailedCreate", message);
            Err(Trouble { reason: "FailedCreate", error })
        }
    }
}

/// Deletes pods, and tells. Answers the first failure.
pub(super) async fn delete(pods: &[Arc<Pod>], owner: &ObjectRef, api: &Api) -> Option<Trouble> {
    let all = join_all(pods.iter().map(|pod| delete_one(pod, owner, api))).await;
    all.into_iter().find_map(Result::err)
}

async fn delete_one(pod: &Pod, owner: &ObjectRef, api: &Api) -> Result<(), Trouble> {
    match api.delete(&POD, &pod.meta.key(), &exactly(&pod.meta.uid)).await {
        Ok(()) => {
            let message = format!("Deleted pod: {}", pod.meta.name);
            api.report(owner, Severity::Normal, "SuccessfulDelete", message);
            Ok(())
        }
        Err(error) => {
            let message = format!("Error deleting: {error}");
            api.report(owner, Severity::Warning, "FailedDelete", message);
            Err(Trouble { reason: "FailedDelete", error })
        }
    }
}

/// How long until a ready pod counts as available; `None` when it does.
pub(super) fn available_in(pod: &Pod, min_ready_seconds: i64, now: Timestamp) -> Option<Duration> {
    if min_ready_seconds <= 0 {
        return None;
    }
    let since = pod.ready_since().unwrap_or(now);
    let left = since.as_second() + min_ready_seconds - now.as_second();
    u64::try_from(left).ok().filter(|left| *left > 0).map(Duration::from_secs)
}

/// Whether a pod has ended and is too young to be replaced.
pub(super) fn ended_at_once(pod: &Pod, now: Timestamp) -> bool {
    pod.is_terminal()
        && pod.meta.created.is_some_and(|at| now.duration_since(at).unsigned_abs() < LIFE_MIN)
}

/// The pods to remove: those of least [`rank`]. `related` pods crowd a node as well.
pub(super) fn doomed(live: &[&Arc<Pod>], related: &[Arc<Pod>], surplus: usize) -> Vec<Arc<Pod>> {
    if surplus == 0 {
        return Vec::new();
    }
    let mut per_node: BTreeMap<&str, i64> = BTreeMap::new();
    for pod in live.iter().copied().chain(related).filter(|pod| pod.is_active()) {
        *per_node.entry(&pod.node).or_insert(0) += 1;
    }
    let mut order: Vec<&Arc<Pod>> = live.to_vec();
    order.sort_by_cached_key(|pod| rank(pod, per_node[pod.node.as_str()]));
    order.into_iter().take(surplus).cloned().collect()
}

/// What is lost with a pod, from least to most. In turn: a place on a node, progress towards
/// running, readiness, the user's own word, spread over nodes, time being ready, calm (few
/// restarts), age, and the name so that the order is total.
fn rank(pod: &Pod, on_its_node: i64) -> impl Ord + use<> {
    let phase = match pod.phase.as_str() {
        "Running" => 2,
        "Unknown" => 1,
        _ => 0,
    };
    let cost: i64 =
        pod.meta.annotation(DELETION_COST).and_then(|text| text.parse().ok()).unwrap_or(0);
    let placed = !pod.node.is_empty();
    let crowded = Reverse(if placed { on_its_node } else { 0 });
    (
        (placed, phase, pod.is_ready(), cost, crowded),
        (Reverse(pod.ready_since()), Reverse(pod.restarts), Reverse(pod.meta.created)),
        Reverse(pod.meta.name.clone()),
    )
}
