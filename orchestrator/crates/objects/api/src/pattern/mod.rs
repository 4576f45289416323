//! Regular expressions as Go reads them.

mod translate;
mod alphabet;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use self::alphabet::Alphabet;
use self::translate::translate;
use base::regex::{Error, Regex};

/// Memory of all compiled patterns of the process: some two thousand ordinary ones.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// What an entry takes beside its pattern and its expression.
const ENTRY_BYTES: usize = 256;

static CACHE: Mutex<Cache> = Mutex::new(Cache { compiled: BTreeMap::new(), bytes: 0 });

type Compiled = Result<Arc<Pattern>, String>;

/// Compiles a pattern in RE2's syntax, or finds it compiled. Schemas and rules keep only the text
/// and ask for each match, so that the cache bounds the memory of them all.
pub(crate) fn compile(pattern: &str) -> Compiled {
    let cache = || CACHE.lock();
    if let Some(known) = cache().compiled.get(pattern) {
        return known.clone();
    }
    let compiled = Pattern::new(&translate(pattern));
    let compiled = compiled.map(Arc::new).map_err(|why| format!("error parsing regexp: {why}"));
    cache().insert(pattern, compiled.clone());
    compiled
}

/// A compiled pattern.
#[derive(Debug)]
pub(crate) struct Pattern {
    regex: Regex,
    /// The symbols that `regex` is written in, if the pattern has Unicode classes.
    alphabet: Option<Alphabet>,
}

impl Pattern {
    fn new(pattern: &str) -> Result<Self, Error> {
        if pattern.contains("\\p") || pattern.contains("\\P") {
            // This also bounds the memory of the parser.
            base::regex::check_syntax(pattern)?;
            if let Some((alphabet, shrunk)) = Alphabet::shrink(pattern)
                && let Ok(regex) = Regex::for_text(&shrunk)
            {
                return Ok(Self { regex, alphabet: Some(alphabet) });
            }
        }
        Ok(Self { regex: Regex::for_text(pattern)?, alphabet: None })
    }

    /// Whether it matches anywhere.
    pub(crate) fn is_match(&self, text: &str) -> bool {
        match &self.alphabet {
            Some(alphabet) if !text.is_ascii() => self.regex.is_match(alphabet.encode(text)),
            _ => self.regex.is_match(text),
        }
    }

    /// The first matches that do not overlap.
    pub(crate) fn find_all(&self, text: &str, count_max: usize) -> Vec<Range<usize>> {
        let Some(alphabet) = &self.alphabet else { return self.regex.find_all(text, count_max) };
        let encoded = alphabet.encode(text);

        // A symbol may have fewer bytes than its character, so both texts are walked in step.
        let mut pairs = encoded.char_indices().zip(text.char_indices()).peekable();
        let mut offset_in_text = |offset: usize| {
            while pairs.next_if(|((at, _), _)| *at < offset).is_some() {}
            pairs.peek().map_or(text.len(), |(_, (at, _))| *at)
        };
        let found = self.regex.find_all(&encoded, count_max).into_iter();
        found.map(|range| offset_in_text(range.start)..offset_in_text(range.end)).collect()
    }

    fn bytes(&self) -> usize {
        self.regex.bytes() + self.alphabet.as_ref().map_or(0, Alphabet::bytes)
    }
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

/// A syntax error that Go reports too, for which a definition is refused. Any other pattern that
/// does not compile refuses the values that it is to check.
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
            (r"^[\p{L}-_+--]+$", "ä-_,", "."),
            (r"^[--/a-c-e]+$", ".-be", "d"),
            (r"^\101[\0-\40]a{1,x}$", "A a{1,x}", "A a"),
            (r"^(?P<a>\p{^L})(?P<a>[^\p{Cs}])$", "1ä", "ä1"),
            (r"(?-i)a\b.\B", "aä", "ab"),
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

    #[test]
    fn a_repeated_unicode_class_takes_little_memory() {
        let tag = super::compile(r"^[\p{L}\p{Z}\p{N}_.:/=+@-]{0,256}$").expect("valid");
        assert!(tag.is_match("Zürich 1") && tag.is_match(&"東".repeat(256)));
        assert!(!tag.is_match("a;b") && !tag.is_match("€") && !tag.is_match(&"東".repeat(257)));
        assert!(tag.bytes() < 1 << 20, "{}", tag.bytes());
    }

    #[test]
    fn symbols_give_the_same_matches_as_characters() {
        let atoms = [r"\p{Greek}", r"[^\pZé]", "é東", "(?i:k)", ".", "(?:é+)", "(a|🙂|)", "$"];
        let text = "aé東αΩ \u{a0}ééK\u{212a}\n🙂\u{80}\u{d7ff}\u{e000}\u{10ffff}é東a";
        for first in atoms {
            for (second, repeat) in atoms.iter().zip(["?", "{1,2}", "*?"].iter().cycle()) {
                let pattern = format!(r"{first}{repeat}{second}\pZ?");
                let shrunk = super::Pattern::new(&pattern).expect("valid");
                let plain = super::Regex::for_text(&pattern).expect("valid");
                assert!(shrunk.alphabet.is_some(), "{pattern}");
                assert_eq!(shrunk.find_all(text, 99), plain.find_all(text, 99), "{pattern}");
            }
        }
    }
}
