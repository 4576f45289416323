//! Turns an object's stored JSON text into what a client gets, in one pass and without a tree.
//!
//! The text must be [canonical](api::scan), and have `metadata` without a `resourceVersion`,
//! which is added here. The results equal those of [`encode`] and [`fill`](super::unset::fill).
//! Only [`response`] takes any text, which a strict scanner checks in the same pass.

use serde_json::Value;

use super::table::Layout;
use super::unset::Unset;
use super::{TABLE, Type, encode};
use api::Kind;
use api::scan::{Literal, Scanner};

/// The number of `resourceVersion` in `ObjectMeta`.
const RESOURCE_VERSION: u32 = 6;
/// The layout of an object that the table does not know.
static UNKNOWN: Layout = Layout::empty();

/// The encodings that stored text is transcoded to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WireFormat {
    Json,
    Protobuf,
}

/// The body of a response with one object. `None` if the text is of another kind or version, has a
/// `resourceVersion`, or is refused by the scanner.
pub(crate) fn response(
    kind: &Kind,
    mut from: Scanner<'_>,
    revision: i64,
    format: WireFormat,
) -> Option<Vec<u8>> {
    let text = from.text();
    let api_version = kind.api_version();
    let mut has_version = false;
    let mut has_kind = false;
    let mut has_metadata = false;
    let mut has_revision = false;
    let string_at = |at: usize| Scanner::new(&text[at..]).string().and_then(Literal::plain);
    let seen = |field: Seen| match field {
        Seen::ApiVersion(at) => has_version = string_at(at) == Some(api_version.as_str()),
        Seen::Kind(at) => has_kind = string_at(at) == Some(kind.kind.as_str()),
        Seen::Metadata => has_metadata = true,
        Seen::ResourceVersion => has_revision = true,
    };

    let capacity = text.len() + 256;
    let body = match format {
        WireFormat::Protobuf => {
            let mut to = encode::envelope(&api_version, &kind.kind, capacity);
            encode::nested(2, &mut to, |to| write_protobuf(kind, &mut from, revision, to, seen))?;
            to
        }
        WireFormat::Json => {
            let mut to = Vec::with_capacity(capacity);
            // These are DNS names, which need no escapes.
            for part in ["{\"apiVersion\":\"", &api_version, "\",\"kind\":\"", &kind.kind, "\","] {
                to.extend_from_slice(part.as_bytes());
            }
            let writer = JsonWriter { text: text.as_bytes(), copied: "{".len(), to: &mut to };
            write_json(kind, &mut from, revision, writer, seen)?;
            to
        }
    };

    let is_servable = has_version && has_kind && has_metadata && !has_revision;
    (is_servable && from.peek().is_none()).then_some(body)
}

/// Appends the object in protobuf, without an envelope.
pub(crate) fn protobuf(kind: &Kind, text: &str, revision: i64, to: &mut Vec<u8>) {
    let written = write_protobuf(kind, &mut Scanner::new(text), revision, to, |_| ());
    written.expect("the text is canonical");
}

/// Appends the object in JSON with Go's unset fields, without `apiVersion` and `kind`.
pub(crate) fn json(kind: &Kind, text: &str, revision: i64, to: &mut Vec<u8>) {
    let writer = JsonWriter { text: text.as_bytes(), copied: 0, to };
    let written = write_json(kind, &mut Scanner::new(text), revision, writer, |_| ());
    written.expect("the text is canonical");
}

/// A field that decides whether a text can be served. The number is the position of its value.
enum Seen {
    ApiVersion(usize),
    Kind(usize),
    Metadata,
    ResourceVersion,
}

