//! Takes one disruption from a PodDisruptionBudget, as an eviction does.

use jiff::Timestamp;

use crate::condition::set_budget_condition;
use api::kinds::POD_DISRUPTION_BUDGET;
use api::status::Cause;
use api::validate::error::{entries, text};
use api::{Object, Status, time};

/// The most entries that `disruptedPods` may have before evictions are refused.
const DISRUPTED_MAX: usize = 2000;

/// A counter in the budget's status; 0 if it is absent.
pub fn count(budget: &Object, field: &str) -> i64 {
    budget.as_value()["status"][field].as_i64().unwrap_or(0)
}

/// Lowers `disruptionsAllowed` and records the pod in `disruptedPods`, or refuses with 429.
pub fn check_and_decrement(budget: &mut Object, pod: &str, now: Timestamp) -> Result<(), Status> {
    if count(budget, "observedGeneration") < budget.generation() {
        return Err(refusal(budget, "is still being processed by the server.", Some(10)));
    }
    if entries(&budget.as_value()["status"], "disruptedPods").count() > DISRUPTED_MAX {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(Status::forbidden(&POD_DISRUPTION_BUDGET, budget.name(), why));
    }
    let [allowed, healthy, desired] = ["disruptionsAllowed", "currentHealthy", "desiredHealthy"]
        .map(|field| count(budget, field));

    // A pod that is evicted twice is disrupted once, unless other pods have failed meanwhile.
    let entry = format!("/status/disruptedPods/{pod}");
    if budget.get(&entry).is_some() && healthy >= desired {
        budget.set(&entry, time::seconds(now));
        return Ok(());
    }

    if allowed <= 0 {
        const NOT_NOW: &str = "does not allow evicting pods currently";
        let why = match budget
            .condition("DisruptionAllowed")
            .filter(|condition| condition["reason"] == "SyncFailed")
        {
            Some(failed) => {
                format!("{NOT_NOW} because it failed sync: {}", text(failed, "message"))
            }
            None if healthy <= desired => {
                format!("needs {desired} healthy pods and has {healthy} currently")
            }
            None => NOT_NOW.to_owned(),
        };
        return Err(refusal(budget, &why, None));
    }
    budget.set(&entry, time::seconds(now));
    set_budget_condition(budget, Ok(allowed - 1), now);
    Ok(())
}

fn refusal(budget: &Object, why: &str, retry_after: Option<u32>) -> Status {
    let mut status = Status::too_many_requests(
        "Cannot evict pod as it would violate the pod's disruption budget.",
        0,
    );
    let details = status.details.get_or_insert_default();
    let message = format!("The disruption budget {} {why}", budget.name());
    details.causes.push(Cause { reason: "DisruptionBudget", message, field: String::new() });
    details.retry_after_seconds = retry_after;
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evictions_of_one_pod_take_one_disruption() {
        let status = serde_json::json!({"status": {"disruptionsAllowed": 2, "currentHealthy": 3, "desiredHealthy": 1}});
        let mut budget = Object::from_value(status).unwrap();
        let evict = |pod| check_and_decrement(&mut budget, pod, Timestamp::UNIX_EPOCH).is_ok();
        assert_eq!(
            ["a", "a", "a", "b", "c", "a"].map(evict),
            [true, true, true, true, false, true]
        );
    }
}
