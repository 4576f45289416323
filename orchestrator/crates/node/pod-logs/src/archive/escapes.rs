//! The escape sequences by which a program colours its output or makes a link. Pure.
//!
//! A reader sees a line without them, so patterns and levels go by that text too.

use std::borrow::Cow;

const ESC: u8 = 0x1b;
const BEL: u8 = 0x07;

pub(crate) fn has_escapes(text: &[u8]) -> bool {
    memchr::memchr(ESC, text).is_some()
}

pub(crate) fn without_escapes(line: &[u8]) -> Cow<'_, [u8]> {
    if !has_escapes(line) {
        return Cow::Borrowed(line);
    }
    let mut plain = Vec::with_capacity(line.len());
    push_without_escapes(&mut plain, line);
    Cow::Owned(plain)
}

pub(crate) fn push_without_escapes(plain: &mut Vec<u8>, mut line: &[u8]) {
    while let Some(at) = memchr::memchr(ESC, line) {
        plain.extend_from_slice(&line[..at]);
        line = after_sequence(&line[at + 1..]);
    }
    plain.extend_from_slice(line);
}

/// Skips the sequence of ECMA-48 that follows an ESC. Of a broken one only the beginning goes.
fn after_sequence(text: &[u8]) -> &[u8] {
    let whole = match text {
        [b'[', control @ ..] => after_final_byte(control, b'@'),
        [b']', command @ ..] => after_terminator(command),
        _ => None,
    };
    whole.or_else(|| after_final_byte(text, b'0')).unwrap_or(text)
}

/// Skips parameters and intermediate bytes, which are those below `least_final`, and a final byte.
fn after_final_byte(text: &[u8], least_final: u8) -> Option<&[u8]> {
    let end = text.iter().position(|byte| !(b' '..least_final).contains(byte))?;
    (least_final..=b'~').contains(&text[end]).then(|| &text[end + 1..])
}

/// Skips an operating system command, such as a link, up to and with its terminator.
fn after_terminator(command: &[u8]) -> Option<&[u8]> {
    match &command[memchr::memchr2(BEL, ESC, command)?..] {
        [BEL, rest @ ..] | [ESC, b'\\', rest @ ..] => Some(rest),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_go_and_text_stays() {
        for (written, shown) in [
            ("\x1b[36mrequest_id=\x1b[0m7f3a", "request_id=7f3a"),
            ("\x1b[01;38:5:9m\x1b[Kred\x1b[m\x1b(B é", "red é"),
            ("\x1b]8;;https://a\x07one\x1b]8;;\x1b\\ two", "one two"),
            ("\x1b]no end", "no end"),
            ("cut\x1b[3", "cut3"),
            ("\x1b\x1bé\x1b", "é"),
        ] {
            assert_eq!(without_escapes(written.as_bytes()), shown.as_bytes(), "{written:?}");
        }
    }
}
