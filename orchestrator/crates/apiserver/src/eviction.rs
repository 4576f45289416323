//! `pods/NAME/eviction`: a delete that keeps to the pod's disruption budget.
//!
//! The budget is lowered by compare-and-swap before the pod goes, so that two evictions never
//! take the same disruption. The pod's name stays in it until the controller has seen the pod go.

use jiff::Timestamp;

use super::dispatch::AuthorizedRequest;
use super::options;
use api::kinds::{POD, POD_DISRUPTION_BUDGET};
use api::{Key, LabelSelector, Object, Status, lifecycle, user};
use client::condition::{Condition, set_condition};
use client::disruption::{check_and_decrement, count};
use registry::{Actor, DeleteOptions, ListOptions, Part, Registry};

/// Attempts, when other writers keep changing the pod.
const ATTEMPTS_MAX: usize = 20;

pub(super) async fn evict(
    registry: &Registry,
    request: &AuthorizedRequest,
    eviction: &Object,
    dry_run: bool,
) -> Result<(), Status> {
    if request.target.name.as_deref() != Some(eviction.name()) {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    let mut options = options::delete_body(&eviction.as_value()["deleteOptions"])?;
    options.dry_run |= dry_run;
    let key = Key { namespace: request.target.namespace.clone(), name: eviction.name().to_owned() };
    for _ in 0..ATTEMPTS_MAX {
        let pod = registry.get(&POD, &key).await?;
        // No disruption is taken for a delete whose preconditions do not hold.
        lifecycle::before_delete(&POD, &pod, &options, Timestamp::now())?;
        let unchanged = charge(registry, &pod, options.dry_run).await?;
        if options.dry_run {
            return Ok(());
        }
        match remove(&registry.admitted(), request, &pod, unchanged, options.clone()).await {
            Err(status) if status.is_conflict() && unchanged => {}
            done => return done,
        }
    }
    Err(Status::modified(&POD, &key.name))
}

/// Takes a disruption from the pod's budget, if one is needed. Returns true if the pod is exempt
/// because of its current state, so that the delete must be conditional on that state.
async fn charge(registry: &Registry, pod: &Object, dry_run: bool) -> Result<bool, Status> {
    if pod.is_deleting()
        || matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed" | "Pending"))
    {
        return Ok(true);
    }
    let kind = &POD_DISRUPTION_BUDGET;
    let mut budgets = registry.list(kind, pod.namespace(), &ListOptions::default()).await?.items;
    budgets.retain(|budget| {
        let selector = budget.get("/spec/selector").and_then(LabelSelector::from_json);
        selector.is_some_and(|selector| selector.matches(pod))
    });
    let Some(mut budget) = budgets.pop() else { return Ok(false) };
    if !budgets.is_empty() {
        let message = "This pod has more than one PodDisruptionBudget, which the eviction \
                       subresource does not support.";
        return Err(Status { message: message.to_owned(), details: None, ..Status::internal("") });
    }
    let (healthy, desired) = (count(&budget, "currentHealthy"), count(&budget, "desiredHealthy"));
    let lenient = budget.text("/spec/unhealthyPodEvictionPolicy") == Some("AlwaysAllow");
    let ready = pod.condition("Ready").is_some_and(|ready| ready["status"] == "True");
    if !ready && (lenient || (desired > 0 && healthy >= desired)) {
        return Ok(true);
    }
    let decrement = |budget: &mut Object| check_and_decrement(budget, pod.name(), Timestamp::now());
    if dry_run {
        decrement(&mut budget)?;
    } else {
        let server = Actor::new("system:apiserver", &[user::MASTERS]);
        registry.modify(&server, kind, &budget.key(), Part::Status, decrement).await?;
    }
    Ok(false)
}

/// Sets the pod's `DisruptionTarget` condition, and deletes the pod.
async fn remove(
    registry: &Registry,
    request: &AuthorizedRequest,
    pod: &Object,
    unchanged: bool,
    mut options: DeleteOptions,
) -> Result<(), Status> {
    let unchanged = unchanged || options.preconditions.resource_version.is_some();
    let mark = |current: &mut Object| {
        if current.uid() != pod.uid()
            || (unchanged && current.resource_version() != pod.resource_version())
        {
            return Err(Status::modified(&POD, pod.name()));
        }
        let why = Condition {
            kind: "DisruptionTarget",
            status: "True",
            reason: "EvictionByEvictionAPI",
            message: "Eviction API: evicting",
        };
        set_condition(current, why, Timestamp::now());
        Ok(())
    };
    let marked = registry.modify(&request.actor, &POD, &pod.key(), Part::Status, mark).await?;
    options.preconditions.uid = Some(pod.uid().to_owned());
    options.preconditions.resource_version =
        marked.resource_version().filter(|_| unchanged).map(|revision| revision.to_string());
    registry.delete(&request.actor, &POD, &pod.key(), &options).await.map(drop)
}
