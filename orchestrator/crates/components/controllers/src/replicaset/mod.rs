//! The ReplicaSet controller: keeps the desired number of active pods. It also serves
//! ReplicationControllers, which differ only in their selector.
//!
//! A pod is active while it is neither terminal nor terminating. Missing pods are created, and the
//! least valuable surplus pods deleted. A reconcile starts only when the caches show its own last
//! writes, so it never creates a pod twice: this revision barrier replaces upstream's expectations.
//!
//! Each write of the status makes a Deployment write its own and scale its sets. So while many pods
//! start or terminate, their progress is written at intervals, and a roll-out takes larger steps.

mod plan;
#[cfg(test)]
mod tests;

use serde_json::json;
use tokio::time::Instant;

use self::plan::{Planner, status_may_wait};
use super::claim;
use super::pods;
use crate::enqueue::{enqueue_object, enqueue_owner};
use crate::throttle::Throttle;
use crate::write;
use api::kinds::REPLICA_SET;
use api::{Key, Kind, Object, time};
use controller_runtime::view::{
    Index, ObjectRef, Pod, ReplicaSet, ReplicaSetStatus, ReplicationController, Typed,
};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// A ReplicaSet or a ReplicationController.
pub(super) trait Replicated: Typed {
    /// Name of its controller in logs and events.
    const CONTROLLER: &'static str;

    /// The object viewed as a ReplicaSet.
    fn set(&self) -> &ReplicaSet;
}

impl Replicated for ReplicaSet {
    const CONTROLLER: &'static str = "replicaset-controller";

    fn set(&self) -> &ReplicaSet {
        self
    }
}

impl Replicated for ReplicationController {
    const CONTROLLER: &'static str = "replication-controller";

    fn set(&self) -> &ReplicaSet {
        &self.0
    }
}

/// Reconciles ReplicaSets or ReplicationControllers.
pub(super) struct ReplicaSetController<T> {
    sets: Cache<T>,
    planner: Planner,
    status_writes: Throttle,
    /// Sets whose terminating namespace has refused a pod. Each deleted pod would cause another try.
    refusals: Throttle,
}

impl<T: Replicated> ReplicaSetController<T> {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let sets = context.caches.get::<T>();
        let pods = context.caches.get::<Pod>();
        let adopters = sets.selecting(|object| Some(object.set().spec.selector.clone()));
        let planner = Planner::new(&pods, T::kind(), &adopters);

        sets.subscribe(enqueue_object(&work));
        pods.subscribe(pods::on_lifecycle_change(enqueue_owner(&work, T::kind(), adopters)));

        let status_writes = Throttle::default();
        let refusals = Throttle::default();
        (Self { sets, planner, status_writes, refusals }, work)
    }
}

impl<T: Replicated> Controller<Api> for ReplicaSetController<T> {
    type Key = Key;
    const NAME: &'static str = T::CONTROLLER;

    fn keys(&self) -> Vec<Key> {
        self.planner.resync();
        self.sets.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(object) = self.sets.get_well_formed(key) else {
            self.planner.forget(key);
            return Ok(Next::Await);
        };
        let set = object.set();
        if let Some(wait) = self.refusals.left(&set.meta.uid, Instant::now()) {
            return Ok(Next::After(wait));
        }

        let owner = ObjectRef::to(&*object);

        // A scale-down prefers nodes with many pods, and counts those of the owner's other sets
        // too.
        let siblings = set.meta.controller().map(|owner| self.sets.by(Index::Owner, &owner.uid));
        let mut related = Vec::from_iter(siblings.iter().flatten().map(|other| other.meta()));
        related.retain(|other| other.uid != set.meta.uid && other.namespace == set.meta.namespace);
        let plan = self.planner.plan(set, &related, api.now());
        if let Some(claim) = plan.claim {
            return claim::reconcile(claim, &owner, api).await;
        }

        let pod = |_| pods::from_template(&set.spec.template, &owner);
        let (count, created) = pods::create(&owner, plan.create, pod, api).await;
        if created.is_ok() && count < plan.create {
            self.refusals.start(&set.meta.uid, Instant::now());
        }
        let deleted = pods::delete(&plan.delete, &owner, api).await;

        let failure = match (&created, &deleted) {
            (Err(error), _) => Some(("FailedCreate", error)),
            (_, Err(error)) => Some(("FailedDelete", error)),
            _ => None,
        };
        let next =
            write_status(set, T::kind(), plan.status, failure, &self.status_writes, api).await?;
        created.and(deleted)?;
        Ok(plan.next.map_or(Next::Await, Next::After).sooner(next))
    }
}

/// Writes the status, or returns when to try again.
///
/// `failure` has the reason and the error for the condition `ReplicaFailure`.
async fn write_status(
    set: &ReplicaSet,
    kind: &Kind,
    status: ReplicaSetStatus,
    failure: Option<(&str, &Error)>,
    throttle: &Throttle,
    api: &Api,
) -> Result<Next, Error> {
    let failing = status.conditions.iter().any(|condition| condition.kind == "ReplicaFailure");
    if failing == failure.is_some() {
        if status == set.status {
            return Ok(Next::Await);
        }
        if let Some(wait) = throttle.left(&set.meta.uid, Instant::now())
            && status_may_wait(set, &status)
        {
            return Ok(Next::After(wait));
        }
    }

    let now = time::seconds(api.now());
    let change = |object: &mut Object| {
        write::set_counts(
            object,
            &[
                ("replicas", status.replicas),
                ("fullyLabeledReplicas", status.fully_labeled_replicas),
                ("readyReplicas", status.ready_replicas),
                ("availableReplicas", status.available_replicas),
            ],
        );
        if *kind == *REPLICA_SET {
            object.set("/status/terminatingReplicas", status.terminating_replicas);
        }

        // Unlike the other counters, `replicas` is written also when it is zero.
        object.set("/status/replicas", status.replicas);
        object.set("/status/observedGeneration", status.observed_generation);

        match failure {
            Some((reason, error)) if !failing => object.set_condition(json!({
                "type": "ReplicaFailure", "status": "True", "lastTransitionTime": now,
                "reason": reason, "message": error.to_string(),
            })),
            None if failing => {
                let mut all = object.items("/status/conditions").to_vec();
                all.retain(|condition| condition["type"] != "ReplicaFailure");
                object.set("/status/conditions", all);
            }
            _ => {}
        }
    };

    write::ignore_not_found(write::edit(kind, &set.meta, Subresource::Status, &change, api).await)?;
    throttle.start(&set.meta.uid, Instant::now());
    Ok(Next::Await)
}
