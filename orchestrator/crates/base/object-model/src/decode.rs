//! Decoding of JSON and YAML request bodies.
//!
//! A duplicate field is legal JSON but never intended, so it is reported; the last value wins. YAML
//! has a limit of its own, because a few lines of aliases can expand to gigabytes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};

use super::status::Status;
use crate::limits::{BODY_BYTES_MAX, DEPTH_MAX, YAML_REPLAYED_MAX};

/// How many duplicate fields are reported.
const DUPLICATES_MAX: usize = 100;

/// The encoding of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// JSON.
    Json,
    /// YAML: one document. Its parser takes some ten kilobytes of the stack for each level.
    Yaml,
}

/// Decodes a body. Returns the value and the paths of duplicate fields.
pub fn value(body: &[u8], format: Format) -> Result<(Value, Vec<String>), Status> {
    let mut notes = Notes::default();
    let value = read(body, format, &mut notes).map_err(Status::bad_request)?;
    Ok((value, notes.twice))
}

/// Sorts field paths into the order in which they appear in a body.
pub fn in_order(body: &[u8], format: Format, mut paths: Vec<String>) -> Vec<String> {
    if paths.len() > 1 {
        let mut notes = Notes { wanted: paths.iter().cloned().collect(), ..Notes::default() };
        // The body has been decoded before; should it fail now, any order will do.
        let _ = read(body, format, &mut notes);
        let place = |path: &String| notes.met.iter().position(|met| met == path);
        paths.sort_by_cached_key(|path| place(path).unwrap_or(usize::MAX));
    }
    paths
}

fn read(body: &[u8], format: Format, notes: &mut Notes) -> Result<Value, String> {
    match format {
        Format::Json => json(body, notes),
        Format::Yaml => yaml(body, notes),
    }
}

fn json(body: &[u8], notes: &mut Notes) -> Result<Value, String> {
    let failed = |why: &dyn fmt::Display| format!("error decoding the body as JSON: {why}");
    // One check of the whole text spares that of each string.
    let text = std::str::from_utf8(body).map_err(|error| failed(&error))?;
    let text = replace_lone_surrogates(text);
    let mut reader = serde_json::Deserializer::from_str(&text);
    let value = Collect(notes).deserialize(&mut reader).and_then(|value| {
        reader.end()?;
        Ok(value)
    });
    value.map_err(|error| failed(&error))
}

/// Replaces each escaped half of a surrogate pair that stands alone in a JSON text by U+FFFD, as Go
/// does. JavaScript and Java write such a half when they cut a string short.
pub fn replace_lone_surrogates(json: &str) -> Cow<'_, str> {
    const REPLACEMENT: &str = r"\ufffd";
    const ESCAPE_BYTES: usize = REPLACEMENT.len();
    let code_unit = |at: usize| {
        let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(r"\u")?;
        u16::from_str_radix(digits, 16).ok()
    };

    let mut replaced = Cow::Borrowed(json);
    let mut next = 0;
    while let Some(offset) = json.get(next..).and_then(|rest| rest.find('\\')) {
        let start = next + offset;
        let end = start + ESCAPE_BYTES;
        next = match code_unit(start) {
            Some(0xD800..=0xDBFF) if matches!(code_unit(end), Some(0xDC00..=0xDFFF)) => {
                end + ESCAPE_BYTES
            }
            Some(0xD800..=0xDFFF) => {
                replaced.to_mut().replace_range(start..end, REPLACEMENT);
                end
            }
            // The escaped character may be a backslash.
            _ => start + 2,
        };
    }
    replaced
}

