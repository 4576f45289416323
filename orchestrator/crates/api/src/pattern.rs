//! Regular expressions as Go reads them.
//!
//! Where the `regex` crate reads the same text in another way, it is rewritten: Perl's classes are
//! ASCII, a brace that is no repetition is itself, and classes neither nest nor have operators.

use regex::Regex;

/// Compiles a pattern in RE2's syntax.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    Regex::new(&translate(pattern)).map_err(|why| format!("error parsing regexp: {why}"))
}

fn translate(pattern: &str) -> String {
    let (mut ours, mut rest, mut in_class) = (String::new(), pattern, false);
    while let Some(first) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix("\\Q") {
            let literal;
            (literal, rest) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            ours.push_str(&regex::escape(literal));
            continue;
        }
        let through = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let length = match first {
            '\\' if ["\\p{", "\\P{", "\\x{"].iter().any(|one| rest.starts_with(one)) => {
                through("}")
            }
            '\\' => 1 + rest[1..].chars().next().map_or(0, char::len_utf8),
            '[' if in_class && rest.starts_with("[:") && rest.contains(":]") => through(":]"),
            '[' if !in_class => {
                ["[^]", "[]"].iter().find(|one| rest.starts_with(**one)).map_or(1, |one| one.len())
            }
            _ => first.len_utf8(),
        };
        let token;
        (token, rest) = rest.split_at(length);
        ours.push_str(match token {
            "\\d" => "[0-9]",
            "\\D" => "[^0-9]",
            "\\w" => "[0-9A-Za-z_]",
            "\\W" => "[^0-9A-Za-z_]",
            "\\s" => "[\\t\\n\\f\\r ]",
            "\\S" => "[^\\t\\n\\f\\r ]",
            "\\<" | "\\>" => &token[1..],
            "[" if in_class => "\\[",
            "&" => "\\&",
            "~" => "\\~",
            "{" if !rest.starts_with(|next: char| next.is_ascii_digit()) => "\\{",
            other => other,
        });
        in_class = first == '[' || (in_class && first != ']');
    }
    ours
}

/// A syntax error that Go reports too. Other compile errors are ignored: the pattern may only be
/// too large, or use syntax that only Go has.
pub(crate) fn syntax_error(pattern: &str) -> Option<String> {
    const SHARED: [&str; 7] = [
        "invalid character class range",
        "invalid repetition count range",
        "unclosed group",
        "unopened group",
        "unclosed character class",
        "look-around",
        "missing expression",
    ];
    let error =
        regex::RegexBuilder::new(&translate(pattern)).size_limit(0).build().err()?.to_string();
    let why = error.rsplit_once("error: ")?.1;
    SHARED.iter().any(|one| why.contains(one)).then(|| format!("error parsing regexp: {why}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn patterns_mean_what_they_mean_to_go() {
        for (pattern, yes, no) in [
            (r"^[\w-.]{1,253}$", "a-b.c", "ä"),
            (r"^\${a}$", "${a}", "$a"),
            (r"^\Qa.[\E.$", "a.[b", "ab[b"),
            (r"^[[a]+$", "[a", "b"),
            (r"^[[:alpha:]&&]+\p{L}$", "a&ä", "1ä"),
            (r"^[^]]\<$", "a<", "]<"),
        ] {
            let compiled = super::compile(pattern).expect("valid");
            assert!(compiled.is_match(yes) && !compiled.is_match(no), "{pattern}");
        }
    }

    #[test]
    fn what_go_refuses_is_refused() {
        for pattern in ["(a", "(?!a)", "[z-a]", "a{2,1}"] {
            assert!(super::syntax_error(pattern).is_some(), "{pattern}");
        }
    }
}
