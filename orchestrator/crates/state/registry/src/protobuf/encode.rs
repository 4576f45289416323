//! Encodes JSON as Kubernetes' protobuf, which Go clients decode fastest.
//!
//! A field that is absent in JSON is omitted: a reader takes it for zero or nil, as it would in
//! JSON. A value of the wrong type is omitted too; only an object that no API server wrote can have
//! one. Fields are written in the order of their names; protobuf allows any.

use prost::encoding::{WireType, encode_varint, encoded_len_varint};
use serde_json::Value;

use super::{MAGIC, Message, TABLE, Type};
use api::validate::error::text;
use api::{Kind, bytes, time};

/// Most objects fit a buffer of this size.
const OBJECT_BYTES: usize = 4096;

/// Whether a kind has this encoding.
pub fn knows(kind: &Kind) -> bool {
    TABLE.message_of_kind(kind).is_some()
}

/// An object in its envelope; `None` for a kind without this encoding.
pub fn object(object: &Value) -> Option<Vec<u8>> {
    let message = TABLE.message_for(object)?;
    let mut to = envelope(text(object, "apiVersion"), text(object, "kind"), OBJECT_BYTES);
    nested(2, &mut to, |to| fields(message, object, to));
    Some(to)
}

/// An object of a known kind without its envelope.
pub fn bare(object: &Value) -> Vec<u8> {
    let mut to = Vec::with_capacity(OBJECT_BYTES);
    TABLE.message_for(object).into_iter().for_each(|message| fields(message, object, &mut to));
    to
}

