//! A member's part: three controllers, for its `network`, its `exports` and its `imports`.

mod exports;
mod followers;
mod imports;
mod local;
mod network;

use jiff::Timestamp;
use serde_json::json;
use tokio::sync::watch;

use self::local::LocalServices;
use super::plan::export::Condition;
use super::plan::model::{Cause, Import, hub_name, service_key};
use super::plan::ranges::Admission;
use super::{
    IMPORTED_NETWORK, IMPORTED_SERVICE, MEMBER_CRDS, SERVICE_EXPORT, SERVICE_IMPORT, spec,
};
use crate::agent::Agent;
use crate::connection::{found, other};
use crate::names::Kind;
use crate::reconcile::{Reconciled, retry};
use crate::{Api, Error, crds};
use api::{Cidr, Key, Object};
use controller_runtime::WorkQueue;
use controller_runtime::condition::{self, set_pod_condition};
use controller_runtime::projection::Projection;

const WORKERS: usize = 4;

/// What the three controllers share.
struct Shared<'a> {
    agent: &'a Agent,
    admissions: Projection<Admission>,
    /// By [`Shared::hub_key`].
    imports: Projection<Import>,
    services: LocalServices,
    /// The other clusters to which the nodes have routes; `None` until that is known.
    routed: watch::Sender<Option<network::PodRanges>>,
}

/// Runs until it is dropped.
pub(crate) async fn run(agent: &Agent) {
    crds::install(&agent.local, MEMBER_CRDS).await;
    retry("share Services", || Box::pin(check_version(&agent.local))).await;
    let namespace = Some(agent.namespace.as_str());
    let shared = Shared {
        agent,
        admissions: agent.hub.project(IMPORTED_NETWORK.list_path(namespace), spec),
        imports: agent.hub.project(IMPORTED_SERVICE.list_path(namespace), spec),
        services: LocalServices::new(&agent.local),
        routed: watch::Sender::new(None),
    };
    tokio::join!(
        shared.admissions.run(),
        shared.imports.run(),
        shared.services.run(),
        Box::pin(network::run(&shared)),
        Box::pin(exports::run(&shared)),
        Box::pin(imports::run(&shared)),
    );
}

/// CRDs that somebody else has installed may be older.
async fn check_version(local: &Api) -> Result<(), Error> {
    for kind in [SERVICE_EXPORT, SERVICE_IMPORT] {
        if local.get(&format!("{}?limit=1", kind.list_path(None))).await?.is_none() {
            let Kind { plural, api_version, .. } = kind;
            return Err(other(format!("the CRD of {plural} lacks {api_version}; upgrade it")));
        }
    }
    Ok(())
}

/// Removes the imports of a cluster that has left, and then its routes to the others.
pub(crate) async fn remove(local: &Api) -> Result<(), Error> {
    imports::remove(local, None).await?;
    network::remove(local).await?;
    exports::reset(local).await
}

impl Shared<'_> {
    /// The key of a Service's export and import on the hub.
    fn hub_key(&self, service: &Key) -> Key {
        Key::namespaced(&self.agent.namespace, hub_name(service))
    }

    /// The pod range of another cluster, if the nodes have routes to it.
    fn routed_range(&self, cluster: &str) -> Option<Cidr> {
        self.routed.borrow().as_ref()?.get(cluster).copied()
    }
}

/// Queues a Service whenever its object on the hub changes.
fn enqueue_by_hub_name<T: PartialEq + Send + Sync + 'static>(
    cache: &Projection<T>,
    queue: &WorkQueue<Key>,
) {
    let queue = queue.clone();
    cache.on_change(move |key, _, _| {
        service_key(&key.name).into_iter().for_each(|service| queue.add(service))
    });
}

fn set_condition(object: &mut Object, (kind, holds, Cause { reason, message }): &Condition) {
    let status = if *holds { "True" } else { "False" };
    let condition = condition::Condition { kind, status, reason, message };
    // These conditions have an `observedGeneration`, as those of a pod do.
    set_pod_condition(object, condition, Timestamp::now());
}

/// Writes the status of `new`, if it differs from that of `old`.
async fn write_status(api: &Api, kind: Kind, old: &Object, new: &Object) -> Reconciled {
    if old != new {
        let path = format!("{}/status", kind.path(&new.key()));
        found(api.merge(&path, &json!({"status": new.get("/status")})).await)?;
    }
    Ok(None)
}
