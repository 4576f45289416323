//! OpenAPI v2 in protobuf, the only form in which Go clients request it.
//!
//! The messages are those of `openapi.v2.Document` in github.com/google/gnostic-models; written are
//! the fields that `v2.rs` makes. What the specification does not know, such as
//! `x-kubernetes-patch-merge-key`, travels as YAML text, and JSON is YAML.

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::Value;

/// A message that is being written.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    /// Begins a field of so many bytes.
    fn header(&mut self, field: u32, length: u64) {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(length, &mut self.0);
    }

    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        self.header(field, bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn text(&mut self, field: u32, value: &Value) {
        if let Some(text) = value.as_str() {
            self.bytes(field, text.as_bytes());
        }
    }

    fn texts(&mut self, field: u32, value: &Value) {
        value.as_array().into_iter().flatten().for_each(|text| self.text(field, text));
    }

    fn flag(&mut self, field: u32, value: &Value) {
        if value.as_bool() == Some(true) {
            prost::encoding::bool::encode(field, &true, &mut self.0);
        }
    }

    /// A message that is written only if there is something to write.
    fn inner(&mut self, field: u32, value: &Value, write: fn(&mut Self, &Value)) {
        if !value.is_null() {
            let mut inner = Self::default();
            write(&mut inner, value);
            self.bytes(field, &inner.0);
        }
    }

    /// A map: one message of name and value for each entry.
    fn named(&mut self, field: u32, value: &Value, write: fn(&mut Self, &Value)) {
        for (name, value) in value.as_object().into_iter().flatten() {
            let mut entry = Self::default();
            entry.bytes(1, name.as_bytes());
            entry.inner(2, value, write);
            self.bytes(field, &entry.0);
        }
    }

    fn extensions(&mut self, field: u32, value: &Value) {
        let fields = value.as_object().into_iter().flatten();
        for (name, value) in fields.filter(|(name, _)| name.starts_with("x-")) {
            let mut entry = Self::default();
            let mut any = Self::default();
            any.bytes(2, value.to_string().as_bytes());
            entry.bytes(1, name.as_bytes());
            entry.bytes(2, &any.0);
            self.bytes(field, &entry.0);
        }
    }
}

/// What a document has before, between and after its [`paths`] and its [`definitions`].
pub(super) fn frame(info: &Value, path_bytes: u32, definition_bytes: u32) -> [Vec<u8>; 3] {
    let mut before = Message::default();
    before.bytes(1, b"2.0");
    before.inner(2, info, |to, info| {
        to.text(1, &info["title"]);
        to.text(2, &info["version"]);
    });
    before.header(8, path_bytes.into());

    let mut between = Message::default();
    between.header(9, definition_bytes.into());
    [before.0, between.0, Vec::new()]
}

/// Entries of the message `Paths`.
pub(super) fn paths(by_name: &Value) -> Vec<u8> {
    let mut to = Message::default();
    to.named(2, by_name, path);
    to.0
}

/// Entries of the message `Definitions`.
pub(super) fn definitions(by_name: &Value) -> Vec<u8> {
    let mut to = Message::default();
    to.named(1, by_name, schema);
    to.0
}

fn path(to: &mut Message, path: &Value) {
    for (field, method) in [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (8, "patch")] {
        to.inner(field, &path[method], operation);
    }
    parameters(to, 9, path);
}

fn operation(to: &mut Message, operation: &Value) {
    to.texts(1, &operation["tags"]);
    to.text(5, &operation["operationId"]);
    to.texts(6, &operation["produces"]);
    to.texts(7, &operation["consumes"]);
    parameters(to, 8, operation);
    to.inner(9, &operation["responses"], |to, responses| to.named(1, responses, response));
    to.extensions(13, operation);
}

/// `ParametersItem { Parameter { BodyParameter | NonBodyParameter { … } } }`, for each of them.
fn parameters(to: &mut Message, field: u32, within: &Value) {
    for parameter in within["parameters"].as_array().into_iter().flatten() {
        to.inner(field, parameter, |to, parameter| to.inner(1, parameter, one_parameter));
    }
}

fn one_parameter(to: &mut Message, parameter: &Value) {
    match parameter["in"].as_str() {
        Some("body") => to.inner(1, parameter, |to, parameter| {
            to.text(2, &parameter["name"]);
            to.text(3, &parameter["in"]);
            to.flag(4, &parameter["required"]);
            to.inner(5, &parameter["schema"], schema);
        }),
        Some("path") => to.inner(2, parameter, |to, parameter| {
            to.inner(4, parameter, |to, parameter| {
                to.flag(1, &parameter["required"]);
                to.text(2, &parameter["in"]);
                to.text(4, &parameter["name"]);
                to.text(5, &parameter["type"]);
                to.flag(19, &parameter["uniqueItems"]);
            });
        }),
        _ => to.inner(2, parameter, |to, parameter| {
            to.inner(3, parameter, |to, parameter| {
                to.text(2, &parameter["in"]);
                to.text(4, &parameter["name"]);
                to.text(6, &parameter["type"]);
                to.flag(20, &parameter["uniqueItems"]);
            });
        }),
    }
}

/// `ResponseValue { Response { description, SchemaItem { Schema } } }`.
fn response(to: &mut Message, response: &Value) {
    to.inner(1, response, |to, response| {
        to.text(1, &response["description"]);
        to.inner(2, &response["schema"], |to, value| to.inner(1, value, schema));
    });
}

fn schema(to: &mut Message, value: &Value) {
    to.text(1, &value["$ref"]);
    to.text(2, &value["format"]);
    to.text(4, &value["description"]);
    to.texts(19, &value["required"]);
    to.inner(21, &value["additionalProperties"], |to, value| to.inner(1, value, schema));
    to.inner(22, &value["type"], |to, name| to.text(1, name));
    to.inner(23, &value["items"], |to, value| to.inner(1, value, schema));
    to.inner(25, &value["properties"], |to, properties| to.named(1, properties, schema));
    to.extensions(31, value);
}
