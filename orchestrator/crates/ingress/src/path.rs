//! Request paths: normalized, matched, rewritten. Pure.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use regex::bytes::{Regex, RegexBuilder};

const REGEX_BYTES_MAX: usize = 1 << 20;
const IN_QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &{
    let (mut set, mut plain) = (IN_QUERY.remove(b'@'), b"!$&'()*+,;=:".as_slice());
    while let [first, rest @ ..] = plain {
        (set, plain) = (set.remove(*first), rest);
    }
    set
};

/// A decoded path without empty or dot segments, so that all spellings match the same rule.
pub(super) struct Normalized<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    /// The path had `..`, which a backend might resolve differently.
    pub(super) has_dot_dot: bool,
}

impl<'a> Normalized<'a> {
    /// `None` if `raw` is not a path or escapes the root.
    pub(super) fn new(raw: &'a str) -> Option<Self> {
        let decoded: Cow<'a, [u8]> = percent_decode_str(raw).into();
        if !raw.starts_with('/') || decoded.contains(&0) {
            return None;
        }
        if !decoded.windows(2).any(|pair| pair == b"//" || pair == b"/.") {
            return Some(Self { bytes: decoded, has_dot_dot: false });
        }
        let (mut bytes, mut has_dot_dot, mut directory) = (Vec::new(), false, false);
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

    pub(super) fn encode(&self) -> String {
        percent_encode(&self.bytes, IN_PATH).to_string()
    }
}

/// Whether a path is exact, its length, and its text.
pub(super) type Precedence = (bool, usize, String);

/// The path of a rule.
#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) text: String,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Exact,
    /// By whole segments.
    Prefix,
    /// By characters, as in nginx.
    Start,
    Regex(Regex),
}

impl Pattern {
    /// The pattern of a default backend: it matches every path, and is tried last.
    pub(super) fn any() -> Self {
        Self { text: String::new(), kind: Kind::Start }
    }

    pub(super) fn new(path: &str, path_type: &str, regex: bool) -> Result<Self, String> {
        let (text, kind) = match path_type {
            "Exact" => (path, Kind::Exact),
            _ if regex => {
                let mut builder = RegexBuilder::new(&format!("^(?:{path})"));
                builder.case_insensitive(true).unicode(false).dot_matches_new_line(true);
                let built = builder.size_limit(REGEX_BYTES_MAX).build();
                (path, Kind::Regex(built.map_err(|why| format!("path {path:?}: {why}"))?))
            }
            "Prefix" => (path.trim_end_matches('/'), Kind::Prefix),
            _ => (path, Kind::Start),
        };
        Ok(Self { text: if text.is_empty() { "/" } else { text }.to_owned(), kind })
    }

    /// Higher values are tried first; equal values mean the same path.
    pub(super) fn precedence(&self) -> Precedence {
        (matches!(self.kind, Kind::Exact), self.text.len(), self.text.clone())
    }

    pub(super) fn matches(&self, path: &[u8]) -> bool {
        let text = self.text.as_bytes();
        match &self.kind {
            Kind::Exact => path == text,
            Kind::Prefix if text != b"/" => {
                matches!(path.strip_prefix(text), Some([] | [b'/', ..]))
            }
            Kind::Prefix | Kind::Start => path.starts_with(text),
            Kind::Regex(regex) => regex.is_match(path),
        }
    }

    /// Substitutes the capture groups of `path` into `target`. `None` if the result contains `..`.
    pub(super) fn rewrite(&self, path: &[u8], target: &str) -> Option<String> {
        let groups = if let Kind::Regex(regex) = &self.kind { regex.captures(path) } else { None };
        let mut parts = target.split('$');
        let mut made = parts.next()?.to_owned();
        for part in parts {
            let (number, rest) = part.split_at_checked(1)?;
            let group = groups.as_ref().and_then(|groups| groups.get(number.parse().ok()?));
            let escaped = if made.contains('?') { IN_QUERY } else { IN_PATH };
            made.extend(percent_encode(group.map_or(&[], |group| group.as_bytes()), escaped));
            made.push_str(rest);
        }
        if !made.starts_with('/') {
            made.insert(0, '/');
        }
        let climbs = made.split('?').next()?.split('/').any(|segment| segment == "..");
        (!climbs).then_some(made)
    }
}
