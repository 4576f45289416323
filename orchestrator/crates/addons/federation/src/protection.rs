//! Lets deleted claims and volumes go from the hub.
//!
//! The API server gives each a finalizer that protects it while it is in use. On a hub none is, and
//! the volume controllers, which would remove the finalizer, do not run.

use crate::Api;
use crate::hub::Hub;
use crate::names::Kind;
use crate::reconcile::Reconciled;
use api::Object;
use api::kinds::storage::{CLAIM_PROTECTION, VOLUME_PROTECTION};
use controller_runtime::WorkQueue;

const CLAIM: Kind = Kind::new("v1", "PersistentVolumeClaim", "persistentvolumeclaims");
const VOLUME: Kind = Kind::new("v1", "PersistentVolume", "persistentvolumes");

pub(crate) async fn run(hub: &Hub) {
    tokio::join!(follow(hub, CLAIM, CLAIM_PROTECTION), follow(hub, VOLUME, VOLUME_PROTECTION));
}

async fn follow(hub: &Hub, kind: Kind, finalizer: &str) {
    let api = &hub.api;
    let deleting = api.project(kind.list_path(None), |object| object.is_deleting().then_some(()));
    let queue = WorkQueue::default();
    let changes = queue.clone();
    deleting.on_change(move |key, _, _| changes.add(kind.path(key)));
    let controller =
        hub.runner.run("protection", 4, &queue, |path| Box::pin(release(api, path, finalizer)));
    tokio::join!(deleting.run(), controller);
}

async fn release(api: &Api, path: String, finalizer: &str) -> Reconciled {
    if let Some(mut object) = api.get(&path).await?.filter(Object::is_deleting)
        && object.remove_finalizer(finalizer)
    {
        api.update(&path, object.as_value()).await?;
    }
    Ok(None)
}
