//! Which nodes refuse a pod for their cordon, taints, labels or size, and what would change that.
//!
//! Each such function returns details and a remedy. Without the nodes, the remedy is a general one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use object_model::quantity::Format;
use object_model::resources::{PodResources, ResourceList};
use object_model::selector::LabelSelector;
use object_model::{Object, Quantity};
use serde_json::{Value, json};

use super::remedy::{change_pod, only, workload_of};
use super::unscheduled::REQUIRED;
use crate::{Facts, LISTED_MAX, is_ready, list, text};

pub(super) fn cordons(pod: &Object, facts: &Facts) -> (Vec<String>, String) {
    let wanted = NodeAffinity::of(pod);
    let mut nodes = Vec::from_iter(facts.nodes.iter().filter(|node| is_cordoned(pod, node)));
    nodes.sort_by_key(|node| !wanted.matches(node));
    let details = nodes.first().map(|_| format!("Cordoned: {}.", names(&nodes)));
    let name = nodes.first().map_or("NODE", |node| node.name());
    (
        Vec::from_iter(details),
        format!("When its maintenance is over: {}", advice::command!("uncordon {}", name)),
    )
}

pub(super) fn taints(pod: &Object, facts: &Facts) -> (Vec<String>, String) {
    let tainted = facts.nodes.iter().filter(|node| !is_cordoned(pod, node));
    let tainted = tainted.map(|node| (node, untolerated(pod, node)));
    let tainted = Vec::from_iter(tainted.filter(|(_, taints)| !taints.is_empty()));
    let mut by_taints = BTreeMap::<_, Vec<_>>::new();
    for (node, taints) in &tainted {
        by_taints.entry(list(taints.iter().copied().map(taint_text))).or_default().push(*node);
    }
    let details = by_taints.iter().map(|(taints, nodes)| format!("{taints} on {}.", names(nodes)));
    // The cluster sets these on a node that cannot run pods, so a toleration would not help.
    let is_sick = |taints: &[&Value]| {
        taints.iter().any(|taint| text(&taint["key"]).starts_with("node.kubernetes.io/"))
    };
    let wanted = NodeAffinity::of(pod);
    let best = tainted
        .iter()
        .min_by_key(|(node, taints)| (!wanted.matches(node), is_sick(taints), taints.len()));
    let remedy = match best {
        None => "Add a toleration to spec.tolerations, or have the taint removed.".to_owned(),
        Some((node, taints)) if is_sick(taints) => {
            format!("Repair the node; see `{}`.", advice::command!("describe node {}", node.name()))
        }
        Some((_, taints)) => tolerate(pod, taints),
    };
    (details.take(LISTED_MAX).collect(), remedy)
}

fn tolerate(pod: &Object, taints: &[&Value]) -> String {
    let what =
        format!("Add to spec.tolerations: {}", list(taints.iter().copied().map(toleration_text)));
    if workload_of(pod).is_none() {
        return what;
    }

    // A patch replaces the whole list.
    let mut all = pod.items("/spec/tolerations").to_vec();
    all.extend(taints.iter().map(|taint| {
        json!({"key": taint["key"], "value": text(&taint["value"]), "effect": taint["effect"]})
    }));
    change_pod(pod, &what, &json!({"tolerations": all}))
}

pub(super) fn labels(pod: &Object, facts: &Facts) -> (Vec<String>, String) {
    let wanted = NodeAffinity::of(pod);
    let mut details = vec![format!("It needs a node with {}.", wanted.to_text())];
    let matching = Vec::from_iter(facts.nodes.iter().filter(|node| wanted.matches(node)));
    if !matching.is_empty() {
        details.push(format!("Matching, but refused for another reason: {}.", names(&matching)));
    } else if !facts.nodes.is_empty() {
        details.push("No node matches.".to_owned());
    }
    let remedy = if wanted.terms.is_empty() {
        let mut words = vec![only(&facts.nodes).map_or("NODE", Object::name).to_owned()];
        words.extend(wanted.selector.to_text().split(',').map(str::to_owned));
        let template = format!("label node{}", " {}".repeat(words.len()));
        let label = advice::selection().command(&template, &words);
        format!("Change spec.nodeSelector, or label a node: {label}")
    } else {
        "Make a matching node available, or relax the pod's node affinity.".to_owned()
    };
    (details, remedy)
}

pub(super) fn shortage(pod: &Object, facts: &Facts, resource: &str) -> (Vec<String>, String) {
    let of = |amounts: &ResourceList| amounts.get(resource).copied().unwrap_or_default();
    let show = |amount| amount_text(resource, amount);
    let request = of(&PodResources::effective_of(pod).requests);
    let mut details = vec![format!("It requests {}.", show(request))];
    let nodes = largest_first(pod, &facts.nodes, resource);
    let general = format!("Request less {resource}, delete other pods, or add a node.");
    let Some(largest) = nodes.first() else { return (details, general) };
    let size = allocatable(largest, resource);
    if size.is_zero() {
        return (details, format!("Add a node that offers {resource}, or remove the request."));
    }
    details.push(format!(
        "The largest node open to it, {}, has {} in all.",
        largest.name(),
        show(size)
    ));
    let free = nodes.iter().filter_map(|node| {
        Some((
            allocatable(node, resource).minus(of(facts.requested.get(node.name())?)),
            node.name(),
        ))
    });
    let most =
        free.filter(|(free, _)| !free.is_negative() && !free.is_zero() && *free < request).max();
    if (1..nodes.len()).contains(&facts.requested.len()) {
        details.push(format!(
            "Free room was measured on {} of {} nodes.",
            facts.requested.len(),
            nodes.len()
        ));
    }
    let other = if size < request { "add a larger node" } else { "delete other pods" };
    let remedy = match most {
        Some((free, node)) => {
            format!("Request at most {}, which is free on {node}, or {other}.", show(free))
        }
        None if size < request => format!("Request less than {}, or {other}.", show(size)),
        None => general,
    };
    (details, remedy)
}

