//! What a DaemonSet needs next, without I/O.
//!
//! First each node gets what it lacks and loses what it has too much of. When all have their pod, pods
//! of old templates make room for the present one, in one of two ways:
//!
//! ```text
//! maxUnavailable   the old pod goes   ──▶ the node lacks one ──▶ a new one comes
//! maxSurge         a new pod comes    ──▶ it is available    ──▶ the old one goes
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::super::pods::{BURST, available_in};
use super::HASH_LABEL;
use super::failures::Failures;
use client::view::{DaemonSet, DaemonSetStatus, Effect, Node, Pod, Taint};

type MaybePod<'a> = Option<&'a Arc<Pod>>;

/// What one run does.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Nodes that get a pod.
    pub(super) create: Vec<String>,
    /// Pods that go.
    pub(super) delete: Vec<Arc<Pod>>,
    /// Those of them that had ended by themselves.
    pub(super) ended: Vec<Arc<Pod>>,
    /// What the set says of itself.
    pub(super) status: DaemonSetStatus,
    /// When to look again although nothing changes.
    pub(super) next: Option<Duration>,
}

/// Whether a node fits a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Fit {
    /// It gets one.
    starts: bool,
    /// It keeps the one that it has.
    stays: bool,
}

/// A set, its nodes and its pods at one moment.
pub(super) struct Sight<'a> {
    set: &'a DaemonSet,
    hash: &'a str,
    nodes: BTreeMap<&'a str, Fit>,
    /// Pods by their nodes, in the order in which they stay.
    pods: BTreeMap<&'a str, Vec<&'a Arc<Pod>>>,
    now: Timestamp,
}

/// Whether a node fits a pod of the template.
fn fit(model: &Pod, node: &Node) -> Fit {
    let other = !model.node.is_empty() && model.node != node.meta.name;
    if other || !model.selects_node(&node.meta.name, &node.meta.labels) {
        return Fit { starts: false, stays: false };
    }
    let endured = |taint: &Taint| model.tolerations.iter().any(|one| one.tolerates(taint));
    let repels = |effects: &[Effect]| {
        let mut taints = node.spec.taints.iter();
        taints.any(|taint| effects.contains(&taint.effect) && !endured(taint))
    };
    let stays = !repels(&[Effect::NoExecute]);
    Fit { starts: stays && !repels(&[Effect::NoSchedule]), stays }
}

impl<'a> Sight<'a> {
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

    /// The policy.
    pub(super) fn plan(&self, failures: &Failures) -> Plan {
        let mut plan = Plan::default();
        self.status(&mut plan);
        for (node, fit) in &self.nodes {
            self.tend(node, *fit, failures, &mut plan);
        }
        // Nobody else removes a pod that waits for a node that is gone.
        let gone = self.pods.iter().filter(|(node, _)| !self.nodes.contains_key(*node));
        let waiting = gone.flat_map(|(_, pods)| pods).filter(|pod| pod.node.is_empty());
        plan.delete
            .extend(waiting.filter(|pod| !pod.meta.is_deleting()).map(|pod| Arc::clone(pod)));
        let rolls = self.set.spec.update_strategy.kind != "OnDelete";
        if plan.create.is_empty() && plan.delete.is_empty() && rolls {
            if self.surge(1) == 0 { self.replace(&mut plan) } else { self.add(&mut plan) }
        }
        plan.create.truncate(BURST);
        plan.delete.truncate(BURST);
        plan
    }

    fn pods(&self, node: &str) -> &[&'a Arc<Pod>] {
        self.pods.get(node).map_or(&[], Vec::as_slice)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pod.is_ready() && available_in(pod, self.set.spec.min_ready_seconds, self.now).is_none()
    }

    fn is_present(&self, pod: &Pod) -> bool {
        pod.meta.labels.get(HASH_LABEL).is_some_and(|hash| hash == self.hash)
    }

    /// Pods that may be added before old ones go.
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
            if !fit.starts {
                status.number_misscheduled += i64::from(first.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            let Some(pod) = first else { continue };
            status.current_number_scheduled += 1;
            status.updated_number_scheduled += i64::from(self.is_present(pod));
            status.number_ready += i64::from(pod.is_ready());
            status.number_available += i64::from(self.is_available(pod));
        }
        status.number_unavailable = status.desired_number_scheduled - status.number_available;
        let ready = self.pods.values().flatten().filter(|pod| pod.is_ready());
        let least = self.set.spec.min_ready_seconds;
        plan.next = ready.filter_map(|pod| available_in(pod, least, self.now)).min();
    }

