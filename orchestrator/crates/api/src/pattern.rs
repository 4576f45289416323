//! Regular expressions as Go reads them.
//!
//! Where the `regex` crate reads the same text in another way, it is rewritten: Perl's classes are
//! ASCII, a brace that is no repetition is itself, and classes neither nest nor have operators.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use base::regex::Regex;

/// Memory of all compiled patterns of the process: some two thousand ordinary ones.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// What an entry takes beside its pattern and its expression.
const ENTRY_BYTES: usize = 256;

static CACHE: Mutex<Cache> = Mutex::new(Cache { compiled: BTreeMap::new(), bytes: 0 });

type Compiled = Result<Arc<Regex>, String>;

/// Compiles a pattern in RE2's syntax, or finds it compiled. Schemas and rules keep only the text
/// and ask for each match, so that the cache bounds the memory of them all.
pub(crate) fn compile(pattern: &str) -> Compiled {
    let cache = || CACHE.lock();
    if let Some(known) = cache().compiled.get(pattern) {
        return known.clone();
    }
    let compiled = Regex::for_text(&translate(pattern));
    let compiled = compiled.map(Arc::new).map_err(|why| format!("error parsing regexp: {why}"));
    cache().insert(pattern, compiled.clone());
    compiled
}

#[derive(Default)]
struct Cache {
    compiled: BTreeMap<String, Compiled>,
    bytes: usize,
}

impl Cache {
    /// A full cache starts anew, which also drops the patterns of deleted definitions.
    fn insert(&mut self, pattern: &str, compiled: Compiled) {
        let own = compiled.as_ref().map_or_else(String::len, |regex| regex.bytes());
        let bytes = ENTRY_BYTES + pattern.len() + own;
        if self.bytes + bytes > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        if self.compiled.insert(pattern.to_owned(), compiled).is_none() {
            self.bytes += bytes;
        }
    }
}

fn translate(pattern: &str) -> String {
    let mut ours = String::new();
    let mut rest = pattern;
    let mut in_class = false;
    while let Some(first) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix("\\Q") {
            let literal;
            (literal, rest) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            ours.push_str(&regex::escape(literal));
            continue;
        }
        let through = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let length = match first {
            '\\' if ["\\p{", "\\P{", "\\x{"].iter().any(|prefix| rest.starts_with(prefix)) => {
                through("}")
            }
            '\\' => 1 + rest[1..].chars().next().map_or(0, char::len_utf8),
            '[' if in_class && rest.starts_with("[:") && rest.contains(":]") => through(":]"),
            '[' if !in_class => ["[^]", "[]"]
                .iter()
                .find(|opening| rest.starts_with(**opening))
                .map_or(1, |opening| opening.len()),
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
    let error = base::regex::check_syntax(&translate(pattern)).err()?.to_string();
    let why = error.rsplit_once("error: ")?.1;
    SHARED.iter().any(|shared| why.contains(shared)).then(|| format!("error parsing regexp: {why}"))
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

    #[test]
    fn all_compiled_patterns_together_are_bounded() {
        let mut cache = super::Cache::default();
        let large = super::compile(".{200}").expect("valid");
        for nth in 0..1000 {
            cache.insert(&nth.to_string(), Ok(large.clone()));
            assert!(cache.compiled.len() * large.bytes() <= super::CACHE_BYTES_MAX);
        }
        assert!(cache.compiled.len() < 1000 && cache.compiled.contains_key("999"));
    }
}
