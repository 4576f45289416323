//! A line of JSON as the dashboard shows it: the message, then the other fields as `key=value`. Pure.
//!
//! ```text
//! {"level":"info","msg":"order placed","order":7,"card":{"kind": "visa"}}
//! order placed  order=7 card={"kind":"visa"} level=info
//! ```
//!
//! A pattern may match either form. `fieldPieces` in the dashboard's `logs/text.js` has the same
//! rules; the fields that it puts into columns come last here.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::archive::escapes::without_escapes;

const MESSAGE_KEYS: [&str; 4] = ["msg", "message", "event", "log"];
const COLUMN_KEYS: [&str; 7] =
    ["time", "timestamp", "ts", "@timestamp", "level", "lvl", "severity"];

/// A value of JSON. Unlike in `serde_json::Value`, fields keep their order.
enum Json {
    Text(String),
    Object(Vec<(String, Self)>),
    /// Any other value, as compact JSON.
    Other(String),
}

/// Whether one of these lines may be a JSON object.
pub(crate) fn has_objects(text: &[u8]) -> bool {
    text.starts_with(b"{") || memchr::memmem::find(text, b"\n{").is_some()
}

/// Renders a line as the dashboard shows it. `None` unless the line is a JSON object.
pub(crate) fn as_shown(line: &[u8]) -> Option<Vec<u8>> {
    let Json::Object(mut fields) = serde_json::from_slice(line).ok()? else { return None };
    let text_at = |wanted: &&str| {
        fields.iter().position(|(key, value)| key == *wanted && matches!(value, Json::Text(_)))
    };
    let mut shown = Vec::with_capacity(line.len());
    if let Some((_, Json::Text(message))) =
        MESSAGE_KEYS.iter().find_map(text_at).map(|at| fields.remove(at))
    {
        shown.extend_from_slice(&without_escapes(message.replace('\n', " ").as_bytes()));
        shown.extend_from_slice(b"  ");
    }

    fields.sort_by_key(|(key, _)| COLUMN_KEYS.contains(&key.as_str()));
    let is_word = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    for (key, value) in fields {
        let pair = match value {
            Json::Text(text) if is_word(&text) => format!("{key}={text} "),
            other => format!("{key}={other} "),
        };
        shown.extend_from_slice(pair.as_bytes());
    }
    shown.truncate(shown.trim_ascii_end().len());
    Some(shown)
}

impl fmt::Display for Json {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        match self {
            Self::Text(text) => out.write_str(&quoted(text)),
            Self::Other(json) => out.write_str(json),
            Self::Object(fields) => {
                let fields = fields.iter().map(|(key, value)| format!("{}:{value}", quoted(key)));
                write!(out, "{{{}}}", Vec::from_iter(fields).join(","))
            }
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Other("null".to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Other(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Other(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Other(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Other(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element::<Json>()? {
            items.push(item.to_string());
        }
        Ok(Json::Other(format!("[{}]", items.join(","))))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = access.next_entry()? {
            fields.push(field);
        }
        Ok(Json::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_comes_first_and_fields_keep_their_order() {
        for (line, shown) in [
            (
                r#"{"level":"info","z":1.50,"msg":"a\nb \u001b[1mc","card":{"y": [null, "\u00e9"], "x": true}}"#,
                Some(r#"a b c  z=1.5 card={"y":[null,"é"],"x":true} level=info"#),
            ),
            (
                r#"{"msg":7,"url":"\/a?b\u0026c","who":"a b","no":"","id":9007199254740993}"#,
                Some(r#"msg=7 url=/a?b&c who="a b" no="" id=9007199254740993"#),
            ),
            (r#"{"cut": "#, None),
            ("[1]", None),
        ] {
            assert_eq!(as_shown(line.as_bytes()), shown.map(Vec::from), "{line}");
        }
    }
}
