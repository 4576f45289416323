//! Evaluates a Job's `podFailurePolicy` and `successPolicy`.

use api::indexes::Indexes;
use controller_runtime::view::{Exit, FailureRule, Job, Pod};

/// The action of the pod failure policy for a failed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// The failure counts against the backoff limit.
    Count,
    /// The failure is not counted.
    Ignore,
    /// The pod's index fails.
    FailIndex,
    /// The Job fails, with this message.
    FailJob(String),
}

/// The action of the first rule that matches a failed pod; `Count` if none does.
pub(super) fn failure_action(job: &Job, pod: &Pod) -> FailureAction {
    let rules = job.spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (nth, rule) in rules.enumerate() {
        let Some(what) = match_rule(rule, pod) else { continue };
        match rule.action.as_str() {
            "Ignore" => return FailureAction::Ignore,
            "FailIndex" => return FailureAction::FailIndex,
            "Count" => return FailureAction::Count,
            "FailJob" => {
                let why = format!("{what} matching FailJob rule at index {nth}");
                return FailureAction::FailJob(why);
            }
            _ => {}
        }
    }
    FailureAction::Count
}

/// Describes how a pod matches a rule, if it does.
fn match_rule(rule: &FailureRule, pod: &Pod) -> Option<String> {
    let name = pod.meta.key();
    if let Some(codes) = &rule.on_exit_codes {
        let matching = |exit: &&Exit| {
            codes.container_name.as_ref().is_none_or(|name| *name == exit.container)
                && codes.values.contains(&exit.code) == (codes.operator == "In")
        };
        let Exit { container, code } = pod.failures.iter().find(matching)?;
        return Some(format!("Container {container} for pod {name} failed with exit code {code}"));
    }
    let patterns = &rule.on_pod_conditions;
    let matching = pod.conditions.iter().find(|condition| {
        patterns
            .iter()
            .any(|pattern| pattern.kind == condition.kind && pattern.status == condition.status)
    })?;
    Some(format!("Pod {name} has condition {}", matching.kind))
}

/// The message for the first success policy rule that the succeeded indexes meet.
pub(super) fn match_success_policy(job: &Job, succeeded: &Indexes) -> Option<String> {
    let policy = job.spec.success_policy.as_ref()?;
    let completions = job.spec.completions?;
    let holds = policy.rules.iter().position(|rule| match &rule.succeeded_indexes {
        _ if succeeded.is_empty() => false,
        Some(text) => {
            let desired = Indexes::below(text, completions);
            let there = desired.intersection(succeeded).count();
            !desired.is_empty()
                && (there == desired.count() || rule.succeeded_count.is_some_and(|n| there >= n))
        }
        None => rule.succeeded_count.is_some_and(|desired| succeeded.count() >= desired),
    })?;
    Some(format!("Matched rules at index {holds}"))
}
