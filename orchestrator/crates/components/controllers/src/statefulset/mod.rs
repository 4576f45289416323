//! The StatefulSet controller: keeps pods with stable names, `web-0`, `web-1` and so on.
//!
//! A pod's replacement has the same name, so the store cannot hold both at once. [`plan`] holds the
//! policy, and [`claims`] manages the PersistentVolumeClaims.

mod claims;
mod members;
mod plan;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde_json::{Value, json};

use self::claims::Claims;
use self::members::Members;
use self::plan::{NewPod, Plan, Revisions};
use super::summaries::Summaries;
use super::{claim, history, parallel, pods};
use crate::enqueue::{enqueue_object, enqueue_owner};
use crate::write;
use api::kinds::{POD, STATEFUL_SET};
use api::{Key, Object, object};
use controller_runtime::view::{
    ControllerRevision, ObjectRef, PersistentVolumeClaim, Pod, StatefulSet, StatefulSetStatus,
};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// Label of a ControllerRevision with the hash of its template.
const HASH_LABEL: &str = "controller.kubernetes.io/hash";
/// Label of a pod with the name of its ControllerRevision.
const REVISION_LABEL: &str = "controller-revision-hash";
/// Labels by which Services can select one pod.
const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Reconciles StatefulSets.
pub(super) struct StatefulSetController {
    sets: Cache<StatefulSet>,
    revisions: Cache<ControllerRevision>,
    members: Arc<Summaries<Members>>,
    claims: Cache<PersistentVolumeClaim>,
}

impl StatefulSetController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let sets = context.caches.get::<StatefulSet>();
        let pods = context.caches.get::<Pod>();
        let adopters = sets.selecting(|set| Some(set.spec.selector.clone()));
        let this = Self {
            sets,
            revisions: context.caches.get(),
            members: Arc::new(Summaries::new(&pods, &STATEFUL_SET, adopters.clone())),
            claims: context.caches.get(),
        };
        this.sets.subscribe(enqueue_object(&work));
        this.revisions.subscribe(enqueue_owner(&work, &STATEFUL_SET, adopters.clone()));
        pods.subscribe(pods::on_lifecycle_change(enqueue_owner(&work, &STATEFUL_SET, adopters)));
        // A new pod may be waiting for the deletion of its predecessor's claims, and a pending one
        // needs a deleted claim again.
        let queue = work.clone();
        let sets = this.sets.clone();
        let members = Arc::clone(&this.members);
        this.claims.subscribe(move |change| {
            let [old, new] =
                [change.old, change.new].map(|side| side.map(|claim| &claim.meta.owners));
            if old == new {
                return;
            }
            let namespace = &change.latest().meta.namespace;
            let (_, ordinal) = change.key.name.rsplit_once('-').unwrap_or_default();
            let names = claims::possible_sets(&change.key.name);
            for set in names.map(|name| Key::namespaced(namespace, name)) {
                if sets.get(&set).is_some() {
                    members.touch(
                        &set,
                        &Key::namespaced(namespace, format!("{}-{ordinal}", set.name)),
                    );
                    queue.add(set);
                }
            }
        });
        (this, work)
    }
}

impl Controller<Api> for StatefulSetController {
    type Key = Key;
    const NAME: &'static str = "statefulset-controller";

    fn keys(&self) -> Vec<Key> {
        self.members.resync();
        self.sets.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let set = self.sets.get_well_formed(key);
        let Some(set) = set.filter(|set| !set.meta.is_deleting()) else {
            self.members.forget(key);
            return Ok(Next::Await);
        };
        let owner = ObjectRef::to(&*set);
        let revisions = history::RevisionOwner {
            meta: &set.meta,
            owner: &owner,
            selector: &set.spec.selector,
            template: &set.spec.template,
            collisions: set.status.collision_count.unwrap_or(0),
            hash_label: HASH_LABEL,
        };
        let revisions = revisions.revisions(&self.revisions, api).await?;
        let update = revisions.last().expect("the present template has a revision");
        let current =
            revisions.iter().find(|revision| revision.meta.name == set.status.current_revision);
        let current = current.unwrap_or(update);

        let names = Revisions { current: &current.meta.name, update: &update.meta.name };
        let plan = plan::plan(&set, names, &self.members, api.now());
        if let Some(claim) = plan.claim {
            return claim::reconcile(claim, &owner, api).await;
        }
        let next = plan.next.map_or(Next::Await, Next::After);
        let claims = Claims { set: &set, owner: &owner, cache: &self.claims, api };
        // After a failure, the next plan has to name the same pods again.
        claims.sync(&plan.changed).await.inspect_err(|_| self.members.forget(key))?;
        Executor { set: &set, owner: &owner, current, update, claims, api }.execute(&plan).await?;

        let used = |revision: &ControllerRevision| {
            [names.current, names.update].contains(&revision.meta.name.as_str())
                || plan.revisions.contains(&revision.meta.name)
        };
        history::prune(&revisions, used, set.spec.revision_history_limit, api).await?;
        Ok(next)
    }
}

