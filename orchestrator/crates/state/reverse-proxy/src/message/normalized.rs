//! The form of a request's path that rules are matched against. Pure.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

pub(crate) const IN_QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(crate) const IN_PATH: &AsciiSet = &{
    let mut set = IN_QUERY.remove(b'@');
    let mut plain = b"!$&'()*+,;=:".as_slice();
    while let [first, rest @ ..] = plain {
        set = set.remove(*first);
        plain = rest;
    }
    set
};

/// A decoded path without empty or dot segments, so that all spellings match the same rule.
pub(crate) struct Normalized<'a> {
    pub(crate) bytes: Cow<'a, [u8]>,
    /// The path had `..`, which a backend might resolve differently.
    pub(crate) has_dot_dot: bool,
}

impl<'a> Normalized<'a> {
    /// `None` if `raw` is not a path, has a broken escape, or leaves the root.
    pub(crate) fn new(raw: &'a str) -> Option<Self> {
        let decoded: Cow<'a, [u8]> = percent_decode_str(raw).into();
        let escapes = raw.bytes().filter(|byte| *byte == b'%').count();
        let has_broken_escape = decoded.len() + 2 * escapes != raw.len();
        if !raw.starts_with('/') || has_broken_escape || decoded.contains(&0) {
            return None;
        }
        if !decoded.windows(2).any(|pair| pair == b"//" || pair == b"/.") {
            return Some(Self { bytes: decoded, has_dot_dot: false });
        }

        let mut bytes = Vec::new();
        let mut has_dot_dot = false;
        let mut directory = false;
        for segment in decoded.split(|byte| *byte == b'/') {
            directory = matches!(segment, b"" | b"." | b"..");
            if segment == b".." {
                bytes.truncate(bytes.iter().rposition(|byte| *byte == b'/')?);
                has_dot_dot = true;
            } else if !directory {
                bytes.push(b'/');
                bytes.extend_from_slice(segment);
            }
        }
        bytes.extend(directory.then_some(b'/'));
        Some(Self { bytes: bytes.into(), has_dot_dot })
    }
}

/// Escapes a decoded path.
pub(crate) fn encode(path: &[u8]) -> String {
    percent_encode(path, IN_PATH).to_string()
}
