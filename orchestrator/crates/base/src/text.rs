//! Text that a user or a pod wrote, on its way to a terminal. Pure.

use std::borrow::Cow;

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
    fn only_controls_are_escaped() {
        assert_eq!(printable("grüß\t\\n 世界"), "grüß\t\\n 世界");
        assert_eq!(printable("\x1b[2J\u{9b}\x07\x7f\r\n"), r"\u{1b}[2J\u{9b}\u{7}\u{7f}\r\n");
        assert_eq!(printable_lines("a\r\nb"), "a\\r\nb");
    }
}
