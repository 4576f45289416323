//! Helpers for defaulting fields that the client left unset.
//!
//! Kubernetes writes defaults into the object, so that a reader never needs to know them and an
//! object keeps its meaning when a later version changes them. Defaulting is idempotent. Defaults
//! that depend on cluster state are set by admission (`admission/` in the `registry` crate).

use serde_json::{Map, Value, json};

/// The fields of an object.
pub type Fields = Map<String, Value>;

/// Sets a field that is absent, null or an empty string.
pub fn fill(fields: &mut Fields, name: &str, value: impl Into<Value>) {
    let open = match fields.get(name) {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(_) => false,
    };
    if open {
        fields.insert(name.to_owned(), value.into());
    }
}

/// Sets a number that is absent or zero.
pub(crate) fn fill_zero(fields: &mut Fields, name: &str, value: i64) {
    if fields.get(name) == Some(&Value::from(0)) {
        fields.remove(name);
    }
    fill(fields, name, value);
}

/// The object at a field, if there is one.
pub fn inner<'a>(fields: &'a mut Fields, name: &str) -> Option<&'a mut Fields> {
    fields.get_mut(name).and_then(Value::as_object_mut)
}

/// The object at a field, created if absent.
pub fn ensure<'a>(fields: &'a mut Fields, name: &str) -> &'a mut Fields {
    let value = fields.entry(name).or_insert(Value::Null);
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("made an object just above")
}

/// The objects of the list at a field.
pub fn each<'a>(fields: &'a mut Fields, name: &str) -> impl Iterator<Item = &'a mut Fields> {
    let items = fields.get_mut(name).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// Like [`fill`], for a field in which the empty string is a value of its own.
pub(crate) fn fill_unset(fields: &mut Fields, name: &str, value: impl Into<Value>) {
    if fields.get(name).is_none_or(Value::is_null) {
        fields.insert(name.to_owned(), value.into());
    }
}
