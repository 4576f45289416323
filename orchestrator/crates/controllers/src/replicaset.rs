//! The ReplicaSet controller: keeps the desired number of active pods. It also serves
//! ReplicationControllers, which differ only in their selector.
//!
//! A pod is active while it is neither terminal nor terminating. Missing pods are created, and the
//! least valuable surplus pods deleted. A reconcile starts only when the caches show its own last
//! writes, so it never creates a pod twice: this revision barrier replaces upstream's expectations.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::pods::{
    self, POD_LIFETIME_MIN, PodControlError, available_in, pods_to_delete, terminated_early,
};
use super::{claim, count, enqueue_object, enqueue_owner};
use api::kinds::{POD, REPLICA_SET};
use api::{Key, Object, time};
use client::view::{
    Index, ObjectRef, Pod, ReplicaSet, ReplicaSetStatus, ReplicationController, Typed,
};
use client::{Api, Cache, Context, Controller, Error, Next, WorkQueue};
use registry::Part;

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
    pods: Cache<Pod>,
}

impl<T: Replicated> ReplicaSetController<T> {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self { sets: context.caches.get::<T>(), pods: context.caches.get() };
        let adopters = this.sets.selecting(|one| Some(one.set().spec.selector.clone()));
        this.sets.subscribe(enqueue_object(&work));
        this.pods.subscribe(pods::on_lifecycle_change(enqueue_owner(&work, T::kind(), adopters)));
        (this, work)
    }

    /// The pods of the other sets of the same Deployment, if some of `owned` must be chosen for
    /// deletion.
    fn related(&self, set: &ReplicaSet, owned: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
        let active = count(owned.iter().filter(|pod| pod.is_active()).count());
        let must_choose = (1..active).contains(&set.spec.replicas);
        let Some(owner) = set.meta.controller().filter(|_| must_choose) else { return Vec::new() };
        let mut others = self.sets.by(Index::Owner, &owner.uid);
        others.retain(|other| other.meta().uid != set.meta.uid);
        others.iter().flat_map(|other| self.pods.by(Index::Owner, &other.meta().uid)).collect()
    }
}

impl<T: Replicated> Controller for ReplicaSetController<T> {
    type Key = Key;
    const NAME: &'static str = T::CONTROLLER;

    fn keys(&self) -> Vec<Key> {
        self.sets.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(object) = self.sets.get_well_formed(key) else { return Ok(Next::Await) };
        let (owner, set) = (ObjectRef::to(&*object), object.set());
        let all = claim::candidates(&self.pods, &set.meta, &set.spec.selector);
        let mut claim = claim::classify(&set.meta, &set.spec.selector, all);
        claim.adopt.retain(|pod| pod.is_active());
        let owned = claim::execute(claim, &owner, &POD, api).await?;
        let plan = plan(set, &owned, &self.related(set, &owned), api.now());
        let pod = |_| pods::from_template(&set.spec.template, &owner);
        let (_, pod_error) = pods::create(&owner, plan.create, pod, api).await;
        let pod_error = pod_error.or(pods::delete(&plan.delete, &owner, api).await);
        write_status(set, &owner, plan.status, pod_error.as_ref(), api).await?;
        match pod_error {
            Some(PodControlError { error, .. }) => Err(error),
            None => Ok(plan.next.map_or(Next::Await, Next::After)),
        }
    }
}

/// The actions of one reconcile.
#[derive(Debug)]
struct Plan {
    create: usize,
    delete: Vec<Arc<Pod>>,
    status: ReplicaSetStatus,
    /// The requeue delay, if any.
    next: Option<Duration>,
}

