//! Patches: changes to an object, described by a document.
//!
//! Three patch types are handled here. JSON patches and merge patches are generic. The strategic
//! merge patch is Kubernetes' own and needs the schema, which says which lists are sets and which
//! are maps. The fourth type, server-side apply, needs field ownership: see `managed/`.

mod json;
mod strategic;

use serde_json::Value;

use super::object::{Object, Part};
use super::status::Status;
use crate::limits::PATCH_OPERATIONS_MAX;

/// A patch document with its type.
#[derive(Debug, Clone)]
pub enum Patch {
    /// RFC 6902: a list of operations.
    Json(Value),
    /// RFC 7386: an object whose nulls remove.
    Merge(Value),
    /// Kubernetes' merge, which knows which lists are sets and which are maps.
    Strategic(Value),
}

impl Patch {
    /// The document.
    pub fn document(&self) -> &Value {
        match self {
            Self::Json(document) | Self::Merge(document) | Self::Strategic(document) => document,
        }
    }
}

/// Applies a patch to an object of a definition.
pub fn apply(definition: &str, current: &Object, patch: &Patch) -> Result<Object, Status> {
    let mut next = current.clone();
    match patch {
        Patch::Json(operations) => {
            let mut value = next.into_value();
            json::apply(&mut value, operation_list(operations)?).map_err(rejected)?;
            return patched_object(value);
        }
        Patch::Merge(changes) => {
            if !changes.is_object() {
                return Err(Status::bad_request("a merge patch must be an object"));
            }
            unshare_patched(&mut next, changes);
            next.edit_shallow(|value| json_patch::merge(value, changes));
        }
        Patch::Strategic(changes) => {
            if !changes.is_object() {
                return Err(Status::bad_request("a strategic merge patch must be an object"));
            }
            unshare_patched(&mut next, changes);
            next.edit_shallow(|value| strategic::merge(definition, value, changes.clone()))?;
        }
    }
    Ok(next)
}

/// Unshares the parts that a merge may change: by their name, or by a directive or a replacement
/// above them.
fn unshare_patched(object: &mut Object, changes: &Value) {
    for part in Part::ALL {
        let reached = part.pointer().split('/').skip(1).try_fold(changes, |at, step| match at {
            Value::Object(fields) if !fields.keys().any(|name| name.starts_with('$')) => {
                fields.get(step)
            }
            _ => Some(at),
        });
        if reached.is_some() {
            object.unshare(part);
        }
    }
}

/// Applies a JSON patch that is not a request. The error is the bare cause, for display.
pub fn apply_json(current: &Object, operations: &Value) -> Result<Object, String> {
    let operations = operation_list(operations).map_err(|status| status.message)?;
    let mut value = current.as_value().clone();
    json::apply(&mut value, operations).map_err(|error| error.to_string())?;
    patched_object(value).map_err(|status| status.message)
}

/// Applies a JSON patch whose `test` operations are conditions: if one fails, nothing changes.
pub(crate) fn apply_if_tests_pass(current: &Object, operations: &Value) -> Result<Object, Status> {
    let mut value = current.as_value().clone();
    match json::apply(&mut value, operation_list(operations)?) {
        Ok(()) => patched_object(value),
        Err(json::Error::TestFailed(_)) => Ok(current.clone()),
        Err(error) => Err(rejected(error)),
    }
}

fn patched_object(value: Value) -> Result<Object, Status> {
    Object::from_value(value)
        .ok_or_else(|| Status::unprocessable("the patch leaves something that is not an object"))
}

fn operation_list(operations: &Value) -> Result<&[Value], Status> {
    let count = operations.as_array().map_or(0, Vec::len);
    if count > PATCH_OPERATIONS_MAX {
        let mut status = Status::too_large(PATCH_OPERATIONS_MAX);
        status.message = format!(
            "The allowed maximum operations in a JSON patch is {PATCH_OPERATIONS_MAX}, got {count}"
        );
        return Err(status);
    }
    let Some(operations) = operations.as_array() else {
        return Err(Status::bad_request("error decoding patch: it must be a list of operations"));
    };
    Ok(operations)
}

fn rejected(why: json::Error) -> Status {
    Status::unprocessable(format!(
        "the server rejected our request due to an error in our request: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(patch: &Patch) -> Result<Value, u16> {
        let object = json!({"metadata": {"labels": {"a": "1", "b": "2"}}});
        let object = Object::from_value(object).expect("an object");
        let done = apply("io.k8s.api.core.v1.Pod", &object, patch);
        done.map(Object::into_value).map_err(|status| status.code)
    }

    #[test]
    fn a_patch_outside_a_request_fails_with_the_bare_cause() {
        let object = Object::from_value(json!({"kind": "Pod"})).expect("an object");
        let error = apply_json(&object, &json!([{"op": "add"}])).expect_err("it has no path");
        assert_eq!(error, "add operation is missing its path");
    }

    #[test]
    fn generic_patches() {
        let merged = run(&Patch::Merge(json!({"metadata": {"labels": {"a": null, "c": "3"}}})));
        assert_eq!(merged, Ok(json!({"metadata": {"labels": {"b": "2", "c": "3"}}})));
        let path = "/metadata/labels/a";
        let removed = run(&Patch::Json(json!([{"op": "remove", "path": path}])));
        assert_eq!(removed, Ok(json!({"metadata": {"labels": {"b": "2"}}})));
    }

    #[test]
    fn bad_patches_are_refused() {
        assert_eq!(run(&Patch::Merge(json!([]))), Err(400));
        assert_eq!(run(&Patch::Json(json!({"op": "remove"}))), Err(400));
        assert_eq!(run(&Patch::Json(json!([{"op": "remove", "path": "/x"}]))), Err(422));
        assert_eq!(
            run(&Patch::Json(json!([{"op": "test", "path": "/metadata", "value": 1}]))),
            Err(422)
        );
        assert_eq!(run(&Patch::Json(json!([{"op": "replace", "path": "", "value": 1}]))), Err(422));
    }

    #[test]
    fn only_a_failed_test_is_a_false_condition() {
        let object = Object::from_value(json!({"a": 1})).expect("an object");
        let add = json!({"op": "add", "path": "/b", "value": 2});
        let run = |last: Value| apply_if_tests_pass(&object, &json!([add, last]));
        let test = |value: i64| run(json!({"op": "test", "path": "/a", "value": value}));
        assert_eq!(test(1).expect("applied").int("/b"), Some(2));
        assert_eq!(test(0).expect("skipped"), object);
        assert!(run(json!({"op": "remove", "path": "/test failed"})).is_err());
    }
}
