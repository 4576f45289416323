//! The spec of a Job, in a Job or in the template of a CronJob.

use serde_json::Value;

use super::policy;
use crate::defaults::{Fields, each, fill, fill_unset, inner};
use crate::kinds::pod;
use crate::kinds::workload::{default_template, validate_non_negative};
use crate::validate::error::{Causes, Path, text};
use crate::validate::names;

/// Bounds that keep the lists of indexes in the status short.
const INDEXED_MAX: i64 = 100_000;
/// Beyond so many completions the status cannot hold the failures of all.
const COMPLETIONS_SOFT_MAX: i64 = 100_000;
const HIGH_MAX: i64 = 10_000;
const MANAGER_BYTES_MAX: usize = 63;

/// Sets the defaults of a Job's spec.
pub(super) fn apply(spec: &mut Fields) {
    let open = |field: &str| spec.get(field).is_none_or(Value::is_null);
    let by_index = !open("backoffLimitPerIndex");
    let policy = !open("podFailurePolicy");
    if open("completions") && open("parallelism") {
        fill(spec, "completions", 1);
    }
    fill(spec, "parallelism", 1);
    fill(spec, "backoffLimit", if by_index { i32::MAX } else { 6 });
    fill_unset(spec, "completionMode", "NonIndexed");
    fill(spec, "suspend", false);
    fill_unset(spec, "podReplacementPolicy", if policy { "Failed" } else { "TerminatingOrFailed" });
    apply_parts(spec);
}

/// The defaults that the template of a CronJob gets too.
pub(in super::super) fn apply_parts(spec: &mut Fields) {
    if let Some(policy) = inner(spec, "podFailurePolicy") {
        for rule in each(policy, "rules") {
            each(rule, "onPodConditions").for_each(|pattern| fill(pattern, "status", "True"));
        }
    }
    default_template(spec);
}

/// Validates a Job's spec.
pub(in super::super) fn check(spec: &Value, path: &Path, causes: &mut Causes) {
    let numbers = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    validate_non_negative(spec, path, &numbers, causes);
    if spec.get("maxFailedIndexes").is_some() && spec.get("backoffLimitPerIndex").is_none() {
        let why = "when maxFailedIndexes is specified";
        causes.required(&path.child("backoffLimitPerIndex"), why);
    }
    if let Some(manager) = spec.get("managedBy").and_then(Value::as_str) {
        check_manager(manager, &path.child("managedBy"), causes);
    }
    let mode = spec.get("completionMode");
    causes.supported(&path.child("completionMode"), mode, &["NonIndexed", "Indexed"]);
    let indexed = text(spec, "completionMode") == "Indexed";
    if indexed {
        check_indexed(spec, path, causes);
    } else {
        for field in ["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"] {
            if let Some(value) = spec.get(field) {
                let why = "requires indexed completion mode";
                causes.invalid(&path.child(field), value.clone(), why);
            }
        }
    }
    policy::check_failure(spec, &path.child("podFailurePolicy"), causes);
    if indexed {
        policy::check_success(spec, &path.child("successPolicy"), causes);
    }
    let replacement = path.child("podReplacementPolicy");
    // A pod failure policy needs the pod's final state, so replacement must wait for it.
    let known: &[&str] = match spec.get("podFailurePolicy") {
        Some(_) => &["Failed"],
        None => &["Failed", "TerminatingOrFailed"],
    };
    causes.supported(&replacement, spec.get("podReplacementPolicy"), known);
    let path = path.child("template");
    match spec.get("template") {
        Some(template) => pod::check_template(template, &path, causes),
        None => causes.required(&path, ""),
    }
    check_restarts(spec, &path.child("spec").child("restartPolicy"), causes);
}

