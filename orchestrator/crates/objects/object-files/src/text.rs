//! The text of a YAML or JSON file, however an editor saved it.

use base::text::Decoded;
use serde_saphyr::granit_parser::{Event, Parser, ScanError};

const BOM: char = '\u{feff}';

/// A mistake in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineError {
    /// Counted from 1.
    pub line: usize,
    /// Never quotes a value, which may be a secret.
    pub message: String,
}

impl LineError {
    /// A mistake in this line.
    pub fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }

    /// `FILE:LINE: MESSAGE`.
    pub fn in_file(&self, file: &str) -> String {
        format!("{file}:{}: {}", self.line, self.message)
    }

    /// A syntax error of `text`. If the likely cause is invisible, it is named instead.
    pub fn syntax(text: &str, error: &ScanError) -> Self {
        let is_pasted = |line: &str| line.starts_with('\u{a0}') || line.contains(":\u{a0}");
        let line = error.marker().line();
        match text.lines().take(line).position(is_pasted) {
            Some(index) => Self::new(index + 1, "replace the no-break space (U+00A0) with a blank"),
            None => Self::new(line, error.info()),
        }
    }
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark. Lines of the result end in `\n`.
///
/// Bytes of another encoding, such as Windows-1252, are tolerated in comments. In a value they are
/// an error, because the encoding can only be guessed.
pub fn decode(bytes: &[u8]) -> Result<String, LineError> {
    decode_checked(bytes, line_of_damaged_value)
}

/// [`decode`] for any language. `damaged` finds the line of a value with a replacement character.
pub(crate) fn decode_checked(
    bytes: &[u8],
    damaged: fn(&str) -> Option<usize>,
) -> Result<String, LineError> {
    let Decoded { mut text, is_malformed, odd_byte } = Decoded::new(bytes);
    // An appended line break is harmless. Other appended text is reported, as a zero is.
    if odd_byte.is_some_and(|byte| byte != b'\n') {
        text.push('\0');
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // Files that were joined by `cat` have a mark at the start of each.
    let text: String =
        text.split_inclusive('\n').map(|line| line.trim_start_matches(BOM)).collect();
    // The parser would take a zero for the end of the text.
    let zero = text.lines().position(|line| line.contains('\0')).map(|index| index + 1);
    match zero.or_else(|| if is_malformed { damaged(&text) } else { None }) {
        Some(line) => Err(LineError::new(line, "this is not UTF-8 text; save the file as UTF-8")),
        None => Ok(text),
    }
}

fn line_of_damaged_value(text: &str) -> Option<usize> {
    Parser::new_from_str(text).map_while(Result::ok).find_map(|(event, span)| match event {
        Event::Scalar { value, .. } if value.contains(char::REPLACEMENT_CHARACTER) => {
            Some(span.start.line())
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        let (text, windows) = ("a: größe 🙂\nb: 2\n", "\u{feff}a: größe 🙂\r\nb: 2\r\n");
        for saved in [text, windows] {
            let little: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [saved.as_bytes(), &little, &big] {
                assert_eq!(decode(bytes).as_deref(), Ok(text));
            }
        }
        assert_eq!(decode(windows.repeat(2).as_bytes()), Ok(text.repeat(2)));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_tolerated_only_in_comments() {
        assert!(decode(b"# Gr\xf6\xdfe\na: 1 # \xe4\n").is_ok());
        assert_eq!(decode(b"a: 1\nb: Gr\xf6\xdfe\n").expect_err("a value").line, 2);
        assert_eq!(decode(b"a: 1\n\0\0\0\0").expect_err("cut short by a crash").line, 2);
    }
}