fn yaml(body: &[u8], notes: &mut Notes) -> Result<Value, String> {
    let failed = |why: String| format!("error decoding the body as YAML: {why}");
    let text = std::str::from_utf8(body).map_err(|_| failed("this is not UTF-8 text".into()))?;
    base::yaml::check_aliases(text).map_err(failed)?;
    let text = crate::yaml_scalar::disambiguate(text);
    let body = text.as_bytes();

    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::PassThrough,
        // As upstream, which reads YAML 1.1: file modes are written `0644`.
        legacy_octal_numbers: true,
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            // As much as JSON could hold: a value takes at least one byte, and two events.
            max_nodes: body.len(),
            max_events: 2 * body.len() + 16,
            max_total_scalar_bytes: body.len() + BODY_BYTES_MAX,
            // The size of the copies matters, and not how often one anchor is used.
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: YAML_REPLAYED_MAX,
        },
    };
    let collect = |reader: serde_saphyr::Deserializer<'_, '_>| Collect(notes).deserialize(reader);
    serde_saphyr::with_deserializer_from_slice_with_options(body, options, collect)
        .map_err(|error| failed(base::redact::yaml(&error)))
}

/// Whether a value is nested deeper than the decoder allows.
pub fn is_too_deep(value: &Value) -> bool {
    is_too_deep_at(0, value)
}

/// [`is_too_deep`] for a value that is already `depth` levels down.
pub fn is_too_deep_at(depth: usize, value: &Value) -> bool {
    fn exceeds(value: &Value, left: usize) -> bool {
        match value {
            Value::Array(items) => left == 0 || items.iter().any(|item| exceeds(item, left - 1)),
            Value::Object(fields) => {
                left == 0 || fields.values().any(|field| exceeds(field, left - 1))
            }
            _ => false,
        }
    }
    exceeds(value, DEPTH_MAX.saturating_sub(depth))
}

/// About how much memory a value takes. For small objects that is a hundred times their JSON.
pub fn memory_bytes(value: &Value) -> usize {
    /// A node of a B-tree, which has room for eleven fields.
    const OBJECT_BYTES: usize = 640;
    let field = |(name, value): (&String, &Value)| name.len() + memory_bytes(value);
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(memory_bytes).sum(),
            Value::Object(fields) => OBJECT_BYTES + fields.iter().map(field).sum::<usize>(),
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        }
}

/// The decoder's current path, and the fields that it has recorded.
#[derive(Default)]
struct Notes {
    path: String,
    /// Paths of duplicate fields.
    twice: Vec<String>,
    /// Paths whose order the caller wants; `met` lists those seen so far.
    wanted: BTreeSet<String>,
    met: Vec<String>,
}

impl Notes {
    /// Extends the path by a field or an index while `inside` runs.
    fn within<T>(&mut self, step: &str, inside: impl FnOnce(&mut Self) -> T) -> T {
        let length = self.path.len();
        if !self.path.is_empty() && !step.starts_with('[') {
            self.path.push('.');
        }
        self.path.push_str(step);
        let result = inside(self);
        self.path.truncate(length);
        result
    }
}

/// Builds a value and notes duplicates; the last of them counts, as in Go.
struct Collect<'a>(&'a mut Notes);

