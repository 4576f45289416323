//! Stops the pods of a request's volumes.

use std::sync::Arc;

use api::Status;
use api::kinds::POD;
use controller_runtime::Error;
use controller_runtime::api::uid_precondition;
use controller_runtime::condition::Condition;
use controller_runtime::view::{Index, Pod};
use master_runtime::Api;

use crate::mover::Mover;
use crate::mover::plan::{Facts, Outcome};

const DISRUPTION: Condition<'static> = Condition {
    kind: "DisruptionTarget",
    status: "True",
    reason: "EvictionByVolumeMover",
    message: "Volume mover: its volume is being moved or restored",
};

impl Mover {
    /// Checks that the disruption budgets allow evicting all the pods at once. A pod that was
    /// evicted alone could not be replaced while its volume is held.
    pub(crate) async fn check_budgets(&self, facts: &Facts) -> Outcome {
        if facts.volume.request.as_ref().is_some_and(|request| request.disable_eviction) {
            return Outcome::Done;
        }

        let check = async {
            let mut pods = Vec::new();
            for pod in self.pods_of(&facts.group) {
                pods.extend(self.context.registry.find(&POD, &pod.meta.key()).await?);
            }
            self.budgets.check(&pods).await
        };
        match check.await {
            Ok(()) => Outcome::Done,
            Err(status) => blocked(&status),
        }
    }

    /// Evicts the pods with these UIDs, and stops at the first that a disruption budget protects.
    pub(crate) async fn evict(
        &self,
        facts: &Facts,
        uids: &[String],
        api: &Api,
    ) -> Result<Outcome, Error> {
        let request = facts.volume.request.clone().unwrap_or_default();
        for pod in self.with_uids(uids) {
            let stored = api.get(&POD, &pod.meta.key()).await?;
            let Some(stored) = stored.filter(|stored| stored.uid() == pod.meta.uid) else {
                continue;
            };

            if !request.disable_eviction
                && let Err(status) = self.budgets.charge(&stored, false).await
            {
                return Ok(blocked(&status));
            }
            api.disrupt_pod(&pod, DISRUPTION, request.grace_period_seconds).await?;
        }
        Ok(Outcome::Done)
    }

    /// Deletes pods without a grace period: their node is lost, or has never started them.
    pub(crate) async fn remove_pods(&self, uids: &[String], api: &Api) -> Result<Outcome, Error> {
        for pod in self.with_uids(uids) {
            let mut options = uid_precondition(&pod.meta.uid);
            options.grace_period_seconds = Some(0);
            api.delete(&POD, &pod.meta.key(), &options).await?;
        }
        Ok(Outcome::Done)
    }

    fn with_uids(&self, uids: &[String]) -> Vec<Arc<Pod>> {
        uids.iter().flat_map(|uid| self.pods.by(Index::Uid, uid)).collect()
    }
}

fn blocked(refusal: &Status) -> Outcome {
    let cause = refusal.details.iter().flat_map(|details| &details.causes).next();
    Outcome::Waiting(cause.map_or(&refusal.message, |cause| &cause.message).clone())
}
