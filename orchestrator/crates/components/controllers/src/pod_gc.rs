//! The pod garbage collector (PodGC): deletes the pods that no kubelet will delete.
//!
//! | pod | when |
//! |---|---|
//! | on a node that does not exist | after 40 s, in which the node may come (back) |
//! | terminating, on no node or on one that is not ready and tainted `out-of-service` | at once |
//! | terminated | the oldest, when there are more than 12,500 |
//!
//! Each pod is marked Failed first: a Job counts a pod and removes its finalizer only once it has
//! finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::node::OUT_OF_SERVICE;
use super::parallel;
use api::kinds::{NODE, POD};
use api::{Key, Object};
use controller_runtime::api::uid_precondition;
use controller_runtime::condition::{Condition, set_pod_condition};
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::{Index, Node, Pod};
use controller_runtime::{Cache, Controller, Describe, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

const TERMINATED_MAX: usize = 12_500;
/// Pods that end within this time are counted together.
const BATCH_PERIOD: Duration = Duration::from_secs(20);

/// A work queue key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Node(String),
    Unscheduled(Key),
    Terminated,
}

impl Describe for Task {
    fn describe(&self) -> String {
        match self {
            Self::Node(name) => format!("the pods of node {name}"),
            Self::Unscheduled(key) => format!("pod {key}"),
            Self::Terminated => "the terminated pods".to_owned(),
        }
    }
}

/// Deletes orphaned, stuck and surplus terminated pods.
pub(super) struct PodGc {
    pods: Cache<Pod>,
    nodes: Cache<Node>,
    /// The terminated pods, oldest first.
    terminated: KeyIndex<Timestamp>,
    /// When each node that still has pods was first found missing.
    missing: Mutex<BTreeMap<String, Instant>>,
    quarantine: Duration,
}

impl PodGc {
    pub(super) fn new(context: &Context, quarantine: Duration) -> (Self, WorkQueue<Task>) {
        let work = WorkQueue::default();
        let caches = &context.caches;
        let pods = caches.get();
        let nodes = caches.get();
        let terminated = KeyIndex::of(&pods, creation_of_terminated);
        let this = Self { pods, nodes, terminated, missing: Mutex::default(), quarantine };
        let queue = work.clone();
        let nodes = this.nodes.clone();
        this.pods.subscribe(move |change| {
            if let Some(task) = task(change.latest()).filter(|task| is_needed(task, &nodes)) {
                queue.add(task);
            }
            if change.new.is_some_and(|pod| pod.is_terminal()) {
                queue.add_after(Task::Terminated, BATCH_PERIOD);
            }
        });
        let queue = work.clone();
        this.nodes.subscribe(move |change| queue.add(Task::Node(change.key.name.clone())));
        (this, work)
    }

    /// What is left of the quarantine of a node that `is_missing`.
    fn quarantine_left(&self, node: &str, is_missing: bool) -> Option<Duration> {
        let mut missing = self.missing.lock();
        if !is_missing {
            missing.remove(node);
            return None;
        }
        let since = missing.entry(node.to_owned()).or_insert_with(Instant::now);
        Some(self.quarantine.saturating_sub(since.elapsed()))
    }

    async fn sweep(&self, name: &str, api: &Api) -> Result<Next, Error> {
        let key = Key::cluster(name);
        let pods = || self.pods.by(Index::Node, name);
        let node = self.nodes.get(&key);
        match self.quarantine_left(name, node.is_none() && self.pods.count(Index::Node, name) > 0) {
            Some(left) if !left.is_zero() => return Ok(Next::After(left)),
            Some(_) if api.get(&NODE, &key).await?.is_none() => {
                let reason = "DeletionByPodGC";
                let message = "PodGC: node no longer exists";
                let why = Condition { kind: "DisruptionTarget", status: "True", reason, message };
                remove(pods(), Some(why), api).await?;
            }
            None if node.is_some_and(|node| is_out_of_service(&node)) => {
                let mut pods = pods();
                pods.retain(|pod| pod.meta.is_deleting());
                remove(pods, None, api).await?;
            }
            _ => {}
        }
        Ok(Next::Await)
    }
}

impl Controller<Api> for PodGc {
    type Key = Task;
    const NAME: &'static str = "pod-garbage-collector";

    fn keys(&self) -> Vec<Task> {
        let tasks = self.pods.list().into_iter().filter_map(|pod| task(&pod));
        tasks.filter(|task| is_needed(task, &self.nodes)).chain([Task::Terminated]).collect()
    }

    async fn reconcile(&self, key: &Task, api: &Api) -> Result<Next, Error> {
        let pods = match key {
            Task::Node(name) => return self.sweep(name, api).await,
            Task::Unscheduled(pod) => {
                Vec::from_iter(self.pods.get(pod).filter(|pod| task(pod).as_ref() == Some(key)))
            }
            Task::Terminated => {
                let surplus = self.terminated.all_but_last(TERMINATED_MAX).into_iter();
                surplus
                    .filter_map(|key| self.pods.get(&key))
                    .filter(|pod| pod.is_terminal())
                    .collect()
            }
        };
        remove(pods, None, api).await.map(|()| Next::Await)
    }
}

fn task(pod: &Pod) -> Option<Task> {
    match pod.node.as_str() {
        // A malformed pod may have a node name that could not be parsed.
        "" => (pod.meta.is_deleting() && pod.meta.malformed.is_none())
            .then(|| Task::Unscheduled(pod.meta.key())),
        node => Some(Task::Node(node.to_owned())),
    }
}

/// The pods of a node in service are left to its kubelet.
fn is_needed(task: &Task, nodes: &Cache<Node>) -> bool {
    let Task::Node(name) = task else { return true };
    nodes.get(&Key::cluster(name)).is_none_or(|node| is_out_of_service(&node))
}

fn is_out_of_service(node: &Node) -> bool {
    node.condition("Ready").is_none_or(|ready| ready.status != "True")
        && node.spec.taints.iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

fn creation_of_terminated(pod: &Pod) -> Option<Timestamp> {
    (pod.is_terminal() && !pod.meta.is_deleting()).then(|| pod.meta.created.unwrap_or_default())
}

/// Deletes pods. A failure for one pod does not block the others.
async fn remove(pods: Vec<Arc<Pod>>, why: Option<Condition<'_>>, api: &Api) -> Result<(), Error> {
    parallel::each(&pods, |pod| fail_and_delete(pod, why, api)).await
}

async fn fail_and_delete(pod: &Pod, why: Option<Condition<'_>>, api: &Api) -> Result<(), Error> {
    if !pod.is_terminal() {
        let fail = |object: &mut Object| {
            object.set("/status/phase", "Failed");
            object.set("/status/observedGeneration", object.generation());
            why.into_iter().for_each(|why| set_pod_condition(object, why, api.now()));
        };
        api.update(pod, Subresource::Status, fail).await?;
    }
    let mut options = uid_precondition(&pod.meta.uid);
    options.grace_period_seconds = Some(0);
    api.delete(&POD, &pod.meta.key(), &options).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_terminated_pods_go() {
        let pods = Cache::default();
        let terminated = KeyIndex::of(&pods, creation_of_terminated);
        for (name, second, phase) in
            [("a", 1, "Running"), ("b", 4, "Failed"), ("c", 2, "Succeeded"), ("d", 3, "Failed")]
        {
            let mut pod = Pod { phase: phase.into(), ..Pod::default() };
            (pod.meta.name, pod.meta.created) = (name.into(), Timestamp::from_second(second).ok());
            pods.put(pod);
        }
        assert_eq!(terminated.all_but_last(2), [Key::cluster("c")]);
    }
}
