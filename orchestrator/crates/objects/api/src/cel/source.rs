//! Works around the parser of `cel` 0.13: it reads `!!` and `--` as one operator, and mishandles
//! quotes and backslashes in a string that contains quotes.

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
        rest = &rest[first.len_utf8()..];
        let ends_operand = |last: char| last.is_alphanumeric() || "_)]}\"".contains(last);
        match "!-".contains(first).then(|| out.trim_end().strip_suffix(first)).flatten() {
            Some(before) if !before.trim_end().ends_with(ends_operand) => {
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
        match letters.nth(escaped.into()) {
            None => return "",
            Some(one @ ('"' | '\'' | '\\' | '\n' | '\r')) => {
                out.push_str(&format!("\\x{:02x}", u32::from(one)))
            }
            Some(one) => out.extend(escaped.then_some('\\').into_iter().chain([one])),
        }
    }
}
