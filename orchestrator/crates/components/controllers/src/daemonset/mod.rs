//! The DaemonSet controller: runs one pod of each DaemonSet on every eligible node.
//!
//! The scheduler binds these pods like any other; node affinity pins each to its node.
//! [`verdict`] decides for one node, [`plan`] for the whole set, and [`tracker`] finds the nodes to
//! judge again. [`failures`] holds the backoff for pods that keep failing.

mod failures;
mod plan;
#[cfg(test)]
mod tests;
mod tracker;
mod verdict;

use parking_lot::Mutex;
use serde_json::{Value, json};

use self::failures::FailedPodBackoff;
use self::plan::Plan;
use self::tracker::{Tracker, may_change_fit};
use self::verdict::Policy;
use super::{claim, history, pods};
use crate::enqueue::{enqueue_object, enqueue_owner};
use crate::write;
use api::kinds::DAEMON_SET;
use api::{Key, Object, object};
use controller_runtime::view::{
    ControllerRevision, DaemonSet, DaemonSetStatus, NAME_FIELD, Node, ObjectRef, Pod,
};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};

/// Label of pods and ControllerRevisions with the hash of the template.
const HASH_LABEL: &str = "controller-revision-hash";
/// The pod label with the template's generation, for clients that predate the hash label.
const GENERATION_LABEL: &str = "pod-template-generation";
const GENERATION: &str = "deprecated.daemonset.template.generation";
/// Node condition taints that every daemon pod tolerates.
const DAEMON_TOLERATIONS: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// Also tolerated by a pod with `hostNetwork`.
const HOST_NETWORK_TOLERATION: (&str, &str) =
    ("node.kubernetes.io/network-unavailable", "NoSchedule");

/// Reconciles DaemonSets.
pub(super) struct DaemonSetController {
    sets: Cache<DaemonSet>,
    revisions: Cache<ControllerRevision>,
    tracker: Tracker,
    failures: Mutex<FailedPodBackoff>,
}

impl DaemonSetController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let caches = &context.caches;
        let sets = caches.get();
        let nodes = caches.get::<Node>();
        let pods = caches.get::<Pod>();
        let this = Self {
            tracker: Tracker::new(&sets, &nodes, &pods),
            sets,
            revisions: caches.get(),
            failures: Mutex::default(),
        };
        let adopters = this.sets.selecting(|set| Some(set.spec.selector.clone()));
        this.sets.subscribe(enqueue_object(&work));
        this.revisions.subscribe(enqueue_owner(&work, &DAEMON_SET, adopters.clone()));
        pods.subscribe(pods::on_lifecycle_change(enqueue_owner(&work, &DAEMON_SET, adopters)));
        let queue = work.clone();
        let sets = this.sets.clone();
        nodes.subscribe(move |change| {
            if may_change_fit(change) {
                sets.keys().into_iter().for_each(|key| queue.add(key));
            }
        });
        (this, work)
    }
}

impl Controller<Api> for DaemonSetController {
    type Key = Key;
    const NAME: &'static str = "daemonset-controller";

    fn keys(&self) -> Vec<Key> {
        self.tracker.resync();
        self.failures.lock().expire(jiff::Timestamp::now());
        self.sets.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(set) = self.sets.get_well_formed(key) else { return Ok(Next::Await) };
        let owner = ObjectRef::to(&*set);
        if set.spec.selector.is_everything() {
            let message =
                "This daemon set is selecting all pods. A non-empty selector is required.";
            api.report(&owner, Severity::Warning, "SelectingAll", message.to_owned());
            return Ok(Next::Await);
        }
        // Skip a terminating set: which of its pods and revisions still exist is unknown.
        if set.meta.is_deleting() {
            return Ok(Next::Await);
        }
        let revisions = history::RevisionOwner {
            meta: &set.meta,
            owner: &owner,
            selector: &set.spec.selector,
            template: &set.spec.template,
            collisions: set.status.collision_count.unwrap_or(0),
            hash_label: HASH_LABEL,
        };
        let revisions = revisions.revisions(&self.revisions, api).await?;
        let hash = |revision: &ControllerRevision| revision.meta.labels.get(HASH_LABEL).cloned();
        let present = revisions.last().and_then(|last| hash(last)).unwrap_or_default();

        let template = template_for(&set, &present);
        let plan = {
            let failures = self.failures.lock();
            self.tracker.plan(&Policy::new(&set, &present, &template, &failures, api.now()))
        };
        self.execute(&plan, &set, &template, &owner, api).await?;

        let used = |revision: &ControllerRevision| {
            let hash = hash(revision);
            hash.as_ref() == Some(&present) || plan.hashes.contains(&hash)
        };
        history::prune(&revisions, used, set.spec.revision_history_limit, api).await?;
        Ok(plan.next.map_or(Next::Await, Next::After))
    }
}

