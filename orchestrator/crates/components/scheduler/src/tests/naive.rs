//! The reference scheduler. It keeps nothing, and loops over all nodes and pods for each question.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::resources::ResourceList;
use controller_runtime::view::{Effect, Node, Pod, PodAffinityTerm, TopologySpreadConstraint};

/// The naive scheduler's whole state.
#[derive(Default, Clone)]
pub(super) struct Naive {
    pub(super) nodes: BTreeMap<String, Arc<Node>>,
    pub(super) placed: BTreeMap<String, (Arc<Pod>, String)>,
    pub(super) namespaces: BTreeMap<String, BTreeMap<String, String>>,
}

impl Naive {
    fn on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Pod> {
        self.placed.values().filter(move |(_, at)| at == node).map(|(pod, _)| &**pod)
    }

    fn allocatable(node: &Node, resource: &str) -> i64 {
        Self::amount(&node.status.allocatable, resource)
    }

    fn requested(pod: &Pod, resource: &str) -> i64 {
        Self::amount(&pod.spec.requests, resource)
    }

    fn amount(amounts: &ResourceList, resource: &str) -> i64 {
        let amount = amounts.get(resource).copied().unwrap_or_default();
        if resource == "cpu" { amount.milli() } else { amount.units() }
    }

    fn tolerates(pod: &Pod, taint: &controller_runtime::view::Taint) -> bool {
        pod.spec.tolerations.iter().any(|one| one.key == taint.key)
    }

    pub(super) fn reasons(&self, name: &str, pod: &Pod) -> Vec<String> {
        let node = &self.nodes[name];
        if node.spec.unschedulable {
            return vec!["node(s) were unschedulable".into()];
        }
        for taint in &node.spec.taints {
            if taint.effect != Effect::PreferNoSchedule && !Self::tolerates(pod, taint) {
                return vec!["node(s) had untolerated taint(s)".into()];
            }
        }
        let disk = node.meta.labels.get("disk").map(String::as_str);
        let needs_hdd = pod.spec.affinity.node_affinity.required.is_some();
        if (!pod.spec.node_selector.is_empty() && disk != Some("ssd"))
            || (needs_hdd && disk == Some("ssd"))
        {
            return vec!["node(s) didn't match Pod's node affinity/selector".into()];
        }
        let host_port = |pod: &Pod| pod.spec.containers[0].ports.first().map(|one| one.host_port);
        if let Some(port) = host_port(pod)
            && self.on(name).any(|other| host_port(other) == Some(port))
        {
            return vec!["node(s) didn't have free ports for the requested pod ports".into()];
        }
        let mut reasons = Vec::new();
        if self.on(name).count() as i64 >= Self::allocatable(node, "pods") {
            reasons.push("Too many pods".to_owned());
        }
        for resource in ["cpu", "memory", "example.com/gpu"] {
            let used: i64 = self.on(name).map(|other| Self::requested(other, resource)).sum();
            let wanted = Self::requested(pod, resource);
            if wanted > 0 && used + wanted > Self::allocatable(node, resource) {
                reasons.push(format!("Insufficient {resource}"));
            }
        }
        if reasons.is_empty() {
            let reason = self.spread_reason(name, pod).or_else(|| self.affinity_reason(name, pod));
            reasons.extend(reason.map(|text| format!("node(s) didn't {text}")));
        }
        reasons
    }

    fn label(&self, node: &str, key: &str) -> Option<&String> {
        self.nodes.get(node)?.meta.labels.get(key)
    }

    fn are_near(&self, one: &str, other: &str, key: &str) -> bool {
        self.label(one, key).is_some_and(|value| Some(value) == self.label(other, key))
    }

    fn selects(&self, term: &PodAffinityTerm, owner: &Pod, target: &Pod) -> bool {
        let (owner, target) = (&owner.meta, &target.meta);
        let in_scope = match &term.namespace_selector {
            Some(selector) => self
                .namespaces
                .get(&target.namespace)
                .is_some_and(|labels| selector.matches_map(labels)),
            None => owner.namespace == target.namespace,
        };
        in_scope
            && term.label_selector.as_ref().is_some_and(|one| one.matches_map(&target.labels))
            && term.match_label_keys.iter().all(|key| owner.labels[key] == target.labels[key])
    }

    /// The matching pods of each eligible domain.
    fn spread(&self, pod: &Pod, rule: &TopologySpreadConstraint) -> BTreeMap<&String, i64> {
        let mut counts = BTreeMap::new();
        for (name, node) in &self.nodes {
            let labels = &node.meta.labels;
            let mut rules = pod
                .spec
                .spread
                .iter()
                .filter(|one| one.when_unsatisfiable == rule.when_unsatisfiable);
            let mut taints =
                node.spec.taints.iter().filter(|one| one.effect != Effect::PreferNoSchedule);
            if rules.all(|one| labels.contains_key(&one.term.topology_key))
                && (rule.node_affinity_policy == "Ignore" || pod.selects_node(name, labels))
                && (rule.node_taints_policy != "Honor"
                    || taints.all(|one| Self::tolerates(pod, one)))
            {
                let staying = self.on(name).filter(|other| !other.meta.is_deleting());
                *counts.entry(&labels[&rule.term.topology_key]).or_default() +=
                    staying.filter(|other| self.selects(&rule.term, pod, other)).count() as i64;
            }
        }
        counts
    }

