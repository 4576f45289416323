//! The Deployment controller: keeps one ReplicaSet per pod template, and scales the new one up and
//! the old ones down.
//!
//! [`rollout`] holds the policy, [`status`] computes the status, and [`template`] compares
//! templates. This file reads the caches and executes the plan.

mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde_json::{Value, json};

use self::rollout::{NewSet, Plan, PlannedSet};
use super::claim;
use super::template::{self, HASH_LABEL};
use crate::enqueue::{controller_key, enqueue_object, enqueue_owner};
use crate::write;
use api::kinds::{DEPLOYMENT, REPLICA_SET};
use api::{Key, Object};
use controller_runtime::view::{Deployment, DeploymentStatus, Index, ObjectRef, Pod, ReplicaSet};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// Reconciles Deployments.
pub(super) struct DeploymentController {
    deployments: Cache<Deployment>,
    sets: Cache<ReplicaSet>,
    pods: Cache<Pod>,
}

impl DeploymentController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self {
            deployments: context.caches.get(),
            sets: context.caches.get(),
            pods: context.caches.get(),
        };

        let adopters =
            this.deployments.selecting(|deployment| Some(deployment.spec.selector.clone()));
        this.deployments.subscribe(enqueue_object(&work));
        this.sets.subscribe(enqueue_owner(&work, &DEPLOYMENT, adopters));

        // `Recreate` waits until the last old pod is gone, which no ReplicaSet status shows.
        let queue = work.clone();
        let sets = this.sets.clone();
        let deployments = this.deployments.clone();
        this.pods.subscribe(move |change| {
            if change.new.is_some() {
                return;
            }
            let Some(pod) = change.old else { return };

            let set = controller_key(&pod.meta, &REPLICA_SET).and_then(|key| sets.get(&key));
            if let Some(owner) = set.as_ref().and_then(|set| set.meta.controller()) {
                let key = Key::namespaced(&pod.meta.namespace, &owner.name);
                if deployments.get(&key).is_some_and(|deployment| recreates(&deployment)) {
                    queue.add(key);
                }
            }
        });

        (this, work)
    }

    /// Whether pods of old templates are still running or terminating.
    fn old_pods(&self, deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> bool {
        let present =
            |set: &ReplicaSet| template::same(&set.spec.template, &deployment.spec.template);
        let old = sets.iter().filter(|set| !present(set));
        old.flat_map(|set| self.pods.by(Index::Owner, &set.meta.uid)).any(|pod| !pod.is_terminal())
    }
}

fn recreates(deployment: &Deployment) -> bool {
    deployment.spec.strategy.kind == "Recreate"
}

impl Controller<Api> for DeploymentController {
    type Key = Key;
    const NAME: &'static str = "deployment-controller";

    fn keys(&self) -> Vec<Key> {
        self.deployments.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(deployment) = self.deployments.get_well_formed(key) else {
            return Ok(Next::Await);
        };
        let owner = ObjectRef::to(&*deployment);
        if deployment.spec.selector.is_everything() {
            let message =
                "This deployment is selecting all pods. A non-empty selector is required.";
            api.report(&owner, Severity::Warning, "SelectingAll", message.to_owned());
            return Ok(Next::Await);
        }

        let selector = &deployment.spec.selector;
        let sets = claim::owned(&self.sets, &deployment.meta, &owner, selector, api).await?;
        let old_pods = recreates(&deployment) && self.old_pods(&deployment, &sets);
        let plan = rollout::plan(&deployment, &sets, old_pods);

        let executor = Executor { deployment: &deployment, owner: &owner, api };
        executor.sets(&plan).await?;
        let (status, wake) = status::status(&deployment, &plan, api.now());
        executor.status(&status, plan.revision.as_deref()).await?;
        Ok(wake.map_or(Next::Await, Next::After))
    }
}

/// Performs the writes of a plan.
struct Executor<'a> {
    deployment: &'a Deployment,
    owner: &'a ObjectRef,
    api: &'a Api,
}

