//! Reads stored JSON text without building a tree. *Pure.*
//!
//! The scanner knows only *canonical* JSON, as [`Stored`](crate::object::Stored) writes it: no white
//! space, sorted keys, and only the necessary escapes. On any other text a [strict](Scanner::strict)
//! one returns `None`, and the caller parses that with `serde_json`.

use std::borrow::Cow;
use std::ops::{Deref, Range};
use std::sync::Arc;

use serde_json::{Map, Number, Value};

use crate::Object;
use crate::limits::DEPTH_MAX;

/// A value in canonical JSON. Its clones and slices share one allocation.
#[derive(Debug, Clone)]
pub struct Json {
    whole: Arc<str>,
    bytes: Range<usize>,
}

impl Json {
    /// Copies a text that is known to be canonical.
    pub fn new(text: &str) -> Self {
        Self { whole: text.into(), bytes: 0..text.len() }
    }

    /// The value at a [`Scanner::span`] of this one.
    pub fn slice(&self, span: Range<usize>) -> Self {
        let bytes = self.bytes.start + span.start..self.bytes.start + span.end;
        Self { whole: Arc::clone(&self.whole), bytes }
    }

    /// The value as a tree.
    pub fn parse(&self) -> Value {
        serde_json::from_str(self).expect("the text is canonical")
    }
}

impl Deref for Json {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        &self.whole[self.bytes.clone()]
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

/// A position in a JSON text.
pub struct Scanner<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    /// Whether the depth, the order of keys and the inside of skipped values are checked.
    strict: bool,
}

/// A string as it stands in the text.
#[derive(Clone, Copy)]
pub struct Literal<'a> {
    pub quoted: &'a str,
    escaped: bool,
}

impl<'a> Literal<'a> {
    /// Its value, if it has no escapes. No name of a field has any.
    #[inline(always)]
    pub fn plain(self) -> Option<&'a str> {
        (!self.escaped).then(|| &self.quoted[1..self.quoted.len() - 1])
    }

    #[inline(always)]
    pub fn value(self) -> Option<Cow<'a, str>> {
        match self.plain() {
            Some(plain) => Some(Cow::Borrowed(plain)),
            None => self.unescaped().map(Cow::Owned),
        }
    }

    #[cold]
    fn unescaped(self) -> Option<String> {
        serde_json::from_str(self.quoted).ok()
    }
}

impl<'a> Scanner<'a> {
    /// A scanner of text that is known to be canonical.
    pub fn new(text: &'a str) -> Self {
        Self { text, at: 0, depth: 0, strict: false }
    }

    /// A scanner of any text.
    pub fn strict(text: &'a str) -> Self {
        Self { strict: true, ..Self::new(text) }
    }