impl DaemonSetController {
    async fn execute(
        &self,
        plan: &Plan,
        set: &DaemonSet,
        template: &Value,
        owner: &ObjectRef,
        api: &Api,
    ) -> Result<(), Error> {
        let adopt = plan.adopt.clone();
        let release = plan.release.clone();
        let claim = claim::Claim { owned: Vec::new(), adopt, release, finalizer: None };
        claim::execute(claim, owner, api).await?;
        for pod in &plan.ended {
            let node = pod.target_node().unwrap_or("");
            let failed = pod.phase == "Failed";
            let (severity, reason, word, what) = if failed {
                self.failures.lock().record(&set.meta, node, api.now());
                (Severity::Warning, "FailedDaemonPod", "failed", "kill")
            } else {
                (Severity::Normal, "SucceededDaemonPod", "succeeded", "delete")
            };
            let name = pod.meta.key();
            let message =
                format!("Found {word} daemon pod {name} on node {node}, will try to {what} it");
            api.report(owner, severity, reason, message);
        }
        let pod = |nth: usize| pod_for(template, owner, &plan.create[nth]);
        let (_, created) = pods::create(owner, plan.create.len(), pod, api).await;
        let deleted = pods::delete(&plan.delete, owner, api).await;
        if plan.status != set.status {
            write::status(set, &|stored| fill_status(stored, &plan.status), api).await?;
        }
        created.and(deleted)
    }
}

fn fill_status(object: &mut Object, status: &DaemonSetStatus) {
    for (field, number) in [
        ("currentNumberScheduled", status.current_number_scheduled),
        ("numberMisscheduled", status.number_misscheduled),
        ("desiredNumberScheduled", status.desired_number_scheduled),
        ("numberReady", status.number_ready),
        ("observedGeneration", status.observed_generation),
    ] {
        object.set(&format!("/status/{field}"), number);
    }
    let counts = [
        ("updatedNumberScheduled", status.updated_number_scheduled),
        ("numberAvailable", status.number_available),
        ("numberUnavailable", status.number_unavailable),
    ];
    write::set_counts(object, &counts);
}

/// The set's pod template, plus revision labels and the tolerations of every daemon pod.
fn template_for(set: &DaemonSet, hash: &str) -> Value {
    let mut template = set.spec.template.clone();
    let generation = set.meta.annotation(GENERATION);
    for (label, text) in [(HASH_LABEL, Some(hash)), (GENERATION_LABEL, generation)] {
        if let Some(text) = text {
            object::set(&mut template, &format!("/metadata/labels/{label}"), text.into());
        }
    }
    let on_host = template.pointer("/spec/hostNetwork") == Some(&Value::Bool(true));
    let given = template.pointer("/spec/tolerations").and_then(Value::as_array);
    let mut tolerations = given.cloned().unwrap_or_default();
    for (key, effect) in
        DAEMON_TOLERATIONS.into_iter().chain(on_host.then_some(HOST_NETWORK_TOLERATION))
    {
        let new = json!({"key": key, "operator": "Exists", "effect": effect});
        let same = |old: &&mut Value| {
            ["key", "operator", "effect"].iter().all(|field| old[*field] == new[*field])
        };
        match tolerations.iter_mut().find(same) {
            // Drops `tolerationSeconds`: a daemon tolerates the taint for ever.
            Some(old) => *old = new,
            None => tolerations.push(new),
        }
    }
    object::set(&mut template, "/spec/tolerations", tolerations.into());
    template
}

/// The pod for a node, as JSON.
fn pod_for(template: &Value, owner: &ObjectRef, node: &str) -> Value {
    let mut pod = pods::from_template(template, owner);
    let field = json!({"key": NAME_FIELD, "operator": "In", "values": [node]});
    object::set(
        &mut pod,
        "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution",
        json!({"nodeSelectorTerms": [{"matchFields": [field]}]}),
    );
    pod
}
