//! Which faults of a stored custom object an update may keep.
//!
//! A value that breaks a newer schema may stay as it is. The items of a list without keys have no
//! identity, so they count as unchanged only while the whole list is.

use serde_json::Value;

use super::structure::property;

/// Whether `path`, which leads into `old`, enters an item of a list without keys that has changed.
pub(super) fn in_changed_list(schema: &Value, old: &Value, new: &Value, path: &str) -> bool {
    match (old, new) {
        // The name of a field may hold dots, so the path cannot be split.
        (Value::Object(fields), _) => fields.iter().any(|(name, old)| {
            let rest = path.strip_prefix(name.as_str()).filter(|rest| rest.starts_with(['.', '[']));
            rest.zip(property(schema, name)).is_some_and(|(rest, schema)| {
                in_changed_list(schema, old, &new[name], rest.trim_start_matches('.'))
            })
        }),
        (Value::Array(old), Value::Array(new)) => {
            let Some((nth, rest)) = path.strip_prefix('[').and_then(|path| path.split_once(']'))
            else {
                return false;
            };
            let Some(keys) = schema["x-kubernetes-list-map-keys"].as_array() else {
                return old != new;
            };
            let Some(old) = nth.parse().ok().and_then(|nth: usize| old.get(nth)) else {
                return false;
            };
            let is_same = |new: &&Value| {
                keys.iter().filter_map(Value::as_str).all(|key| old[key] == new[key])
            };
            new.iter().find(is_same).is_some_and(|new| {
                in_changed_list(&schema["items"], old, new, rest.trim_start_matches('.'))
            })
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_keys_give_items_an_identity() {
        let schema = json!({"properties": {"a.b": {
            "x-kubernetes-list-map-keys": ["key"], "items": {"properties": {"plain": {}}},
        }}});
        let old = json!({"a.b": [{"key": 1, "plain": ["x"]}]});
        let moved = json!({"a.b": [{"key": 0}, {"key": 1, "plain": ["x"]}]});
        let longer = json!({"a.b": [{"key": 1, "plain": ["x", "y"]}]});
        assert!(!in_changed_list(&schema, &old, &moved, "a.b[0].plain[0]"));
        assert!(in_changed_list(&schema, &old, &longer, "a.b[0].plain[0]"));
        assert!(!in_changed_list(&schema, &old, &longer, "a.b[0].key"));
    }
}
