//! A user's regular expression, which matches a line as it was written or [as it is
//! shown](crate::archive::fields). Pure.
//!
//! Parsing JSON costs many times more than a match. So a line is parsed only if it has the words
//! that every match contains: `order=7` needs `order` and `7`, which read alike in both forms.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};

use crate::archive::fields::{as_shown, has_objects};

/// The bound of a compiled pattern, and of its cache on each thread. `\w{64}` takes most of it.
const PATTERN_BYTES_MAX: usize = 4 << 20;
/// The size up to which a pattern adds no weight. Nearly all patterns that people write take less.
const SMALL_PATTERN_BYTES: usize = 512 << 10;
/// The most requirements that are checked before a line is parsed.
const REQUIREMENTS_MAX: usize = 4;
/// The most words of one requirement, and the most letters of one word.
const WORDS_MAX: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct Pattern {
    pub(crate) regex: Regex,
    /// The compiled [`Requirement`]s. A line of JSON is parsed only if it matches all of them.
    required: Vec<Regex>,
}

/// Words of which a match contains at least one.
type Requirement = Vec<String>;

impl Pattern {
    /// Compiles a pattern as [`compile`] does, and finds the words that it requires.
    pub(crate) fn new(
        name: &str,
        text: &str,
        ignore_case: bool,
        weight: &mut usize,
    ) -> Result<Option<Self>, String> {
        let Some(regex) = compile(name, text, ignore_case, weight)? else { return Ok(None) };

        // Long words rule out the most lines.
        let mut all = regex_syntax::parse(text).map(|hir| requirements(&hir)).unwrap_or_default();
        all.sort_by_key(|words| std::cmp::Reverse(shortest(words)));
        let build = |words: &Requirement| {
            RegexBuilder::new(&words.join("|")).case_insensitive(ignore_case).build().ok()
        };
        let required = all.iter().take(REQUIREMENTS_MAX).filter_map(build).collect();
        Ok(Some(Self { regex, required }))
    }

    pub(crate) fn is_match(&self, line: &[u8]) -> bool {
        self.regex.is_match(line)
            || (line.starts_with(b"{")
                && self.has_required_words(line)
                && as_shown(line).is_some_and(|shown| self.regex.is_match(&shown)))
    }

    /// Whether one of these lines may match only as it is shown.
    pub(crate) fn may_match_fields(&self, text: &[u8]) -> bool {
        self.has_required_words(text) && has_objects(text)
    }

    fn has_required_words(&self, text: &[u8]) -> bool {
        self.required.iter().all(|words| words.is_match(text))
    }
}

/// Compiles the query's field `name`; `None` if it is empty. A large pattern adds to `weight`.
pub(crate) fn compile(
    name: &str,
    pattern: &str,
    ignore_case: bool,
    weight: &mut usize,
) -> Result<Option<Regex>, String> {
    if pattern.is_empty() {
        return Ok(None);
    }

    let mut builder = RegexBuilder::new(pattern);
    builder.case_insensitive(ignore_case).multi_line(true).crlf(true);
    builder.dfa_size_limit(PATTERN_BYTES_MAX);
    let built = match builder.size_limit(SMALL_PATTERN_BYTES).build() {
        Err(regex::Error::CompiledTooBig(_)) => {
            *weight += PATTERN_BYTES_MAX / SMALL_PATTERN_BYTES - 1;
            builder.size_limit(PATTERN_BYTES_MAX).build()
        }
        small => small,
    };
    built.map(Some).map_err(|error| format!("{name}: {error}"))
}

/// The requirements that every match of `hir` meets. The parser bounds the depth of the recursion.
fn requirements(hir: &Hir) -> Vec<Requirement> {
    match hir.kind() {
        HirKind::Literal(literal) => {
            let words = literal.0.split(|byte| !byte.is_ascii_alphanumeric());
            let start =
                |word: &[u8]| word.iter().take(WORDS_MAX).copied().map(char::from).collect();
            words.filter(|word| !word.is_empty()).map(|word| vec![start(word)]).collect()
        }
        HirKind::Concat(parts) => parts.iter().flat_map(requirements).collect(),
        HirKind::Capture(group) => requirements(&group.sub),
        HirKind::Repetition(repeated) if repeated.min > 0 => requirements(&repeated.sub),
        HirKind::Alternation(branches) => {
            let best = |branch| requirements(branch).into_iter().max_by_key(shortest);
            let words = Option::<Vec<_>>::from_iter(branches.iter().map(best));
            Vec::from_iter(words.map(|all| all.concat()).filter(|all| all.len() <= WORDS_MAX))
        }
        _ => Vec::new(),
    }
}

fn shortest(words: &Requirement) -> usize {
    words.iter().map(String::len).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_every_match_has_are_required() {
        for (pattern, required) in [
            (r"request_id=7f3a", "request id 7f3a"),
            (r"^(order=7|no card)+ x?\d", "order|card"),
            (r"a=1|\d", ""),
            (r"(?i)order", ""),
        ] {
            let all = requirements(&regex_syntax::parse(pattern).unwrap());
            assert_eq!(Vec::from_iter(all.iter().map(|it| it.join("|"))).join(" "), required);
        }
    }
}
