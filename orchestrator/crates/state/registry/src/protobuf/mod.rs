//! Objects in Kubernetes' protobuf, read into JSON and [written](encode) from it.
//!
//! kube-apiserver stores them so by default. Typed Go clients, `kubectl create deployment` among
//! them, send them so and do not retry in JSON when that is refused. The rest of the code knows
//! only JSON: protobuf from the store or from a client is converted as soon as it is read.
//!
//! ```text
//! "k8s\0" | Unknown { typeMeta {apiVersion, kind}, raw, contentEncoding, contentType }
//!                                                   └─ the message of that kind, proto2
//! ```
//!
//! The walk is driven by `table.txt`, written from the Go types by the program beside it.
//! A line that starts with `:` opens a message, then the kinds it is the body of; each further
//! line is a field: `number name type rule`. `+` for a name means that the fields of that message
//! belong to the parent, `|` that the field is one of the forms which the parent has in JSON.
//! The rules answer the one question the wire leaves open, whether a zero
//! was meant, because Go writes every plain scalar and a pointer only when it is set:
//!
//! | rule | Go | a zero on the wire |
//! |---|---|---|
//! | `keep` | plain, always in JSON | kept |
//! | `said` | pointer with `omitempty`, or `omitzero` | kept: it was set explicitly |
//! | `null` | pointer, always in JSON | kept: it was set explicitly |
//! | `omit` | plain with `omitempty` | dropped |

use base64::Engine as _;
use serde_json::{Map, Number, Value};

pub mod encode;
pub mod unset;
pub(crate) mod repeated;
pub(crate) mod transcode;
mod go;
mod table;
mod wire;

pub(super) use go::{as_go_writes, zero};
use table::{Field, INLINE, Message, Rule, TABLE, Type, VARIANT};
use wire::{Payload, Reader};

/// The first bytes of every object in this encoding; no JSON text begins with them.
pub(super) const MAGIC: &[u8; 4] = b"k8s\0";

/// Why a body could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The envelope's first bytes are missing.
    #[error("provided data does not appear to be a protobuf message, expected prefix k8s")]
    NoEnvelope,
    /// The bytes end inside a value, or a tag or length makes no sense.
    #[error("the protobuf body is cut short or corrupt")]
    Corrupt,
    /// A string field that is not UTF-8.
    #[error("field {0} is not valid UTF-8")]
    NotText(&'static str),
    /// The wire type is not one the field can have.
    #[error("field {0} has the wrong wire type")]
    WrongType(&'static str),
    /// A value no JSON form exists for: a time outside the calendar, a number that is not finite.
    #[error("field {0} holds a value out of range")]
    OutOfRange(&'static str),
    /// Nested beyond what any known kind needs.
    #[error("the protobuf body nests too deeply")]
    TooDeep,
    /// No message is known for the kind.
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind {
        /// The `apiVersion` of the envelope.
        api_version: String,
        /// The `kind` of the envelope.
        kind: String,
    },
}

/// Reads a whole body: envelope, then the message of its kind, as the JSON object it stands for.
pub fn decode(body: &[u8]) -> Result<Value, Malformed> {
    Envelope::read(body)?.decode()
}

/// A message with its type.
#[derive(Default)]
struct Envelope<'a> {
    api_version: &'a str,
    kind: &'a str,
    raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    fn read(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut envelope = Self::default();
        let mut reader = Reader::new(body.strip_prefix(MAGIC).ok_or(Malformed::NoEnvelope)?);
        while let Some((number, payload)) = reader.next()? {
            match (number, payload) {
                (1, Payload::Bytes(meta)) => {
                    (envelope.api_version, envelope.kind) = type_meta(meta)?
                }
                (2, Payload::Bytes(bytes)) => envelope.raw = bytes,
                _ => {}
            }
        }
        Ok(envelope)
    }

    fn decode(self) -> Result<Value, Malformed> {
        let Self { api_version, kind, raw } = self;
        let list = TABLE.list_of(api_version, kind);
        let Some(message) = TABLE.message_of(api_version, kind).or(list.as_ref()) else {
            return Err(Malformed::UnknownKind {
                api_version: api_version.into(),
                kind: kind.into(),
            });
        };

        let mut object = Map::new();
        fill(message, raw, &mut object, api::limits::PROTOBUF_DEPTH_MAX)?;
        object.insert("apiVersion".into(), api_version.into());
        object.insert("kind".into(), kind.into());

        // Embedded JSON adds its own levels, and the whole must be readable once it is stored.
        let object = Value::Object(object);
        if api::decode::is_too_deep(&object) { Err(Malformed::TooDeep) } else { Ok(object) }
    }
}

fn type_meta(bytes: &[u8]) -> Result<(&str, &str), Malformed> {
    let mut meta = ("", "");
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        match (number, payload) {
            (1, Payload::Bytes(text)) => meta.0 = utf8(text, "apiVersion")?,
            (2, Payload::Bytes(text)) => meta.1 = utf8(text, "kind")?,
            _ => {}
        }
    }
    Ok(meta)
}

