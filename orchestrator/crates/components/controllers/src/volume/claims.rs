//! Binds each PersistentVolumeClaim or hands it to a provisioner, and protects it while a pod uses
//! it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;

use super::available::AvailableVolumes;
use super::plan::{self, ClaimStep};
use super::waiting::WaitingClaims;
use super::{local_path, protect};
use api::kinds::storage::{BIND_COMPLETED, BOUND_BY_CONTROLLER, CLAIM_PROTECTION, SELECTED_NODE};
use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use api::{Key, Object, Quantity};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::{
    Index, ObjectRef, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass,
};
use controller_runtime::{Cache, Controller, Describe, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// The annotations that assign a claim to an external provisioner.
const PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
/// Set on an expanded volume whose file system has not been resized yet.
const PRE_RESIZE: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// A work queue key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Claim(Key),
    /// Offers this volume to a waiting claim.
    Offer(Key),
}

impl Describe for Task {
    fn describe(&self) -> String {
        match self {
            Self::Claim(key) => format!("PVC {key}"),
            Self::Offer(key) => format!("PersistentVolume {key}"),
        }
    }
}

/// The object that an unbound claim names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Named {
    Volume(String),
    /// Empty if it names none, and may get the default class.
    Class(String),
}

impl Named {
    fn by(claim: &PersistentVolumeClaim) -> Option<Self> {
        (claim.status.phase != "Bound").then(|| match claim.spec.volume_name.as_str() {
            "" => Self::Class(claim.class().unwrap_or_default().to_owned()),
            name => Self::Volume(name.to_owned()),
        })
    }
}

/// The claim half of the PersistentVolume controller, with PVC protection.
pub(crate) struct ClaimController {
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    pods: Cache<Pod>,
    waiting: Mutex<WaitingClaims>,
    available: AvailableVolumes,
    /// Held from the choice of an available volume until the cache shows it taken: claims that chose
    /// at the same time would all choose the same.
    choosing: tokio::sync::Mutex<()>,
    work: WorkQueue<Task>,
}

impl ClaimController {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Task>) {
        let work = WorkQueue::default();
        let caches = &context.caches;
        let unbound = KeyIndex::of(&caches.get(), Named::by);
        let this = Self {
            claims: caches.get(),
            volumes: caches.get(),
            classes: caches.get(),
            pods: caches.get(),
            waiting: Mutex::default(),
            available: AvailableVolumes::new(caches.get()),
            choosing: tokio::sync::Mutex::default(),
            work: work.clone(),
        };
        let queue = work.clone();
        this.claims.subscribe(move |change| queue.add(Task::Claim(change.key.clone())));
        let queue = work.clone();
        let wake = move |named| {
            unbound.get(&named).into_iter().for_each(|key| queue.add(Task::Claim(key)))
        };
        let queue = work.clone();
        let wake_for_volume = wake.clone();
        this.volumes.subscribe(move |change| {
            let claims = change.sides().filter_map(|volume| volume.claim());
            claims.for_each(|key| queue.add(Task::Claim(key)));
            if change.new.is_some_and(|volume| volume.spec.claim_ref.is_none()) {
                wake_for_volume(Named::Volume(change.key.name.clone()));
                queue.add(Task::Offer(change.key.clone()));
            }
        });
        this.classes.subscribe(move |change| {
            wake(Named::Class(change.key.name.clone()));
            wake(Named::Class(String::new()));
        });
        let queue = work.clone();
        this.pods.subscribe(move |change| {
            let state = |pod: &Arc<Pod>| {
                let phase = (pod.node.is_empty(), pod.is_terminal());
                (pod.meta.uid.clone(), pod.meta.deleted, pod.meta.grace, phase)
            };
            if change.old.map(state) == change.new.map(state) {
                return;
            }
            for pod in change.sides() {
                for claim in &pod.claims {
                    queue.add(Task::Claim(Key::namespaced(&pod.meta.namespace, &claim.name)));
                }
            }
        });
        (this, work)
    }

    /// Writes the claim into the best volume that is still available at its turn, if any.
    async fn reserve_volume(&self, claim: &PersistentVolumeClaim, api: &Api) -> Result<(), Error> {
        let _choosing = self.choosing.lock().await;
        let Some(volume) = self.available.best_match(claim) else { return Ok(()) };
        let reserve = |stored: &mut Object| claim.bind_volume(stored);
        let written =
            api.modify(&PERSISTENT_VOLUME, &volume.meta.key(), Subresource::Main, reserve).await?;
        self.volumes.wait_for(written.resource_version().unwrap_or(0)).await;
        Ok(())
    }

    /// Whether a scheduled pod uses the claim.
    async fn in_use(&self, claim: &PersistentVolumeClaim) -> bool {
        self.pods.wait_for(claim.meta.revision).await;
        // A pod that is deleted in the foreground waits for the claims that it owns.
        let has_stopped = |pod: &Pod| {
            pod.meta.is_deleting()
                && pod.meta.grace == 0
                && claim.meta.is_controlled_by(&pod.meta.uid)
        };
        self.users(claim).iter().any(|pod| !pod.node.is_empty() && !has_stopped(pod))
    }

    /// The pods that use a claim, except those whose ephemeral volume merely has the same name.
    fn users(&self, PersistentVolumeClaim { meta, .. }: &PersistentVolumeClaim) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.by(Index::Claim, &meta.key().to_string());
        pods.retain(|pod| {
            pod.claims
                .iter()
                .any(|used| used.name == meta.name && used.check_owner(&pod.meta, meta).is_ok())
        });
        pods
    }
}

