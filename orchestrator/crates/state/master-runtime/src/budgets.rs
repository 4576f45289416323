//! Takes the disruption of an eviction from the pod's budget.
//!
//! The budget is lowered by compare-and-swap before the pod goes, so that two evictions never
//! take the same disruption. The pod's name stays in it until the controller has seen the pod go.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::OnceCell;

use crate::Context;
use api::kinds::POD_DISRUPTION_BUDGET;
use api::{LabelSelector, Object, Status, user};
use controller_runtime::Cache;
use controller_runtime::disruption::{check_and_decrement, count};
use controller_runtime::selectors::Selecting;
use controller_runtime::view::PodDisruptionBudget;
use registry::{Actor, Subresource};

/// How long the cache of the budgets may take to catch up with the store.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Finds the budgets of a pod by its labels. Follows all budgets from the first eviction.
pub struct Budgets {
    context: Context,
    index: OnceCell<(Cache<PodDisruptionBudget>, Selecting)>,
}

/// What the eviction of a pod costs.
enum Cost {
    /// Nothing, because of the pod's current state.
    Exempt,
    NoBudget,
    Disruption(Object),
}

impl Budgets {
    /// Reads nothing yet.
    pub fn new(context: &Context) -> Self {
        Self { context: context.separate(), index: OnceCell::new() }
    }

    /// Takes a disruption from the pod's budget, if one is needed. Returns true if the pod is exempt
    /// because of its current state, so that the delete must be conditional on that state.
    #[tasks::boxed]
    pub async fn charge(&self, pod: &Object, dry_run: bool) -> Result<bool, Status> {
        let mut budget = match self.cost(pod).await? {
            Cost::Exempt => return Ok(true),
            Cost::NoBudget => return Ok(false),
            Cost::Disruption(budget) => budget,
        };
        let decrement =
            |budget: &mut Object| check_and_decrement(budget, pod.name(), Timestamp::now());
        if dry_run {
            decrement(&mut budget)?;
        } else {
            let server = Actor::new("system:apiserver", &[user::MASTERS]);
            let registry = &self.context.registry;
            let kind = &POD_DISRUPTION_BUDGET;
            registry.modify(&server, kind, &budget.key(), Subresource::Status, decrement).await?;
        }
        Ok(false)
    }

    /// Refuses as an eviction would, unless all of the pods could be evicted now.
    #[tasks::boxed]
    pub async fn check(&self, pods: &[Object]) -> Result<(), Status> {
        let mut budgets = BTreeMap::new();
        for pod in pods {
            if let Cost::Disruption(budget) = self.cost(pod).await? {
                let budget = budgets.entry(budget.key()).or_insert(budget);
                check_and_decrement(budget, pod.name(), Timestamp::now())?;
            }
        }
        Ok(())
    }

    async fn cost(&self, pod: &Object) -> Result<Cost, Status> {
        if pod.is_deleting()
            || matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed" | "Pending"))
        {
            return Ok(Cost::Exempt);
        }
        let mut budgets = self.of(pod).await?;
        let Some(budget) = budgets.pop() else { return Ok(Cost::NoBudget) };
        if !budgets.is_empty() {
            let message = "This pod has more than one PodDisruptionBudget, which the eviction \
                           subresource does not support.";
            let message = message.to_owned();
            return Err(Status { message, details: None, ..Status::internal("") });
        }
        let healthy = count(&budget, "currentHealthy");
        let desired = count(&budget, "desiredHealthy");
        let lenient = budget.text("/spec/unhealthyPodEvictionPolicy") == Some("AlwaysAllow");
        let ready = pod.condition("Ready").is_some_and(|ready| ready["status"] == "True");
        if !ready && (lenient || (desired > 0 && healthy >= desired)) {
            return Ok(Cost::Exempt);
        }
        Ok(Cost::Disruption(budget))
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
