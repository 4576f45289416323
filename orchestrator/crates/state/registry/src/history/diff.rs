//! The fields in which two versions of an object differ, named for people. No I/O.
//!
//! ```text
//! spec.replicas                              a field
//! metadata.labels["app.kubernetes.io/name"]  a key that is no plain word
//! spec.containers[name=web].image            an item, by a field that tells all items apart
//! spec.rules[0].verbs                        an item without one, while the list keeps its length
//! spec.initContainers[*].name                the order of the items
//! ```
//!
//! The schema's list keys are not used: many lists that read well by name are atomic in it, and
//! most custom resources declare none.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// The fields by which items of a list may be told apart, the most telling first.
const ITEM_KEYS: [&str; 9] =
    ["name", "type", "key", "mountPath", "containerPort", "port", "host", "path", "ip"];
/// A value at a longer path is compared as a whole, since each of its fields would repeat the path.
const PATH_BYTES_MAX: usize = 512;

/// Each difference as `{path, old, new}`, without `old` or `new` where there is no such value.
pub(super) fn fields(old: &Value, new: &Value) -> Vec<Value> {
    let mut found = Vec::new();
    compare("", Some(old), Some(new), &mut found);
    found
}

/// Hides the values in a change of a Secret, with the words of `kubectl diff`.
pub(super) fn mask_secret(change: &mut Value) {
    let path = change["path"].as_str().unwrap_or_default();
    if !matches!(path.split(['.', '[']).next(), Some("data" | "stringData")) {
        return;
    }
    let is_replaced = change.get("old").is_some() && change.get("new").is_some();
    for (side, mask) in [("old", "*** (before)"), ("new", "*** (after)")] {
        if let Some(value) = change.get_mut(side) {
            *value = if is_replaced { mask } else { "***" }.into();
        }
    }
}

fn compare(path: &str, old: Option<&Value>, new: Option<&Value>, found: &mut Vec<Value>) {
    if old == new {
        return;
    }
    if path.len() > PATH_BYTES_MAX {
        return found.push(change(path, old, new));
    }
    let sides = || old.into_iter().chain(new);
    if sides().all(Value::is_object) {
        let names: BTreeSet<&String> =
            sides().filter_map(Value::as_object).flat_map(|fields| fields.keys()).collect();
        for name in &names {
            let [old, new] =
                [old, new].map(|side| side?.get(name).filter(|value| !value.is_null()));
            compare(&field_path(path, name), old, new, found);
        }
        // `emptyDir: {}` means something, `annotations: {}` does not.
        if !names.is_empty() || path.starts_with("metadata.") {
            return;
        }
    }
    let [old_items, new_items] =
        [old, new].map(|side| side.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
    if !(sides().all(Value::is_array) && compare_items(path, old_items, new_items, found)) {
        found.push(change(path, old, new));
    }
}

/// Compares two lists item by item; false if their items cannot be paired.
fn compare_items(path: &str, old: &[Value], new: &[Value], found: &mut Vec<Value>) -> bool {
    if old == new || !old.iter().chain(new).all(Value::is_object) {
        return false;
    }
    for key in ITEM_KEYS {
        if let Some((old, new)) = by_key(old, key).zip(by_key(new, key)) {
            compare_keyed(path, key, &old, &new, found);
            return true;
        }
    }
    if old.len() == new.len() {
        for (nth, (old, new)) in old.iter().zip(new).enumerate() {
            compare(&format!("{path}[{nth}]"), Some(old), Some(new), found);
        }
    }
    old.len() == new.len()
}

/// The items of a list with their names, in its order.
type Keyed<'a> = Vec<(String, &'a Value)>;

/// `None` unless each item has the field `key`, and no two have the same value there.
fn by_key<'a>(items: &'a [Value], key: &str) -> Option<Keyed<'a>> {
    let named = |item: &'a Value| match item.get(key)? {
        Value::String(name) => Some((name.clone(), item)),
        Value::Number(number) => Some((number.to_string(), item)),
        _ => None,
    };
    let keyed: Keyed<'a> = items.iter().map(named).collect::<Option<_>>()?;
    let is_unique = index(&keyed).len() == items.len();
    is_unique.then_some(keyed)
}

fn index<'a>(items: &'a Keyed<'a>) -> BTreeMap<&'a str, &'a Value> {
    items.iter().map(|(name, item)| (name.as_str(), *item)).collect()
}