/// Performs the writes of a plan.
struct Executor<'a> {
    set: &'a StatefulSet,
    owner: &'a ObjectRef,
    current: &'a ControllerRevision,
    update: &'a ControllerRevision,
    claims: Claims<'a>,
    api: &'a Api,
}

impl Executor<'_> {
    async fn execute(&self, plan: &Plan) -> Result<(), Error> {
        let done = self.change_pods(plan).await;
        if plan.status != self.set.status {
            write::status(self.set, &|stored| fill_status(stored, &plan.status), self.api).await?;
        }
        done
    }

    async fn change_pods(&self, plan: &Plan) -> Result<(), Error> {
        parallel::each(&plan.delete, |pod| self.delete(pod)).await?;
        parallel::each(&plan.label, |pod| self.label(pod)).await?;
        let (_, created) =
            pods::slow_start(plan.create.len(), |nth| self.create(plan.create[nth])).await;
        created
    }

    async fn delete(&self, pod: &Pod) -> Result<(), Error> {
        self.report("Delete", &pod.meta.name, write::delete(pod, self.api).await)
    }

    /// Sets the identity labels, name and index, on an adopted pod.
    async fn label(&self, pod: &Pod) -> Result<(), Error> {
        let ordinal = plan::ordinal(self.set, &pod.meta).unwrap_or_default().to_string();
        let change = |object: &mut Object| {
            object.set_label(NAME_LABEL, &pod.meta.name);
            object.set_label(INDEX_LABEL, &ordinal);
        };
        let updated = write::edit(&POD, &pod.meta, Subresource::Main, &change, self.api).await;
        self.report("Update", &pod.meta.name, updated.map(drop))
    }

    async fn create(&self, new: NewPod) -> Result<(), Error> {
        let revision = if new.is_updated { self.update } else { self.current };
        let pod = pod_for(self.set, self.owner, revision, new.ordinal);
        let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        if self.claims.are_stale(&name) {
            return Ok(());
        }
        if let Some(claim) = self.claims.of(&name).find(|claim| claim.meta.is_deleting()) {
            let why = format!("pvc {} is being deleted", claim.meta.name);
            return self.report("Create", &name, Err(Error::Malformed(why)));
        }
        self.claims.create(&name).await?;
        match self.api.create(&POD, pod).await {
            // The cache is stale, or another owner's pod has the name.
            Err(Error::Refused(status)) if status.is_already_exists() => Err(status.into()),
            made => self.report("Create", &name, made.map(drop)),
        }
    }

    fn report(&self, verb: &str, pod: &str, done: Result<(), Error>) -> Result<(), Error> {
        let action = format!("{verb} Pod {pod} in StatefulSet {}", self.owner.key.name);
        let done = done.map(|()| format!("{action} successful"));
        write::report(self.owner, verb, done, &format!("{action} failed error"), self.api)
    }
}

fn fill_status(object: &mut Object, status: &StatefulSetStatus) {
    let counts = [
        ("readyReplicas", status.ready_replicas),
        ("currentReplicas", status.current_replicas),
        ("updatedReplicas", status.updated_replicas),
    ];
    write::set_counts(object, &counts);
    object.set("/status/replicas", status.replicas);
    object.set("/status/availableReplicas", status.available_replicas);
    object.set("/status/observedGeneration", status.observed_generation);
    object.set("/status/currentRevision", status.current_revision.as_str());
    object.set("/status/updateRevision", status.update_revision.as_str());
    object.set("/status/collisionCount", status.collision_count.unwrap_or(0));
}

/// The pod of an ordinal, as JSON.
fn pod_for(
    set: &StatefulSet,
    owner: &ObjectRef,
    revision: &ControllerRevision,
    ordinal: i64,
) -> Value {
    let mut pod = pods::from_template(&history::template_of(revision), owner);
    let name = format!("{}-{ordinal}", set.meta.name);
    for (pointer, text) in [
        ("/metadata/name".to_owned(), name.clone()),
        ("/spec/hostname".to_owned(), name.clone()),
        ("/spec/subdomain".to_owned(), set.spec.service_name.clone()),
        (format!("/metadata/labels/{}", object::escape(NAME_LABEL)), name.clone()),
        (format!("/metadata/labels/{}", object::escape(INDEX_LABEL)), ordinal.to_string()),
        (format!("/metadata/labels/{REVISION_LABEL}"), revision.meta.name.clone()),
    ] {
        object::set(&mut pod, &pointer, text.into());
    }
    let mut volumes: Vec<Value> = claims::templates(set)
        .map(|(claim, _)| {
            let of_pod = json!({"claimName": claims::name(claim, &name)});
            json!({"name": claim, "persistentVolumeClaim": of_pod})
        })
        .collect();
    let given = pod.pointer("/spec/volumes").and_then(Value::as_array).cloned().unwrap_or_default();
    let other = |given: &Value| volumes.iter().all(|volume| volume["name"] != given["name"]);
    let rest: Vec<Value> = given.into_iter().filter(other).collect();
    volumes.extend(rest);
    if !volumes.is_empty() {
        object::set(&mut pod, "/spec/volumes", volumes.into());
    }
    pod
}