/// The nodes whose cordon, taints and labels let the pod in, by their amount of a resource.
pub fn largest_first<'a>(pod: &Object, nodes: &'a [Object], resource: &str) -> Vec<&'a Object> {
    let wanted = NodeAffinity::of(pod);
    let mut open = Vec::from_iter(nodes.iter().filter(|node| {
        !is_cordoned(pod, node) && untolerated(pod, node).is_empty() && wanted.matches(node)
    }));
    open.sort_by_cached_key(|node| Reverse(allocatable(node, resource)));
    open
}

/// Whether a ready node can use a PersistentVolume.
pub(super) fn has_ready_node(volume: &Object, nodes: &[Object]) -> bool {
    let terms = volume.items("/spec/nodeAffinity/required/nodeSelectorTerms");
    let wanted = NodeAffinity::new(LabelSelector::default(), terms);
    nodes.iter().any(|node| is_ready(node) && wanted.matches(node))
}

fn allocatable(node: &Object, resource: &str) -> Quantity {
    Quantity::from_json(&node.as_value()["status"]["allocatable"][resource]).unwrap_or_default()
}

/// Bytes are rounded down to whole mebibytes.
fn amount_text(resource: &str, amount: Quantity) -> String {
    let is_bytes =
        matches!(resource, "memory" | "ephemeral-storage") || resource.starts_with("hugepages-");
    match amount.units() >> 20 {
        mebibytes @ 1.. if is_bytes => {
            Quantity::from_units(mebibytes << 20).to_text(Format::Binary)
        }
        _ => amount.to_text(Format::Decimal),
    }
}

fn names(nodes: &[&Object]) -> String {
    list(nodes.iter().map(|node| node.name()))
}

fn is_cordoned(pod: &Object, node: &Object) -> bool {
    node.flag("/spec/unschedulable")
        && !tolerates(
            pod,
            &json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}),
        )
}

fn untolerated<'a>(pod: &Object, node: &'a Object) -> Vec<&'a Value> {
    let hard =
        node.items("/spec/taints").iter().filter(|taint| taint["effect"] != "PreferNoSchedule");
    hard.filter(|taint| !tolerates(pod, taint)).collect()
}

fn tolerates(pod: &Object, taint: &Value) -> bool {
    pod.items("/spec/tolerations").iter().any(|toleration| {
        ["key", "effect"]
            .iter()
            .all(|part| text(&toleration[part]).is_empty() || toleration[part] == taint[part])
            && (toleration["operator"] == "Exists"
                || text(&toleration["value"]) == text(&taint["value"]))
    })
}

fn taint_text(taint: &Value) -> String {
    match ["key", "value", "effect"].map(|part| text(&taint[part])) {
        [key, "", effect] => format!("{key}:{effect}"),
        [key, value, effect] => format!("{key}={value}:{effect}"),
    }
}

/// The YAML that tolerates a taint.
fn toleration_text(taint: &Value) -> String {
    match ["key", "value", "effect"].map(|part| text(&taint[part])) {
        [key, "", effect] => format!("{{key: {key}, operator: Exists, effect: {effect}}}"),
        [key, value, effect] => format!("{{key: {key}, value: {value:?}, effect: {effect}}}"),
    }
}

/// A pod's node selector and required node affinity.
struct NodeAffinity {
    selector: LabelSelector,
    /// Alternatives, each with its requirements on labels and on the name.
    terms: Vec<[LabelSelector; 2]>,
}

impl NodeAffinity {
    fn of(pod: &Object) -> Self {
        let terms = pod.items(&format!("/spec/affinity/nodeAffinity/{REQUIRED}/nodeSelectorTerms"));
        Self::new(LabelSelector::from_map(&pod.as_value()["spec"]["nodeSelector"]), terms)
    }

    fn new(selector: LabelSelector, terms: &[Value]) -> Self {
        let read = |all: &Value| {
            LabelSelector::from_json(&json!({"matchExpressions": all})).unwrap_or_default()
        };
        Self {
            selector,
            terms: terms
                .iter()
                .map(|term| [&term["matchExpressions"], &term["matchFields"]].map(read))
                .collect(),
        }
    }

    fn matches(&self, node: &Object) -> bool {
        let holds = |[labels, name]: &[LabelSelector; 2]| {
            !(labels.is_everything() && name.is_everything())
                && labels.matches(node)
                && name
                    .requirements
                    .iter()
                    .all(|requirement| requirement.matches(Some(node.name())))
        };
        self.selector.matches(node) && (self.terms.is_empty() || self.terms.iter().any(holds))
    }

    fn to_text(&self) -> String {
        let with_selector = |term: &[LabelSelector]| {
            let all = term
                .iter()
                .chain([&self.selector])
                .flat_map(|selector| selector.requirements.clone());
            LabelSelector { requirements: all.collect() }.to_text()
        };
        let terms = Vec::from_iter(self.terms.iter().map(|term| with_selector(term)));
        if terms.is_empty() { self.selector.to_text() } else { terms.join(" or ") }
    }
}
