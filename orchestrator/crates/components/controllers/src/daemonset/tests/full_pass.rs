//! The reference for the tests: a plan from one pass over all nodes and pods, without any state.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::daemonset::HASH_LABEL;
use crate::daemonset::failures::FailedPodBackoff;
use crate::daemonset::plan::Plan;
use crate::daemonset::verdict::{Fit, fit};
use crate::pods::{available_in, burst};
use controller_runtime::view::{DaemonSet, Node, Pod};

type MaybePod<'a> = Option<&'a Arc<Pod>>;

/// Plans from a snapshot of a DaemonSet, the nodes and the set's pods.
pub(super) struct Planner<'a> {
    set: &'a DaemonSet,
    hash: &'a str,
    nodes: BTreeMap<&'a str, Fit>,
    /// Pods by node; the pod to keep comes first.
    pods: BTreeMap<&'a str, Vec<&'a Arc<Pod>>>,
    now: Timestamp,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        set: &'a DaemonSet,
        hash: &'a str,
        template: &Value,
        nodes: &'a [Arc<Node>],
        all: &'a [Arc<Pod>],
        now: Timestamp,
    ) -> Self {
        let model = json!({"metadata": {}, "spec": template["spec"]});
        let model: Pod = serde_json::from_value(model).unwrap_or_default();
        let nodes = nodes.iter().map(|node| (node.meta.name.as_str(), fit(&model, node)));
        let mut pods: BTreeMap<&str, Vec<&Arc<Pod>>> = BTreeMap::new();
        for pod in all.iter().filter(|pod| !(pod.is_terminal() && pod.meta.is_deleting())) {
            if let Some(node) = pod.target_node() {
                pods.entry(node).or_default().push(pod);
            }
        }
        for pods in pods.values_mut() {
            pods.sort_by_key(|pod| (pod.node.is_empty(), pod.meta.created, pod.meta.name.clone()));
        }
        Self { set, hash, nodes: nodes.collect(), pods, now }
    }

    /// Plans one reconcile.
    pub(super) fn plan(&self, failures: &FailedPodBackoff) -> Plan {
        let mut plan = Plan::default();
        self.status(&mut plan);
        for (node, fit) in &self.nodes {
            self.sync_node(node, *fit, failures, &mut plan);
        }
        // No other controller deletes an unscheduled pod whose target node is gone.
        let gone = self.pods.iter().filter(|(node, _)| !self.nodes.contains_key(*node));
        let waiting = gone.flat_map(|(_, pods)| pods).filter(|pod| pod.node.is_empty());
        plan.delete
            .extend(waiting.filter(|pod| !pod.meta.is_deleting()).map(|pod| Arc::clone(pod)));
        let has_old_pods = || self.pods.values().flatten().any(|pod| !self.is_updated(pod));
        let rolls = self.set.spec.update_strategy.kind != "OnDelete";
        if plan.create.is_empty() && plan.delete.is_empty() && rolls && has_old_pods() {
            if self.surge(1) == 0 {
                self.roll_without_surge(&mut plan)
            } else {
                self.roll_with_surge(&mut plan)
            }
        }
        let burst = burst(self.nodes.len() + self.pods.len());
        plan.create.truncate(burst);
        plan.delete.truncate(burst);
        plan
    }

    fn pods(&self, node: &str) -> &[&'a Arc<Pod>] {
        self.pods.get(node).map_or(&[], Vec::as_slice)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pod.is_ready() && available_in(pod, self.set.spec.min_ready_seconds, self.now).is_none()
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        pod.meta.labels.get(HASH_LABEL).is_some_and(|hash| hash == self.hash)
    }

    /// `maxSurge` as a number of pods.
    fn surge(&self, nodes: i64) -> i64 {
        let strategy = &self.set.spec.update_strategy;
        let most = strategy.rolling_update.max_surge.as_ref();
        most.filter(|_| strategy.kind != "OnDelete").map_or(0, |most| most.of(nodes, true))
    }

    fn status(&self, plan: &mut Plan) {
        let status = &mut plan.status;
        status.observed_generation = self.set.meta.generation;
        status.collision_count = self.set.status.collision_count;
        for (node, fit) in &self.nodes {
            let first = self.pods(node).first();
            if !fit.should_run {
                status.number_misscheduled += i64::from(first.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            let Some(pod) = first else { continue };
            status.current_number_scheduled += 1;
            status.updated_number_scheduled += i64::from(self.is_updated(pod));
            status.number_ready += i64::from(pod.is_ready());
            status.number_available += i64::from(self.is_available(pod));
        }
        status.number_unavailable = status.desired_number_scheduled - status.number_available;
        let ready = self.pods.values().flatten().filter(|pod| pod.is_ready());
        let least = self.set.spec.min_ready_seconds;
        plan.next = ready.filter_map(|pod| available_in(pod, least, self.now)).min();
    }

    /// Creates a node's missing pod and deletes its surplus pods.
    fn sync_node(&self, node: &str, fit: Fit, failures: &FailedPodBackoff, plan: &mut Plan) {
        let pods = self.pods(node);
        if pods.is_empty() {
            plan.create.extend(fit.should_run.then(|| node.to_owned()));
            return;
        }
        if fit.should_continue_running && matches!(pods, [only] if only.is_active()) {
            return;
        }
        let live = pods.iter().copied().filter(|pod| !pod.meta.is_deleting());
        if !fit.should_continue_running {
            plan.delete.extend(live.cloned());
            return;
        }
        let (ended, running): (Vec<_>, Vec<_>) = live.partition(|pod| pod.is_terminal());
        let wait = failures.remaining(&self.set.meta, node, self.now);
        for pod in ended {
            if let Some(wait) = wait.filter(|_| pod.phase == "Failed") {
                plan.next = Some(plan.next.map_or(wait, |next| next.min(wait)));
                continue;
            }
            plan.ended.push(Arc::clone(pod));
            plan.delete.push(Arc::clone(pod));
        }
        if self.surge(1) == 0 {
            plan.delete.extend(running.into_iter().skip(1).cloned());
        } else if running.is_empty() {
            plan.create.extend((fit.should_run && wait.is_none()).then(|| node.to_owned()));
        } else {
            self.sync_surging_node(&running, plan);
        }
    }

    /// During a surge a node may run two pods: a new pod that is not yet available, and an old pod
    /// that is still ready.
    fn sync_surging_node(&self, running: &[&Arc<Pod>], plan: &mut Plan) {
        let all = running.iter().copied();
        let (new, old): (Vec<_>, Vec<_>) = all.partition(|pod| self.is_updated(pod));
        plan.delete.extend(new.iter().skip(1).chain(old.iter().skip(1)).copied().cloned());
        if let (Some(new), Some(old)) = (new.first(), old.first())
            && (!old.is_ready() || self.is_available(new))
        {
            plan.delete.push(Arc::clone(old));
        }
    }

    /// A node's updated pod and its old pod; `None` if it has several of either.
    fn pair(&self, node: &str) -> Option<(MaybePod<'a>, MaybePod<'a>)> {
        let live = self.pods(node).iter().copied().filter(|pod| !pod.meta.is_deleting());
        let (new, old): (Vec<_>, Vec<_>) = live.partition(|pod| self.is_updated(pod));
        (new.len() <= 1 && old.len() <= 1).then(|| (new.first().copied(), old.first().copied()))
    }

    /// Nodes that have a pod or should.
    fn relevant_nodes(&self) -> impl Iterator<Item = &'a str> {
        let wanting = self
            .nodes
            .iter()
            .filter(|(node, fit)| fit.should_run && !self.pods.contains_key(*node));
        self.pods.keys().copied().chain(wanting.map(|(node, _)| *node))
    }

    /// Deletes old pods within `maxUnavailable`. Old pods that are already unavailable are deleted
    /// regardless.
    fn roll_without_surge(&self, plan: &mut Plan) {
        let desired = plan.status.desired_number_scheduled;
        let most = self.set.spec.update_strategy.rolling_update.max_unavailable.as_ref();
        let most = most.map_or(1, |most| most.of(desired, true)).max(1);
        let (mut unavailable, mut candidates) = (0, Vec::new());
        for node in self.relevant_nodes() {
            match self.pair(node) {
                Some((None, Some(old))) if self.is_available(old) => candidates.push(old),
                Some((None, Some(old))) => {
                    plan.delete.push(Arc::clone(old));
                    unavailable += 1;
                }
                Some((Some(new), None)) if self.is_available(new) => {}
                _ => unavailable += 1,
            }
        }
        let room = usize::try_from(most - unavailable).unwrap_or(0);
        plan.delete.extend(candidates.into_iter().take(room).cloned());
    }

    /// Creates new pods beside old pods, and deletes an old pod once its replacement is available.
    fn roll_with_surge(&self, plan: &mut Plan) {
        let (mut surging, mut available) = (0, 0);
        let (mut candidates, mut misscheduled) = (Vec::new(), Vec::new());
        for node in self.relevant_nodes() {
            let Some((new, old)) = self.pair(node) else {
                surging += 1;
                continue;
            };
            available += i64::from(old.or(new).is_some_and(|pod| self.is_available(pod)));
            let Some(old) = old else { continue };
            let fits = self.nodes.get(node).is_some_and(|fit| fit.should_run);
            match (new, self.is_available(old)) {
                (Some(new), _) if self.is_available(new) => plan.delete.push(Arc::clone(old)),
                (Some(_), _) => surging += 1,
                (None, false) if fits => plan.create.push(node.to_owned()),
                (None, false) => plan.delete.push(Arc::clone(old)),
                (None, true) if fits => candidates.push(node.to_owned()),
                (None, true) => misscheduled.push(old),
            }
        }
        // A misscheduled pod stays until enough other pods are available.
        let spare = usize::try_from(available - plan.status.desired_number_scheduled).unwrap_or(0);
        plan.delete.extend(misscheduled.into_iter().take(spare).cloned());
        let most = self.surge(plan.status.desired_number_scheduled);
        let room = usize::try_from(most - surging).unwrap_or(0);
        plan.create.extend(candidates.into_iter().take(room));
    }
}
