//! Decodes an update that repeats the stored `managedFields`, as nearly every update does.
//!
//! They are most of a small object's tree. So the stored entries are encoded as a Go client encodes
//! them, and if the body has the same bytes, the object gets the stored text, unparsed.

use serde_json::Map;

use super::{Envelope, Message, Payload, Reader, TABLE, Type, encode};
use api::Object;
use api::object::Part;
use api::scan::{Json, Scanner};

/// The number of `metadata` in the message of a kind.
const METADATA: u32 = 1;
/// The number of `managedFields` in `ObjectMeta`. It is the highest, so Go writes the field last.
const MANAGED_FIELDS: u32 = 17;
/// The time that is decoded as unset.
const ZERO_TIME: &str = "1970-01-01T00:00:00Z";

/// The result of [`decode`](super::decode) for a valid body with the `managedFields` of `stored`,
/// which is an object in canonical JSON. `None` for any other body.
pub(crate) fn decode(body: &[u8], stored: &str) -> Option<Object> {
    let envelope = Envelope::read(body).ok()?;
    let mut fields = Reader::new(envelope.raw);
    let (METADATA, Payload::Bytes(metadata)) = fields.next().ok()?? else { return None };
    let content = fields.rest();
    if position_of(METADATA, content).is_some() {
        // A second `metadata` replaces the first.
        return None;
    }
    let (metadata, sent_entries) = metadata.split_at(position_of(MANAGED_FIELDS, metadata)?);

    let mut from = Scanner::new(stored);
    from.enter("metadata")?;
    from.enter("managedFields")?;
    let start = from.position();
    let message = entry_message(&envelope)?;
    let mut buffer = Vec::with_capacity(envelope.raw.len());
    from.array(|from| {
        encode::nested(MANAGED_FIELDS, &mut buffer, |to| encode_entry(message, from, to))
    })?;
    if buffer != sent_entries {
        return None;
    }

    buffer.clear();
    encode::delimited(METADATA, metadata, &mut buffer);
    buffer.extend_from_slice(content);
    let value = Envelope { raw: &buffer, ..envelope }.decode().ok()?;

    // Spec and status must stay in the tree: the schema check skips shared parts.
    let mut object = Object::from_value(Map::new().into())?;
    object.share();
    object.edit_shallow(|tree| *tree = value);
    object.set_part_text(Part::ManagedFields, Json::new(&stored[start..from.position()]));
    Some(object)
}

/// Where the first field with a number begins in a message.
fn position_of(number: u32, message: &[u8]) -> Option<usize> {
    let mut fields = Reader::new(message);
    loop {
        let position = message.len() - fields.rest().len();
        if fields.next().ok()??.0 == number {
            return Some(position);
        }
    }
}

/// `ManagedFieldsEntry`, if the envelope's kind has an `ObjectMeta`.
fn entry_message(envelope: &Envelope<'_>) -> Option<&'static Message> {
    let kind = TABLE.message_of(envelope.api_version, envelope.kind)?;
    let Type::Message(metadata) = kind.field(METADATA)?.ty else { return None };
    let Type::List(item) = &metadata.get().field(MANAGED_FIELDS)?.ty else { return None };
    let Type::Message(entry) = **item else { return None };
    Some(entry.get())
}

/// Appends the fields of an entry as Go does: by number, and with the empty strings. `None` if
/// decoding them would not give the same entry.
fn encode_entry(message: &Message, from: &mut Scanner<'_>, to: &mut Vec<u8>) -> Option<()> {
    let mut values = [None::<&str>; 8];
    from.object(|from, key| {
        let name = key.plain()?;
        let nth = message.fields.iter().position(|field| field.name == name)?;
        let value = match message.fields[nth].ty {
            Type::Json => from.raw().filter(|json| json.starts_with('{')),
            _ => from.string()?.plain().filter(|text| !text.is_empty()),
        };
        *values.get_mut(nth)? = Some(value?);
        Some(())
    })?;

    for (field, value) in message.fields.iter().zip(values) {
        match (&field.ty, value) {
            (Type::String, _) => {
                encode::delimited(field.number, value.unwrap_or("").as_bytes(), to)
            }
            (Type::Json, Some(json)) => encode::wrapped(field.number, json.as_bytes(), to),
            (Type::Time, Some(time)) if time.len() == ZERO_TIME.len() && time != ZERO_TIME => {
                encode::string(field.number, &field.ty, time, to)?;
            }
            (_, Some(_)) => return None,
            (_, None) => {}
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf;

    /// An entry in the bytes of Go's encoder.
    const ENTRY: &[u8] = b"\x0a\x01m\x12\x06Update\x1a\x02v1\x22\x04\x08\x05\x10\x00\
        \x32\x08FieldsV1\x3a\x0f\x0a\x0d{\"f:spec\":{}}\x42\x00";

    fn pod(entries: usize) -> Vec<u8> {
        let mut raw = Vec::new();
        encode::nested(METADATA, &mut raw, |to| {
            encode::delimited(1, b"name", to);
            (0..entries).for_each(|_| encode::delimited(MANAGED_FIELDS, ENTRY, to));
        });
        encode::nested(2, &mut raw, |to| encode::delimited(3, b"Never", to));
        encode::enveloped("v1", "Pod", &raw)
    }

    #[test]
    fn only_repeated_managed_fields_stay_text() {
        let whole = protobuf::decode(&pod(2)).expect("valid");
        let stored = whole.to_string();

        let object = decode(&pod(2), &stored).expect("repeated");
        assert!(object.part_text(Part::ManagedFields).is_some());
        assert_eq!(object.shallow()["spec"]["restartPolicy"], "Never");
        assert_eq!(object.into_value(), whole);

        for entries in [0, 1, 3] {
            assert_eq!(decode(&pod(entries), &stored), None);
        }
    }

    #[test]
    fn no_changed_body_is_decoded_differently() {
        let body = pod(2);
        let stored = protobuf::decode(&body).expect("valid").to_string();
        for at in 0..body.len() {
            for byte in 0..=u8::MAX {
                let mut changed = body.clone();
                changed[at] = byte;
                if let Some(object) = decode(&changed, &stored) {
                    assert_eq!(protobuf::decode(&changed), Ok(object.into_value()));
                }
            }
        }
    }
}
