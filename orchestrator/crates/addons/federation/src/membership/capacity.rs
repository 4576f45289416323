//! What a member's schedulable nodes offer, and what their pods leave of it.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Api;
use crate::list_watch::Collection;
use crate::member::Capacity;
use crate::names::NODE;
use api::quantity::Format;
use api::resources::{self, PodResources, ResourceList};
use api::{Object, Quantity};
use controller_runtime::projection::{Observed, Projection};
use controller_runtime::reflector::Reflector;
use user_client::with_query;

const RUNNING_PODS: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";

pub(super) struct Tracker {
    api: Api,
    nodes: Projection<Capacity>,
    pods: Pods,
}

impl Tracker {
    pub(super) fn new(api: &Api) -> Self {
        let nodes = api.project(NODE.list_path(None), |node| allocatable(&node));
        Self { api: api.clone(), nodes, pods: Pods::default() }
    }

    pub(super) async fn run(&self) {
        let pods = with_query("/api/v1/pods", &[("fieldSelector", RUNNING_PODS)]);
        tokio::join!(self.nodes.run(), self.pods.follow(Collection::new(&self.api, &pods)));
    }

    pub(super) async fn synced(&self) {
        self.nodes.synced().await;
        _ = self.pods.synced.subscribe().wait_for(|synced| *synced).await;
    }

    /// The properties of the member's ClusterProfile.
    pub(super) fn report(&self) -> BTreeMap<String, String> {
        self.pods
            .report(self.nodes.all().iter().map(|(key, node)| (hash(&key.name), **node)).collect())
    }
}

/// `None` for a node that takes no pod without a toleration.
fn allocatable(node: &Object) -> Option<Capacity> {
    let is_open = node.condition("Ready")?["status"] == "True"
        && !node.flag("/spec/unschedulable")
        && node.items("/spec/taints").iter().all(|taint| taint["effect"] == "PreferNoSchedule");
    is_open.then_some(amounts(&resources::read(node.get("/status/allocatable")?)))
}

fn amounts(list: &ResourceList) -> Capacity {
    let [cpu_millis, memory_bytes, pods] =
        ["cpu", "memory", "pods"].map(|name| resources::scalar(list, name));
    Capacity { cpu_millis, memory_bytes, pods }
}

#[derive(Default)]
struct Pods {
    /// By pod. Names are kept as hashes, to save memory.
    requests: Mutex<HashMap<u64, Demand>>,
    synced: watch::Sender<bool>,
}

impl Pods {
    fn report(&self, nodes: HashMap<u64, Capacity>) -> BTreeMap<String, String> {
        let mut free = nodes.clone();
        for Demand { node, requests } in self.requests.lock().values() {
            if let Some(left) = free.get_mut(node) {
                *left = combine(*left, *requests, |left, taken| left.saturating_sub(taken).max(0));
            }
        }
        let mut report = BTreeMap::from([("nodes".to_owned(), nodes.len().to_string())]);
        for (which, nodes) in [("allocatable", nodes), ("free", free)] {
            let add = |sum, node| combine(sum, node, i64::saturating_add);
            let sum = nodes.into_values().fold(Capacity::default(), add);
            let texts = [
                ("cpu", Quantity::from_milli(sum.cpu_millis).to_text(Format::Decimal)),
                ("memory", Quantity::from_units(sum.memory_bytes).to_text(Format::Binary)),
                ("pods", sum.pods.to_string()),
            ];
            report.extend(texts.map(|(resource, text)| (format!("{which}-{resource}"), text)));
        }
        report
    }

    async fn follow(&self, pods: Collection) {
        let mut reflector = Reflector::from(pods);
        loop {
            if let Ok(update) = reflector.next(Demand::by_pod).await {
                self.apply(update.items, update.is_list);
            }
        }
    }

    fn apply(&self, changes: Vec<(u64, Option<Demand>)>, is_list: bool) {
        let mut requests = self.requests.lock();
        if is_list {
            requests.clear();
        }
        for (pod, demand) in changes {
            match demand {
                Some(demand) => requests.insert(pod, demand),
                None => requests.remove(&pod),
            };
        }
        if is_list {
            self.synced.send_replace(true);
        }
    }
}

/// What a pod takes of its node.
#[derive(Clone, Copy)]
struct Demand {
    node: u64,
    requests: Capacity,
}

impl Demand {
    fn by_pod((key, pod): Observed) -> (u64, Option<Self>) {
        let demand = pod.map(|pod| Self {
            node: hash(pod.text("/spec/nodeName").unwrap_or_default()),
            requests: Capacity { pods: 1, ..amounts(&PodResources::of(&pod).requests()) },
        });
        (hash(key), demand)
    }
}

fn combine(one: Capacity, other: Capacity, by: fn(i64, i64) -> i64) -> Capacity {
    Capacity {
        cpu_millis: by(one.cpu_millis, other.cpu_millis),
        memory_bytes: by(one.memory_bytes, other.memory_bytes),
        pods: by(one.pods, other.pods),
    }
}

fn hash(name: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use api::Key;

    #[test]
    fn pods_take_only_from_their_own_node() {
        let pods = Pods::default();
        let mut listed = Vec::new();
        for (name, node, cpu) in [("a", "one", "3"), ("b", "two", "500m"), ("c", "cordoned", "1")] {
            let containers = json!([{"resources": {"requests": {"cpu": cpu, "memory": "1Gi"}}}]);
            let spec = json!({"nodeName": node, "containers": containers});
            listed.push(Demand::by_pod((
                Key::cluster(name),
                Object::from_value(json!({"spec": spec})),
            )));
        }
        pods.apply(listed.clone(), true);
        let node = Capacity { cpu_millis: 2000, memory_bytes: 4 << 30, pods: 10 };
        let free = || {
            let report = pods.report([(hash("one"), node), (hash("two"), node)].into());
            ["free-cpu", "free-memory", "free-pods"].map(|name| report[name].clone())
        };
        assert_eq!(free(), ["1500m", "6Gi", "18"]);
        pods.apply(vec![listed[1]], true);
        assert_eq!(free(), ["3500m", "7Gi", "19"]);
    }
}
