//! Semantic equality of two values of a type, like upstream's `equality.Semantic`.
//!
//! `1Gi` equals `1073741824`, and an empty list or map equals an absent one. Use this wherever a
//! difference triggers something, such as a new generation or the replacement of pods.

use serde_json::{Map, Value};

use super::{Definition, Shape};
use crate::quantity::Quantity;
use crate::time;

static NOTHING: Value = Value::Null;

/// Whether two values of a definition are semantically equal.
pub fn semantic_eq(definition_name: &str, one: Option<&Value>, other: Option<&Value>) -> bool {
    let one = one.unwrap_or(&NOTHING);
    let other = other.unwrap_or(&NOTHING);
    let Some(definition) = super::get(definition_name).filter(|found| !found.opaque) else {
        return one == other;
    };
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => each(one, other, |name, one, other| {
            one == other || equal(shape_of(definition, name), one, other)
        }),
        _ => one == other,
    }
}

/// Whether one field of a definition is semantically equal in two objects.
pub fn semantic_eq_field(
    definition_name: &str,
    field: &str,
    one: &Map<String, Value>,
    other: &Map<String, Value>,
) -> bool {
    semantic_eq_as(definition_name, field, value(one, field), value(other, field))
}

/// Whether two values of one field of a definition are semantically equal.
pub(crate) fn semantic_eq_as(
    definition_name: &str,
    field: &str,
    one: &Value,
    other: &Value,
) -> bool {
    let shape = super::get(definition_name).map_or(&Shape::Any, |found| shape_of(found, field));
    equal(shape, one, other)
}

fn shape_of<'a>(definition: &'a Definition, field: &str) -> &'a Shape {
    definition.fields.get(field).map_or(&Shape::Any, |field| &field.shape)
}

fn equal(shape: &Shape, one: &Value, other: &Value) -> bool {
    match (shape, one, other) {
        (Shape::Ref(name), ..) => semantic_eq(name, Some(one), Some(other)),
        (Shape::List(items), Value::Array(one), Value::Array(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|(one, other)| equal(items, one, other))
        }
        (Shape::Map(items), Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && each(one, other, |_, one, other| !other.is_null() && equal(items, one, other))
        }
        (Shape::Quantity, ..) => read(one, other, Quantity::from_json),
        (Shape::Time | Shape::MicroTime, ..) => {
            read(one, other, |value| value.as_str().and_then(time::parse))
        }
        _ => one == other || (is_nothing(one) && is_nothing(other)),
    }
}

/// Compares two values after parsing; a value that does not parse equals only itself.
fn read<T: PartialEq>(one: &Value, other: &Value, read: impl Fn(&Value) -> Option<T>) -> bool {
    one == other || read(one).is_some_and(|parsed| read(other) == Some(parsed))
}

/// Absent, null, or a list or map without content.
fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// The value of a field, null when there is none.
fn value<'a>(fields: &'a Map<String, Value>, name: &str) -> &'a Value {
    fields.get(name).unwrap_or(&NOTHING)
}

/// Whether a comparison holds for every field that either side has.
fn each(
    one: &Map<String, Value>,
    other: &Map<String, Value>,
    holds: impl Fn(&str, &Value, &Value) -> bool,
) -> bool {
    one.iter().all(|(name, ours)| holds(name, ours, value(other, name)))
        && other
            .iter()
            .all(|(name, theirs)| one.contains_key(name) || holds(name, &NOTHING, theirs))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(one: &Value, other: &Value) -> bool {
        semantic_eq("io.k8s.api.core.v1.PodSpec", Some(one), Some(other))
    }

    #[test]
    fn spelling_makes_no_difference() {
        let cpu = |cpu: Value| json!({"containers": [{"resources": {"limits": {"cpu": cpu}}}]});
        assert!(spec(&cpu(json!("1")), &cpu(json!(1))));
        assert!(spec(&cpu(json!("1Ki")), &cpu(json!("1024"))));
        assert!(!spec(&cpu(json!("1")), &cpu(json!("2"))));
        assert!(spec(&json!({"tolerations": [], "nodeSelector": {}}), &json!({})));
        assert!(!spec(&json!({"nodeSelector": {"a": "b"}}), &json!({})));
        assert!(!spec(&json!({"nodeSelector": {"a": "b"}}), &json!({"nodeSelector": {"b": "b"}})));
        assert!(!spec(&json!({"containers": [{"name": "a"}]}), &json!({"containers": []})));
    }

    #[test]
    fn an_empty_object_is_a_statement() {
        let volume = |source: Value| json!({"volumes": [{"name": "v", "emptyDir": source}]});
        assert!(!spec(&volume(json!({})), &volume(Value::Null)));
        assert!(spec(
            &volume(json!({"sizeLimit": "1Gi"})),
            &volume(json!({"sizeLimit": "1024Mi"}))
        ));
    }
}
