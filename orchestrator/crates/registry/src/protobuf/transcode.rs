//! Turns an object's stored JSON text into what a client gets, in one pass and without a tree.
//!
//! The text must be [canonical](crate::scan), and have `metadata` without a `resourceVersion`,
//! which is added here. The results equal those of [`encode`] and [`fill`](super::unset::fill).

use super::table::Layout;
use super::{TABLE, Type, encode};
use crate::scan::Scanner;
use api::Kind;

/// The number of `resourceVersion` in `ObjectMeta`.
const RESOURCE_VERSION: u32 = 6;
/// The layout of an object that the table does not know.
static UNKNOWN: Layout = Layout { members: Vec::new(), unset: Vec::new() };

/// Appends the object in protobuf, without an envelope.
pub(crate) fn protobuf(kind: &Kind, text: &str, revision: i64, to: &mut Vec<u8>) {
    let layout = layout_of(kind);
    let mut from = Scanner::new(text);
    let written = from.object(|from, key| match (key.plain(), metadata_of(layout)) {
        (Some("metadata"), Some((number, metadata))) => encode::nested(number, to, |to| {
            encode::delimited(RESOURCE_VERSION, revision.to_string().as_bytes(), to);
            from.object(|from, key| protobuf_member(metadata, key.plain(), from, to))
        }),
        (name, _) => protobuf_member(layout, name, from, to),
    });
    written.expect("the text is canonical");
}

/// Appends the object in JSON with Go's unset fields, without `apiVersion` and `kind`.
pub(crate) fn json(kind: &Kind, text: &str, revision: i64, to: &mut Vec<u8>) {
    let layout = layout_of(kind);
    let version = format!("\"resourceVersion\":\"{revision}\"");
    let metadata = metadata_of(layout).map_or(&UNKNOWN, |(_, metadata)| metadata);
    let mut from = Scanner::new(text);
    let omitted = ["apiVersion", "kind"];
    let written = json_object(unset(layout), &omitted, &mut from, to, |name, from, to| {
        if name != Some("metadata") {
            return json_member(layout, name, from, to);
        }
        // `ObjectMeta` has no field that Go always writes.
        let added = std::iter::once(("resourceVersion", version.as_str()));
        json_object(added, &[], from, to, |name, from, to| json_member(metadata, name, from, to))
    });
    written.expect("the text is canonical");
}

fn layout_of(kind: &Kind) -> &'static Layout {
    TABLE.message_of_kind(kind).map_or(&UNKNOWN, |message| message.layout())
}

fn metadata_of(layout: &Layout) -> Option<(u32, &'static Layout)> {
    let field = layout.member("metadata")?.field;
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
    let Some(member) = name.and_then(|name| layout.member(name)).filter(|_| !is_null) else {
        return from.skip();
    };
    let field = member.field;
    encode::inlined(&member.within, to, |to| protobuf_value(field.number, &field.ty, from, to))
}

fn protobuf_value(number: u32, ty: &Type, from: &mut Scanner<'_>, to: &mut Vec<u8>) -> Option<()> {
    match (ty, from.peek()?) {
        (Type::String | Type::Bytes | Type::Quantity | Type::Time | Type::MicroTime, b'"') => {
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
        // Numbers and booleans, which allocate nothing, and the rare unions.
        _ => _ = encode::field(number, ty, &from.value()?, to),
    }
    Some(())
}

fn unset(layout: &Layout) -> impl Iterator<Item = (&str, &str)> {
    layout.unset.iter().map(|unset| (unset.name, unset.member.as_str()))
}

/// Copies an object, and merges in those members of `added`, sorted by name, that it lacks.
fn json_object<'a>(
    added: impl Iterator<Item = (&'a str, &'a str)>,
    omitted: &[&str],
    from: &mut Scanner<'_>,
    to: &mut Vec<u8>,
    mut value: impl FnMut(Option<&str>, &mut Scanner<'_>, &mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    let mut added = added.peekable();
    to.push(b'{');
    from.object(|from, key| {
        let name = key.plain();
        if name.is_some_and(|name| omitted.contains(&name)) {
            return from.skip();
        }
        while let Some((other, member)) = added.next_if(|(other, _)| Some(*other) <= name) {
            if Some(other) != name {
                begin_element(member, to);
            }
        }
        begin_element(key.quoted, to);
        to.push(b':');
        value(name, from, to)
    })?;
    added.for_each(|(_, member)| begin_element(member, to));
    to.push(b'}');
    Some(())
}

fn json_member(
    layout: &Layout,
    name: Option<&str>,
    from: &mut Scanner<'_>,
    to: &mut Vec<u8>,
) -> Option<()> {
    let is_nested = matches!(from.peek()?, b'{' | b'[');
    let member = name.filter(|_| is_nested).and_then(|name| layout.member(name));
    json_value(member.map_or(&Type::Json, |member| &member.field.ty), from, to)
}

fn json_value(ty: &Type, from: &mut Scanner<'_>, to: &mut Vec<u8>) -> Option<()> {
    match (ty, from.peek()?) {
        (Type::Message(id), b'{') => {
            let layout = id.get().layout();
            json_object(unset(layout), &[], from, to, |name, from, to| {
                json_member(layout, name, from, to)
            })?;
        }
        (Type::Map(item), b'{') => {
            let none = std::iter::empty();
            json_object(none, &[], from, to, |_, from, to| json_value(item, from, to))?;
        }
        (Type::List(item), b'[') => {
            to.push(b'[');
            from.array(|from| {
                begin_element("", to);
                json_value(item, from, to)
            })?;
            to.push(b']');
        }
        _ => to.extend_from_slice(from.raw()?.as_bytes()),
    }
    Some(())
}

/// Appends text, after a comma unless it is the first in its object or array.
fn begin_element(text: &str, to: &mut Vec<u8>) {
    if !matches!(to.last(), Some(b'{' | b'[')) {
        to.push(b',');
    }
    to.extend_from_slice(text.as_bytes());
}
