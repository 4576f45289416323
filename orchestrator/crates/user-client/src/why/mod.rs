//! Why a pod waits, and what would let it run: the text of `orchestrator why` and of the dashboard.
//!
//! [`read`] gathers the [`Facts`] with the user's own rights, so the text reveals nothing that the
//! user may not read. The rest is *pure*: [`unscheduled`] explains a pod without a node, from the
//! scheduler's message and the [`nodes`], and [`bound`] explains a pod on its node.

mod read;
mod unscheduled;
mod nodes;
mod bound;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use api::Object;
use api::resources::ResourceList;
use serde_json::Value;

pub use self::read::explain_pod;

/// The most items that a sentence lists.
const LISTED_MAX: usize = 5;

/// The answer for one pod.
#[derive(Debug)]
pub struct Explanation {
    /// False for a pod that is ready or has ended.
    pub waits: bool,
    pub text: String,
}

/// What is known around a pod. A part is empty if it is not needed or cannot be read.
#[derive(Default)]
struct Facts {
    /// The pod's warning events, the newest first.
    warnings: Vec<Value>,
    /// The pod's node, or all nodes while it has none.
    nodes: Vec<Object>,
    is_node_deleted: bool,
    /// The sum of the requests on some of the nodes, by name.
    requested: BTreeMap<String, ResourceList>,
    /// The terminating pods of lower priority on its nominated node.
    victims: Vec<String>,
    /// Its claims that are not bound, each with its newest event.
    claims: Vec<(Object, Option<Value>)>,
    /// What could not be read, and why.
    gaps: BTreeSet<String>,
}

/// One obstacle.
struct Finding {
    cause: String,
    details: Vec<String>,
    remedy: String,
}

impl Finding {
    fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), details: Vec::new(), remedy: remedy.into() }
    }

    fn with(mut self, details: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.details.extend(details.into_iter().map(Into::into));
        self
    }
}

fn explain(pod: &Object, facts: &Facts) -> Explanation {
    let node = field(pod, "/spec/nodeName");
    let (waits, state, findings) = match field(pod, "/status/phase") {
        _ if pod.is_deleting() => (true, "is being deleted".into(), bound::terminating(pod, facts)),
        "Succeeded" => (false, "has completed".into(), Vec::new()),
        "Failed" => (false, "has failed and will not run again".into(), bound::failed(pod, facts)),
        _ if node.is_empty() => {
            (true, "waits for a node".into(), unscheduled::findings(pod, facts))
        }
        _ => match bound::findings(pod, facts) {
            none if none.is_empty() => (false, format!("runs on node {node} and is ready"), none),
            findings => (true, format!("is on node {node}, but is not ready"), findings),
        },
    };
    let mut text = format!("Pod {} {state}.\n", pod.key());
    for Finding { cause, details, remedy } in findings {
        text += &format!("\n{cause}\n");
        for line in details.iter().flat_map(|detail| detail.lines()) {
            text += &format!("  {line}\n");
        }
        text += &format!("  -> {remedy}\n");
    }
    if waits && !facts.gaps.is_empty() {
        text += &format!("\nDetails may be missing. Could not read: {}.\n", list(&facts.gaps));
    }
    Explanation { waits, text }
}

/// `a, b, c, d, e and 7 more`.
fn list(items: impl IntoIterator<Item = impl Into<String>>) -> String {
    let items: Vec<String> = items.into_iter().map(Into::into).collect();
    match items.len().saturating_sub(LISTED_MAX) {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..LISTED_MAX].join(", ")),
    }
}

/// The pod as the arguments of a command.
fn arguments(pod: &Object) -> String {
    format!("{} -n {}", pod.name(), pod.namespace().unwrap_or_default())
}

fn is_true(object: &Object, condition: &str) -> bool {
    object.condition(condition).is_some_and(|one| one["status"] == "True")
}

fn containers(pod: &Object) -> impl Iterator<Item = &Value> {
    pod.items("/spec/initContainers").iter().chain(pod.items("/spec/containers"))
}

fn field<'a>(object: &'a Object, pointer: &str) -> &'a str {
    object.text(pointer).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