/// Plans one reconcile. `pods` are the set's own.
fn plan(set: &ReplicaSet, pods: &[Arc<Pod>], related: &[Arc<Pod>], now: Timestamp) -> Plan {
    let live: Vec<&Arc<Pod>> = pods.iter().filter(|pod| pod.is_active()).collect();
    let desired = usize::try_from(set.spec.replicas).unwrap_or(0);
    let (missing, surplus) =
        (desired.saturating_sub(live.len()), live.len().saturating_sub(desired));
    let ending = pods.iter().filter(|pod| pod.meta.is_deleting() && !pod.is_terminal());
    let mut status = ReplicaSetStatus {
        replicas: count(live.len()),
        terminating_replicas: count(ending.count()),
        observed_generation: set.meta.generation,
        conditions: set.status.conditions.clone(),
        ..ReplicaSetStatus::default()
    };
    let labels = set.spec.template.pointer("/metadata/labels").and_then(Value::as_object);
    let rejected = pods.iter().filter(|pod| terminated_early(pod, now)).count();
    let mut next = (rejected > 0).then_some(POD_LIFETIME_MIN);
    for pod in &live {
        let has = |(name, value): (&String, &Value)| {
            pod.meta.labels.get(name).map(String::as_str) == value.as_str()
        };
        status.fully_labeled_replicas += i64::from(labels.is_none_or(|all| all.iter().all(has)));
        if pod.is_ready() {
            status.ready_replicas += 1;
            match available_in(pod, set.spec.min_ready_seconds, now) {
                None => status.available_replicas += 1,
                Some(wait) => next = Some(next.map_or(wait, |next| next.min(wait))),
            }
        }
    }
    let burst = pods::burst(pods.len() + related.len());
    let is_deleting = set.meta.is_deleting();
    Plan {
        create: if is_deleting { 0 } else { missing.saturating_sub(rejected).min(burst) },
        delete: if is_deleting {
            Vec::new()
        } else {
            pods_to_delete(&live, related, surplus.min(burst))
        },
        status,
        next,
    }
}