fn check_restarts(spec: &Value, path: &Path, causes: &mut Causes) {
    let policy = spec.pointer("/template/spec/restartPolicy").and_then(Value::as_str);
    match policy.unwrap_or("") {
        "" | "Always" => causes.required(path, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.get("podFailurePolicy").is_some() => {
            let why = "only \"Never\" is supported when podFailurePolicy is specified";
            causes.invalid(path, "OnFailure", why);
        }
        _ => causes.supported(path, policy.map(Value::from).as_ref(), &["OnFailure", "Never"]),
    }
}

fn check_manager(manager: &str, path: &Path, causes: &mut Causes) {
    match manager.split_once('/') {
        _ if manager.is_empty() => causes.required(path, ""),
        Some((host, rest)) if !host.is_empty() && !rest.is_empty() => {
            causes.invalid_all(path, host, names::dns_subdomain(host));
            causes.invalid_all(path, rest, names::http_path(rest));
        }
        _ => {
            let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            causes.invalid(path, manager, why);
        }
    }
    if manager.len() > MANAGER_BYTES_MAX {
        causes.too_long(path, MANAGER_BYTES_MAX);
    }
}

fn check_indexed(spec: &Value, path: &Path, causes: &mut Causes) {
    let number = |field: &str| spec.get(field).and_then(Value::as_i64);
    let mut at_most = |field: &str, max: i64, when: &str| {
        if let Some(number) = number(field).filter(|number| *number > max) {
            let why = format!("must be less than or equal to {max}{when}");
            causes.invalid(&path.child(field), number, &why);
        }
    };
    at_most("parallelism", INDEXED_MAX, " when completion mode is Indexed");
    at_most("maxFailedIndexes", INDEXED_MAX, "");
    let completions = number("completions");
    if completions.is_some_and(|number| number > COMPLETIONS_SOFT_MAX)
        && spec.get("backoffLimitPerIndex").is_some()
    {
        let when = format!(
            " when completions are above {COMPLETIONS_SOFT_MAX} and used with backoff limit per index"
        );
        at_most("parallelism", HIGH_MAX, &when);
        at_most("maxFailedIndexes", HIGH_MAX, &when);
        if number("maxFailedIndexes").is_none() {
            let why = format!("must be specified when completions is above {COMPLETIONS_SOFT_MAX}");
            causes.required(&path.child("maxFailedIndexes"), &why);
        }
    }
    match (completions, number("maxFailedIndexes")) {
        (None, _) => {
            causes.required(&path.child("completions"), "when completion mode is Indexed");
        }
        (Some(completions), Some(failed)) if failed > completions => {
            let why = "must be less than or equal to completions";
            causes.invalid(&path.child("maxFailedIndexes"), failed, why);
        }
        _ => {}
    }
}

/// The warning about an Indexed Job that is too large to track.
pub(in super::super) fn warnings(spec: &Value, path: &str) -> Option<String> {
    let number = |field: &str| spec.get(field).and_then(Value::as_i64).unwrap_or(0);
    let many = text(spec, "completionMode") == "Indexed"
        && number("completions") > COMPLETIONS_SOFT_MAX
        && number("parallelism") > HIGH_MAX;
    many.then(|| {
        format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a \
             parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes \
             when a big number of indexes fail"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(more: Value) -> Vec<String> {
        let pod = json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"});
        let mut spec = json!({"template": {"spec": pod}});
        json_patch::merge(&mut spec, &more);
        apply(spec.as_object_mut().expect("made as one"));
        let mut causes = Causes::default();
        check(&spec, &Path::root("spec"), &mut causes);
        let causes = causes.into_vec().into_iter();
        causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn pods_of_a_job_must_be_able_to_end() {
        assert_eq!(errors(json!({})), Vec::<String>::new());
        let policy =
            |policy: &str| errors(json!({"template": {"spec": {"restartPolicy": policy}}}));
        assert_eq!(
            policy("Always"),
            ["spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \
              \"Never\""]
        );
        assert!(policy("OnFailure").is_empty());
    }

    #[test]
    fn indexes_need_their_mode() {
        let fields = |more: Value| {
            let errors = errors(more).into_iter();
            errors
                .map(|error| error.split(": ").next().unwrap_or("").to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(fields(json!({"backoffLimitPerIndex": 1})), ["spec.backoffLimitPerIndex"]);
        let indexed = |mut more: Value| {
            more["completionMode"] = "Indexed".into();
            fields(more)
        };
        assert_eq!(indexed(json!({"parallelism": 2})), ["spec.completions"]);
        assert!(indexed(json!({"completions": 2, "backoffLimitPerIndex": 0})).is_empty());
        assert_eq!(
            indexed(json!({"completions": 2, "backoffLimitPerIndex": 1, "maxFailedIndexes": 3})),
            ["spec.maxFailedIndexes"]
        );
        assert_eq!(
            indexed(
                json!({"completions": 200_000, "backoffLimitPerIndex": 1, "parallelism": 20_000})
            ),
            ["spec.parallelism", "spec.maxFailedIndexes"]
        );
    }

    #[test]
    fn a_manager_has_a_domain() {
        assert!(errors(json!({"managedBy": "acme.io/jobs"})).is_empty());
        assert_eq!(errors(json!({"managedBy": "jobs"})).len(), 1);
    }
}
