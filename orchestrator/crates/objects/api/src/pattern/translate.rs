//! Rewrites a pattern of Go for the `regex` crate. Pure.
//!
//! In Go, Perl's classes and word boundaries are ASCII, a brace that is no repetition is itself,
//! classes neither nest nor have operators, escapes may be octal, and groups may share a name.

/// Where a token stands, which decides what a hyphen means.
#[derive(Clone, Copy, PartialEq)]
enum Position {
    Outside,
    /// Right after `[` or `[^`, where `]` is itself.
    ClassStart,
    /// After a single character, which may begin a range.
    AfterCharacter,
    /// After the hyphen of a range.
    RangeEnd,
    /// After a range or a named class.
    AfterSet,
}

pub(super) fn translate(pattern: &str) -> String {
    let mut ours = String::new();
    let mut rest = pattern;
    let mut position = Position::Outside;
    while !rest.is_empty() {
        if let Some(quoted) = rest.strip_prefix("\\Q") {
            let literal;
            (literal, rest) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            ours.push_str(&regex::escape(literal));
            continue;
        }

        let in_class = position != Position::Outside;
        let token;
        (token, rest) = rest.split_at(token_length(rest, in_class));
        position = position.after(token, rest);

        let is_literal = match token {
            "-" => in_class && position != Position::RangeEnd,
            "]" => position != Position::Outside,
            "[" | "&" | "~" => in_class,
            "{" => !is_repetition(rest),
            _ => false,
        };
        ours.extend(is_literal.then_some('\\'));
        ours.push_str(&respell(token));
    }
    ours
}

impl Position {
    fn after(self, token: &str, rest: &str) -> Self {
        let is_set =
            matches!(token.as_bytes(), [b'\\', letter, ..] if b"dDsSwWpP".contains(letter));
        match (self, token) {
            (Self::Outside, "[" | "[^") => Self::ClassStart,
            (Self::Outside, _) | (Self::AfterCharacter | Self::AfterSet, "]") => Self::Outside,
            (Self::AfterCharacter, "-") if !rest.starts_with(']') => Self::RangeEnd,
            (Self::RangeEnd, _) => Self::AfterSet,
            _ if is_set || token.starts_with("[:") => Self::AfterSet,
            _ => Self::AfterCharacter,
        }
    }
}

/// The bytes of the first token of a text that is not empty.
fn token_length(text: &str, in_class: bool) -> usize {
    let through = |end: &str| text.find(end).map_or(text.len(), |at| at + end.len());
    let characters = |count| text.chars().take(count).map(char::len_utf8).sum::<usize>();
    match text.as_bytes() {
        [b'\\', b'p' | b'P' | b'x', b'{', ..] => through("}"),
        [b'\\', b'x', ..] | [b'\\', b'0'..=b'7', b'0'..=b'7', b'0'..=b'7', ..] => characters(4),
        [b'\\', b'p' | b'P', ..] | [b'\\', b'0'..=b'7', b'0'..=b'7', ..] => characters(3),
        [b'\\', ..] => characters(2),
        [b'[', b':', ..] if in_class && text[..characters("[:^xdigit:]".len())].contains(":]") => {
            through(":]")
        }
        [b'[', b'^', ..] if !in_class => 2,
        [b'(', b'?', b'P', b'<', first, ..] | [b'(', b'?', b'<', first, ..]
            if !in_class && first.is_ascii_alphanumeric() =>
        {
            through(">")
        }
        _ => characters(1),
    }
}

/// Whether the text after a brace goes on as `1}`, `1,}` or `1,2}`.
fn is_repetition(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let rest = text.trim_start_matches(is_digit);
    let rest = rest.strip_prefix(',').unwrap_or(rest).trim_start_matches(is_digit);
    text.starts_with(is_digit) && rest.starts_with('}')
}

fn respell(token: &str) -> String {
    // A single digit other than 0 would be a back-reference, which neither side has.
    if let Some(digits) = token.strip_prefix('\\').filter(|rest| rest.len() > 1 || *rest == "0")
        && let Ok(code) = u32::from_str_radix(digits, 8)
    {
        return format!("\\x{{{code:x}}}");
    }

    let ours = match token {
        "\\d" => "[0-9]",
        "\\D" => "[^0-9]",
        "\\w" => "[0-9A-Za-z_]",
        "\\W" => "[^0-9A-Za-z_]",
        "\\s" => "[\\t\\n\\f\\r ]",
        "\\S" => "[^\\t\\n\\f\\r ]",
        "\\b" => "(?-u:\\b)",
        "\\B" => "(?-u:\\B)",
        // No text has surrogates.
        "\\p{Cs}" => "\\P{Any}",
        "\\P{Cs}" => "\\p{Any}",
        "\\<" | "\\>" => &token[1..],
        named_group if named_group.starts_with("(?") => "(",
        other => other,
    };
    ours.replace("\\p{^", "\\P{").replace("\\P{^", "\\p{")
}
