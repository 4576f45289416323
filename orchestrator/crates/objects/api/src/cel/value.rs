//! Conversion between JSON and CEL values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use kube_cel::cel::objects::{Key, KeyRef, Map, Opaque, OptionalValue};
use serde_json::Value as Json;

use super::object::{self, Object};
use super::unordered::Keys;
use super::{Error, Evaluator, Outcome, Value, escape, library};
use crate::validate::error::list;
use crate::{bytes, time};

/// The properties of every resource, whatever its schema says.
static RESOURCE: LazyLock<Json> = LazyLock::new(|| {
    let metadata = serde_json::json!({"properties": {"name": {}, "generateName": {}}});
    serde_json::json!({"apiVersion": {}, "kind": {}, "metadata": metadata})
});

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
                        .map(|item| self.convert_part(item, &schema["items"], shared))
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

                let converted = Value::List(Arc::clone(&items));
                let pairs = list(json).iter().zip(items.iter());
                if pairs.clone().any(|(json, item)| original(json, item).is_some()) {
                    let written = pairs
                        .map(|(json, item)| original(json, item).unwrap_or_else(|| item.clone()));
                    self.marks.set_written(&converted, Vec::from_iter(written).into());
                }
                converted
            }
            Json::Object(fields) => self.convert_object(fields, schema, shared),
        }
    }

    fn convert_object(
        &mut self,
        fields: &serde_json::Map<String, Json>,
        schema: &Json,
        shared: &mut BTreeMap<usize, Keys>,
    ) -> Value {
        let is_resource = schema["x-kubernetes-embedded-resource"] == true;
        let mut unknown = BTreeSet::new();
        let mut originals = Vec::new();
        let object = map(fields.iter().filter_map(|(name, json)| {
            let key = Key::from(name.as_str());
            let implied = is_resource.then(|| RESOURCE.get(name)).flatten();
            let named = implied.or_else(|| schema["properties"].get(name));
            // A field that is null is absent.
            if named.is_some() && json.is_null() {
                originals.push((key, Value::Null));
                return None;
            }

            let own = named.unwrap_or_else(|| &schema["additionalProperties"]);
            if schema.is_object() && !own.is_object() {
                unknown.insert(key.clone());
            }
            let part = self.convert_part(json, own, shared);
            originals.extend(original(json, &part).map(|one| (key.clone(), one)));
            Some((key, part))
        }));

        self.marks.set_unknown(&object, unknown);
        if let Value::Map(converted) = &object
            && !originals.is_empty()
        {
            self.marks.set_written(&object, map(entries(converted).into_iter().chain(originals)));
        }
        if schema["properties"].is_object() && fields.keys().any(|name| escape::is_needed(name)) {
            self.marks.escaped.insert(&object);
        }
        object
    }

    /// Converts an item or a field.
    fn convert_part(
        &mut self,
        json: &Json,
        schema: &Json,
        shared: &mut BTreeMap<usize, Keys>,
    ) -> Value {
        let part = self.convert(json, schema, shared);
        if schema["type"].is_null() && schema["x-kubernetes-preserve-unknown-fields"] == true {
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

/// A string or an integer to which its schema has given another type.
fn original(json: &Json, converted: &Value) -> Option<Value> {
    match converted {
        Value::String(_) => None,
        Value::Float(_) => json.as_i64().map(Value::Int),
        _ => json.as_str().map(Value::from),
    }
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