fn write_protobuf(
    kind: &Kind,
    from: &mut Scanner<'_>,
    revision: i64,
    to: &mut Vec<u8>,
    mut seen: impl FnMut(Seen),
) -> Option<()> {
    let layout = layout_of(kind);
    let metadata = metadata_of(layout);
    from.object(|from, key| {
        match (key.plain(), metadata) {
            (Some("apiVersion"), _) => seen(Seen::ApiVersion(from.position())),
            (Some("kind"), _) => seen(Seen::Kind(from.position())),
            (Some("metadata"), Some((number, metadata))) => {
                seen(Seen::Metadata);
                return encode::nested(number, to, |to| {
                    encode::delimited(RESOURCE_VERSION, revision.to_string().as_bytes(), to);
                    from.object(|from, key| {
                        if key.plain() == Some("resourceVersion") {
                            seen(Seen::ResourceVersion);
                        }
                        protobuf_member(metadata, key.plain(), from, to)
                    })
                });
            }
            _ => {}
        }
        protobuf_member(layout, key.plain(), from, to)
    })
}

fn write_json(
    kind: &Kind,
    from: &mut Scanner<'_>,
    revision: i64,
    mut writer: JsonWriter<'_>,
    mut seen: impl FnMut(Seen),
) -> Option<()> {
    let layout = layout_of(kind);
    let member = format!("\"resourceVersion\":\"{revision}\"");
    // `ObjectMeta` has no field that Go always writes.
    let version = [Unset { name: "resourceVersion", zero: Value::Null, member }];
    let metadata = metadata_of(layout).map_or(&UNKNOWN, |(_, metadata)| metadata);

    writer.object(&layout.unset, from, |writer, key, from| match key.plain() {
        Some("apiVersion") => {
            seen(Seen::ApiVersion(from.position()));
            writer.omit(key, from)
        }
        Some("kind") => {
            seen(Seen::Kind(from.position()));
            writer.omit(key, from)
        }
        Some("metadata") => {
            seen(Seen::Metadata);
            writer.object(&version, from, |writer, key, from| {
                if key.plain() == Some("resourceVersion") {
                    seen(Seen::ResourceVersion);
                }
                writer.member(metadata, key, from)
            })
        }
        _ => writer.member(layout, key, from),
    })?;
    writer.copy_up_to(from.position());
    Some(())
}

fn layout_of(kind: &Kind) -> &'static Layout {
    TABLE.message_of_kind(kind).map_or(&UNKNOWN, |message| message.layout())
}

fn metadata_of(layout: &Layout) -> Option<(u32, &'static Layout)> {
    let field = &layout.member("metadata")?.field;
    let Type::Message(id) = field.ty else { return None };
    Some((field.number, id.get().layout()))
}

fn protobuf_member(
    layout: &Layout,
    name: Option<&str>,
    from: &mut Scanner<'_>,
    to: &mut Vec<u8>,
) -> Option<()> {
    let is_null = from.peek() == Some(b'n');
    if is_null {
        return from.skip();
    }
    let Some(member) = name.and_then(|name| layout.member(name)) else {
        return from.skip();
    };

    let field = &member.field;
    if member.within().is_empty() {
        return protobuf_value(field.number, &field.ty, from, to);
    }
    encode::inlined(member.within(), to, |to| protobuf_value(field.number, &field.ty, from, to))
}

/// Most values are strings, which are spared the call and the dispatch on all types.
#[inline(always)]
fn protobuf_value(number: u32, ty: &Type, from: &mut Scanner<'_>, to: &mut Vec<u8>) -> Option<()> {
    if !matches!((ty, from.peek()?), (Type::String, b'"')) {
        return protobuf_non_string(number, ty, from, to);
    }
    encode::delimited(number, from.string()?.value()?.as_bytes(), to);
    Some(())
}

