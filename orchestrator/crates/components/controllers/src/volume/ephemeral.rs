//! Makes the claims of pods' `ephemeral` volumes. The pod owns them, so they go with it.

use serde_json::json;

use crate::enqueue::{enqueue_by, enqueue_if, keys_if};
use api::Key;
use api::kinds::PERSISTENT_VOLUME_CLAIM;
use controller_runtime::view::{Index, ObjectRef, PersistentVolumeClaim, Pod};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};

/// Creates the claims of generic ephemeral volumes.
pub(crate) struct EphemeralVolumeController {
    pods: Cache<Pod>,
    claims: Cache<PersistentVolumeClaim>,
}

impl EphemeralVolumeController {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self { pods: context.caches.get(), claims: context.caches.get() };
        this.pods.subscribe(enqueue_if(&work, has_ephemeral_volume));
        let queue = work.clone();
        let pods = this.pods.clone();
        this.claims.subscribe(move |change| {
            if change.new.is_none() {
                enqueue_by(&queue, &pods, Index::Claim, &change.key.to_string());
            }
        });
        (this, work)
    }
}

fn has_ephemeral_volume(pod: &Pod) -> bool {
    pod.claims.iter().any(|claim| claim.template.is_some())
}

impl Controller<Api> for EphemeralVolumeController {
    type Key = Key;
    const NAME: &'static str = "ephemeral-volume-controller";

    fn keys(&self) -> Vec<Key> {
        keys_if(&self.pods, has_ephemeral_volume)
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(pod) = self.pods.get_well_formed(key).filter(|pod| pod.is_active()) else {
            return Ok(Next::Await);
        };
        let about = ObjectRef::to(&*pod);
        let namespace = &pod.meta.namespace;
        for used in &pod.claims {
            let Some(mut claim) = used.template.clone() else { continue };
            let failed = |why: String| {
                let message = format!("ephemeral volume {}: {why}", used.volume);
                api.report(&about, Severity::Warning, "FailedBinding", message);
            };
            if let Some(present) = self.claims.get(&Key::namespaced(namespace, &used.name)) {
                used.check_owner(&pod.meta, &present.meta).unwrap_or_else(failed);
                continue;
            }
            let owners = [about.controller_reference()];
            let metadata =
                json!({"namespace": namespace, "name": used.name, "ownerReferences": owners});
            json_patch::merge(
                &mut claim,
                &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}),
            );
            let created = api.create(&PERSISTENT_VOLUME_CLAIM, claim).await;
            created.inspect_err(|error| failed(format!("create PVC {}: {error}", used.name)))?;
        }
        Ok(Next::Await)
    }
}
