//! Conversion between JSON and CEL values.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube_cel::cel::objects::{Key, KeyRef, Map, Opaque, OptionalValue};
use serde_json::Value as Json;

use super::object::{self, Object};
use super::unordered::Keys;
use super::{Error, Evaluator, Outcome, Value, escape, library};
use crate::validate::error::list;
use crate::{bytes, time};

impl Evaluator<'_> {
    /// Converts JSON to CEL. The OpenAPI schema, which may be null, marks timestamps, durations,
    /// bytes, doubles and unordered lists.
    pub(crate) fn import(&mut self, json: &Json, schema: &Json) -> Value {
        let value = self.convert(json, schema, &mut BTreeMap::new());
        if !schema.is_null() {
            self.mark_typed(&value);
        }
        value
    }

    /// `shared` has the keys of unordered lists by the address of their schema. A copy for each
    /// list would multiply the sizes of the object and the schema.
    fn convert(&mut self, json: &Json, schema: &Json, shared: &mut BTreeMap<usize, Keys>) -> Value {
        match json {
            Json::Null => Value::Null,
            Json::Bool(truth) => Value::Bool(*truth),
            Json::Number(number) => match number.as_i64() {
                Some(whole) if schema["type"] != "number" => Value::Int(whole),
                _ => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(text) => formatted(text, schema).unwrap_or_else(|| text.as_str().into()),
            Json::Array(items) => {
                let items: Arc<Vec<_>> = Arc::new(
                    items
                        .iter()
                        .map(|item| self.convert_part(item, schema, &schema["items"], shared))
                        .collect(),
                );
                if matches!(schema["x-kubernetes-list-type"].as_str(), Some("set" | "map")) {
                    let keys =
                        shared.entry(std::ptr::from_ref(schema).addr()).or_insert_with(|| {
                            let names = list(&schema["x-kubernetes-list-map-keys"]).iter();
                            names.filter_map(Json::as_str).map(str::to_owned).collect()
                        });
                    self.imported.insert(&items, Arc::clone(keys));
                }
                Value::List(items)
            }
            Json::Object(fields) => {
                let object = map(fields.iter().filter_map(|(name, value)| {
                    let named = schema["properties"].get(name);
                    let own = named.unwrap_or_else(|| &schema["additionalProperties"]);
                    // A field that is null is absent.
                    (named.is_none() || !value.is_null()).then(|| {
                        (name.as_str().into(), self.convert_part(value, schema, own, shared))
                    })
                }));
                if schema["properties"].is_object()
                    && fields.keys().any(|name| escape::is_needed(name))
                {
                    self.marks.escaped.insert(&object);
                }
                object
            }
        }
    }

    /// Converts an item or a field of a value whose schema is `outer`.
    fn convert_part(
        &mut self,
        json: &Json,
        outer: &Json,
        schema: &Json,
        shared: &mut BTreeMap<usize, Keys>,
    ) -> Value {
        let part = self.convert(json, schema, shared);
        if !outer.is_null() && schema["type"].is_null() {
            self.marks.preserved.insert(&part);
        }
        part
    }

    /// The result of an expression as JSON.
    pub(crate) fn export(&mut self, value: &Value) -> Outcome<Json> {
        self.charge_size(value)?;
        json(value)
    }
}

pub(super) fn json(value: &Value) -> Outcome<Json> {
    Ok(match object::contents(value) {
        Value::Null => Json::Null,
        Value::Bool(truth) => (*truth).into(),
        Value::Int(number) => (*number).into(),
        Value::UInt(number) => (*number).into(),
        Value::Float(number) => (*number).into(),
        Value::String(text) => text.as_str().into(),
        Value::Bytes(raw) => bytes::encode(raw).into(),
        Value::List(items) => items.iter().map(json).collect::<Outcome<_>>()?,
        Value::Map(fields) => entries(fields)
            .iter()
            .map(|(key, value)| Ok((key.to_string(), json(value)?)))
            .collect::<Outcome<_>>()?,
        other => json(&library::call("string", false, std::slice::from_ref(other))?)?,
    })
}

fn formatted(text: &str, schema: &Json) -> Option<Value> {
    let read = |function, text: &str| library::call(function, false, &[text.into()]).ok();
    match schema["format"].as_str()? {
        "byte" => bytes::decode(text).ok().map(Value::from),
        "duration" => read("duration", &time::openapi_duration(text)?),
        "date-time" => read("timestamp", &text.to_ascii_uppercase()),
        "date" => read("timestamp", &format!("{text}T00:00:00Z")),
        _ => None,
    }
}

pub(super) fn map(entries: impl IntoIterator<Item = (Key, Value)>) -> Value {
    Value::Map(Map { map: Arc::new(entries.into_iter().collect()) })
}

/// The entries of a map in the order of their keys, so that no result depends on hashes.
pub(super) fn entries(map: &Map) -> Vec<(Key, Value)> {
    let mut entries: Vec<_> = map.map.iter().map(|(key, one)| (key.clone(), one.clone())).collect();
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    entries
}

pub(super) fn key(value: Value) -> Outcome<Key> {
    value.try_into().map_err(|_| Error::Overload)
}

/// The key or index that a value looks up. A whole double finds the integer that equals it.
pub(super) fn lookup_key(value: &Value) -> Option<Key> {
    match value {
        Value::Float(number) if number.fract() == 0.0 && number.abs() < u64::MAX as f64 => {
            let digits = format!("{number:.0}");
            digits.parse().map(Key::Int).or_else(|_| digits.parse().map(Key::Uint)).ok()
        }
        other => key(other.clone()).ok(),
    }
}

/// A field of an object.
pub fn field<'a>(of: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(fields) = of else { return None };
    fields.get(&KeyRef::String(name))
}

/// An optional value.
pub fn optional(value: Option<Value>) -> Value {
    Value::Opaque(Arc::new(value.map_or_else(OptionalValue::none, OptionalValue::of)))
}

/// The content of a value that is an optional.
pub(super) fn as_optional(value: &Value) -> Option<Option<&Value>> {
    downcast::<OptionalValue>(value).map(OptionalValue::value)
}

/// The content of a value of the opaque type `T`.
pub(super) fn downcast<T: Opaque>(value: &Value) -> Option<&T> {
    let Value::Opaque(opaque) = value else { return None };
    opaque.downcast_ref::<T>()
}

/// A type as a value.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Type(pub(super) String);

impl Opaque for Type {
    fn runtime_type_name(&self) -> &str {
        "type"
    }
}

pub(super) const TIMESTAMP: &str = "google.protobuf.Timestamp";
pub(super) const DURATION: &str = "google.protobuf.Duration";
/// The types that an expression can name.
pub(super) const TYPES: [&str; 15] = [
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "string",
    "type",
    "uint",
    "null_type",
    "optional_type",
    "net.IP",
    "net.CIDR",
    TIMESTAMP,
    DURATION,
];

pub(super) fn type_named(name: &str) -> Option<Value> {
    TYPES.contains(&name).then(|| Value::Opaque(Arc::new(Type(name.to_owned()))))
}

pub(super) fn type_of(value: &Value) -> Value {
    Value::Opaque(Arc::new(Type(match value {
        Value::Float(_) => "double".into(),
        Value::Null => "null_type".into(),
        Value::Timestamp(_) => TIMESTAMP.into(),
        Value::Duration(_) => DURATION.into(),
        // As upstream, the type of a mutation's object is `type`.
        Value::Opaque(_) if downcast::<Object>(value).is_some() => "type".into(),
        Value::Opaque(opaque) => opaque.runtime_type_name().into(),
        other => other.type_of().to_string(),
    })))
}
