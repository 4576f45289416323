//! Sends exported Services to the hub, and keeps the conditions of their ServiceExports.

use serde_json::json;

use super::{Shared, WORKERS, enqueue_by_hub_name, set_condition, write_status};
use crate::connection::found;
use crate::reconcile::Reconciled;
use crate::services::plan::export::{Progress, conditions, export, restrict};
use crate::services::plan::model::{Cause, Export, digest};
use crate::services::{EXPORTED_SERVICE, SERVICE_EXPORT, network_key, spec, write_spec};
use crate::{Api, Error};
use api::{Key, Object};
use controller_runtime::WorkQueue;
use controller_runtime::projection::Projection;

const NO_RANGE: &str = "the agent has no pod range to share. Traffic between clusters is IPv4 in \
    clear text, so a cluster with --pod-network wireguard, or whose primary family is IPv6, \
    shares no Services. If the agent runs alone, start it with --cluster-cidr";

struct Exporter<'a> {
    shared: &'a Shared<'a>,
    /// The ServiceExports.
    requests: Projection<Object>,
    /// The digests of what the hub has.
    sent: Projection<String>,
}

/// Runs until it is dropped.
pub(super) async fn run(shared: &Shared<'_>) {
    let agent = shared.agent;
    let digested = |object| Some(digest(&json!(spec::<Export>(object))));
    let this = &Exporter {
        shared,
        requests: agent.local.project(SERVICE_EXPORT.list_path(None), Some),
        sent: agent.hub.project(EXPORTED_SERVICE.list_path(Some(&agent.namespace)), digested),
    };
    let queue = WorkQueue::default();
    this.subscribe(&queue);
    let reconcile = async {
        tokio::join!(this.requests.synced(), this.sent.synced());
        tokio::join!(shared.admissions.synced(), shared.imports.synced());
        agent
            .runner
            .run("service-export", WORKERS, &queue, |key| Box::pin(this.reconcile(key)))
            .await;
    };
    tokio::join!(this.requests.run(), this.sent.run(), reconcile);
}

/// Marks the ServiceExports of a cluster that has left.
pub(super) async fn reset(local: &Api) -> Result<(), Error> {
    let ready = ("Ready", false, Cause::new("Pending", "this cluster is in no federation"));
    for old in found(local.list(&SERVICE_EXPORT.list_path(None)).await)?.unwrap_or_default() {
        let mut new = old.clone();
        new.remove("/status");
        set_condition(&mut new, &ready);
        write_status(local, SERVICE_EXPORT, &old, &new).await?;
    }
    Ok(())
}

impl Exporter<'_> {
    fn subscribe(&self, queue: &WorkQueue<Key>) {
        enqueue_by_hub_name(&self.sent, queue);
        enqueue_by_hub_name(&self.shared.imports, queue);
        let queue = queue.clone();
        let enqueue = move |key: &Key| queue.add(key.clone());
        self.shared.services.on_change(enqueue.clone());
        let requests = self.requests.clone();
        let enqueue_request = enqueue.clone();
        self.requests.on_change(move |key, _, _| enqueue_request(key));
        self.shared.admissions.on_change(move |_, old, new| {
            if old.map(|admission| &admission.refusal) != new.map(|admission| &admission.refusal) {
                requests.all().iter().for_each(|(key, _)| enqueue(key));
            }
        });
    }

    async fn reconcile(&self, key: Key) -> Reconciled {
        let agent = self.shared.agent;
        let hub_key = self.shared.hub_key(&key);
        let Some(request) = self.requests.get(&key).filter(|request| !request.is_deleting()) else {
            return self.send(&hub_key, None).await;
        };
        let (export, progress) = self.plan(&request).await;
        let sent = self.send(&hub_key, export).await;
        let import = self.shared.imports.get(&hub_key);
        let import = import.filter(|import| import.clusters.contains_key(&agent.name));
        let mut updated = (*request).clone();
        for condition in conditions(progress, import.as_deref()) {
            set_condition(&mut updated, &condition);
        }
        sent.and(write_status(&agent.local, SERVICE_EXPORT, &request, &updated).await)
    }

    async fn plan(&self, request: &Object) -> (Option<Export>, Progress) {
        let Shared { agent, admissions, services, .. } = self.shared;
        let (service, slices) = services.get(&request.key()).await;
        let refusal = admissions
            .get(&network_key(&agent.namespace))
            .and_then(|admission| admission.refusal.clone());
        match (export(request, service.as_deref(), &slices), agent.network, refusal) {
            (Err(cause), ..) => (None, Progress::Invalid(cause)),
            (_, None, _) => (None, Progress::Refused(NO_RANGE.to_owned())),
            (.., Some(why)) => (None, Progress::Refused(why)),
            (Ok(mut export), Some(network), None) => {
                let message = restrict(&mut export.backends, network.cluster_cidr);
                (Some(export), Progress::Sent(message))
            }
        }
    }

    async fn send(&self, key: &Key, export: Option<Export>) -> Reconciled {
        let hub = &self.shared.agent.hub;
        let spec = export.map(|export| json!(export));
        if self.sent.get(key).as_deref() == spec.as_ref().map(digest).as_ref() {
            return Ok(None);
        }
        match spec {
            Some(spec) => write_spec(hub, EXPORTED_SERVICE, key, &spec).await,
            None => hub.delete(&EXPORTED_SERVICE.path(key), None).await.map(|()| None),
        }
    }
}