/// Reads the fields of one message into `into`, inlined messages included.
fn fill(
    message: &Message,
    bytes: &[u8],
    into: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Malformed> {
    if depth == 0 {
        return Err(Malformed::TooDeep);
    }
    // A zero matters only if it overwrites an earlier value. Go writes many, in ascending order.
    let mut highest = if into.is_empty() { 0 } else { u32::MAX };
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        let is_first = number > highest;
        highest = highest.max(number);
        // A field of a newer version is dropped, as every protobuf reader does.
        let Some(field) = message.field(number) else { continue };
        if field.name == INLINE {
            let Type::Message(id) = &field.ty else { return Err(Malformed::Corrupt) };
            fill(id.get(), payload.bytes(field.name)?, into, depth - 1)?;
            continue;
        }
        let is_zero = matches!(
            (&field.ty, payload),
            (Type::String, Payload::Bytes([])) | (Type::Bool | Type::Int, Payload::Varint(0))
        );
        if !(is_zero && is_first && field.rule == Rule::Omit) {
            put(field, payload, into, depth)?;
        }
    }
    Ok(())
}

/// Stores one occurrence of a field: replaces a single value, extends a list or a map.
fn put(
    field: &Field,
    payload: Payload<'_>,
    into: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Malformed> {
    match &field.ty {
        Type::List(element) => {
            let entry = into.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
            let Value::Array(list) = entry else { return Err(Malformed::Corrupt) };
            if let (Type::Int, Payload::Bytes(packed)) = (&**element, &payload) {
                let mut rest = Reader::new(packed);
                while let Some(number) = rest.packed_varint()? {
                    list.push(Value::from(number.cast_signed()));
                }
            } else {
                list.push(value(element, payload, field.name, depth)?);
            }
        }
        Type::Map(element) => {
            let (key, item) = map_entry(element, payload.bytes(field.name)?, field.name, depth)?;
            let entry = into.entry(field.name).or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(map) = entry else { return Err(Malformed::Corrupt) };
            map.insert(key, item);
        }
        single => {
            let value = value(single, payload, field.name, depth)?;
            if value.is_null() || (field.rule == Rule::Omit && is_empty(&value)) {
                into.remove(field.name);
            } else {
                into.insert(field.name.to_owned(), value);
            }
        }
    }
    Ok(())
}

fn map_entry(
    element: &Type,
    bytes: &[u8],
    name: &'static str,
    depth: usize,
) -> Result<(String, Value), Malformed> {
    let mut key = String::new();
    let mut item = None;
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        match number {
            1 => key = string(payload.bytes(name)?, name)?,
            2 => item = Some(value(element, payload, name, depth)?),
            _ => {}
        }
    }
    let item = match item {
        Some(item) => item,
        None => value(element, Payload::Bytes(&[]), name, depth)?,
    };
    Ok((key, item))
}

