//! JSON patches (RFC 6902) as kube-apiserver applies them.
//!
//! Clients rely on what its library does beyond the RFC: a negative index counts from the end, and
//! `replace` also sets an absent field. The growth that a small patch can cause is limited. Copied
//! bytes are counted, as upstream, and so is the depth of the result, because a deeper object could
//! be written but never read again.

use std::io;

use serde_json::{Map, Value};

use crate::decode;
use crate::limits::{PATCH_COPIED_BYTES_MAX, PATCH_COPIED_MEMORY_MAX};

/// Why an operation was not applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// A `test` found another value at this path.
    #[error("testing value {0} failed: test failed")]
    TestFailed(String),
    #[error("{0}")]
    Invalid(String),
}

impl From<String> for Error {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

/// Applies operations in order. After an error the document must be discarded.
pub(super) fn apply(document: &mut Value, operations: &[Value]) -> Result<(), Error> {
    let mut spent = Spent::default();
    for operation in operations {
        step(document, operation, &mut spent)?;
    }
    Ok(())
}

fn step(document: &mut Value, operation: &Value, spent: &mut Spent) -> Result<(), Error> {
    let text = |field: &str| operation.get(field).and_then(Value::as_str);
    let name = text("op").unwrap_or("unknown");
    let needed =
        |field| text(field).ok_or_else(|| format!("{name} operation is missing its {field}"));
    let path = needed("path")?;
    let value = || operation.get("value").cloned().unwrap_or_default();
    let failed = |why: String| Error::Invalid(format!("error in {name} for path: '{path}': {why}"));
    let depth = |path: &str| path.matches('/').count();
    // Checked at every step: moves and copies could otherwise nest deep enough to overflow the
    // stack.
    let fitting = |value: Value| {
        let fits = !decode::is_too_deep_at(depth(path), &value);
        fits.then_some(value).ok_or_else(|| "the patched object is nested too deeply".to_owned())
    };
    match name {
        "add" => locate(document, name, path)?.add(fitting(value())?).map_err(failed),
        "remove" => locate(document, name, path)?.remove().map(drop).map_err(failed),
        "replace" if path.is_empty() => {
            *document = value();
            Ok(())
        }
        "replace" => locate(document, name, path)?.set(fitting(value())?).map_err(failed),
        "move" => {
            let from = needed("from")?;
            let mut moved = locate(document, name, from)?.remove().map_err(failed)?;
            if depth(path) > depth(from) {
                // Finding its depth takes as long as a copy.
                spent.charge(size(&moved), 0)?;
                moved = fitting(moved)?;
            }
            locate(document, name, path)?.add(moved).map_err(failed)
        }
        "copy" => {
            let copied = locate(document, name, needed("from")?)?.get().map_err(failed)?;
            spent.charge(copied.map_or(0, size), copied.map_or(0, decode::memory_bytes))?;
            let copy = fitting(copied.cloned().unwrap_or_default())?;
            locate(document, name, path)?.add(copy).map_err(failed)
        }
        "test" => {
            let found = match path {
                "" => Some(&*document),
                _ => locate(document, name, path)?.get().map_err(failed)?,
            };
            let expected = operation.get("value").unwrap_or(&Value::Null);
            let same = found.unwrap_or(&Value::Null) == expected;
            if same { Ok(()) } else { Err(Error::TestFailed(path.to_owned())) }
        }
        other => Err(Error::Invalid(format!("Unexpected kind: {other}"))),
    }
}

/// The size of all copies so far.
#[derive(Default)]
struct Spent {
    json_bytes: usize,
    memory_bytes: usize,
}

impl Spent {
    fn charge(&mut self, json_bytes: usize, memory_bytes: usize) -> Result<(), String> {
        self.json_bytes += json_bytes;
        self.memory_bytes += memory_bytes;
        for (spent, limit) in [
            (self.json_bytes, PATCH_COPIED_BYTES_MAX),
            (self.memory_bytes, PATCH_COPIED_MEMORY_MAX),
        ] {
            if spent > limit {
                return Err(format!(
                    "Unable to complete the copy, the accumulated size increase of copy is \
                     {spent}, exceeding the limit {limit}"
                ));
            }
        }
        Ok(())
    }
}

/// The field or list item that a path points to, which need not exist.
enum Location<'a> {
    Field(&'a mut Map<String, Value>, String),
    Item(&'a mut Vec<Value>, String),
}

/// Follows a path to the object or list that its last part is in.
fn locate<'a>(document: &'a mut Value, name: &str, path: &str) -> Result<Location<'a>, String> {
    let missing = || format!("{name} operation does not apply: doc is missing path: {path:?}");
    let mut parts = path.split('/').skip(1).map(|part| part.replace("~1", "/").replace("~0", "~"));
    let mut key = parts.next().ok_or_else(missing)?;
    let mut within = document;
    for next in parts {
        let inner = match within {
            Value::Object(fields) => fields.get_mut(&key),
            Value::Array(items) => {
                index(&key, items.len()).ok().and_then(|index| items.get_mut(index))
            }
            _ => None,
        };
        within = inner.ok_or_else(missing)?;
        key = next;
    }
    match within {
        Value::Object(fields) => Ok(Location::Field(fields, key)),
        Value::Array(items) => Ok(Location::Item(items, key)),
        _ => Err(missing()),
    }
}