    /// Gives a node what it lacks and takes what it has too much of.
    fn tend(&self, node: &str, fit: Fit, failures: &Failures, plan: &mut Plan) {
        let pods = self.pods(node);
        if pods.is_empty() {
            plan.create.extend(fit.starts.then(|| node.to_owned()));
            return;
        }
        let live = pods.iter().copied().filter(|pod| !pod.meta.is_deleting());
        if !fit.stays {
            plan.delete.extend(live.cloned());
            return;
        }
        let (ended, running): (Vec<_>, Vec<_>) = live.partition(|pod| pod.is_terminal());
        let wait = failures.left(&self.set.meta, node, self.now);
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
            plan.create.extend((fit.starts && wait.is_none()).then(|| node.to_owned()));
        } else {
            self.tend_two(&running, plan);
        }
    }

    /// While pods surge, a node may have a new one that is not available yet beside an old one that
    /// still is ready.
    fn tend_two(&self, running: &[&Arc<Pod>], plan: &mut Plan) {
        let all = running.iter().copied();
        let (new, old): (Vec<_>, Vec<_>) = all.partition(|pod| self.is_present(pod));
        plan.delete.extend(new.iter().skip(1).chain(old.iter().skip(1)).copied().cloned());
        if let (Some(new), Some(old)) = (new.first(), old.first())
            && (!old.is_ready() || self.is_available(new))
        {
            plan.delete.push(Arc::clone(old));
        }
    }

    /// The pod of the present template on a node and that of an older one; nothing if there are more.
    fn pair(&self, node: &str) -> Option<(MaybePod<'a>, MaybePod<'a>)> {
        let live = self.pods(node).iter().copied().filter(|pod| !pod.meta.is_deleting());
        let (new, old): (Vec<_>, Vec<_>) = live.partition(|pod| self.is_present(pod));
        (new.len() <= 1 && old.len() <= 1).then(|| (new.first().copied(), old.first().copied()))
    }

    /// Nodes that have a pod or should.
    fn involved(&self) -> impl Iterator<Item = &'a str> {
        let wanting =
            self.nodes.iter().filter(|(node, fit)| fit.starts && !self.pods.contains_key(*node));
        self.pods.keys().copied().chain(wanting.map(|(node, _)| *node))
    }

    /// Takes old pods away, as many as may be missing. Those that are not available are missed by
    /// nobody.
    fn replace(&self, plan: &mut Plan) {
        let wanted = plan.status.desired_number_scheduled;
        let most = self.set.spec.update_strategy.rolling_update.max_unavailable.as_ref();
        let most = most.map_or(1, |most| most.of(wanted, true)).max(1);
        let (mut unavailable, mut candidates) = (0, Vec::new());
        for node in self.involved() {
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

    /// Adds new pods beside old ones, and takes those away whose successor is available.
    fn add(&self, plan: &mut Plan) {
        let (mut surging, mut available) = (0, 0);
        let (mut candidates, mut strays) = (Vec::new(), Vec::new());
        for node in self.involved() {
            let Some((new, old)) = self.pair(node) else {
                surging += 1;
                continue;
            };
            available += i64::from(old.or(new).is_some_and(|pod| self.is_available(pod)));
            let Some(old) = old else { continue };
            let fits = self.nodes.get(node).is_some_and(|fit| fit.starts);
            match (new, self.is_available(old)) {
                (Some(new), _) if self.is_available(new) => plan.delete.push(Arc::clone(old)),
                (Some(_), _) => surging += 1,
                (None, false) if fits => plan.create.push(node.to_owned()),
                (None, false) => plan.delete.push(Arc::clone(old)),
                (None, true) if fits => candidates.push(node.to_owned()),
                (None, true) => strays.push(old),
            }
        }
        // Pods that would not be placed there today stay until others stand in for them.
        let spare = usize::try_from(available - plan.status.desired_number_scheduled).unwrap_or(0);
        plan.delete.extend(strays.into_iter().take(spare).cloned());
        let most = self.surge(plan.status.desired_number_scheduled);
        let room = usize::try_from(most - surging).unwrap_or(0);
        plan.create.extend(candidates.into_iter().take(room));
    }
}
