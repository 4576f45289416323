//! Unquoted YAML scalars, typed as kubectl and kube-apiserver type them.
//!
//! | written | Kubernetes reads | our YAML library would read |
//! |---|---|---|
//! | `52e4817`, a commit hash | a string | a number that is too large |
//! | `0x` and 32 digits | a string | an integer of 128 bits |
//! | `tRue`, `yEs` | strings | booleans |
//! | `1__000` | an integer | a string |
//! | `on`, `no` as keys | `true`, `false` | the same words |
//! | `1.0`, `1e3` | integers | floats |
//!
//! The library has no hook for this decision, so such scalars are respelled before it reads them.

use std::borrow::Cow;

use serde_json::Number;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// The scalars that the library and Kubernetes read alike, and not as strings.
const KEYWORDS: [&str; 39] = [
    "", "~", "null", "Null", "NULL", "y", "Y", "yes", "Yes", "YES", "n", "N", "no", "No", "NO",
    "true", "True", "TRUE", "false", "False", "FALSE", "on", "On", "ON", "off", "Off", "OFF",
    ".nan", ".NaN", ".NAN", ".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF", "-.inf", "-.Inf",
    "-.INF",
];

/// Whether Kubernetes reads the unquoted text as a string.
pub fn is_string(scalar: &str) -> bool {
    !KEYWORDS.contains(&scalar) && number(scalar).is_none()
}

/// Respells the ambiguous scalars of a document. Lines keep their numbers.
pub fn disambiguate(document: &str) -> Cow<'_, str> {
    let document = document.trim_start_matches('\u{feff}');
    if !has_ambiguous_word(document) {
        return Cow::Borrowed(document);
    }

    let mut respelled = String::new();
    let mut copied = 0;
    for event in Parser::new_from_str(document) {
        // The decoder reports a syntax error, with its column in the original.
        let Ok((event, span)) = event else { return Cow::Borrowed(document) };
        if let Event::Scalar { value: scalar, style: ScalarStyle::Plain { .. }, tag: None, .. } =
            event
            && let Some(spelling) = unambiguous_spelling(&scalar).or_else(|| boolean(&scalar))
            && let Some(range) = span.byte_range()
            && let Some(before) = document.get(copied..range.start)
            && document[range.start..].starts_with(&*scalar)
        {
            respelled.push_str(before);
            respelled.push_str(&spelling);
            copied = range.start + scalar.len();
        }
    }

    if copied == 0 {
        return Cow::Borrowed(document);
    }
    respelled.push_str(&document[copied..]);
    Cow::Owned(respelled)
}

/// A quick search that spares most documents the second parse. It also finds words in comments and
/// in quotes.
fn has_ambiguous_word(document: &str) -> bool {
    let ends_word = |c: char| matches!(c, '\0'..=' ' | ',' | '[' | ']' | '{' | '}' | '"' | '\'');
    let mut words = document.split(ends_word).filter(|word| !word.is_empty());
    words.any(|word| {
        unambiguous_spelling(word.trim_matches(':')).is_some()
            || word.strip_suffix(':').and_then(boolean).is_some()
    })
}

/// The usual spelling of a boolean that only YAML 1.1 knows.
fn boolean(scalar: &str) -> Option<String> {
    match scalar {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some("true".to_owned()),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some("false".to_owned()),
        _ => None,
    }
}

/// `None` if the scalar can stay as it is.
fn unambiguous_spelling(scalar: &str) -> Option<String> {
    if let Some(number) = number(scalar) {
        let decimal = number.to_string();
        return (decimal != scalar).then_some(decimal);
    }

    let is_miscased_keyword = KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(scalar))
        && !KEYWORDS.contains(&scalar);
    let unsigned = scalar.trim_start_matches(['+', '-']).as_bytes();
    let has_radix = matches!(unsigned, [b'0', b'x' | b'X' | b'o' | b'O' | b'b' | b'B', ..]);
    let is_too_large = (has_radix
        && unsigned.iter().all(|c| c.is_ascii_alphanumeric() || *c == b'_'))
        || (begins_like_number(scalar) && scalar.parse().is_ok_and(f64::is_infinite));
    (is_miscased_keyword || is_too_large).then(|| format!("'{scalar}'"))
}

