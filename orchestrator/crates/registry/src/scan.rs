//! Reads stored JSON text without building a tree. *Pure.*
//!
//! The scanner knows only *canonical* JSON, as [`encode`](crate::codec::encode) writes it: no white
//! space, sorted keys, and only the necessary escapes. On any other text it returns `None`, and the
//! caller parses that with `serde_json`.

use std::borrow::Cow;

use serde_json::{Map, Number, Value};

use api::Object;
use api::limits::DEPTH_MAX;

/// A position in a JSON text.
pub(crate) struct Scanner<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    /// Whether the depth and the order of keys are checked.
    strict: bool,
}

/// A string as it stands in the text.
#[derive(Clone, Copy)]
pub(crate) struct Literal<'a> {
    pub(crate) quoted: &'a str,
    escaped: bool,
}

impl<'a> Literal<'a> {
    /// Its value, if it has no escapes. No name of a field has any.
    pub(crate) fn plain(self) -> Option<&'a str> {
        (!self.escaped).then(|| &self.quoted[1..self.quoted.len() - 1])
    }

    pub(crate) fn value(self) -> Option<Cow<'a, str>> {
        match self.plain() {
            Some(plain) => Some(Cow::Borrowed(plain)),
            None => serde_json::from_str(self.quoted).ok().map(Cow::Owned),
        }
    }
}

impl<'a> Scanner<'a> {
    /// A scanner of text that is known to be canonical.
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, at: 0, depth: 0, strict: false }
    }

    /// The first byte of the next value.
    pub(crate) fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Reads an object. `member` gets each key, and must read its value.
    pub(crate) fn object(
        &mut self,
        mut member: impl FnMut(&mut Self, Literal<'a>) -> Option<()>,
    ) -> Option<()> {
        let mut previous = None;
        self.sequence(b'{', b'}', |this| {
            let key = this.string()?;
            if this.strict
                && let Some(name) = key.plain()
                && previous.replace(name).is_some_and(|last: &str| last.bytes().ge(name.bytes()))
            {
                return None;
            }
            this.eat(b':')?;
            member(this, key)
        })
    }

    /// Reads an array. `item` must read one value.
    pub(crate) fn array(&mut self, item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.sequence(b'[', b']', item)
    }

    #[inline]
    pub(crate) fn string(&mut self) -> Option<Literal<'a>> {
        let (start, mut escaped) = (self.at, false);
        self.eat(b'"')?;
        loop {
            self.at += ordinary_bytes(self.rest());
            self.at += match self.rest() {
                [b'"', ..] => break,
                [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'\\', b'u', b'0', b'0', b'0' | b'1', b'0'..=b'9' | b'a'..=b'f', ..] => 6,
                _ => return None,
            };
            escaped = true;
        }
        self.at += 1;
        Some(Literal { quoted: &self.text[start..self.at], escaped })
    }

    /// Reads any value, and returns its text.
    pub(crate) fn raw(&mut self) -> Option<&'a str> {
        let start = self.at;
        self.skip()?;
        Some(&self.text[start..self.at])
    }

    /// Reads any value into a tree.
    pub(crate) fn value(&mut self) -> Option<Value> {
        serde_json::from_str(self.raw()?).ok()
    }

    pub(crate) fn skip(&mut self) -> Option<()> {
        self.at += match self.rest() {
            [b'"', ..] => return self.string().map(drop),
            [b'{', ..] => return self.object(|this, _| this.skip()),
            [b'[', ..] => return self.array(Self::skip),
            [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => 4,
            [b'f', b'a', b'l', b's', b'e', ..] => 5,
            rest => {
                let is_numeric =
                    |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e');
                let length = rest.iter().take_while(is_numeric).count();
                serde_json::from_slice::<Number>(&rest[..length]).ok()?;
                length
            }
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

    fn eat(&mut self, byte: u8) -> Option<()> {
        (self.peek() == Some(byte)).then(|| self.at += 1)
    }

    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }
}

/// The number of bytes before the first quote, backslash or control character. Tests eight at once.
#[inline]
fn ordinary_bytes(bytes: &[u8]) -> usize {
    let each = |byte: u8| u64::from_ne_bytes([byte; 8]);
    // The lowest bit of the result lies in the first byte that is less than `limit`.
    let below = |word: u64, limit| word.wrapping_sub(each(limit)) & !word & each(0x80);
    let (words, tail) = bytes.as_chunks::<8>();
    for (nth, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = below(word ^ each(b'"'), 1) | below(word ^ each(b'\\'), 1) | below(word, b' ');
        if found != 0 {
            return nth * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + tail.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')).count()
}

/// The fields that a partial parse keeps, by name. Without any, a value is kept whole.
#[derive(Default)]
pub(crate) struct Projection(Vec<(&'static str, Self)>);

impl Projection {
    /// Keeps the values at these JSON pointers, none of which lies within another.
    pub(crate) fn new(pointers: impl IntoIterator<Item = &'static str>) -> Self {
        let mut root = Self::default();
        for pointer in pointers {
            pointer.split('/').skip(1).fold(&mut root, |Self(fields), step| {
                let nth = fields.iter().position(|(name, _)| *name == step).unwrap_or_else(|| {
                    fields.push((step, Self::default()));
                    fields.len() - 1
                });
                &mut fields[nth].1
            });
        }
        root
    }

    /// The object with only the kept fields; `None` unless the whole text is canonical.
    pub(crate) fn parse(&self, text: &str) -> Option<Object> {
        let mut from = Scanner { strict: true, ..Scanner::new(text) };
        Object::from_value(self.read(&mut from).filter(|_| from.peek().is_none())?)
    }

    fn read(&self, from: &mut Scanner<'_>) -> Option<Value> {
        if self.0.is_empty() || from.peek() != Some(b'{') {
            return from.value();
        }
        let mut kept = Map::new();
        from.object(|from, key| {
            let key = key.plain();
            let Some((name, inner)) = self.0.iter().find(|(name, _)| key == Some(name)) else {
                return from.skip();
            };
            kept.insert((*name).to_owned(), inner.read(from)?);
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
        Projection::new(["/a/b", "/c"]).parse(text).map(Object::into_value)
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
        }
    }
}
