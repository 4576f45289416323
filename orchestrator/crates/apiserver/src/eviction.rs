//! `pods/NAME/eviction`: a delete that keeps to the pod's disruption budget.
//!
//! The budget is lowered by compare-and-swap before the pod goes, so that two evictions never
//! take the same disruption. The pod's name stays in it until the controller has seen the pod go.

use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::OnceCell;

use super::dispatch::{AuthorizedRequest, Server};
use super::options;
use api::kinds::{POD, POD_DISRUPTION_BUDGET};
use api::{Key, LabelSelector, Object, Status, lifecycle, user};
use controller_runtime::Cache;
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::disruption::{check_and_decrement, count};
use controller_runtime::selectors::Selecting;
use controller_runtime::view::PodDisruptionBudget;
use master_runtime::Context;
use registry::{Actor, DeleteOptions, Registry, Subresource};

/// Attempts, when other writers keep changing the pod.
const ATTEMPTS_MAX: usize = 20;
/// How long the cache of the budgets may take to catch up with the store.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Finds the budgets of a pod by its labels. Follows all budgets from the first eviction.
pub(crate) struct Budgets {
    context: Context,
    index: OnceCell<(Cache<PodDisruptionBudget>, Selecting)>,
}

impl Budgets {
    pub(crate) fn new(context: &Context) -> Self {
        Self { context: context.separate(), index: OnceCell::new() }
    }

    /// The stored budgets that select a pod.
    async fn of(&self, pod: &Object) -> Result<Vec<Object>, Status> {
        let follow = async || {
            let cache = self.context.caches.get::<PodDisruptionBudget>();
            // A malformed budget may have lost its selector, so it is read for every pod.
            let index = cache.selecting(|budget| match budget.meta.malformed {
                Some(_) => Some(LabelSelector::default()),
                None => budget.spec.selector.clone(),
            });
            (cache, index)
        };
        let ((cache, index), registry) =
            (self.index.get_or_init(follow).await, &self.context.registry);
        let caught_up =
            tokio::time::timeout(CATCH_UP, cache.wait_for(registry.newest_revision().await?));
        caught_up
            .await
            .map_err(|_| Status::too_many_requests("the disruption budgets cannot be read", 1))?;
        let labels = pod.labels().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let mut budgets = Vec::new();
        for key in index.matching(pod.namespace().unwrap_or_default(), &labels) {
            budgets.extend(registry.find_readable(&POD_DISRUPTION_BUDGET, &key).await?);
        }
        budgets.retain(|budget| {
            let selector = budget.get("/spec/selector").and_then(LabelSelector::from_json);
            selector.is_some_and(|selector| selector.matches(pod))
        });
        Ok(budgets)
    }
}

pub(super) async fn evict(
    Server { registry, budgets, .. }: &Server,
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
        let unchanged = charge(registry, budgets, &pod, options.dry_run).await?;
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
async fn charge(
    registry: &Registry,
    budgets: &Budgets,
    pod: &Object,
    dry_run: bool,
) -> Result<bool, Status> {
    if pod.is_deleting()
        || matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed" | "Pending"))
    {
        return Ok(true);
    }
    let kind = &POD_DISRUPTION_BUDGET;
    let mut budgets = budgets.of(pod).await?;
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
        registry.modify(&server, kind, &budget.key(), Subresource::Status, decrement).await?;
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
    let marked =
        registry.modify(&request.actor, &POD, &pod.key(), Subresource::Status, mark).await?;
    options.preconditions.uid = Some(pod.uid().to_owned());
    options.preconditions.resource_version =
        marked.resource_version().filter(|_| unchanged).map(|revision| revision.to_string());
    registry.delete(&request.actor, &POD, &pod.key(), &options).await.map(drop)
}
