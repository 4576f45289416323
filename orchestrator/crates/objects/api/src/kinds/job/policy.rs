//! Validation of a Job's `podFailurePolicy` and `successPolicy`.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::indexes::Indexes;
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::names;

const RULES_MAX: usize = 20;
const CODES_MAX: usize = 255;
const PATTERNS_MAX: usize = 20;
const INDEXES_BYTES_MAX: usize = 64 << 10;
const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
const STATUSES: [&str; 3] = ["False", "True", "Unknown"];

fn count(value: &Value, field: &str) -> usize {
    value.get(field).and_then(Value::as_array).map_or(0, Vec::len)
}

/// Validates a required string whose value must be in `known`.
fn choice(owner: &Value, field: &str, known: &[&str], path: &Path, causes: &mut Causes) {
    let path = path.child(field);
    if text(owner, field).is_empty() {
        let quoted: Vec<String> = known.iter().map(|value| format!("{value:?}")).collect();
        causes.required(&path, &format!("valid values: [{}]", quoted.join(" ")));
    } else {
        causes.supported(&path, owner.get(field), known);
    }
}

/// Validates `podFailurePolicy`.
pub(super) fn check_failure(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(policy) = spec.get("podFailurePolicy") else { return };
    if count(policy, "rules") > RULES_MAX {
        causes.too_many(&path.child("rules"), count(policy, "rules"), RULES_MAX);
    }
    let containers: BTreeSet<&str> = ["containers", "initContainers"]
        .iter()
        .filter_map(|list| spec.pointer(&format!("/template/spec/{list}"))?.as_array())
        .flatten()
        .map(|container| text(container, "name"))
        .collect();
    for (path, rule) in items(policy, "rules", path) {
        if text(rule, "action") == "FailIndex" && spec.get("backoffLimitPerIndex").is_none() {
            let why = "requires the backoffLimitPerIndex to be set";
            causes.invalid(&path.child("action"), "FailIndex", why);
        }
        choice(rule, "action", &ACTIONS, &path, causes);
        let codes = rule.get("onExitCodes");
        let conditions = count(rule, "onPodConditions");
        if let Some(codes) = codes {
            check_codes(codes, &containers, &path.child("onExitCodes"), causes);
        }
        if conditions > PATTERNS_MAX {
            causes.too_many(&path.child("onPodConditions"), conditions, PATTERNS_MAX);
        }
        for (path, pattern) in items(rule, "onPodConditions", &path) {
            let kind = text(pattern, "type");
            causes.invalid_all(&path.child("type"), kind, names::qualified_name(kind));
            choice(pattern, "status", &STATUSES, &path, causes);
        }
        match (codes.is_some(), conditions > 0) {
            (true, true) => causes.invalid_without_value(
                &path,
                "specifying both OnExitCodes and OnPodConditions is not supported",
            ),
            (false, false) => causes.invalid_without_value(
                &path,
                "specifying one of OnExitCodes and OnPodConditions is required",
            ),
            _ => {}
        }
    }
}

fn check_codes(codes: &Value, containers: &BTreeSet<&str>, path: &Path, causes: &mut Causes) {
    choice(codes, "operator", &OPERATORS, path, causes);
    let name = codes.get("containerName").and_then(Value::as_str);
    if let Some(name) = name.filter(|name| !containers.contains(name)) {
        let why = "must be one of the container or initContainer names in the pod template";
        causes.invalid(&path.child("containerName"), name, why);
    }
    let given = || codes.get("values").cloned().unwrap_or_default();
    let values = path.child("values");
    match count(codes, "values") {
        0 => causes.invalid(&values, given(), "at least one value is required"),
        many if many > CODES_MAX => causes.too_many(&values, many, CODES_MAX),
        _ => {}
    }
    let mut seen = BTreeSet::new();
    let mut ordered = true;
    for (path, value) in items(codes, "values", path) {
        let code = value.as_i64().unwrap_or(0);
        if code == 0 && text(codes, "operator") == "In" {
            causes.invalid(&path, code, "must not be 0 for the In operator");
        }
        ordered &= seen.last().is_none_or(|last| *last <= code);
        if !seen.insert(code) {
            causes.duplicate(&path, code);
        }
    }
    if !ordered {
        causes.invalid(&values, given(), "must be ordered");
    }
}

