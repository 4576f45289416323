//! Conditions of the form that most kinds share, `meta/v1.Condition`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::error::{Causes, Path, items, text};
use super::names;

const REASON_BYTES_MAX: usize = 1 << 10;
const MESSAGE_BYTES_MAX: usize = 32 << 10;
const REASON_TEXT: &str = "a condition reason must start with alphabetic character, optionally \
    followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric \
    character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or \
    'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

/// Validates `status.conditions`.
pub(crate) fn check_all(status: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (path, condition) in items(status, "conditions", path) {
        let kind = text(condition, "type");
        if !seen.insert(kind) {
            causes.duplicate(&path, kind);
        }
        check(condition, &path, causes);
    }
}

fn check(condition: &Value, path: &Path, causes: &mut Causes) {
    let kind = text(condition, "type");
    if kind.is_empty() {
        causes.required(&path.child("type"), "is required");
    } else {
        causes.invalid_all(&path.child("type"), kind, names::qualified_name(kind));
    }
    if text(condition, "status").is_empty() {
        causes.required(&path.child("status"), "");
    } else {
        let known = ["False", "True", "Unknown"];
        causes.supported(&path.child("status"), condition.get("status"), &known);
    }
    if let Some(generation) = condition.get("observedGeneration").and_then(Value::as_i64)
        && generation < 0
    {
        let why = "must be greater than or equal to zero";
        causes.invalid(&path.child("observedGeneration"), generation, why);
    }
    if text(condition, "lastTransitionTime").is_empty() {
        causes.required(&path.child("lastTransitionTime"), "");
    }
    let (reason, field) = (text(condition, "reason"), path.child("reason"));
    if reason.is_empty() {
        causes.required(&field, "");
    } else if !is_reason(reason) {
        causes.invalid(&field, reason, REASON_TEXT);
    }
    for (field, max) in [("reason", REASON_BYTES_MAX), ("message", MESSAGE_BYTES_MAX)] {
        if text(condition, field).len() > max {
            causes.too_long(&path.child(field), max);
        }
    }
}

fn is_reason(text: &str) -> bool {
    let word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let bytes = text.as_bytes();
    bytes.first().is_some_and(u8::is_ascii_alphabetic)
        && bytes.last().is_some_and(word)
        && bytes.iter().all(|byte| word(byte) || b",:".contains(byte))
}

/// Validates conditions that predate `metav1.Condition`: each needs a unique type.
pub(crate) fn check_types(object: &crate::Object, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (path, one) in items(&object["status"], "conditions", &Path::root("status")) {
        match text(one, "type") {
            "" => causes.required(&path.child("type"), ""),
            kind if !seen.insert(kind) => causes.duplicate(&path.child("type"), kind),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_condition_says_what_since_when_and_why() {
        let errors = |conditions: Value| {
            let mut causes = Causes::default();
            check_all(&json!({"conditions": conditions}), &Path::root("s"), &mut causes);
            causes.into_vec().into_iter().map(|cause| cause.field).collect::<Vec<_>>()
        };
        let good = json!({"type": "Ready", "status": "True", "reason": "Up",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        assert!(errors(json!([good])).is_empty());
        assert_eq!(errors(json!([good, good])), ["s.conditions[1]"]);
        let fields = ["type", "status", "lastTransitionTime", "reason"];
        assert_eq!(errors(json!([{}])), fields.map(|field| format!("s.conditions[0].{field}")));
        assert!(is_reason("A,b:c_") && !is_reason("1a") && !is_reason("a:") && !is_reason("a b"));
    }
}
