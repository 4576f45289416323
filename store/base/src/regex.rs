//! Regular expressions that a user wrote. Each knows its memory, so that its owner can bound the
//! sum. Pure.
//!
//! The `regex` crate limits only the automaton. Its parser takes kilobytes for each class, a search
//! takes the product of states and groups, and every thread keeps a cache of megabytes for every
//! expression. All three are bounded here.

use std::ops::Range;

use parking_lot::Mutex;
use regex_automata::Input;
use regex_automata::meta::{self, Cache};
use regex_automata::nfa::thompson::WhichCaptures;
use regex_automata::util::iter::Searcher;
use regex_automata::util::syntax;

const TEXT_BYTES_MAX: usize = 64 << 10;
const CLASSES_MAX: usize = 1000;
/// Of the automaton, as in the `regex` crate: a Unicode class takes some 20 kB each time it repeats.
const UNICODE_BYTES_MAX: usize = 10 << 20;
const ASCII_BYTES_MAX: usize = 1 << 20;
/// The size of the automata times their groups, which is about what one search takes.
const SEARCH_BYTES_MAX: usize = 32 << 20;
/// The engine's own structures, which it does not count.
const FIXED_BYTES: usize = 8 << 10;
/// A cache is kept for the next search if it exceeds the automata by at most this.
const CACHE_EXTRA_BYTES: usize = 8 << 10;

/// Why an expression is not compiled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// With the parser's message.
    Syntax(String),
    /// It exceeds a limit.
    TooLarge,
}

impl std::fmt::Display for Error {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.write_str(match self {
            Self::Syntax(why) => why,
            Self::TooLarge => "expression too large",
        })
    }
}

/// A compiled expression.
#[derive(Debug)]
pub struct Regex {
    engine: meta::Regex,
    compiled_bytes: usize,
    cache: Mutex<Option<Box<Cache>>>,
}

impl Regex {
    /// For Unicode text. Its groups capture nothing.
    pub fn for_text(pattern: &str) -> Result<Self, Error> {
        let config = meta::Config::new().nfa_size_limit(Some(UNICODE_BYTES_MAX));
        Self::new(pattern, config.which_captures(WhichCaptures::Implicit), syntax::Config::new())
    }

    /// For any bytes. Its classes are ASCII.
    pub fn for_bytes(pattern: &str) -> Result<Self, Error> {
        let config = meta::Config::new().nfa_size_limit(Some(ASCII_BYTES_MAX)).utf8_empty(false);
        Self::new(pattern, config, syntax::Config::new().unicode(false).utf8(false))
    }

    fn new(pattern: &str, config: meta::Config, syntax: syntax::Config) -> Result<Self, Error> {
        check_length(pattern)?;
        let mut builder = meta::Builder::new();
        let built = builder.configure(config.pool_capacity(1)).syntax(syntax).build(pattern);
        let engine = built.map_err(|error| {
            error.syntax_error().map_or(Error::TooLarge, |why| Error::Syntax(why.to_string()))
        })?;
        let compiled_bytes = engine.memory_usage();
        if compiled_bytes.saturating_mul(engine.captures_len()) > SEARCH_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(Self { engine, compiled_bytes, cache: Mutex::default() })
    }

    /// The most memory that it holds between searches.
    pub fn bytes(&self) -> usize {
        FIXED_BYTES + self.compiled_bytes + self.cache_bytes_max()
    }

    /// Whether it matches anywhere.
    pub fn is_match(&self, text: impl AsRef<[u8]>) -> bool {
        let input = Input::new(text.as_ref()).earliest(true);
        self.with_cache(|cache| self.engine.is_match_with(cache, &input))
    }

    /// The first matches that do not overlap.
    pub fn find_all(&self, text: &str, count_max: usize) -> Vec<Range<usize>> {
        self.with_cache(|cache| {
            let mut searcher = Searcher::new(Input::new(text));
            let next = || searcher.advance(|input| Ok(self.engine.search_with(cache, input)));
            std::iter::from_fn(next).take(count_max).map(|found| found.range()).collect()
        })
    }

    /// The groups of the first match, by number. One that took no part in it is empty.
    pub fn groups<'a>(&self, text: &'a [u8]) -> Vec<&'a [u8]> {
        let input = Input::new(text);
        let mut groups = self.engine.create_captures();
        self.with_cache(|cache| self.engine.search_captures_with(cache, &input, &mut groups));
        groups.iter().map(|span| &text[span.map_or(0..0, |span| span.range())]).collect()
    }

    fn cache_bytes_max(&self) -> usize {
        self.compiled_bytes + CACHE_EXTRA_BYTES
    }

    fn with_cache<T>(&self, search: impl FnOnce(&mut Cache) -> T) -> T {
        let Some(mut kept) = self.cache.try_lock() else {
            return search(&mut self.engine.create_cache());
        };
        let found = search(kept.get_or_insert_with(|| Box::new(self.engine.create_cache())));
        kept.take_if(|cache| cache.memory_usage() > self.cache_bytes_max());
        found
    }
}

/// Parses an expression for Unicode text, and does not compile it.
pub fn check_syntax(pattern: &str) -> Result<(), Error> {
    check_length(pattern)?;
    syntax::parse(pattern).map(drop).map_err(|why| Error::Syntax(why.to_string()))
}

fn check_length(pattern: &str) -> Result<(), Error> {
    let starts = ["[", r"\p", r"\P", r"\w", r"\W"];
    let classes: usize = starts.iter().map(|start| pattern.matches(start).count()).sum();
    let fits = pattern.len() <= TEXT_BYTES_MAX && classes <= CLASSES_MAX;
    fits.then_some(()).ok_or(Error::TooLarge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_take_much_memory_to_parse_compile_or_search_is_refused() {
        assert_eq!(check_syntax(&r"\pL".repeat(2000)), Err(Error::TooLarge));
        for pattern in ["(a{1000}){1000}", &"(a?)".repeat(2000)] {
            assert_eq!(Regex::for_bytes(pattern).err(), Some(Error::TooLarge));
        }
    }

    #[test]
    fn only_a_small_cache_is_kept() {
        let counting = String::from_iter((0..500).map(|number| format!("{number:b}")));
        for (pattern, text, is_kept) in [
            ("(?is)^/api/v[0-9]+/customers(/|$)(.*)", "/api/v1/customers/7/orders", true),
            ("^[01]*1[01]{12}[a-z]", &counting, false),
        ] {
            let regex = Regex::for_bytes(pattern).expect("valid");
            regex.groups(text.as_bytes());
            assert_eq!(regex.cache.lock().is_some(), is_kept, "{pattern}");
            assert!(regex.bytes() < 40 << 10, "{pattern}: {}", regex.bytes());
        }
    }
}