async fn write_status(
    set: &ReplicaSet,
    owner: &ObjectRef,
    status: ReplicaSetStatus,
    pod_error: Option<&PodControlError>,
    api: &Api,
) -> Result<(), Error> {
    let failing = status.conditions.iter().any(|one| one.kind == "ReplicaFailure");
    if status == set.status && failing == pod_error.is_some() {
        return Ok(());
    }
    let now = time::seconds(api.now());
    let change = |object: &mut Object| {
        if object.uid() != set.meta.uid {
            return Ok(());
        }
        super::set_counts(
            object,
            &[
                ("replicas", status.replicas),
                ("fullyLabeledReplicas", status.fully_labeled_replicas),
                ("readyReplicas", status.ready_replicas),
                ("availableReplicas", status.available_replicas),
            ],
        );
        if owner.kind == *REPLICA_SET {
            object.set("/status/terminatingReplicas", status.terminating_replicas);
        }
        object.set("/status/replicas", status.replicas);
        object.set("/status/observedGeneration", status.observed_generation);
        match pod_error {
            Some(PodControlError { reason, error }) if !failing => object.set_condition(json!({
                "type": "ReplicaFailure", "status": "True", "lastTransitionTime": now,
                "reason": reason, "message": error.to_string(),
            })),
            None if failing => {
                let mut all = object.items("/status/conditions").to_vec();
                all.retain(|one| one["type"] != "ReplicaFailure");
                object.set("/status/conditions", all);
            }
            _ => {}
        }
        Ok(())
    };
    match api.modify(&owner.kind, &owner.key, Part::Status, change).await {
        Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
        done => done.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::super::pods::DELETION_COST;
    use super::*;

    fn pod(name: &str, facts: Value) -> Arc<Pod> {
        let mut value = json!({"metadata": {"name": name, "labels": {"app": "web"}},
            "spec": {"nodeName": "n1"}, "status": {"phase": "Running"}});
        json_patch::merge(&mut value, &facts);
        Arc::new(serde_json::from_value(value).expect("a valid pod"))
    }

    fn ready(since: &str) -> Value {
        json!({"status": {"conditions": [
            {"type": "Ready", "status": "True", "lastTransitionTime": since}]}})
    }

    fn set(replicas: i64) -> ReplicaSet {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "u", "generation": 3},
            "spec": {"replicas": replicas, "minReadySeconds": 10,
                     "selector": {"matchLabels": {"app": "web"}},
                     "template": {"metadata": {"labels": {"app": "web", "tier": "front"}},
                                  "spec": {"containers": []}}},
        }))
        .expect("a valid set")
    }

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a valid time")
    }

    #[test]
    fn the_ended_and_the_ending_do_not_count() {
        let pods = [
            pod("ok", ready("2026-01-01T00:00:00Z")),
            pod("failed", json!({"status": {"phase": "Failed"}})),
            pod("ending", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})),
        ];
        let plan = plan(&set(3), &pods, &[], at("2026-01-01T00:00:04Z"));
        assert_eq!((plan.create, plan.delete.len()), (2, 0));
        let status = &plan.status;
        assert_eq!((status.replicas, status.ready_replicas, status.available_replicas), (1, 1, 0));
        assert_eq!((status.terminating_replicas, status.fully_labeled_replicas), (1, 0));
        assert_eq!(plan.next, Some(Duration::from_secs(6)), "ready for 4 s of 10");
    }

    #[test]
    fn the_least_loss_goes_first() {
        let created = |second: u32| json!({"metadata": {"creationTimestamp": format!("2026-01-01T00:00:{second:02}Z")}});
        let with = |mut one: Value, other: Value| {
            json_patch::merge(&mut one, &other);
            one
        };
        let early = ready("2026-01-01T00:00:00Z");
        let pods = [
            pod(
                "dear",
                with(early.clone(), json!({"metadata": {"annotations": {DELETION_COST: "5"}}})),
            ),
            pod("old", with(early.clone(), created(1))),
            pod("young", with(early.clone(), created(9))),
            pod("late", with(ready("2026-01-01T00:00:30Z"), created(1))),
            pod(
                "crashy",
                with(
                    early.clone(),
                    json!({"status": {"containerStatuses": [{"restartCount": 4}]}}),
                ),
            ),
            pod("unready", json!({})),
            pod("starting", json!({"status": {"phase": "Pending"}})),
            pod("unplaced", json!({"spec": {"nodeName": null}, "status": {"phase": "Pending"}})),
            pod("crowded", with(early, created(1))),
        ];
        let doomed: Vec<String> = plan(&set(0), &pods, &[], at("2026-01-01T00:02:00Z"))
            .delete
            .iter()
            .map(|pod| pod.meta.name.clone())
            .collect();
        assert_eq!(
            doomed,
            [
                "unplaced", "starting", "unready", "late", "crashy", "young", "old", "crowded",
                "dear"
            ],
        );
    }

    #[test]
    fn a_set_that_is_deleted_touches_no_pod() {
        let mut ending = set(5);
        ending.meta.deleted = Some(at("2026-01-01T00:00:00Z"));
        let plan = plan(&ending, &[], &[], at("2026-01-01T00:00:00Z"));
        assert_eq!((plan.create, plan.delete.len()), (0, 0));
    }

    #[test]
    fn a_pod_is_the_template_with_an_owner() {
        let set = set(1);
        let pod = pods::from_template(&set.spec.template, &ObjectRef::to(&set));
        assert_eq!(pod["metadata"]["generateName"], "web-");
        assert_eq!(pod["metadata"]["labels"]["tier"], "front");
        assert_eq!(pod["metadata"]["ownerReferences"][0]["apiVersion"], "apps/v1");
        assert_eq!(pod["spec"]["containers"], json!([]));
    }

    #[test]
    fn a_pod_that_its_node_rejects_is_replaced_after_a_pause() {
        let created = "2026-01-01T00:00:00Z";
        let facts =
            json!({"metadata": {"creationTimestamp": created}, "status": {"phase": "Failed"}});
        let pods = [pod("rejected", facts)];
        let early = plan(&set(1), &pods, &[], at(created));
        assert_eq!((early.create, early.next), (0, Some(POD_LIFETIME_MIN)));
        assert_eq!(plan(&set(1), &pods, &[], at(created) + POD_LIFETIME_MIN).create, 1);
    }

    #[test]
    fn an_old_pod_goes_first_where_a_new_one_runs() {
        let pods = [pod("a", json!({})), pod("b", json!({"spec": {"nodeName": "n2"}}))];
        let plan = plan(&set(1), &pods, &[pod("new", json!({}))], Timestamp::UNIX_EPOCH);
        assert_eq!(plan.delete[0].meta.name, "a");
    }

    #[test]
    fn a_large_set_takes_steps_in_proportion_to_its_size() {
        for size in [2000, 20_000] {
            let pods = vec![pod("one", json!({})); size];
            assert_eq!(plan(&set(100_000), &pods, &[], Timestamp::UNIX_EPOCH).create, size / 4);
        }
    }
}
