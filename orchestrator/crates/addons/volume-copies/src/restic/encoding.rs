//! How ids, bytes and times are written in restic's JSON. Pure.

use std::fmt;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// The SHA-256 by which a file or a blob is named.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Id(pub(crate) [u8; 32]);

impl Id {
    pub(crate) fn of(content: &[u8]) -> Self {
        let mut id = [0; 32];
        id.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, content).as_ref());
        Self(id)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut id = [0; 32];
        hex::decode_to_slice(text, &mut id).ok().map(|()| Self(id))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl From<Id> for String {
    fn from(id: Id) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for Id {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        Self::parse(&text).with_context(|| format!("{text:?} is not a SHA-256 hash"))
    }
}

/// Bytes, as Go writes a `[]byte`: in base64, or `null` for none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "Option<String>")]
pub(crate) struct Base64(pub(crate) Vec<u8>);

impl From<Base64> for String {
    fn from(bytes: Base64) -> Self {
        STANDARD.encode(bytes.0)
    }
}

impl TryFrom<Option<String>> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: Option<String>) -> Result<Self, Self::Error> {
        STANDARD.decode(text.unwrap_or_default()).map(Self)
    }
}

/// A time in RFC 3339.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Time(pub(crate) jiff::Timestamp);

impl From<Time> for String {
    fn from(time: Time) -> Self {
        time.0.to_string()
    }
}

impl TryFrom<String> for Time {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// A file's name as the inside of a Go string literal, which can hold any bytes.
pub(crate) fn quote(name: &[u8]) -> String {
    let mut quoted = String::with_capacity(name.len());
    let escape = |quoted: &mut String, byte: u8| {
        quoted.push_str("\\x");
        quoted.push_str(&hex::encode([byte]));
    };

    for part in name.utf8_chunks() {
        for char in part.valid().chars() {
            match char {
                '"' | '\\' => quoted.extend(['\\', char]),
                _ if char.is_ascii_control() => escape(&mut quoted, char as u8),
                _ => quoted.push(char),
            }
        }
        part.invalid().iter().for_each(|byte| escape(&mut quoted, *byte));
    }
    quoted
}

/// Reads what [`quote`] or Go's `strconv.Quote` has written.
pub(crate) fn unquote(quoted: &str) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(quoted.len());
    let mut rest = quoted;
    while let Some((plain, escaped)) = rest.split_once('\\') {
        name.extend(plain.bytes());
        let (letter, after) = escaped.split_at_checked(1)?;

        let count = match letter {
            "x" => 2,
            "u" => 4,
            "U" => 8,
            _ => 0,
        };
        let digits;
        (digits, rest) = after.split_at_checked(count)?;

        match count {
            0 => name.push(b"\x07\x08\x0c\n\r\t\x0b\\\""["abfnrtv\\\"".find(letter)?]),
            2 => name.push(u8::from_str_radix(digits, 16).ok()?),
            _ => {
                let char = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
                name.extend(char.encode_utf8(&mut [0; 4]).bytes());
            }
        }
    }
    name.extend(rest.bytes());
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_quoting() {
        assert_eq!(quote(b"a \"b\"\\\n\xff\xc3\xa4"), r#"a \"b\"\\\x0a\xffä"#);
        let all = Vec::from_iter(0..=u8::MAX);
        assert_eq!(unquote(&quote(&all)), Some(all));
        assert_eq!(unquote(r"\t\u00ad\U0001f600"), Some("\t\u{ad}😀".into()));
        for broken in ["\\", r"\x1", r"\q", r"\ud800", r"\ä"] {
            assert_eq!(unquote(broken), None, "{broken}");
        }
    }
}
