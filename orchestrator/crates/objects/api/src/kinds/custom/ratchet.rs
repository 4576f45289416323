//! Ratcheting: a stored value that breaks a newer schema may stay, as long as it does not change.
//!
//! Fields are paired with their stored values by name, and the items of a map list by their keys.
//! The items of other lists have no identity, so they are unchanged only while the whole list is.

use serde_json::Value;

use super::list_type::{LIST_KEYS, map_key};
use super::structure::property;
use crate::validate::error::list;

/// Whether two values are equal but for the order of the items in map lists.
pub(super) fn is_unchanged(schema: &Value, old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) if old.len() == new.len() => {
            new.iter().all(|(name, new)| {
                let schema = property(schema, name).unwrap_or(&Value::Null);
                old.get(name).is_some_and(|old| is_unchanged(schema, old, new))
            })
        }
        (Value::Array(old), Value::Array(new))
            if old.len() == new.len() && !list(&schema[LIST_KEYS]).is_empty() =>
        {
            let mut pairs = sorted_by_key(schema, old).into_iter().zip(sorted_by_key(schema, new));
            pairs.all(|(old, new)| is_unchanged(&schema["items"], old, new))
        }
        _ => old == new,
    }
}

/// Whether an update changes only metadata that no schema can restrict, such as finalizers.
pub(super) fn changes_only_metadata(old: &Value, new: &Value) -> bool {
    let mut fields = [old, new].into_iter().filter_map(Value::as_object).flatten();
    old["metadata"]["generateName"] == new["metadata"]["generateName"]
        && fields.all(|(name, _)| name == "metadata" || old.get(name) == new.get(name))
}

fn sorted_by_key<'a>(schema: &Value, items: &'a [Value]) -> Vec<&'a Value> {
    let mut sorted: Vec<&Value> = items.iter().collect();
    sorted.sort_by_cached_key(|item| map_key(schema, item).map(|key| key.to_string()));
    sorted
}