fn protobuf_non_string(
    number: u32,
    ty: &Type,
    from: &mut Scanner<'_>,
    to: &mut Vec<u8>,
) -> Option<()> {
    match (ty, from.peek()?) {
        (Type::Bool, b't' | b'f') => encode::integer(number, (from.raw()? == "true").into(), to),
        (Type::Int, b'0'..=b'9') => {
            let text = from.raw()?;
            if let Ok(integer) = text.parse::<i64>() {
                encode::integer(number, integer, to);
            }
        }
        (Type::Time | Type::Bytes | Type::Quantity | Type::MicroTime, b'"') => {
            encode::string(number, ty, &from.string()?.value()?, to);
        }
        (Type::Json, _) => encode::wrapped(number, from.raw()?.as_bytes(), to),
        (Type::Message(id), b'{') if !id.get().is_union => encode::nested(number, to, |to| {
            let layout = id.get().layout();
            from.object(|from, key| protobuf_member(layout, key.plain(), from, to))
        })?,
        (Type::List(item), b'[') => from.array(|from| protobuf_value(number, item, from, to))?,
        (Type::Map(item), b'{') => from.object(|from, key| {
            encode::nested(number, to, |to| {
                encode::delimited(1, key.value()?.as_bytes(), to);
                protobuf_value(2, item, from, to)
            })
        })?,
        // Other numbers, unions, and values of the wrong type.
        _ => _ = encode::field(number, ty, &from.value()?, to),
    }
    Some(())
}

/// Copies the scanned text, in one piece from each added or omitted member to the next.
struct JsonWriter<'a> {
    text: &'a [u8],
    /// The text before this position is written or omitted.
    copied: usize,
    to: &'a mut Vec<u8>,
}

impl JsonWriter<'_> {
    /// Reads an object, and merges in those members of `added`, sorted by name, that it lacks.
    fn object(
        &mut self,
        mut added: &[Unset],
        from: &mut Scanner<'_>,
        mut value: impl FnMut(&mut Self, Literal<'_>, &mut Scanner<'_>) -> Option<()>,
    ) -> Option<()> {
        from.object(|from, key| {
            while let Some((next, later)) = added.split_first()
                && Some(next.name) <= key.plain()
            {
                if Some(next.name) != key.plain() {
                    self.copy_up_to(start_of(key, from));
                    self.to.extend_from_slice(next.member.as_bytes());
                    self.to.push(b',');
                }
                added = later;
            }
            value(self, key, from)
        })?;
        for next in added {
            self.copy_up_to(from.position() - 1);
            if self.to.last() != Some(&b'{') {
                self.to.push(b',');
            }
            self.to.extend_from_slice(next.member.as_bytes());
        }
        Some(())
    }

    fn message(&mut self, layout: &Layout, added: &[Unset], from: &mut Scanner<'_>) -> Option<()> {
        self.object(added, from, |this, key, from| this.member(layout, key, from))
    }

    fn member(&mut self, layout: &Layout, key: Literal<'_>, from: &mut Scanner<'_>) -> Option<()> {
        if matches!(from.peek()?, b'{' | b'[')
            && let Some(member) = key.plain().and_then(|name| layout.member(name))
        {
            return self.value(&member.field.ty, from);
        }
        from.skip()
    }

    fn value(&mut self, ty: &Type, from: &mut Scanner<'_>) -> Option<()> {
        match (ty, from.peek()?) {
            (Type::Message(id), b'{') => {
                let layout = id.get().layout();
                self.message(layout, &layout.unset, from)
            }
            (Type::Map(item), b'{') => from.object(|from, _| self.value(item, from)),
            (Type::List(item), b'[') => from.array(|from| self.value(item, from)),
            _ => from.skip(),
        }
    }

    /// Leaves out a member with its comma. Fails for the last member, which has none.
    fn omit(&mut self, key: Literal<'_>, from: &mut Scanner<'_>) -> Option<()> {
        self.copy_up_to(start_of(key, from));
        from.skip()?;
        self.copied = from.position() + 1;
        (from.peek() == Some(b',')).then_some(())
    }

    fn copy_up_to(&mut self, end: usize) {
        self.to.extend_from_slice(&self.text[self.copied..end]);
        self.copied = end;
    }
}

/// The position of the key that was just read with its colon.
fn start_of(key: Literal<'_>, from: &Scanner<'_>) -> usize {
    from.position() - key.quoted.len() - 1
}
