//! Works around the parser of `cel` 0.13: it reads `!!` and `--` as one operator, refuses `-0x1`,
//! lacks some escapes, and mishandles quotes and backslashes in a string that contains quotes.

/// A longer run of white space is cut, because each `!` and `-` looks back over it.
const BLANKS_MAX: usize = 100;

/// The same expression without doubled operators, and with every string in plain double quotes.
pub(super) fn normalize(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(first) = rest.chars().next() {
        if rest.starts_with("//") {
            rest = rest.trim_start_matches(|letter| letter != '\n');
            continue;
        }
        if let Some(quote) =
            ["'''", "\"\"\"", "'", "\""].into_iter().find(|quote| rest.starts_with(quote))
        {
            rest = string(&rest[quote.len()..], quote, &mut out);
            continue;
        }
        if let Some((field, after)) = quoted_field(rest) {
            out.extend(["`", field, "`"]);
            rest = after;
            continue;
        }
        if let Some((number, after)) = hexadecimal(rest)
            && out.trim_ascii_end().ends_with('-')
        {
            out.push_str(&number.to_string());
            rest = after;
            continue;
        }

        rest = &rest[first.len_utf8()..];
        if first.is_ascii_whitespace() && out.len() - out.trim_ascii_end().len() >= BLANKS_MAX {
            continue;
        }
        let ends_operand = |last: char| last.is_alphanumeric() || "_)]}`\"".contains(last);
        match "!-".contains(first).then(|| out.trim_ascii_end().strip_suffix(first)).flatten() {
            Some(before) if !before.trim_ascii_end().ends_with(ends_operand) => {
                out.truncate(before.len())
            }
            _ => out.push(first),
        }
    }
    out
}

/// The operators, commas and opening brackets of a normalized expression; rather too many than too few.
pub(super) fn count_operators(normalized: &str) -> usize {
    let is_operator = |letter: char| letter.is_ascii_punctuation() && !"_)]}".contains(letter);
    let outside_strings = normalized.split('"').step_by(2);
    outside_strings.map(|code| code.matches(is_operator).count() + code.matches("in").count()).sum()
}

/// The name in backticks that starts a text, and the remaining text.
fn quoted_field(text: &str) -> Option<(&str, &str)> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.-/ ".contains(letter);
    text.strip_prefix('`')?.split_once('`').filter(|(field, _)| field.chars().all(is_allowed))
}

/// The hexadecimal number that starts a text, and the remaining text.
fn hexadecimal(text: &str) -> Option<(u64, &str)> {
    let text = text.strip_prefix("0x")?;
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_hexdigit).count());
    Some((u64::from_str_radix(digits, 16).ok()?, rest))
}

/// Writes the string that ends at the next `quote`, and returns the remaining text.
fn string<'a>(text: &'a str, quote: &str, out: &mut String) -> &'a str {
    let raw = out.ends_with(['r', 'R']);
    out.truncate(out.len() - usize::from(raw));
    out.push('"');
    let mut letters = text.chars();
    loop {
        if let Some(rest) = letters.as_str().strip_prefix(quote) {
            out.push('"');
            return rest;
        }
        let escaped = !raw && letters.as_str().starts_with('\\');
        let Some(letter) = letters.nth(escaped.into()) else { return "" };
        let meant = match (escaped, letter) {
            // Every kind of line break in the source stands for `\n`.
            (_, '\r') if letters.as_str().starts_with('\n') => continue,
            (_, '\r' | '\n') | (true, 'n') => '\n',
            (_, '"' | '\'' | '\\') | (true, '?' | '`') => letter,
            (true, 'a') => '\x07',
            (true, 'b') => '\x08',
            (true, 'f') => '\x0c',
            (true, 'r') => '\r',
            (true, 't') => '\t',
            (true, 'v') => '\x0b',
            (true, _) => {
                out.extend(['\\', if letter == 'X' { 'x' } else { letter }]);
                continue;
            }
            (false, _) => {
                out.push(letter);
                continue;
            }
        };
        out.push_str(&format!("\\x{:02x}", u32::from(meant)));
    }
}