impl<'de> DeserializeSeed<'de> for Collect<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Collect<'_> {
    type Value = Value;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: serde::Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        self.deserialize(reader)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("not a finite number"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        loop {
            let step = format!("[{}]", list.len());
            let item = self.0.within(&step, |inside| items.next_element_seed(Collect(inside)))?;
            match item {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        let mut told = BTreeSet::new();
        while let Some(name) = fields.next_key_seed(Name(self.0))? {
            let entry = object.entry(name);
            let value = self.0.within(entry.key(), |inside| {
                if !inside.wanted.is_empty() && inside.wanted.remove(&inside.path) {
                    inside.met.push(inside.path.clone());
                }
                if matches!(entry, Entry::Occupied(_))
                    && inside.twice.len() < DUPLICATES_MAX
                    && told.insert(entry.key().clone())
                {
                    inside.twice.push(inside.path.clone());
                }
                fields.next_value_seed(Collect(inside))
            })?;
            *entry.or_insert(Value::Null) = value;
        }
        Ok(Value::Object(object))
    }
}

/// Decodes a field name. YAML also allows numbers and booleans, which become strings.
struct Name<'a>(&'a mut Notes);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = String;

    fn deserialize<D: serde::Deserializer<'de>>(self, reader: D) -> Result<String, D::Error> {
        match Collect(self.0).deserialize(reader)? {
            Value::String(name) => Ok(name),
            Value::Bool(name) => Ok(name.to_string()),
            Value::Number(name) => Ok(name.to_string()),
            Value::Null => Ok("null".to_owned()),
            Value::Array(_) | Value::Object(_) => {
                Err(D::Error::custom("a list or an object cannot name a field"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(format: Format, body: &str) -> Result<(Value, Vec<String>), Status> {
        value(body.as_bytes(), format)
    }

    #[test]
    fn json_and_yaml_give_the_same_object() {
        let expected = json!({"a": [1, {"b": "x"}], "c": null, "d": 1.5, "e": true});
        let from_json = read(Format::Json, r#"{"a":[1,{"b":"x"}],"c":null,"d":1.5,"e":true}"#);
        let from_yaml = read(Format::Yaml, "a:\n- 1\n- b: x\nc:\nd: 1.5\ne: true\n");
        assert_eq!(from_json, Ok((expected.clone(), Vec::new())));
        assert_eq!(from_yaml, Ok((expected, Vec::new())));
    }

    #[test]
    fn a_field_written_twice_is_told_once() {
        let body =
            r#"{"kind":"Pod","apiVersion":"v1","spec":{"x":1,"x":2,"x":3,"l":[{"y":1,"y":2}]}}"#;
        for format in [Format::Json, Format::Yaml] {
            let (found, twice) = read(format, body).expect("reads");
            assert_eq!(twice, ["spec.x", "spec.l[0].y"], "{format:?}");
            assert_eq!(found["spec"]["x"], 3);
            let paths = ["spec.l[0].y", "spec.x", "kind"].map(str::to_owned).to_vec();
            let ordered = in_order(body.as_bytes(), format, paths);
            assert_eq!(ordered, ["kind", "spec.x", "spec.l[0].y"], "{format:?}");
        }
    }

    #[test]
    fn bad_bodies_are_refused() {
        let deep = "[".repeat(100_000);
        let bomb = (1..30).fold("a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned(), |text, nth| {
            let last = nth - 1;
            text + &format!("a{nth}: &a{nth} [*a{last},*a{last},*a{last},*a{last}]\n")
        });
        let cases = [
            (Format::Json, "{"),
            (Format::Json, "{} {}"),
            (Format::Json, "{\"a\": NaN}"),
            (Format::Json, deep.as_str()),
            (Format::Yaml, "a: [1"),
            (Format::Yaml, bomb.as_str()),
        ];
        for (format, body) in cases {
            assert_eq!(read(format, body).expect_err("refused").code, 400);
        }
    }

    #[test]
    fn aliases_are_bounded_by_their_bytes_and_not_by_their_number() {
        let body = |bytes| format!("[&a {}{}]", "x".repeat(bytes), ", *a".repeat(500));
        read(Format::Yaml, &body(100)).expect("50 kB");
        let refused = read(Format::Yaml, &body(10_000)).expect_err("5 MB");
        assert!(refused.message.ends_with("expand to more than 3 MiB"), "{refused:?}");
    }

    #[test]
    fn half_a_surrogate_pair_becomes_the_replacement_character() {
        for (body, expected) in [
            (r#""a\ud83d""#, "a\u{fffd}"),
            (r#""\uDE00\ud83d\n""#, "\u{fffd}\u{fffd}\n"),
            (r#""\ud83d\ud83d\ude00""#, "\u{fffd}\u{1f600}"),
            (r#""\\ud83d""#, r"\ud83d"),
        ] {
            assert_eq!(read(Format::Json, body).expect(body).0, expected);
        }
        for body in [r#""\é""#, r#""\ud83é""#, r#""\"#] {
            read(Format::Json, body).expect_err(body);
        }
    }
}
