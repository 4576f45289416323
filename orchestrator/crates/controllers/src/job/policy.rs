//! What the end of a pod means for its Job: the policies for failures and for early success.

use api::indexes::Indexes;
use client::view::{Exit, FailureRule, Job, Pod};

/// What a failure means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// It counts.
    Count,
    /// It does not count.
    Ignore,
    /// Its index has failed.
    FailIndex,
    /// The Job has failed; why.
    FailJob(String),
}

/// What the failure of a pod means.
pub(super) fn judge(job: &Job, pod: &Pod) -> Failure {
    let rules = job.spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (nth, rule) in rules.enumerate() {
        let Some(what) = fits(rule, pod) else { continue };
        match rule.action.as_str() {
            "Ignore" => return Failure::Ignore,
            "FailIndex" => return Failure::FailIndex,
            "Count" => return Failure::Count,
            "FailJob" => {
                let why = format!("{what} matching FailJob rule at index {nth}");
                return Failure::FailJob(why);
            }
            _ => {}
        }
    }
    Failure::Count
}

/// What of a pod a rule fits, in words.
fn fits(rule: &FailureRule, pod: &Pod) -> Option<String> {
    let name = pod.meta.key();
    if let Some(codes) = &rule.on_exit_codes {
        let meant = |exit: &&Exit| {
            codes.container_name.as_ref().is_none_or(|name| *name == exit.container)
                && codes.values.contains(&exit.code) == (codes.operator == "In")
        };
        let Exit { container, code } = pod.failures.iter().find(meant)?;
        return Some(format!("Container {container} for pod {name} failed with exit code {code}"));
    }
    let patterns = &rule.on_pod_conditions;
    let meant = pod.conditions.iter().find(|one| {
        patterns.iter().any(|pattern| pattern.kind == one.kind && pattern.status == one.status)
    })?;
    Some(format!("Pod {name} has condition {}", meant.kind))
}

/// Why the indexes that succeeded are enough, if they are.
pub(super) fn early_success(job: &Job, succeeded: &Indexes) -> Option<String> {
    let (policy, completions) = (job.spec.success_policy.as_ref()?, job.spec.completions?);
    let holds = policy.rules.iter().position(|rule| match &rule.succeeded_indexes {
        _ if succeeded.is_empty() => false,
        Some(text) => {
            let wanted = Indexes::below(text, completions);
            let there = wanted.and(succeeded).count();
            !wanted.is_empty()
                && (there == wanted.count() || rule.succeeded_count.is_some_and(|n| there >= n))
        }
        None => rule.succeeded_count.is_some_and(|wanted| succeeded.count() >= wanted),
    })?;
    Some(format!("Matched rules at index {holds}"))
}