/// Reads an index below `length`.
fn index(key: &str, length: usize) -> Result<usize, String> {
    let given: i64 =
        key.parse().map_err(|_| format!("value was not a proper array index: '{key}'"))?;
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let index = if given < 0 { given + length } else { given };
    let index = usize::try_from(index).ok().filter(|_| index < length);
    index.ok_or_else(|| format!("Unable to access invalid index: {given}"))
}

impl<'a> Location<'a> {
    fn get(self) -> Result<Option<&'a Value>, String> {
        Ok(match self {
            Self::Field(fields, key) => fields.get(&key),
            Self::Item(items, key) => Some(&items[index(&key, items.len())?]),
        })
    }

    fn set(self, value: Value) -> Result<(), String> {
        match self {
            Self::Field(fields, key) => drop(fields.insert(key, value)),
            Self::Item(items, key) => {
                let index = index(&key, items.len())?;
                items[index] = value;
            }
        }
        Ok(())
    }

    fn add(self, value: Value) -> Result<(), String> {
        match self {
            Self::Field(fields, key) => drop(fields.insert(key, value)),
            Self::Item(items, key) if key == "-" => items.push(value),
            Self::Item(items, key) => items.insert(index(&key, items.len() + 1)?, value),
        }
        Ok(())
    }

    fn remove(self) -> Result<Value, String> {
        match self {
            Self::Field(fields, key) => fields
                .remove(&key)
                .ok_or_else(|| format!("Unable to remove nonexistent key: {key}")),
            Self::Item(items, key) => Ok(items.remove(index(&key, items.len())?)),
        }
    }
}

/// The length of a value as JSON.
fn size(value: &Value) -> usize {
    struct Count(usize);
    impl io::Write for Count {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut count = Count(0);
    serde_json::to_writer(&mut count, value).expect("a JSON value serialises");
    count.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(operations: &Value) -> Result<Value, String> {
        let mut document = json!({"a": {"b": 1, "x/y": 2}, "list": [1, 2, 3]});
        apply(&mut document, operations.as_array().expect("a list"))
            .map_err(|error| error.to_string())?;
        Ok(document)
    }

    #[test]
    fn operations_change_fields_and_items() {
        let done = run(&json!([
            {"op": "test", "path": "/a/x~1y", "value": 2},
            {"op": "test", "path": "/a/missing", "value": null},
            {"op": "add", "path": "/list/1", "value": 9},
            {"op": "add", "path": "/list/-", "value": 4},
            {"op": "remove", "path": "/list/0"},
            {"op": "replace", "path": "/list/-1", "value": 5},
            {"op": "replace", "path": "/a/new", "value": true},
            {"op": "move", "from": "/a/b", "path": "/c"},
            {"op": "copy", "from": "/c", "path": "/d"},
        ]));
        let expected = json!({"a": {"x/y": 2, "new": true}, "list": [9, 2, 3, 5], "c": 1, "d": 1});
        assert_eq!(done, Ok(expected));
        let whole = json!([{"op": "replace", "path": "", "value": {}}, {"op": "test", "path": "", "value": {}}]);
        assert_eq!(run(&whole), Ok(json!({})));
    }

    #[test]
    fn what_does_not_apply_is_told() {
        for (operation, expected) in [
            (json!({"op": "remove", "path": "/a/z"}), "Unable to remove nonexistent key: z"),
            (json!({"op": "remove", "path": "/list/3"}), "Unable to access invalid index: 3"),
            (
                json!({"op": "add", "path": "/list/5", "value": 1}),
                "Unable to access invalid index: 5",
            ),
            (json!({"op": "replace", "path": "/list/x", "value": 1}), "not a proper array index"),
            (json!({"op": "add", "path": "/z/y", "value": 1}), "doc is missing path: \"/z/y\""),
            (json!({"op": "add", "path": "/a/b/c", "value": 1}), "doc is missing path"),
            (json!({"op": "remove", "path": ""}), "doc is missing path"),
            (json!({"op": "test", "path": "/a/b", "value": 2}), "testing value /a/b failed"),
            (json!({"op": "add", "value": 2}), "missing its path"),
            (json!({"op": "upset", "path": "/a"}), "Unexpected kind: upset"),
        ] {
            let why = run(&json!([operation])).expect_err("does not apply");
            assert!(why.contains(expected), "{operation}: {why}");
        }
    }

    /// Goal: a patch of 1 kB that doubles the document with each step stops at the bound.
    #[test]
    fn copies_are_bounded() {
        let double: Vec<Value> = (0..40)
            .map(|nth| json!({"op": "copy", "from": "/a", "path": format!("/a/{nth}")}))
            .collect();
        let why = run(&json!(double)).expect_err("too many objects");
        assert!(why.contains("exceeding the limit 16777216"), "{why}");
        let why = apply(&mut json!({"a": {"b": "x".repeat(1000)}}), &double).expect_err("too long");
        assert!(why.to_string().contains("exceeding the limit 3145728"), "{why}");
    }

    #[test]
    fn a_result_that_nobody_could_read_is_refused() {
        let deepen: Vec<Value> =
            (0..200).map(|_| json!({"op": "copy", "from": "/a", "path": "/a/b"})).collect();
        assert!(run(&Value::Array(deepen)).expect_err("too deep").contains("nested too deeply"));
    }
}