    /// The whole text.
    #[inline]
    pub fn text(&self) -> &'a str {
        self.text
    }

    /// The number of bytes read.
    #[inline]
    pub fn position(&self) -> usize {
        self.at
    }

    /// The first byte of the next value.
    #[inline]
    pub fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Reads an object. `member` gets each key, and must read its value.
    pub fn object(
        &mut self,
        mut member: impl FnMut(&mut Self, Literal<'a>) -> Option<()>,
    ) -> Option<()> {
        let mut previous = None;
        self.sequence(b'{', b'}', |this| {
            let key = this.string()?;
            if this.strict
                && let Some(name) = key.plain().map(str::as_bytes)
                && previous.replace(name).is_some_and(|last| !precedes(last, name))
            {
                return None;
            }
            this.eat(b':')?;
            member(this, key)
        })
    }

    /// Reads an array. `item` must read one value.
    pub fn array(&mut self, item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.sequence(b'[', b']', item)
    }

    #[inline(always)]
    pub fn string(&mut self) -> Option<Literal<'a>> {
        let (end, escaped) = string_end(self.text.as_bytes(), self.at)?;
        let start = std::mem::replace(&mut self.at, end);
        Some(Literal { quoted: &self.text[start..end], escaped })
    }

    /// Reads an object up to the value of one member; `None` if it has no such member.
    pub fn enter(&mut self, name: &str) -> Option<()> {
        self.eat(b'{')?;
        loop {
            let key = self.string()?;
            self.eat(b':')?;
            if key.plain() == Some(name) {
                return Some(());
            }
            self.skip()?;
            self.eat(b',')?;
        }
    }

    /// Reads any value, and returns its text.
    #[inline]
    pub fn raw(&mut self) -> Option<&'a str> {
        self.span().map(|span| &self.text[span])
    }

    /// Reads any value, and returns where it stands.
    #[inline]
    pub fn span(&mut self) -> Option<Range<usize>> {
        let start = self.at;
        self.skip().map(|()| start..self.at)
    }

    /// Reads any value into a tree.
    pub fn value(&mut self) -> Option<Value> {
        serde_json::from_str(self.raw()?).ok()
    }

    pub fn skip(&mut self) -> Option<()> {
        let bytes = self.text.as_bytes();
        self.at = match self.peek()? {
            b'"' => string_end(bytes, self.at)?.0,
            b'{' if !self.strict => bracket_end(bytes, self.at, b'{', b'}')?,
            b'[' if !self.strict => bracket_end(bytes, self.at, b'[', b']')?,
            _ => canonical_end(bytes, self.at, self.depth)?,
        };
        Some(())
    }

    fn sequence(
        &mut self,
        open: u8,
        close: u8,
        mut element: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.eat(open).filter(|()| !self.strict || self.depth < DEPTH_MAX)?;
        self.depth += 1;
        let mut more = self.peek() != Some(close);
        while more {
            element(self)?;
            more = self.eat(b',').is_some();
        }
        self.depth -= 1;
        self.eat(close)
    }

    #[inline]
    fn eat(&mut self, byte: u8) -> Option<()> {
        (self.peek() == Some(byte)).then(|| self.at += 1)
    }
}

