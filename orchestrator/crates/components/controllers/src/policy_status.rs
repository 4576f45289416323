//! Type-checks the expressions of each ValidatingAdmissionPolicy, and reports errors in its status.

use std::sync::Arc;

use crate::enqueue::enqueue_changes;
use api::admission::type_checking;
use api::kinds::VALIDATING_ADMISSION_POLICY;
use api::{Key, Object};
use controller_runtime::{AnyCache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// Writes `status.typeChecking` of ValidatingAdmissionPolicies.
pub(super) struct PolicyStatusController(Arc<dyn AnyCache>);

impl PolicyStatusController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let policies = context.caches.any(&VALIDATING_ADMISSION_POLICY);
        enqueue_changes(&*policies, &work);
        (Self(policies), work)
    }
}

impl Controller<Api> for PolicyStatusController {
    type Key = Key;
    const NAME: &'static str = "validatingadmissionpolicy-status";

    fn keys(&self) -> Vec<Key> {
        self.0.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let kinds = api.context().registry.catalog().now();
        let check = |policy: &mut Object| {
            if policy.int("/status/observedGeneration") < Some(policy.generation()) {
                policy
                    .set("/status/typeChecking", type_checking(&policy.as_value()["spec"], &kinds));
                policy.set("/status/observedGeneration", policy.generation());
            }
            Ok(())
        };
        if self.0.meta(key).is_some() {
            api.modify(&VALIDATING_ADMISSION_POLICY, key, Subresource::Status, check).await?;
        }
        Ok(Next::Await)
    }
}
