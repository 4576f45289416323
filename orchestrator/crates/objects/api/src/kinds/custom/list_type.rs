//! `x-kubernetes-list-type`: the items of a set, and the keys of a map list, must be unique.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::validate::error::{Causes, Path, append, text};

pub(super) const LIST_TYPE: &str = "x-kubernetes-list-type";
pub(super) const LIST_KEYS: &str = "x-kubernetes-list-map-keys";

/// Reports the duplicates in an object. As upstream, a stored object with a duplicate in any of its
/// lists is exempt as a whole.
pub(super) fn check(schema: &Value, old: Option<&Value>, new: &Value, causes: &mut Causes) {
    let duplicates_in = |object: &Value| {
        let mut found = Causes::default();
        find_duplicates(schema, object, &Path::root(""), &mut found);
        found
    };
    let found = duplicates_in(new);
    if found.count() > 0 && old.is_none_or(|old| duplicates_in(old).count() == 0) {
        append(causes, found);
    }
}

/// The key fields of an item; `None` unless `schema` describes a map list.
pub(super) fn map_key(schema: &Value, item: &Value) -> Option<Value> {
    let names = schema[LIST_KEYS].as_array().filter(|names| !names.is_empty())?;
    let names = names.iter().filter_map(Value::as_str);
    Some(names.filter_map(|name| Some((name, item.get(name)?.clone()))).collect())
}

fn find_duplicates(schema: &Value, value: &Value, path: &Path, causes: &mut Causes) {
    let can_hold_lists = |value: &Value| value.is_object() || value.is_array();
    match value {
        Value::Object(fields) => {
            for (name, value) in fields.iter().filter(|(_, value)| can_hold_lists(value)) {
                if let Some(schema) = schema["properties"].get(name) {
                    find_duplicates(schema, value, &path.child(name), causes);
                } else if let Some(schema) = schema.get("additionalProperties") {
                    find_duplicates(schema, value, &path.key(name), causes);
                }
            }
        }
        Value::Array(items) => {
            check_unique(schema, items, path, causes);
            for (nth, item) in items.iter().enumerate().filter(|(_, item)| can_hold_lists(item)) {
                find_duplicates(&schema["items"], item, &path.item(nth), causes);
            }
        }
        _ => {}
    }
}

/// Reports each repeated item or key once, at its second occurrence.
fn check_unique(schema: &Value, items: &[Value], path: &Path, causes: &mut Causes) {
    let is_set = text(schema, LIST_TYPE) == "set";
    let mut counts = BTreeMap::<String, usize>::new();
    for (nth, item) in items.iter().enumerate() {
        let identity = if is_set { Some(item.clone()) } else { map_key(schema, item) };
        let Some(identity) = identity else { return };
        let count = counts.entry(identity.to_string()).or_default();
        *count += 1;
        if *count == 2 {
            causes.duplicate(&path.item(nth), identity);
        }
    }
}