impl Executor<'_> {
    /// Creates, updates and deletes ReplicaSets as planned.
    async fn sets(&self, plan: &Plan) -> Result<(), Error> {
        if let Some(create) = &plan.create {
            self.create(create).await?;
        }

        for set in plan.new.iter().chain(&plan.old) {
            let newest = plan.new.as_ref().is_some_and(|new| std::ptr::eq(new, set));
            let min_ready_changed =
                set.set.spec.min_ready_seconds != self.deployment.spec.min_ready_seconds;
            if set.is_changed() || (newest && min_ready_changed) {
                self.change(set, newest).await?;
            }
        }

        for set in &plan.cleanup {
            write::delete(&**set, self.api).await?;
        }
        Ok(())
    }

    async fn create(&self, new: &NewSet) -> Result<(), Error> {
        let set = set_for(self.deployment, self.owner, new);
        let name = &new.name;
        match self.api.create(&REPLICA_SET, set).await {
            Ok(_) => {
                if new.replicas > 0 {
                    self.report_scaled(name, 0, new.replicas);
                }
                Ok(())
            }
            Err(Error::Refused(status)) if status.is_already_exists() => {
                self.handle_name_collision(name).await?;
                Err(status.into())
            }
            Err(error) if crate::pods::is_namespace_terminating(&error) => Err(error),
            Err(error) => {
                let message = format!("Failed to create new replica set \"{name}\": {error}");
                self.api.report(
                    self.owner,
                    Severity::Warning,
                    status::CREATE_ERROR,
                    message.clone(),
                );
                self.status(&status::refused(self.deployment, message, self.api.now()), None)
                    .await?;
                Err(error)
            }
        }
    }

    /// The new ReplicaSet's name is taken. If by another template or owner, raises `collisionCount`
    /// to change the hash. Otherwise the cache is stale, and the next reconcile sees the set.
    async fn handle_name_collision(&self, name: &str) -> Result<(), Error> {
        let key = Key::namespaced(&self.deployment.meta.namespace, name);
        let Some(taken) = self.api.get(&REPLICA_SET, &key).await? else { return Ok(()) };
        let ours = taken.controller().is_some_and(|owner| owner.uid == self.owner.uid);
        let template = taken.get("/spec/template").unwrap_or(&Value::Null);
        if ours && template::same(template, &self.deployment.spec.template) {
            return Ok(());
        }

        let seen = self.deployment.status.collision_count.unwrap_or(0);
        template::count_collision(self.owner, seen, self.api).await
    }

    /// Updates one ReplicaSet. `newest` says that it is the one of the current template.
    async fn change(&self, set: &PlannedSet, newest: bool) -> Result<(), Error> {
        let meta = &set.set.meta;
        let change = |object: &mut Object| {
            if set.is_scaled() {
                object.set("/spec/replicas", set.replicas);
            }
            if newest {
                object.set("/spec/minReadySeconds", self.deployment.spec.min_ready_seconds);
            }
            for (name, text) in &set.annotations {
                object.set_annotation(name, text);
            }
        };
        write::edit(&REPLICA_SET, meta, Subresource::Main, &change, self.api).await?;

        if set.is_scaled() {
            self.report_scaled(&meta.name, set.set.spec.replicas, set.replicas);
        }
        Ok(())
    }

    fn report_scaled(&self, name: &str, from: i64, to: i64) {
        let way = if to > from { "up" } else { "down" };
        let message = format!("Scaled {way} replica set {name} from {from} to {to}");
        self.api.report(self.owner, Severity::Normal, "ScalingReplicaSet", message);
    }

    /// Writes the status, and with it the revision annotation, which is no desired state either.
    async fn status(&self, status: &DeploymentStatus, revision: Option<&str>) -> Result<(), Error> {
        let annotated = self.deployment.meta.annotation(rollout::REVISION);
        let revision = if revision == annotated { None } else { revision };
        if *status == self.deployment.status && revision.is_none() {
            return Ok(());
        }

        let change = |object: &mut Object| {
            if let Some(revision) = revision {
                object.set_annotation(rollout::REVISION, revision);
            }
            write::set_counts(
                object,
                &[
                    ("replicas", status.replicas),
                    ("updatedReplicas", status.updated_replicas),
                    ("readyReplicas", status.ready_replicas),
                    ("availableReplicas", status.available_replicas),
                    ("unavailableReplicas", status.unavailable_replicas),
                ],
            );
            object.set("/status/observedGeneration", status.observed_generation);

            // Keep the stored conditions of other writers: they may be newer than the cache.
            let own = status.conditions.iter().filter(|condition| status::is_own(&condition.kind));
            let mut conditions = object.items("/status/conditions").to_vec();
            conditions.retain(|stored| !stored["type"].as_str().is_some_and(status::is_own));
            conditions.extend(own.map(status::to_value));
            object.set("/status/terminatingReplicas", status.terminating_replicas);
            object.set("/status/conditions", conditions);
        };
        write::status(self.deployment, &change, self.api).await
    }
}

/// The ReplicaSet for the current template, as JSON.
fn set_for(deployment: &Deployment, owner: &ObjectRef, new: &NewSet) -> Value {
    let mut template = deployment.spec.template.clone();
    api::object::set(
        &mut template,
        &format!("/metadata/labels/{HASH_LABEL}"),
        new.hash.as_str().into(),
    );
    let selector = deployment.spec.selector.clone().and(HASH_LABEL, &new.hash);

    json!({
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {
            "name": new.name,
            "namespace": deployment.meta.namespace,
            "labels": template["metadata"]["labels"],
            "annotations": new.annotations,
            "ownerReferences": [owner.controller_reference()],
        },
        "spec": {
            "replicas": new.replicas,
            "minReadySeconds": deployment.spec.min_ready_seconds,
            "selector": selector.to_json(),
            "template": template,
        },
    })
}
