//! Encodes JSON as Kubernetes' protobuf, which Go clients decode fastest.
//!
//! A field that is absent in JSON is omitted: a reader takes it for zero or nil, as it would in
//! JSON. A value of the wrong type is omitted too; only an object that no API server wrote can have
//! one.

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use serde_json::Value;

use super::{INLINE, LIST_META, MAGIC, Message, TABLE, Type, VARIANT};
use api::validate::error::text;
use api::{Kind, bytes, time};

/// Whether a kind has this encoding.
pub fn knows(kind: &Kind) -> bool {
    kind.scheme().custom_resource().is_none()
        && TABLE.message_of(&kind.api_version(), &kind.kind).is_some()
}

/// An object in its envelope; `None` for a kind without this encoding.
pub fn object(object: &Value) -> Option<Vec<u8>> {
    TABLE.message_for(object)?;
    Some(enveloped(text(object, "apiVersion"), text(object, "kind"), &bare(object)))
}

/// An object of a known kind without its envelope.
pub fn bare(object: &Value) -> Vec<u8> {
    let mut to = Vec::new();
    TABLE.message_for(object).into_iter().for_each(|message| fields(message, object, &mut to));
    to
}

/// Puts an envelope around a [`bare`] object.
pub fn enveloped(api_version: &str, kind: &str, bare: &[u8]) -> Vec<u8> {
    [&envelope(api_version, kind, bare.len()), bare].concat()
}

/// The bytes of a list before its items, which take `items_bytes` as [`list_item`] writes them.
pub fn list_head(kind: &Kind, metadata: &Value, items_bytes: usize) -> Vec<u8> {
    head(&kind.api_version(), &kind.list_kind, metadata, items_bytes)
}

/// [`list_head`] for items that have only their metadata.
pub fn partial_list_head(metadata: &Value, items_bytes: usize) -> Vec<u8> {
    head("meta.k8s.io/v1", "PartialObjectMetadataList", metadata, items_bytes)
}

fn head(api_version: &str, list_kind: &str, metadata: &Value, items_bytes: usize) -> Vec<u8> {
    let mut head = Vec::new();
    field(1, &LIST_META, metadata, &mut head);
    [envelope(api_version, list_kind, head.len() + items_bytes), head].concat()
}

/// Appends a [`bare`] object as one item of a list.
pub fn list_item(bare: &[u8], to: &mut Vec<u8>) {
    delimited(2, bare, to);
}

/// The size of [`list_item`]'s output: a tag, a length, the item.
pub fn list_item_bytes(bare: &[u8]) -> usize {
    1 + prost::length_delimiter_len(bare.len()) + bare.len()
}

/// One frame of a watch: its length, and a `WatchEvent` with an object in its envelope.
pub fn watch_event(name: &str, object: &[u8], to: &mut Vec<u8>) {
    let start = to.len();
    to.extend_from_slice(&[0; 4]);
    delimited(1, name.as_bytes(), to);
    header(2, 1 + encoded_len_varint(object.len() as u64) + object.len(), to);
    delimited(1, object, to);
    let length = u32::try_from(to.len() - start - 4).expect("objects have a few megabytes at most");
    to[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// The envelope up to its content.
fn envelope(api_version: &str, kind: &str, length: usize) -> Vec<u8> {
    let mut to = MAGIC.to_vec();
    nested(1, &mut to, |to| {
        delimited(1, api_version.as_bytes(), to);
        delimited(2, kind.as_bytes(), to);
    });
    header(2, length, &mut to);
    to
}

fn fields(message: &Message, value: &Value, to: &mut Vec<u8>) {
    for item in value.as_array().filter(|_| message.is_list).into_iter().flatten() {
        field(1, &Type::String, item, to);
    }
    for (number, one) in &message.fields {
        let value = match (one.name, &one.ty) {
            // Go sets "allows" beside a schema.
            (VARIANT, Type::Bool) => {
                integer(*number, i64::from(value.as_bool() != Some(false)), to);
                continue;
            }
            (VARIANT, Type::Message(_)) if !value.is_object() => continue,
            (INLINE | VARIANT, _) => value,
            (name, _) => &value[name],
        };
        if !value.is_null() {
            field(*number, &one.ty, value, to);
        }
    }
}

fn field(number: u32, ty: &Type, value: &Value, to: &mut Vec<u8>) -> Option<()> {
    match ty {
        Type::String => delimited(number, value.as_str()?.as_bytes(), to),
        Type::Bytes => delimited(number, &bytes::decode(value.as_str()?).ok()?, to),
        Type::Bool => integer(number, value.as_bool()?.into(), to),
        Type::Int => integer(number, value.as_i64()?, to),
        Type::Double => prost::encoding::double::encode(number, &value.as_f64()?, to),
        Type::Quantity if value.is_string() => {
            nested(number, to, |to| _ = field(1, &Type::String, value, to))
        }
        Type::Quantity | Type::Json => {
            nested(number, to, |to| delimited(1, value.to_string().as_bytes(), to))
        }
        Type::IntOrString => nested(number, to, |to| {
            integer(1, value.is_string().into(), to);
            integer(2, value.as_i64().unwrap_or(0), to);
            delimited(3, value.as_str().unwrap_or("").as_bytes(), to);
        }),
        Type::Time | Type::MicroTime => {
            let moment = time::parse(value.as_str()?)?;
            nested(number, to, |to| {
                integer(1, moment.as_second(), to);
                integer(2, moment.subsec_nanosecond().into(), to);
            });
        }
        Type::Message(name) => {
            let message = TABLE.messages.get(name)?;
            nested(number, to, |to| fields(message, value, to));
        }
        Type::List(ty) => value.as_array()?.iter().for_each(|item| _ = field(number, ty, item, to)),
        Type::Map(ty) => {
            for (key, item) in value.as_object()? {
                nested(number, to, |to| {
                    delimited(1, key.as_bytes(), to);
                    field(2, ty, item, to);
                });
            }
        }
    }
    Some(())
}

fn integer(number: u32, value: i64, to: &mut Vec<u8>) {
    prost::encoding::int64::encode(number, &value, to);
}

fn header(number: u32, length: usize, to: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, to);
    encode_varint(length as u64, to);
}

fn delimited(number: u32, content: &[u8], to: &mut Vec<u8>) {
    header(number, content.len(), to);
    to.extend_from_slice(content);
}

/// A message whose length is known only when it is written.
fn nested(number: u32, to: &mut Vec<u8>, content: impl FnOnce(&mut Vec<u8>)) {
    let start = to.len();
    content(to);
    let length = to.len() - start;
    header(number, length, to);
    to[start..].rotate_left(length);
}
