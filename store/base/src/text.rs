//! Text that a user or a pod wrote: decoded from a file or a URL, or escaped for a terminal. Pure.

use std::borrow::Cow;
use std::io;

use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE};

/// The text of a file, however an editor or a shell saved it.
#[derive(Debug)]
pub struct Decoded {
    /// Without a byte order mark, and with U+FFFD for malformed bytes.
    pub text: String,
    /// Whether any bytes were replaced.
    pub is_malformed: bool,
    /// Half a unit after UTF-16, left out of `text`: a UTF-8 tool has appended to the file.
    pub odd_byte: Option<u8>,
}

impl Decoded {
    /// Decodes UTF-8 or UTF-16, with or without a byte order mark.
    pub fn new(bytes: &[u8]) -> Self {
        // Without a mark, the zero byte of the first character decides, as in YAML.
        let encoding = match bytes {
            [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => UTF_16LE,
            [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => UTF_16BE,
            _ => UTF_8,
        };
        let odd = if encoding == UTF_8 { 0 } else { bytes.len() % 2 };
        let (units, rest) = bytes.split_at(bytes.len() - odd);
        let (text, is_malformed) = encoding.decode_without_bom_handling(units);
        let text = text.trim_start_matches('\u{feff}').to_owned();
        Self { text, is_malformed, odd_byte: rest.first().copied() }
    }
}

/// Decodes UTF-8 or UTF-16, and refuses malformed bytes.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let decoded = Decoded::new(bytes);
    if decoded.is_malformed {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "is neither UTF-8 nor UTF-16"));
    }
    Ok(decoded.text)
}

/// Decodes UTF-8 or UTF-16, and replaces malformed bytes.
pub fn decode_lossy(bytes: &[u8]) -> String {
    Decoded::new(bytes).text
}

/// For a file that may be binary: converts it only if a byte order mark says that it is text.
/// Malformed bytes stay, for the file's reader to refuse.
pub fn to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    match &bytes[..] {
        [0xef, 0xbb, 0xbf, text @ ..] => text.to_vec(),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if bytes.len().is_multiple_of(2) => {
            decode(&bytes).map_or(bytes, String::into_bytes)
        }
        _ => bytes,
    }
}

/// Decodes `%XX`, `None` for a bad escape or text that is not UTF-8.
pub fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let high = char::from(rest.next()?).to_digit(16)?;
        let low = char::from(rest.next()?).to_digit(16)?;
        bytes.push(u8::try_from(high * 16 + low).expect("two hex digits fit a byte"));
    }
    String::from_utf8(bytes).ok()
}

/// As [`percent_decode`], for a name or value in a query string, where `+` is a space.
pub fn query_decode(text: &str) -> Option<String> {
    percent_decode(&text.replace('+', " "))
}

/// As [`query_decode`], and reads `%+1` as `%01`, as released kubelets do.
pub fn query_decode_lenient(text: &str) -> Option<String> {
    query_decode(&text.replace("%+", "%0"))
}

/// Escapes line breaks and all that would command a terminal. Tabs stay.
pub fn printable(text: &str) -> Cow<'_, str> {
    escape_controls(text, &['\t'])
}

/// As [`printable`], for text of several lines.
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escape_controls(text, &['\t', '\n'])
}

fn escape_controls<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let needs_escape = |letter: char| letter.is_control() && !kept.contains(&letter);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if needs_escape(letter) {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_or_a_zero_names_the_encoding() {
        for saved in ["é: 🙂", "\u{feff}é: 🙂"] {
            let little: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            let appended = [&little[..], b"\n"].concat();
            for bytes in [saved.as_bytes(), &little, &big, &appended] {
                assert_eq!(decode(bytes).ok().as_deref(), Some("é: 🙂"));
            }
        }
        for malformed in [&b"a\xe9"[..], b"a\0\0\xd8"] {
            assert!(decode(malformed).is_err());
            assert_eq!(decode_lossy(malformed), "a\u{fffd}");
        }
    }

    #[test]
    fn percent_escapes_are_decoded_once_and_strictly() {
        assert_eq!(percent_decode("a+%c3%A9%252e").as_deref(), Some("a+é%2e"));
        assert_eq!(query_decode("a+%2B").as_deref(), Some("a +"));
        for malformed in ["%", "%2", "%zz", "%+1", "%ff"] {
            assert_eq!(percent_decode(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn only_controls_are_escaped() {
        assert_eq!(printable("grüß\t\\n 世界"), "grüß\t\\n 世界");
        assert_eq!(printable("\x1b[2J\u{9b}\x07\x7f\r\n"), r"\u{1b}[2J\u{9b}\u{7}\u{7f}\r\n");
        assert_eq!(printable_lines("a\r\nb"), "a\\r\nb");
    }

    #[test]
    fn a_byte_order_mark_says_how_a_text_is_written() {
        let text = "name: ü😀\r\n";
        let utf16 = |order: fn(u16) -> [u8; 2]| {
            let units = std::iter::once(0xfeff).chain(text.encode_utf16());
            units.flat_map(order).collect::<Vec<u8>>()
        };
        for written in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(to_utf8(written), text.as_bytes());
        }
        assert_eq!(to_utf8(b"\xff\xfea".to_vec()), b"\xff\xfea", "half a unit");
        assert_eq!(to_utf8(b"\xff\xfe\0\xd8".to_vec()), b"\xff\xfe\0\xd8", "half a pair");
    }

    #[test]
    fn only_the_lenient_decoder_takes_a_sign_in_an_escape() {
        assert_eq!(query_decode_lenient("%+1+%25+a").as_deref(), Some("\u{1} % a"));
        assert_eq!(query_decode("%+1"), None);
        for malformed in ["%+", "%++", "%1+", "%-1", "%%+1"] {
            assert_eq!(query_decode_lenient(malformed), None, "{malformed}");
        }
    }
}