/// The end of the value at `at`, if it is canonical.
fn canonical_end(bytes: &[u8], mut at: usize, depth: usize) -> Option<usize> {
    let close = match &bytes[at..] {
        [b'{', ..] if depth < DEPTH_MAX => b'}',
        [b'[', ..] if depth < DEPTH_MAX => b']',
        [b'"', ..] => return Some(string_end(bytes, at)?.0),
        [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => return Some(at + 4),
        [b'f', b'a', b'l', b's', b'e', ..] => return Some(at + 5),
        rest => return Some(at + number_length(rest)?),
    };
    at += 1;
    if *bytes.get(at)? == close {
        return Some(at + 1);
    }
    let mut previous: Option<&[u8]> = None;
    loop {
        if close == b'}' {
            let (end, escaped) = string_end(bytes, at)?;
            let name = &bytes[at + 1..end - 1];
            let is_unsorted =
                !escaped && previous.replace(name).is_some_and(|last| !precedes(last, name));
            if is_unsorted || *bytes.get(end)? != b':' {
                return None;
            }
            at = end + 1;
        }
        at = match &bytes[at..] {
            // Most values in `managedFields` are empty objects.
            [b'{', b'}', ..] if depth + 1 < DEPTH_MAX => at + 2,
            _ => canonical_end(bytes, at, depth + 1)?,
        };
        match *bytes.get(at)? {
            b',' => at += 1,
            other => return (other == close).then_some(at + 1),
        }
    }
}

/// Keys differ within a few bytes, which a loop finds sooner than a call of `memcmp`.
#[inline(always)]
fn precedes(left: &[u8], right: &[u8]) -> bool {
    match left.iter().zip(right).find(|(left, right)| left != right) {
        Some((left, right)) => left < right,
        None => left.len() < right.len(),
    }
}

fn number_length(bytes: &[u8]) -> Option<usize> {
    let is_numeric = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e');
    let number = &bytes[..bytes.iter().take_while(is_numeric).count()];
    let is_small_integer = matches!(number, [b'0'] | [b'1'..=b'9', ..])
        && number.len() < 20
        && number.iter().all(u8::is_ascii_digit);
    (is_small_integer || serde_json::from_slice::<Number>(number).is_ok()).then_some(number.len())
}

/// The end of the string at `at`, and whether it has escapes.
#[inline(always)]
fn string_end(bytes: &[u8], at: usize) -> Option<(usize, bool)> {
    if *bytes.get(at)? != b'"' {
        return None;
    }
    let at = skip_ordinary_words(bytes, at + 1);
    if *bytes.get(at)? == b'"' { Some((at + 1, false)) } else { rest_of_string(bytes, at) }
}

/// [`string_end`] from a string's first escape on, or in the last bytes of the text.
#[inline(never)]
fn rest_of_string(bytes: &[u8], mut at: usize) -> Option<(usize, bool)> {
    let mut escaped = false;
    loop {
        let length = match &bytes[at..] {
            [b'"', ..] => return Some((at + 1, escaped)),
            [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', b'0', b'0', b'0' | b'1', b'0'..=b'9' | b'a'..=b'f', ..] => 6,
            [] | [b'\\' | 0..b' ', ..] => return None,
            _ => 1,
        };
        escaped |= length > 1;
        at = skip_ordinary_words(bytes, at + length);
    }
}

/// The end of the object or array at `at` in valid JSON. Counts the brackets outside strings, in
/// eight bytes at once if these have no backslash and too few brackets to close it.
fn bracket_end(bytes: &[u8], at: usize, open: u8, close: u8) -> Option<usize> {
    let mut at = at + 1;
    let mut depth = 1_u64;
    let mut in_string = false;
    loop {
        while let Some(word) = bytes.get(at..)?.first_chunk::<8>() {
            let word = u64::from_le_bytes(*word);
            // A byte is in a string if the number of quotes up to it is odd.
            let quoted = running_sums(marks(word, b'"') ^ u64::from(in_string)) & each(1);
            let closed = running_sums(marks(word, close) & !quoted) >> 56;
            if closed >= depth || marks(word, b'\\') != 0 {
                break;
            }
            let opened = running_sums(marks(word, open) & !quoted) >> 56;
            (at, depth, in_string) = (at + 8, depth + opened - closed, (quoted >> 56) == 1);
        }
        for _ in 0..8 {
            let byte = *bytes.get(at)?;
            at += if byte == b'\\' { 2 } else { 1 };
            in_string ^= byte == b'"';
            depth += u64::from(byte == open && !in_string);
            depth -= u64::from(byte == close && !in_string);
            if depth == 0 {
                return Some(at);
            }
        }
    }
}

#[inline]
fn each(byte: u8) -> u64 {
    u64::from(byte) * 0x0101_0101_0101_0101
}

/// 1 in the bytes of a word that equal `byte`, and 0 in the others.
#[inline]
fn marks(word: u64, byte: u8) -> u64 {
    let difference = word ^ each(byte);
    (!(((difference & each(0x7f)) + each(0x7f)) | difference) >> 7) & each(1)
}

/// In each byte, the number of [`marks`] in it and before it.
#[inline]
fn running_sums(marks: u64) -> u64 {
    marks.wrapping_mul(each(1))
}

/// The position of the next quote, backslash or control character. Tests eight bytes at once, and
/// stops early where fewer are left.
#[inline(always)]
fn skip_ordinary_words(bytes: &[u8], mut at: usize) -> usize {
    while let Some(word) = bytes.get(at..).and_then(<[u8]>::first_chunk::<8>) {
        let word = u64::from_le_bytes(*word);
        // With its second bit flipped, a quote is the next code after the control characters.
        let quote_or_control = (word ^ each(2)).wrapping_sub(each(b' ' + 1));
        let backslash = (word ^ each(b'\\')).wrapping_sub(each(1));
        // The lowest bit lies in the first ASCII byte where a subtraction has borrowed.
        let found = (quote_or_control | backslash) & !word & each(0x80);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at
}

/// The fields that a partial parse keeps, by name. Without any, a value is kept whole.
#[derive(Default)]
pub struct Projection(Vec<(Cow<'static, str>, Self)>);

impl Projection {
    /// Keeps the values at these JSON pointers, none of which lies within another.
    pub fn new(pointers: impl IntoIterator<Item = &'static str>) -> Self {
        let mut root = Self::default();
        for pointer in pointers {
            crate::object::steps(pointer).fold(&mut root, |Self(fields), step| {
                let nth = fields.iter().position(|(name, _)| *name == step).unwrap_or_else(|| {
                    fields.push((step, Self::default()));
                    fields.len() - 1
                });
                &mut fields[nth].1
            });
        }
        root
    }

    /// The object with only the kept fields. The text must be canonical.
    pub fn parse(&self, text: &str) -> Option<Object> {
        Object::from_value(self.read(&mut Scanner::new(text))?)
    }

    fn read(&self, from: &mut Scanner<'_>) -> Option<Value> {
        if self.0.is_empty() || from.peek() != Some(b'{') {
            return from.value();
        }
        let mut kept = Map::new();
        from.object(|from, key| {
            let key = key.plain();
            let Some((name, inner)) = self.0.iter().find(|(name, _)| key == Some(&**name)) else {
                return from.skip();
            };
            kept.insert(name.to_string(), inner.read(from)?);
            Some(())
        })?;
        Some(kept.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Option<Value> {
        let mut from = Scanner::strict(text);
        Projection::new(["/a/b", "/c"]).read(&mut from).filter(|_| from.peek().is_none())
    }

    #[test]
    fn damaged_text_is_accepted_only_if_it_is_json() {
        let skipped = json!([-1.5e300, 10, null, true, false, {}, [], "é \"quoted\" \\ \n\u{1}"]);
        let text = json!({"a": {"a": skipped, "b": [1]}, "b\"": 2, "c": "x"}).to_string();
        assert_eq!(parse(&text), Some(json!({"a": {"b": [1]}, "c": "x"})));
        for (at, letter) in text.char_indices() {
            assert_eq!(parse(&text[..at]), None);
            for other in ["", "\"", "\\", "\n", ",", ":", "{", "}", "[", "]", "0", "9", "é"] {
                let text = [&text[..at], other, &text[at + letter.len_utf8()..]].concat();
                let is_json = serde_json::from_str::<Value>(&text).is_ok();
                assert!(is_json || parse(&text).is_none(), "{text}");
            }
        }
    }

    #[test]
    fn text_that_is_not_canonical_is_refused() {
        let nested = |depth| format!("{{\"z\":{}{}}}", "[".repeat(depth), "]".repeat(depth));
        assert!(parse(&nested(DEPTH_MAX - 1)).is_some());
        let [unsorted, twice] = [r#"{"b":1,"a":1}"#, r#"{"b":1,"b":1}"#];
        for text in [unsorted, twice, r#"{"b":"\ud800"}"#, "{ }", "{}{}", &nested(DEPTH_MAX)] {
            assert_eq!(parse(text), None, "{text}");
            assert_eq!(parse(&format!("{{\"skipped\":{text}}}")), None, "{text}");
        }
    }

    #[test]
    fn a_skipped_value_ends_at_its_own_bracket_at_any_alignment() {
        for odd in ["", "}", "]]]]]]]]]", "{[", "\"}]", "\\", "\\\"\\\\", "¢ݻ#|"] {
            for (before, after) in (0..17 * 17).map(|nth| (nth / 17, nth % 17)) {
                let string = ["x".repeat(before), "x".repeat(after)].join(odd);
                let object = json!({"a": {"b": string, "c": [[], {}]}, "d": {"e": {"f": string}}});
                for value in [json!([string, [object]]).to_string(), object.to_string()] {
                    for text in [value.clone(), format!("{value},{value}]}}")] {
                        assert_eq!(Scanner::new(&text).raw(), Some(value.as_str()));
                        assert_eq!(Scanner::strict(&text).raw(), Some(value.as_str()));
                    }
                    assert_eq!(Scanner::new(&value[..value.len() - 1]).raw(), None);
                }
            }
        }
    }
}