fn compare_keyed(path: &str, key: &str, old: &Keyed<'_>, new: &Keyed<'_>, found: &mut Vec<Value>) {
    let in_old = index(old);
    let in_new = index(new);
    let added = new.iter().filter(|(name, _)| !in_old.contains_key(name.as_str()));
    for (name, _) in old.iter().chain(added) {
        let path = format!("{path}[{key}={name}]");
        match (in_old.get(name.as_str()).copied(), in_new.get(name.as_str()).copied()) {
            (old @ Some(_), new @ Some(_)) => compare(&path, old, new, found),
            (old, new) => found.push(change(&path, old, new)),
        }
    }
    let is_kept = |name: &&str| in_old.contains_key(name) && in_new.contains_key(name);
    let [old_order, new_order] = [old, new].map(|items| {
        let kept = items.iter().filter(|(name, _)| is_kept(&name.as_str()));
        kept.map(|(_, item)| item[key].clone()).collect::<Value>()
    });
    // Conditions are reordered all the time, and their order means nothing.
    if old_order != new_order && !path.ends_with(".conditions") {
        found.push(change(&format!("{path}[*].{key}"), Some(&old_order), Some(&new_order)));
    }
}

fn field_path(parent: &str, name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    match parent {
        _ if name.is_empty() || !name.chars().all(is_plain) => format!("{parent}[{}]", json!(name)),
        "" => name.to_owned(),
        _ => format!("{parent}.{name}"),
    }
}

fn change(path: &str, old: Option<&Value>, new: Option<&Value>) -> Value {
    let sides = [("old", old), ("new", new)].into_iter();
    let sides = sides.filter_map(|(side, value)| Some((side, value?.clone())));
    sides.chain([("path", path.into())]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(changes: &[Value]) -> Vec<String> {
        let side = |value: Option<&Value>| value.map_or_else(|| "-".into(), Value::to_string);
        let line = |difference: &Value| {
            let path = difference["path"].as_str().expect("a path");
            format!("{path} {} {}", side(difference.get("old")), side(difference.get("new")))
        };
        changes.iter().map(line).collect()
    }

    #[test]
    fn fields_are_named_by_their_paths() {
        let old =
            json!({"metadata": {"annotations": {}}, "spec": {"n": 1, "gone": [1], "x": null}});
        let new = json!({"metadata": {"labels": {"a.b/c": "d"}}, "spec": {"n": 2, "emptyDir": {}}});
        let expected = [
            r#"metadata.labels["a.b/c"] - "d""#,
            "spec.emptyDir - {}",
            "spec.gone [1] -",
            "spec.n 1 2",
        ];
        assert_eq!(show(&fields(&old, &new)), expected);
    }

    #[test]
    fn items_are_paired_by_name_or_else_by_position() {
        let cases = [
            (
                json!([{"name": "a", "v": 1}, {"name": "b"}]),
                json!([{"name": "c"}, {"name": "a", "v": 2}]),
                vec![
                    "l[name=a].v 1 2",
                    r#"l[name=b] {"name":"b"} -"#,
                    r#"l[name=c] - {"name":"c"}"#,
                ],
            ),
            (
                json!([{"port": 1}, {"port": 2}]),
                json!([{"port": 2}, {"port": 1}]),
                vec!["l[*].port [1,2] [2,1]"],
            ),
            (
                json!([{"name": "a"}, {"name": "a", "v": 1}]),
                json!([{"name": "a"}, {"name": "a", "v": 2}]),
                vec!["l[1].v 1 2"],
            ),
            (json!([{"v": 1}]), json!([]), vec![r#"l [{"v":1}] []"#]),
            (json!(["a"]), json!(["b"]), vec![r#"l ["a"] ["b"]"#]),
            (json!({"a": 1}), json!([]), vec![r#"l {"a":1} []"#]),
        ];
        for (old, new, expected) in cases {
            assert_eq!(show(&fields(&json!({"l": old}), &json!({"l": new}))), expected);
        }
    }

    #[test]
    fn values_of_secrets_are_masked() {
        let old = json!({"data": {"a": "x", "b": "x"}, "type": "t"});
        let mut changes = fields(&old, &json!({"data": {"a": "y", "tls.key": "y"}, "type": "u"}));
        changes.iter_mut().for_each(mask_secret);
        let expected = [
            r#"data.a "*** (before)" "*** (after)""#,
            r#"data.b "***" -"#,
            r#"data["tls.key"] - "***""#,
            r#"type "t" "u""#,
        ];
        assert_eq!(show(&changes), expected);
    }

    #[test]
    fn a_long_key_is_not_repeated_for_each_field_below_it() {
        let version = |number| json!({"k".repeat(1000): {"a": number, "b": number}});
        assert_eq!(fields(&version(1), &version(2)).len(), 1);
    }
}
