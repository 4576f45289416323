//! Reads the objects inside a list or a watch event.
//!
//! A stored object may be nested as deeply as the JSON parser allows, so each is parsed by itself.
//! Skipping a value, which finds where it ends, has no such limit.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

use crate::Error;
use crate::connection::other;
use api::Object;

/// The text of one field of a JSON object.
pub(crate) fn field<'a>(json: &'a [u8], name: &str) -> Result<&'a [u8], Error> {
    let key = format!("\"{name}\"");
    let parts = children(json)?;
    let pair = parts.chunks(2).find(|pair| pair[0] == key.as_bytes());
    pair.and_then(|pair| pair.get(1).copied()).ok_or_else(|| other(format!("{key} is missing")))
}

/// The texts of an array's items, or of an object's keys and values in turn. `null` has none.
pub(crate) fn children(json: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let mut children = Vec::new();
    let mut rest = json;
    while let [b'[' | b'{' | b',' | b':', next @ ..] = rest.trim_ascii_start() {
        if matches!(next.trim_ascii_start(), [b']' | b'}', ..]) {
            break;
        }
        let mut values = Deserializer::from_slice(next).into_iter::<IgnoredAny>();
        values.next().transpose().map_err(other)?;
        let (child, after) = next.split_at(values.byte_offset());
        children.push(child.trim_ascii_start());
        rest = after;
    }
    Ok(children)
}

pub(crate) fn object(json: &[u8]) -> Result<Object, Error> {
    let value = serde_json::from_slice(json).map_err(other)?;
    Object::from_value(value).ok_or_else(|| other("expected a JSON object"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_split_only_at_their_own_level() {
        let json = br#" { "a" : "b", "b": [ 1, "],\"" , {"c":[2]} ], "c":[ ], "d":null}"#;
        let items = |name| children(field(json, name).unwrap()).unwrap();
        assert_eq!(items("b"), ["1", r#""],\"""#, r#"{"c":[2]}"#].map(str::as_bytes));
        assert!(items("c").is_empty() && items("d").is_empty());
        assert!(field(json, "e").is_err() && children(b"[{").is_err());
    }
}