fn begins_like_number(scalar: &str) -> bool {
    scalar.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
}

fn number(scalar: &str) -> Option<Number> {
    if !begins_like_number(scalar) {
        return None;
    }
    // Underscores may stand anywhere, but after a leading dot only between digits.
    let is_between_digits = |(at, _): (usize, &str)| {
        let is_digit = |c: char| c.is_ascii_digit();
        scalar[..at].ends_with(is_digit) && scalar[at + 1..].starts_with(is_digit)
    };
    if scalar.starts_with('.') && !scalar.match_indices('_').all(is_between_digits) {
        return None;
    }

    let text = scalar.replace('_', "").to_ascii_lowercase();
    integer(&text).or_else(|| float(&text))
}

/// Parses an integer of 64 bits with Go's prefixes. A leading zero means octal, as in `0644`.
fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x', ..] => (16, &unsigned[2..]),
        [b'0', b'o', ..] => (8, &unsigned[2..]),
        [b'0', b'b', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    if digits.starts_with('+') {
        return None;
    }

    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    if text.starts_with('-') {
        return 0_i64.checked_sub_unsigned(magnitude).map(Number::from);
    }
    Some(Number::from(magnitude))
}

/// Parses a finite float. Kubernetes converts YAML to JSON text, where `1.0` becomes `1`.
fn float(text: &str) -> Option<Number> {
    let value: f64 = text.parse().ok()?;
    match value.to_string().parse::<i64>() {
        Ok(whole) => Some(Number::from(whole)),
        Err(_) => Number::from_f64(value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::decode::{self, Format};

    fn read(document: &str) -> Value {
        decode::value(document.as_bytes(), Format::Yaml).expect(document).0
    }

    /// The expected values are those of `kubectl label --local`.
    #[test]
    fn scalars_are_typed_as_by_kubectl() {
        let strings = "52e4817 tRue nULL ._5 .1e999 0x1FFFFFFFFFFFFFFFF 1:30 2001-01-01 -.nan .iNf \
                       +inf 0x-1";
        for scalar in strings.split(' ') {
            assert!(is_string(scalar), "{scalar}");
            assert_eq!(read(&format!("a: {scalar}")), json!({"a": scalar}));
        }

        let integers = "[1.0, 1e3, 0X1F, 1__0, 1_, 089, 0644, -0x10, +1, -_1, 1., 0o17, 1e-999]";
        assert_eq!(read(integers), json!([1, 1000, 31, 10, 1, 89, 420, -16, 1, -1, 1, 15, 0]));
        assert_eq!(
            read("[.5, .5_0, 1234e56, Yes, off, ~]"),
            json!([0.5, 0.5, 1.234e59, true, false, null])
        );
        assert_eq!(read("{on: 1, n: 2, 'no': 3}"), json!({"true": 1, "false": 2, "no": 3}));
    }

    #[test]
    fn an_ordinary_manifest_is_parsed_once() {
        let manifest =
            "- {image: nginx:1.20, cpu: 100m, port: 80, tty: true, args: [-v, 10.0.0.1]}";
        assert!(!has_ambiguous_word(manifest));
        for document in ["a:\t1.0\r\n", "tRue: a", "[a,1.0]", r#"{"a":1.0}"#] {
            assert_ne!(disambiguate(document), document);
        }
    }

    #[test]
    fn only_plain_scalars_without_a_tag_are_respelled() {
        let document =
            "\u{feff}ä: &x 52e4817 # 1.0\nyEs: [*x, '1.0', !!str 1.0]\nb: |\n  1.0\nc:\n";
        let list = ["52e4817", "1.0", "1.0"];
        assert_eq!(read(document), json!({"ä": "52e4817", "yEs": list, "b": "1.0\n", "c": null}));
    }
}
