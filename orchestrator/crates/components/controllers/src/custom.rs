//! The CustomResourceDefinition finalizer: deletes the custom resources of a terminating
//! definition, then removes its finalizer.

use std::sync::Arc;

use crate::enqueue::enqueue_changes;
use crate::write;
use api::kinds::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::custom::FINALIZER;
use api::{Key, Kind, Object};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::{AnyCache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context, MetadataInformers};
use registry::Subresource;

/// Finalizes terminating CustomResourceDefinitions.
pub(super) struct CrdFinalizer {
    definitions: Arc<dyn AnyCache>,
    objects: Arc<MetadataInformers>,
}

impl CrdFinalizer {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work: WorkQueue<Key> = WorkQueue::default();
        let definitions = context.caches.any(&CUSTOM_RESOURCE_DEFINITION);
        enqueue_changes(&*definitions, &work);
        let queue = work.clone();
        let cached = Arc::clone(&definitions);
        let is_custom = |kind: &Kind| kind.scheme().custom_resource().is_some();
        let objects = MetadataInformers::follow(context, is_custom, move |_, kind, _, new| {
            // A definition is named `<plural>.<group>`, like its resource.
            let key = Key::cluster(kind.resource());
            if new.is_none() && cached.meta(&key).is_some_and(|definition| definition.is_deleting())
            {
                queue.add(key);
            }
        });
        (Self { definitions, objects }, work)
    }
}

impl Controller<Api> for CrdFinalizer {
    type Key = Key;
    const NAME: &'static str = "customresourcedefinition-controller";

    fn keys(&self) -> Vec<Key> {
        self.definitions.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(definition) = self.definitions.meta(key) else { return Ok(Next::Await) };
        if !definition.is_deleting() || !definition.has_finalizer(FINALIZER) {
            return Ok(Next::Await);
        }
        let kinds = self.objects.kinds();
        // A definition that was never served has no objects.
        if let Some((kind, cache)) = kinds.iter().find(|(kind, _)| kind.resource() == key.name) {
            cache.wait_for(definition.revision).await;
            let left = cache.keys();
            if !left.is_empty() {
                let outcome = super::namespace::delete_each(kind, &**cache, &left, api).await;
                set_terminating_condition(key, outcome.as_ref().err(), api).await?;
                return outcome.map(|()| Next::Await);
            }
        }
        write::remove_finalizer(&CUSTOM_RESOURCE_DEFINITION, &definition, FINALIZER, api).await?;
        Ok(Next::Await)
    }
}

/// Reports the progress of the cleanup in the definition's `Terminating` condition.
async fn set_terminating_condition(
    key: &Key,
    failure: Option<&Error>,
    api: &Api,
) -> Result<(), Error> {
    let (reason, message) = match failure {
        Some(error) => ("InstanceDeletionFailed", format!("could not issue all deletes: {error}")),
        None => ("InstanceDeletionInProgress", "CustomResource deletion is in progress".into()),
    };
    let condition = Condition { kind: "Terminating", status: "True", reason, message: &message };
    let set = |definition: &mut Object| {
        if definition.is_deleting() {
            set_condition(definition, condition, api.now());
        }
        Ok(())
    };
    api.modify(&CUSTOM_RESOURCE_DEFINITION, key, Subresource::Status, set).await.map(drop)
}