/// One value of the given type as JSON. `Null` stands for a value that JSON leaves out.
fn value(
    ty: &Type,
    payload: Payload<'_>,
    name: &'static str,
    depth: usize,
) -> Result<Value, Malformed> {
    Ok(match ty {
        Type::String => Value::String(string(payload.bytes(name)?, name)?),
        Type::Bool => Value::Bool(payload.varint(name)? != 0),
        Type::Int => Value::from(payload.varint(name)?.cast_signed()),
        // By way of text, so that a whole number has no fraction, as in Go's JSON.
        Type::Double => {
            let number = payload.double(name)?.to_string().parse::<Number>();
            Value::Number(number.map_err(|_| Malformed::OutOfRange(name))?)
        }
        Type::Bytes => {
            Value::String(base64::engine::general_purpose::STANDARD.encode(payload.bytes(name)?))
        }
        Type::Quantity => quantity(payload.bytes(name)?, name)?,
        Type::IntOrString => int_or_string(payload.bytes(name)?, name)?,
        Type::Time => time(payload.bytes(name)?, name, false)?,
        Type::MicroTime => time(payload.bytes(name)?, name, true)?,
        Type::Json => raw_json(payload.bytes(name)?, name)?,
        Type::Message(id) => {
            let message = id.get();
            let bytes = payload.bytes(name)?;
            if message.is_list { items(bytes, name)? } else { nested(message, bytes, depth)? }
        }
        Type::List(_) | Type::Map(_) => return Err(Malformed::WrongType(name)),
    })
}

fn nested(message: &Message, bytes: &[u8], depth: usize) -> Result<Value, Malformed> {
    let mut object = Map::new();
    fill(message, bytes, &mut object, depth - 1)?;
    let variant = if message.is_union { object.remove(VARIANT) } else { None };
    Ok(variant.unwrap_or_else(|| object.into()))
}

/// A named Go slice of strings travels as a message with one repeated field.
fn items(bytes: &[u8], name: &'static str) -> Result<Value, Malformed> {
    let mut list = Vec::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        if number == 1 {
            list.push(Value::String(string(payload.bytes(name)?, name)?));
        }
    }
    Ok(Value::Array(list))
}

fn quantity(bytes: &[u8], name: &'static str) -> Result<Value, Malformed> {
    let mut text = String::from("0");
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        if number == 1 {
            text = string(payload.bytes(name)?, name)?;
        }
    }
    Ok(Value::String(text))
}

fn int_or_string(bytes: &[u8], name: &'static str) -> Result<Value, Malformed> {
    let mut is_text = false;
    let mut number_value = 0;
    let mut text = String::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        match number {
            1 => is_text = payload.varint(name)? != 0,
            2 => number_value = payload.varint(name)?.cast_signed(),
            3 => text = string(payload.bytes(name)?, name)?,
            _ => {}
        }
    }
    Ok(if is_text { Value::String(text) } else { Value::from(number_value) })
}

/// Go writes the zero time for an unset time.
fn time(bytes: &[u8], name: &'static str, micro: bool) -> Result<Value, Malformed> {
    let mut seconds = 0_i64;
    let mut nanos = 0_i64;
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        match number {
            1 => seconds = payload.varint(name)?.cast_signed(),
            2 => nanos = payload.varint(name)?.cast_signed(),
            _ => {}
        }
    }
    if (seconds, nanos) == (0, 0) {
        return Ok(Value::Null);
    }
    let nanos = i32::try_from(nanos).map_err(|_| Malformed::OutOfRange(name))?;
    let moment = jiff::Timestamp::new(seconds, nanos).map_err(|_| Malformed::OutOfRange(name))?;
    if seconds > 0 {
        let write = if micro { api::time::micros } else { api::time::seconds };
        return Ok(Value::String(write(moment)));
    }

    // The schema check must refuse a negative year, and does so only in `strftime`'s form.
    let form = if micro { "%Y-%m-%dT%H:%M:%S.%6fZ" } else { "%Y-%m-%dT%H:%M:%SZ" };
    Ok(Value::String(moment.strftime(form).to_string()))
}

fn raw_json(bytes: &[u8], name: &'static str) -> Result<Value, Malformed> {
    let mut value = Value::Null;
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next()? {
        if number == 1 {
            let raw = payload.bytes(name)?;
            value = serde_json::from_slice(raw).map_err(|_| Malformed::OutOfRange(name))?;
        }
    }
    Ok(value)
}

fn string(bytes: &[u8], name: &'static str) -> Result<String, Malformed> {
    utf8(bytes, name).map(str::to_owned)
}

fn utf8<'a>(bytes: &'a [u8], name: &'static str) -> Result<&'a str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed::NotText(name))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