/// Puts an envelope around a [`bare`] object.
pub fn enveloped(api_version: &str, kind: &str, bare: &[u8]) -> Vec<u8> {
    let mut to = envelope(api_version, kind, bare.len());
    delimited(2, bare, &mut to);
    to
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
    field(1, &Type::Message(TABLE.list_meta), metadata, &mut head);
    let mut to = envelope(api_version, list_kind, head.len());
    header(2, head.len() + items_bytes, &mut to);
    to.extend(head);
    to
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
    to.reserve(object.len() + 32);
    to.extend_from_slice(&[0; 4]);
    delimited(1, name.as_bytes(), to);
    wrapped(2, object, to);
    let length = u32::try_from(to.len() - start - 4).expect("objects have a few megabytes at most");
    to[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// The envelope before the field of its content, in a buffer with room for that.
pub(super) fn envelope(api_version: &str, kind: &str, content_bytes: usize) -> Vec<u8> {
    let mut to = Vec::with_capacity(api_version.len() + kind.len() + content_bytes + 16);
    to.extend_from_slice(MAGIC);
    nested(1, &mut to, |to| {
        delimited(1, api_version.as_bytes(), to);
        delimited(2, kind.as_bytes(), to);
    });
    to
}

fn fields(message: &'static Message, value: &Value, to: &mut Vec<u8>) {
    match value {
        _ if message.is_union => variants(message, value, to),
        Value::Array(items) if message.is_list => {
            items.iter().for_each(|item| _ = field(1, &Type::String, item, to));
        }
        Value::Object(values) => {
            let layout = message.layout();
            for (name, value) in values.iter().filter(|(_, value)| !value.is_null()) {
                let Some(member) = layout.member(name) else { continue };
                let number = member.field.number;
                let ty = &member.field.ty;
                inlined(member.within(), to, |to| field(number, ty, value, to));
            }
        }
        _ => {}
    }
}

fn variants(union: &Message, value: &Value, to: &mut Vec<u8>) {
    for variant in &union.fields {
        match &variant.ty {
            // Go sets "allows" beside a schema.
            Type::Bool => integer(variant.number, i64::from(value.as_bool() != Some(false)), to),
            Type::Message(_) if !value.is_object() => {}
            ty => _ = field(variant.number, ty, value, to),
        }
    }
}

/// Appends a field, or nothing if the value is of the wrong type.
pub(super) fn field(number: u32, ty: &Type, value: &Value, to: &mut Vec<u8>) -> Option<()> {
    match ty {
        Type::Quantity if !value.is_string() => field(number, &Type::Json, value, to)?,
        Type::String | Type::Bytes | Type::Quantity | Type::Time | Type::MicroTime => {
            string(number, ty, value.as_str()?, to)?;
        }
        Type::Bool => integer(number, value.as_bool()?.into(), to),
        Type::Int => integer(number, value.as_i64()?, to),
        Type::Double => prost::encoding::double::encode(number, &value.as_f64()?, to),
        Type::Json => {
            nested(number, to, |to| nested(1, to, |to| serde_json::to_writer(to, value).ok()))?
        }
        Type::IntOrString => nested(number, to, |to| {
            integer(1, value.is_string().into(), to);
            integer(2, value.as_i64().unwrap_or(0), to);
            delimited(3, value.as_str().unwrap_or("").as_bytes(), to);
        }),
        Type::Message(id) => nested(number, to, |to| fields(id.get(), value, to)),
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

/// [`field`] for the types that are strings in JSON.
pub(super) fn string(number: u32, ty: &Type, value: &str, to: &mut Vec<u8>) -> Option<()> {
    match ty {
        Type::Bytes => delimited(number, &bytes::decode(value).ok()?, to),
        Type::Quantity => wrapped(number, value.as_bytes(), to),
        Type::Time | Type::MicroTime => {
            let moment = time::parse(value)?;
            nested(number, to, |to| {
                integer(1, moment.as_second(), to);
                integer(2, moment.subsec_nanosecond().into(), to);
            });
        }
        _ => delimited(number, value.as_bytes(), to),
    }
    Some(())
}

#[inline(always)]
fn varint(mut value: u64, to: &mut Vec<u8>) {
    while value >= 0x80 {
        to.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    to.push(value.to_le_bytes()[0]);
}

pub(super) fn integer(number: u32, value: i64, to: &mut Vec<u8>) {
    varint(u64::from(number) << 3 | WireType::Varint as u64, to);
    varint(value.cast_unsigned(), to);
}

#[inline(always)]
fn header(number: u32, length: usize, to: &mut Vec<u8>) {
    let tag = u64::from(number) << 3 | WireType::LengthDelimited as u64;
    match (u8::try_from(tag), u8::try_from(length)) {
        (Ok(tag @ ..0x80), Ok(length @ ..0x80)) => to.extend_from_slice(&[tag, length]),
        _ => long_header(tag, length, to),
    }
}

#[inline(never)]
fn long_header(tag: u64, length: usize, to: &mut Vec<u8>) {
    varint(tag, to);
    varint(length as u64, to);
}

pub(super) fn delimited(number: u32, content: &[u8], to: &mut Vec<u8>) {
    header(number, content.len(), to);
    to.extend_from_slice(content);
}

/// A message whose only field is `content`.
pub(super) fn wrapped(number: u32, content: &[u8], to: &mut Vec<u8>) {
    header(number, 1 + encoded_len_varint(content.len() as u64) + content.len(), to);
    delimited(1, content, to);
}

/// A message whose length is known only when it is written. One byte is left for the length, so
/// only a message of 128 bytes or more is moved.
pub(super) fn nested<T>(
    number: u32,
    to: &mut Vec<u8>,
    content: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    header(number, 0, to);
    let start = to.len();
    let result = content(to);
    match u8::try_from(to.len() - start) {
        Ok(length @ ..0x80) => to[start - 1] = length,
        _ => set_long_length(start, to),
    }
    result
}

#[inline(never)]
fn set_long_length(start: usize, to: &mut Vec<u8>) {
    let end = to.len();
    let length = (to.len() - start) as u64;
    let extra = encoded_len_varint(length) - 1;
    to.resize(end + extra, 0);
    to.copy_within(start..end, start + extra);
    encode_varint(length, &mut &mut to[start - 1..]);
}

/// Content within several [`nested`] messages. Each field of an inlined message gets a message of
/// its own, and the reader merges them, as protobuf prescribes.
pub(super) fn inlined<T>(
    within: &[u16],
    to: &mut Vec<u8>,
    content: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    match within.split_first() {
        Some((outer, inner)) => nested(u32::from(*outer), to, |to| inlined(inner, to, content)),
        None => content(to),
    }
}