impl Controller<Api> for ClaimController {
    type Key = Task;
    const NAME: &'static str = "persistentvolume-controller";

    fn keys(&self) -> Vec<Task> {
        self.claims.keys().into_iter().map(Task::Claim).collect()
    }

    async fn reconcile(&self, task: &Task, api: &Api) -> Result<Next, Error> {
        match task {
            Task::Offer(key) => {
                let claim =
                    self.volumes.get(key).and_then(|volume| self.waiting.lock().offer(&volume));
                claim.into_iter().for_each(|key| self.work.add(Task::Claim(key)));
                Ok(Next::Await)
            }
            Task::Claim(key) => {
                let offered = self.waiting.lock().begin_sync(key);
                let synced = self.sync(key, api).await;
                offered.into_iter().for_each(|volume| self.work.add(Task::Offer(volume)));
                synced
            }
        }
    }
}

impl ClaimController {
    async fn sync(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(claim) = self.claims.get(key) else { return Ok(Next::Await) };
        if protect(api, &*claim, CLAIM_PROTECTION, self.in_use(&claim)).await?
            || claim.meta.is_deleting()
            || claim.meta.malformed.is_some()
        {
            return Ok(Next::Await);
        }
        // A volume or class created before the claim must not look missing because of a stale
        // cache.
        tokio::join!(
            self.volumes.wait_for(claim.meta.revision),
            self.classes.wait_for(claim.meta.revision)
        );
        let class = claim.class().and_then(|name| self.classes.get(&Key::cluster(name)));
        let mut users = self.users(&claim);
        users.retain(|pod| !pod.is_terminal());
        if claim.spec.volume_name.is_empty() && !claim.is_bound() {
            // It waits before it looks, so that it misses no volume that comes in between.
            if !class.as_deref().is_some_and(StorageClass::waits_for_consumer) {
                self.waiting.lock().insert(&claim);
            }
            let mut volumes = self.volumes.by(Index::Claim, &key.to_string());
            volumes.extend(self.available.best_match(&claim));
            let step = plan::unbound_claim(&claim, class.as_deref(), &volumes);
            if matches!(step, ClaimStep::Bind(_)) {
                self.waiting.lock().remove(key);
            }
            if matches!(step, ClaimStep::WaitForConsumer)
                && let Some(node) = local_path::node_of_consumer(class.as_deref(), &users)
            {
                let select = |stored: &mut Object| stored.set_annotation(SELECTED_NODE, node);
                api.update(&*claim, Subresource::Main, select).await?;
                return Ok(Next::Await);
            }
            match step {
                ClaimStep::Bind(volume) if volume.spec.claim_ref.is_none() => {
                    self.reserve_volume(&claim, api).await?;
                    return Ok(Next::After(Duration::ZERO));
                }
                step => execute(step, &claim, &users, api).await?,
            }
        } else {
            let volume = self.volumes.get(&Key::cluster(&claim.spec.volume_name));
            execute(plan::bound_claim(&claim, volume.as_deref()), &claim, &users, api).await?;
        }
        Ok(Next::Await)
    }
}