/// Validates `successPolicy`.
pub(super) fn check_success(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(policy) = spec.get("successPolicy") else { return };
    let rules = path.child("rules");
    match count(policy, "rules") {
        0 => causes.required(
            &rules,
            "at least one rules must be specified when the successPolicy is specified",
        ),
        many if many > RULES_MAX => causes.too_many(&rules, many, RULES_MAX),
        _ => {}
    }
    let completions = spec.get("completions").and_then(Value::as_i64).unwrap_or(0);
    for (path, rule) in items(policy, "rules", path) {
        let wanted = rule.get("succeededCount").and_then(Value::as_i64);
        let indexes = rule.get("succeededIndexes").and_then(Value::as_str);
        if wanted.is_none() && indexes.is_none() {
            let why = "at least one of succeededCount or succeededIndexes must be specified";
            causes.required(&path, why);
        }
        let total = indexes.map(|text| {
            let path = path.child("succeededIndexes");
            if text.len() > INDEXES_BYTES_MAX {
                causes.too_long(&path, INDEXES_BYTES_MAX);
            }
            match Indexes::parse(text, completions) {
                Ok(indexes) => indexes.count(),
                Err(why) => {
                    causes.invalid(&path, text, &format!("error parsing succeededIndexes: {why}"));
                    0
                }
            }
        });
        let Some(wanted) = wanted else { continue };
        let path = path.child("succeededCount");
        causes.not_negative(&path, Some(&wanted.into()));
        for (most, what) in [
            (Some(completions), "specified completions"),
            (total, "indexes in the specified succeededIndexes field"),
        ] {
            if let Some(most) = most.filter(|most| wanted > *most) {
                let why = format!("must be less than or equal to {most} (the number of {what})");
                causes.invalid(&path, wanted, &why);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(check: fn(&Value, &Path, &mut Causes), spec: &Value) -> Vec<String> {
        let mut causes = Causes::default();
        check(spec, &Path::root("p"), &mut causes);
        let causes = causes.into_vec().into_iter();
        causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn a_rule_looks_at_codes_or_at_conditions() {
        let rule = |rule: Value| {
            let template = json!({"spec": {"containers": [{"name": "c"}]}});
            let policy = json!({"rules": [rule]});
            errors(check_failure, &json!({"template": template, "podFailurePolicy": policy}))
        };
        let codes = |values: Value| json!({"operator": "In", "values": values});
        assert!(
            rule(json!({"action": "FailJob", "onExitCodes": codes(json!([1, 42]))})).is_empty()
        );
        assert_eq!(
            rule(json!({"action": "Ignore"})),
            ["p.rules[0]: Invalid value: specifying one of OnExitCodes and OnPodConditions is \
              required"]
        );
        assert_eq!(
            rule(json!({"action": "Count", "onExitCodes": codes(json!([3, 0]))})),
            [
                "p.rules[0].onExitCodes.values[1]: Invalid value: 0: must not be 0 for the In \
                 operator",
                "p.rules[0].onExitCodes.values: Invalid value: [3,0]: must be ordered",
            ]
        );
        let index = json!({"action": "FailIndex", "onExitCodes": codes(json!([1]))});
        assert!(rule(index)[0].ends_with("requires the backoffLimitPerIndex to be set"));
    }

    #[test]
    fn success_is_counted_among_the_completions() {
        let rule = |rule: Value| {
            let policy = json!({"rules": [rule]});
            errors(check_success, &json!({"completions": 5, "successPolicy": policy}))
        };
        assert!(rule(json!({"succeededIndexes": "0,2-4", "succeededCount": 4})).is_empty());
        assert_eq!(
            rule(json!({"succeededIndexes": "0,1", "succeededCount": 3})),
            ["p.rules[0].succeededCount: Invalid value: 3: must be less than or equal to 2 (the \
              number of indexes in the specified succeededIndexes field)"]
        );
        assert_eq!(
            rule(json!({"succeededIndexes": "7"})),
            ["p.rules[0].succeededIndexes: Invalid value: \"7\": error parsing succeededIndexes: \
              too large index: \"7\""]
        );
    }
}
