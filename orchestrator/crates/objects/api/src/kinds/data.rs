//! What ConfigMaps and Secrets have in common: keys with data.

use serde_json::Value;

use crate::bytes;
use crate::object::Object;
use crate::validate::error::{Causes, Path};

/// The size limit of all data in one object.
pub(super) const BYTES_MAX: usize = 1 << 20;

/// The decoded size of one value.
pub(super) fn length(encoded: bool, data: &Value) -> usize {
    let text = data.as_str().unwrap_or("");
    if !encoded {
        return text.len();
    }
    bytes::decode(text).map_or(text.len(), |bytes| bytes.len())
}

/// Once `immutable` is set, neither it nor the data may change.
pub(super) fn check_immutable(before: &Object, after: &Object, causes: &mut Causes) {
    if before.flag("/immutable") {
        let why = "field is immutable when `immutable` is set";
        if !after.flag("/immutable") {
            causes.forbidden(&Path::root("immutable"), why);
        }
        for field in ["data", "binaryData"] {
            let pointer = format!("/{field}");
            if before.get(&pointer) != after.get(&pointer) {
                causes.forbidden(&Path::root(field), why);
            }
        }
    }
}

/// The number of keys in the maps at these pointers.
pub(super) fn count(object: &Object, fields: &[&str]) -> Value {
    let length = |field: &&str| object.get(field).and_then(Value::as_object).map_or(0, |m| m.len());
    fields.iter().map(length).sum::<usize>().into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_immutable_stays() {
        let object = |value: Value| Object::from_value(value).expect("an object");
        let before = object(json!({"immutable": true, "data": {"a": "1"}}));
        let after = object(json!({"data": {"a": "2"}}));
        let mut causes = Causes::default();
        check_immutable(&before, &after, &mut causes);
        let fields: Vec<String> = causes.into_vec().into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["immutable", "data"]);
    }
}
