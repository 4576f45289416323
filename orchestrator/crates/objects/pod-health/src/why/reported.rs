//! What an object says about itself, in its conditions. Pure.
//!
//! This is all that is known about a kind without rules of its own, such as a custom resource.

use object_model::Object;
use serde_json::Value;

use super::related::title;
use super::{Explanation, Finding, Level};
use crate::conditions::Polarity;
use crate::{list, text};

/// Whether any condition of the object says that something is wrong.
pub fn has_problem(object: &Object) -> bool {
    problems(object).next().is_some()
}

pub fn explain(object: &Object) -> Explanation {
    let findings: Vec<Finding> = problems(object).map(|problem| finding(object, problem)).collect();
    let state = if findings.is_empty() { "reports no problem" } else { "reports a problem" };
    let mut explanation = Explanation::new(&format!("{} {state}", title(object)), findings, false);

    if object.items("/status/conditions").is_empty() {
        explanation.unchecked.push(format!("{}, which has no conditions", title(object)));
    }
    explanation
}

/// The problems of a node, for a pod that is in trouble. `role` says what the node is to the pod.
pub(super) fn of_node(node: &Object, role: &str) -> Vec<Finding> {
    // The pods of a node that is not ready say so themselves.
    let problems = problems(node).filter(|problem| problem["type"] != "Ready");
    problems.map(|problem| node_problem(node, role, problem)).collect()
}

/// The fault of a node's pod network. It keeps requests from pods that are well and log nothing.
pub(super) fn unreachable_peers(node: &Object, role: &str) -> Option<Finding> {
    let problem = problems(node).find(|problem| problem["type"] == "PeersUnreachable")?;
    Some(node_problem(node, role, problem))
}

fn node_problem(node: &Object, role: &str, problem: &Value) -> Finding {
    let cause = format!("Node {}, {role}, reports {}.", node.name(), summary(problem));
    let look = advice::command!("describe node {}", node.name());
    Finding::doubt(cause, format!("Repair the node; see `{look}`.")).with(message(problem))
}

fn problems(object: &Object) -> impl Iterator<Item = &Value> {
    object.items("/status/conditions").iter().filter(|condition| {
        match Polarity::of(text(&condition["type"])) {
            Polarity::Good => condition["status"] != "True",
            Polarity::Bad => condition["status"] == "True",
            Polarity::Unknown => false,
        }
    })
}

fn finding(object: &Object, problem: &Value) -> Finding {
    // `Ready` sums the others up. It is out of date until the controller has seen the last change.
    let is_current =
        problem["observedGeneration"].as_i64().is_none_or(|seen| seen >= object.generation());
    let is_down = problem["type"] == "Ready" && problem["status"] == "False" && is_current;

    let cause = format!("It has the condition {}.", summary(problem));
    let detail = message(problem).map(str::to_owned).or_else(|| figures(object));
    let finding = Finding::new(cause, "Correct what it reports.").with(detail);
    finding.rated(if is_down { Level::Fault } else { Level::Doubt })
}

/// `Ready=False (Expired)`.
fn summary(condition: &Value) -> String {
    let state = format!("{}={}", text(&condition["type"]), text(&condition["status"]));
    match text(&condition["reason"]) {
        "" => state,
        reason => format!("{state} ({reason})"),
    }
}

fn message(condition: &Value) -> Option<&str> {
    condition["message"].as_str().filter(|message| !message.is_empty())
}

/// The numbers in the status, which stand in for a missing message.
fn figures(object: &Object) -> Option<String> {
    let fields = object.get("/status")?.as_object()?.iter();
    let numbers = fields.filter(|(name, value)| value.is_number() && *name != "observedGeneration");
    let numbers = list(numbers.map(|(name, value)| format!("{name} {value}")));
    (!numbers.is_empty()).then(|| format!("Its status has {numbers}."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::why::observed_tests::says;
    use crate::why::related::tests::object;

    #[test]
    fn the_type_of_a_condition_says_whether_it_is_a_problem() {
        for (condition, level, part) in [
            ("type: Ready, status: 'False', message: no issuer", Level::Fault, "\n  no issuer"),
            ("type: Ready, status: 'False', observedGeneration: 1", Level::Doubt, "Ready=False"),
            ("type: Ready, status: Unknown, reason: Busy", Level::Doubt, "Ready=Unknown (Busy)"),
            ("type: DisruptionAllowed, status: 'False'", Level::Doubt, "has wanted 3."),
            ("type: Degraded, status: 'True'", Level::Doubt, "Degraded=True"),
            ("type: Degraded, status: 'False'", Level::Clear, "reports no problem"),
            ("type: Ready, status: 'True'", Level::Clear, ""),
            ("type: Reconciling, status: 'False'", Level::Clear, ""),
        ] {
            let status = format!("status: {{wanted: 3, conditions: [{{{condition}}}]}}");
            let cart = object("Cart", "a", &format!("metadata: {{generation: 2}}, {status}"));
            says(&explain(&cart), level, part);
        }
    }
}
