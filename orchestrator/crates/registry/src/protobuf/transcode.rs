//! Turns an object's stored JSON text into what a client gets, in one pass and without a tree.
//!
//! The text must be [canonical](api::scan), and have `metadata` without a `resourceVersion`,
//! which is added here. The results equal those of [`encode`] and [`fill`](super::unset::fill).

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

/// Appends the object in protobuf, without an envelope.
pub(crate) fn protobuf(kind: &Kind, text: &str, revision: i64, to: &mut Vec<u8>) {
    let layout = layout_of(kind);
    let mut from = Scanner::new(text);
    let metadata = metadata_of(layout);
    let written = from.object(|from, key| match (key.plain(), metadata) {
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
    let member = format!("\"resourceVersion\":\"{revision}\"");
    // `ObjectMeta` has no field that Go always writes.
    let version = [Unset { name: "resourceVersion", zero: Value::Null, member }];
    let metadata = metadata_of(layout).map_or(&UNKNOWN, |(_, metadata)| metadata);
    let mut from = Scanner::new(text);
    let mut writer = JsonWriter { text: text.as_bytes(), copied: 0, to };
    let written = writer.object(&layout.unset, &mut from, |writer, key, from| match key.plain() {
        Some("apiVersion" | "kind") => writer.omit(key, from),
        Some("metadata") => writer.message(metadata, &version, from),
        _ => writer.member(layout, key, from),
    });
    written.expect("the text is canonical");
    writer.copy_up_to(text.len());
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
        (Type::String, b'"') => encode::delimited(number, from.string()?.value()?.as_bytes(), to),
        (Type::Time, b'"') => {
            let time = from.string()?.value()?;
            match unix_seconds(&time) {
                Some(seconds) => encode::nested(number, to, |to| {
                    encode::field(1, &Type::Int, &Value::from(seconds), to);
                    encode::field(2, &Type::Int, &Value::from(0_i64), to);
                }),
                None => _ = encode::string(number, ty, &time, to),
            }
        }
        (Type::Bytes | Type::Quantity | Type::MicroTime, b'"') => {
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

/// Reads a time of the years 1970 to 2099 in the form `2026-01-02T03:04:05Z`. A pod has about ten,
/// and the general parser is not optimised in a `release` build.
fn unix_seconds(time: &str) -> Option<i64> {
    const FORM: &[u8] = b"0000-00-00T00:00:00Z";
    if time.len() != FORM.len() {
        return None;
    }
    let (mut parts, mut nth) = ([0_i64; 6], 0);
    for (byte, expected) in time.bytes().zip(FORM) {
        match (byte, *expected) {
            (b'0'..=b'9', b'0') => parts[nth] = parts[nth] * 10 + i64::from(byte - b'0'),
            _ if byte == *expected => nth += 1,
            _ => return None,
        }
    }
    let [year @ 1970..2100, month, day, hour @ 0..24, minute @ 0..60, second @ 0..60] = parts
    else {
        return None;
    };
    let months = [31, 28 + i64::from(year % 4 == 0), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let (length, earlier) = months.get(..usize::try_from(month).ok()?)?.split_last()?;
    let days = (year - 1970) * 365 + (year - 1969) / 4 + earlier.iter().sum::<i64>() + day - 1;
    (1..=*length).contains(&day).then_some(((days * 24 + hour) * 60 + minute) * 60 + second)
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

    /// Leaves out a member that is not the last, with its comma.
    fn omit(&mut self, key: Literal<'_>, from: &mut Scanner<'_>) -> Option<()> {
        self.copy_up_to(start_of(key, from));
        from.skip()?;
        self.copied = from.position() + 1;
        Some(())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_by_the_general_parser_or_left_to_it() {
        for year in [1970, 1972, 1973, 2000, 2026, 2028, 2099] {
            for (month, day) in (0..14 * 33).map(|nth| (nth / 33, nth % 33)) {
                let time = format!("{year}-{month:02}-{day:02}T23:04:59Z");
                let expected = api::time::parse(&time).map(jiff::Timestamp::as_second);
                assert_eq!(unix_seconds(&time), expected, "{time}");
            }
        }
        for time in ["", "2100-03-01T00:00:00Z", "2026-01-02T03:04:60Z", "2026-01-02 03:04:05Z"] {
            assert_eq!(unix_seconds(time), None, "{time}");
        }
    }
}
