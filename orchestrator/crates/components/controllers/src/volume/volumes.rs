//! Updates the phase of each PersistentVolume, and protects the volume while it is bound.

use super::plan::{self, VolumeStep};
use super::protect;
use crate::enqueue::{enqueue_by, enqueue_object};
use api::kinds::storage::{BOUND_BY_CONTROLLER, VOLUME_PROTECTION};
use api::object::escape;
use api::{Key, Object, time};
use controller_runtime::view::{Index, ObjectRef, PersistentVolume, PersistentVolumeClaim};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// The volume half of the PersistentVolume controller, with PV protection.
pub(crate) struct VolumeController {
    volumes: Cache<PersistentVolume>,
    claims: Cache<PersistentVolumeClaim>,
}

impl VolumeController {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self { volumes: context.caches.get(), claims: context.caches.get() };
        this.volumes.subscribe(enqueue_object(&work));
        let queue = work.clone();
        let volumes = this.volumes.clone();
        this.claims.subscribe(move |change| {
            enqueue_by(&queue, &volumes, Index::Claim, &change.key.to_string());
        });
        (this, work)
    }
}

impl Controller<Api> for VolumeController {
    type Key = Key;
    const NAME: &'static str = "persistentvolume-controller";

    fn keys(&self) -> Vec<Key> {
        self.volumes.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(volume) = self.volumes.get(key) else { return Ok(Next::Await) };
        // A claim that is only missing from the cache must not cost the volume its data.
        self.claims.wait_for(volume.meta.revision).await;
        let claim = volume.claim().and_then(|key| self.claims.get(&key));
        let step = plan::volume(&volume, claim.as_deref());
        let in_use = step == VolumeStep::Phase("Bound");
        if protect(api, &*volume, VOLUME_PROTECTION, async { in_use }).await? {
            return Ok(Next::Await);
        }
        match step {
            VolumeStep::Wait => {}
            VolumeStep::Phase(phase) => set_phase(&volume, phase, None, api).await?,
            VolumeStep::Fail(reason, message) => {
                set_phase(&volume, "Failed", Some(message), api).await?;
                api.report(&ObjectRef::to(&*volume), Severity::Warning, reason, message.to_owned());
            }
            VolumeStep::Unbind => api.update(&*volume, Subresource::Main, unbind).await?,
        }
        Ok(Next::Await)
    }
}

/// Undoes a binding. A volume that a user pre-bound keeps its `claimRef`, without the UID.
fn unbind(volume: &mut Object) {
    let ours = volume.remove(&format!("/metadata/annotations/{}", escape(BOUND_BY_CONTROLLER)));
    volume.remove(if ours.is_some() { "/spec/claimRef" } else { "/spec/claimRef/uid" });
}

async fn set_phase(
    volume: &PersistentVolume,
    phase: &str,
    message: Option<&str>,
    api: &Api,
) -> Result<(), Error> {
    if volume.status.phase == phase {
        return Ok(());
    }
    let mut status =
        serde_json::json!({"phase": phase, "lastPhaseTransitionTime": time::seconds(api.now())});
    if let Some(message) = message {
        status["message"] = message.into();
    }
    api.update(volume, Subresource::Status, |stored| stored.set("/status", status.clone())).await
}