    fn spread_reason(&self, name: &str, pod: &Pod) -> Option<&'static str> {
        for rule in pod.spec.spread.iter().filter(|one| one.when_unsatisfiable == "DoNotSchedule") {
            let Some(domain) = self.label(name, &rule.term.topology_key) else {
                return Some("match pod topology spread constraints (missing required label)");
            };
            let counts = self.spread(pod, rule);
            let least = counts.values().min().filter(|_| counts.len() >= rule.min_domains);
            let here =
                counts.get(domain).unwrap_or(&0) + i64::from(self.selects(&rule.term, pod, pod));
            if here - least.unwrap_or(&0) > rule.max_skew {
                return Some("match pod topology spread constraints");
            }
        }
        None
    }

    fn affinity_reason(&self, name: &str, pod: &Pod) -> Option<&'static str> {
        let required = &pod.spec.affinity.pod_affinity.required;
        let attracts = |other: &Pod| required.iter().all(|term| self.selects(term, pod, other));
        let company =
            || self.placed.values().filter(|(other, _)| attracts(other)).map(|(_, at)| at);
        let keys = || required.iter().map(|term| &term.topology_key);
        let is_first = attracts(pod)
            && keys().all(|key| {
                self.label(name, key).is_some() && company().all(|at| self.label(at, key).is_none())
            });
        let repels = |owner: &Pod, target: &Pod, at: &str| {
            let mut terms = owner.spec.affinity.pod_anti_affinity.required.iter();
            terms.any(|term| {
                self.selects(term, owner, target) && self.are_near(name, at, &term.topology_key)
            })
        };
        if !is_first && !keys().all(|key| company().any(|at| self.are_near(name, at, key))) {
            Some("match pod affinity rules")
        } else if self.placed.values().any(|(other, at)| repels(pod, other, at)) {
            Some("match pod anti-affinity rules")
        } else {
            let is_repelled = self.placed.values().any(|(other, at)| repels(other, pod, at));
            is_repelled.then_some("satisfy existing pods anti-affinity rules")
        }
    }

    fn affinity_score(&self, name: &str, pod: &Pod) -> i64 {
        let mut score = 0;
        for (other, at) in self.placed.values() {
            let hit = |term: &PodAffinityTerm, owner: &Pod, target: &Pod| {
                i64::from(
                    self.selects(term, owner, target)
                        && self.are_near(name, at, &term.topology_key),
                )
            };
            for term in &other.spec.affinity.pod_affinity.required {
                score += hit(term, other, pod);
            }
            for (owner, target) in [(pod, &**other), (&**other, pod)] {
                for one in &owner.spec.affinity.pod_affinity.preferred {
                    score += one.weight * hit(&one.pod_affinity_term, owner, target);
                }
                for one in &owner.spec.affinity.pod_anti_affinity.preferred {
                    score -= one.weight * hit(&one.pod_affinity_term, owner, target);
                }
            }
        }
        score
    }

    fn spread_count(&self, name: &str, pod: &Pod, feasible: &[&str]) -> Option<i64> {
        // A pod weighs the more, the more domains there are to choose from.
        let weigh = |pods: i64, domains: usize, skew: i64| {
            pods as f64 * (domains as f64 + 2.0).ln() + (skew - 1) as f64
        };
        let mut sum = 0.0;
        for rule in pod.spec.spread.iter().filter(|one| one.when_unsatisfiable == "ScheduleAnyway")
        {
            let counts = self.spread(pod, rule);
            let here = counts.get(self.label(name, &rule.term.topology_key)?).unwrap_or(&0);
            sum += weigh(*here, counts.len(), rule.max_skew);
        }
        if let Some(owner) = pod.meta.controller().filter(|_| pod.spec.spread.is_empty()) {
            let siblings = |at: &str| {
                self.on(at).filter(|one| one.meta.is_controlled_by(&owner.uid)).count() as i64
            };
            sum += weigh(siblings(name), feasible.len(), 3);
            let zones = BTreeSet::from_iter(feasible.iter().map(|at| self.nodes[*at].zone()));
            let near = self.nodes.iter().filter(|(at, node)| {
                self.are_near(name, at, Node::ZONE_LABEL) && pod.selects_node(at, &node.meta.labels)
            });
            if self.nodes[name].zone().is_some() {
                sum += weigh(near.map(|(at, _)| siblings(at)).sum(), zones.len(), 5);
            }
        }
        (0..).find(|whole| *whole as f64 + 0.5 > sum)
    }

    /// Parts of the score that do not depend on other nodes, and three that do.
    fn parts(&self, name: &str, pod: &Pod) -> (i64, i64, i64, i64) {
        let node = &self.nodes[name];
        let or = |amount: i64, least: i64| if amount == 0 { least } else { amount };
        let shares: Vec<(i64, i64)> = [("cpu", 100), ("memory", 200 << 20)]
            .into_iter()
            .map(|(resource, least)| {
                let all = self.on(name).chain([pod]);
                let used: i64 = all.map(|one| or(Self::requested(one, resource), least)).sum();
                (used, Self::allocatable(node, resource))
            })
            .collect();
        let free = |(used, all): (i64, i64)| if used > all { 0 } else { (all - used) * 100 / all };
        let full = |(used, all): (i64, i64)| (used * 100 / all).min(100);
        let least = (free(shares[0]) + free(shares[1])) / 2;
        let imbalance = |with: Option<&Pod>| {
            let [cpu, memory] = ["cpu", "memory"].map(|resource| {
                let used =
                    self.on(name).chain(with).map(|one| Self::requested(one, resource)).sum();
                full((used, Self::allocatable(node, resource)))
            });
            (cpu - memory).abs() / 2
        };
        let balanced = 50 + (50 + imbalance(None) - imbalance(Some(pod))) / 2;
        let soft = node.spec.taints.iter().filter(|taint| {
            taint.effect == Effect::PreferNoSchedule && !Self::tolerates(pod, taint)
        });
        let preferred = &pod.spec.affinity.node_affinity.preferred;
        let ssd = node.meta.labels.get("disk").is_some_and(|disk| disk == "ssd");
        let node_affinity_score =
            preferred.iter().map(|term| if ssd { 0 } else { term.weight }).sum();
        (least + balanced, soft.count() as i64, node_affinity_score, self.affinity_score(name, pod))
    }

    /// The pods that must leave a node for this one, the most important first, if that helps.
    pub(super) fn victims(&self, name: &str, pod: &Pod) -> Option<Vec<Arc<Pod>>> {
        let mut lower = Vec::from_iter(self.on(name).filter(|other| other.priority < pod.priority));
        if lower.is_empty()
            || self.reasons(name, pod) == ["node(s) didn't match pod affinity rules"]
        {
            return None;
        }
        lower.sort_by_key(|other| Reverse(other.priority));
        let (mut trial, mut victims) = (self.clone(), Vec::new());
        lower.iter().for_each(|other| _ = trial.placed.remove(&other.meta.uid));
        if !trial.reasons(name, pod).is_empty() {
            return None;
        }
        for uid in lower.iter().map(|other| &other.meta.uid) {
            trial.placed.insert(uid.clone(), self.placed[uid].clone());
            if !trial.reasons(name, pod).is_empty() {
                victims.push(trial.placed.remove(uid)?.0);
            }
        }
        Some(victims)
    }

    /// The best of the first `enough` feasible nodes in this order, or the failure message.
    pub(super) fn decision(&self, pod: &Pod, order: &[String], enough: usize) -> String {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let mut feasible = Vec::new();
        for name in order.iter().filter(|name| self.nodes.contains_key(*name)) {
            let reasons = self.reasons(name, pod);
            if reasons.is_empty() && feasible.len() < enough {
                feasible.push(name.as_str());
            }
            reasons.into_iter().for_each(|reason| *counts.entry(reason).or_insert(0) += 1);
        }
        let parts: Vec<_> = feasible.iter().map(|name| self.parts(name, pod)).collect();
        let spread =
            Vec::from_iter(feasible.iter().map(|name| self.spread_count(name, pod, &feasible)));
        let spread_max = spread.iter().flatten().copied().max().unwrap_or(0);
        let spread_min = spread.iter().flatten().copied().min().unwrap_or(0);
        let most =
            |part: fn(&(i64, i64, i64, i64)) -> i64| parts.iter().map(part).max().unwrap_or(0);
        let (lowest, highest) = (-most(|one| -one.3), most(|one| one.3));
        let share = |part: i64, whole: i64| if whole == 0 { 0 } else { part * 100 / whole };
        let best =
            feasible.iter().zip(parts.iter().zip(spread)).max_by_key(|(name, (part, spread))| {
                let score = part.0
                    + 3 * (100 - share(part.1, most(|one| one.1)))
                    + 2 * share(part.2, most(|one| one.2))
                    + 2 * share(part.3 - lowest, highest - lowest)
                    + 2 * spread.map_or(0, |own| {
                        100 + share(spread_min, spread_max) - share(own, spread_max)
                    });
                (score, Reverse(self.on(name).count()), Reverse(**name))
            });
        if let Some((name, _)) = best {
            return (*name).to_owned();
        }
        if self.nodes.is_empty() {
            return "no nodes available to schedule pods".to_owned();
        }
        let mut texts: Vec<_> =
            counts.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        texts.sort();
        format!("0/{} nodes are available: {}.", self.nodes.len(), texts.join(", "))
    }
}