async fn execute(
    step: ClaimStep<'_>,
    claim: &PersistentVolumeClaim,
    users: &[Arc<Pod>],
    api: &Api,
) -> Result<(), Error> {
    let report = |severity, reason, message: &str| {
        api.report(&ObjectRef::to(claim), severity, reason, message.to_owned())
    };
    match step {
        ClaimStep::Bind(volume) => bind(claim, volume, !users.is_empty(), api).await?,
        ClaimStep::WaitForConsumer => {
            let waiting = users.iter().filter(|pod| pod.node.is_empty());
            let names: Vec<_> = waiting.map(|pod| pod.meta.name.as_str()).collect();
            if names.is_empty() {
                let message = "waiting for first consumer to be created before binding";
                report(Severity::Normal, "WaitForFirstConsumer", message);
            } else {
                let pods = if names.len() == 1 { "pod" } else { "pods" };
                let message = format!("waiting for {pods} {} to be scheduled", names.join(","));
                report(Severity::Normal, "WaitForPodScheduled", &message);
            }
        }
        ClaimStep::Wait(severity, reason, message) => report(severity, reason, &message),
        ClaimStep::Lost(..) if claim.status.phase == "Lost" => {}
        ClaimStep::Lost(reason, message) => {
            api.update(claim, Subresource::Status, |stored| {
                stored.set("/status", json!({"phase": "Lost"}))
            })
            .await?;
            report(Severity::Warning, reason, message);
        }
        ClaimStep::Provision(provisioner) => {
            let annotate = |stored: &mut Object| {
                PROVISIONER.iter().for_each(|key| stored.set_annotation(key, provisioner))
            };
            api.update(claim, Subresource::Main, annotate).await?;
            let message = format!(
                "Waiting for a volume to be created either by the external provisioner '{provisioner}' \
                 or manually by the system administrator. If volume creation is delayed, please verify \
                 that the provisioner is running and correctly registered."
            );
            report(Severity::Normal, "ExternalProvisioning", &message);
        }
        ClaimStep::DefaultClass => {
            const CLASS: &str = "/spec/storageClassName";
            let mut blank = Object::new(&PERSISTENT_VOLUME_CLAIM, &claim.meta.key());
            api.context().registry.choose_class(&PERSISTENT_VOLUME_CLAIM, &mut blank).await?;
            if claim.class().is_none() && blank.get(CLASS).is_some() {
                return api
                    .update(claim, Subresource::Main, |stored| stored.copy(&blank, CLASS))
                    .await;
            }
            let message =
                "no persistent volumes available for this claim and no storage class is set";
            report(Severity::Normal, "FailedBinding", message);
        }
    }
    Ok(())
}

/// Takes the next step of a binding. Each write to the claim triggers the reconcile for the next.
async fn bind(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    is_used: bool,
    api: &Api,
) -> Result<(), Error> {
    if volume.spec.claim_ref.as_ref().is_none_or(|reference| reference.uid.is_empty()) {
        api.modify(&PERSISTENT_VOLUME, &volume.meta.key(), Subresource::Main, |stored| {
            claim.bind_volume(stored)
        })
        .await?;
    }
    if !claim.is_bound() {
        let point = |stored: &mut Object| {
            if claim.spec.volume_name.is_empty() {
                stored.set("/spec/volumeName", volume.meta.name.as_str());
                stored.set_annotation(BOUND_BY_CONTROLLER, "yes");
            }
            stored.set_annotation(BIND_COMPLETED, "yes");
        };
        return api.update(claim, Subresource::Main, point).await;
    }
    let (status, reason, message) = match is_used {
        true => ("False", "PodUsingPVC", "A pod is currently referencing this PVC"),
        false => ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC"),
    };
    let unused = Condition { kind: "Unused", status, reason, message };
    let seen = &claim.status;
    let is_reported =
        seen.conditions.iter().any(|old| old.kind == unused.kind && old.status == status);
    if is_reported && seen.phase == "Bound" && seen.access_modes == volume.spec.access_modes {
        return Ok(());
    }
    let set_status = |stored: &mut Object| {
        stored.set("/status/accessModes", volume.spec.access_modes.clone());
        set_condition(stored, unused, api.now());
        // Once the claim is bound, these fields belong to the resizer.
        if seen.phase != "Bound" {
            stored.set("/status/phase", "Bound");
            stored.set("/status/capacity", volume.spec.capacity.clone());
            let size = json!(volume.meta.annotation(PRE_RESIZE));
            if size.is_string() && Quantity::from_json(&size).is_some() {
                stored.set("/status/capacity/storage", size);
            }
            let attributes = volume.spec.volume_attributes_class_name.as_str();
            if !attributes.is_empty() {
                stored.set("/status/currentVolumeAttributesClassName", attributes);
            }
        }
    };
    api.update(claim, Subresource::Status, set_status).await
}
