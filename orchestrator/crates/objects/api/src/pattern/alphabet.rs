//! Shrinks the Unicode classes of a pattern. Pure.
//!
//! The automaton for `\p{L}` takes tens of kilobytes, and `{0,256}` copies it 256 times. But a
//! pattern tells only a few groups of characters apart: for `\p{L}+é` they are `é`, the other
//! letters, and the rest. So each group beyond ASCII gets one *symbol*, and both the pattern and the
//! text are rewritten in symbols. ASCII stays as it is.

use std::collections::BTreeSet;

use regex_syntax::hir::{
    Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition,
};

/// The symbols are the characters from this one to U+00FF.
const FIRST_SYMBOL: u8 = 0x80;

/// Sorted, inclusive ranges of characters beyond ASCII.
type Set = Vec<(char, char)>;

/// Maps each character to the symbol of its group.
#[derive(Debug)]
pub(super) struct Alphabet {
    /// The first character of each run, in order, and the run's symbol.
    runs: Vec<(char, u8)>,
    /// One character of each group, in the order of the symbols.
    samples: Vec<char>,
}

impl Alphabet {
    /// The alphabet of a pattern, and the pattern in its symbols. `None` if the pattern is invalid,
    /// or has more than 128 different sets or groups.
    pub(super) fn shrink(pattern: &str) -> Option<(Self, String)> {
        let hir = regex_syntax::parse(pattern).ok()?;
        let mut sets = BTreeSet::new();
        collect_sets(&hir, &mut sets);

        let alphabet = Self::separating(&sets)?;
        let rewritten = alphabet.rewrite(&hir).to_string();
        Some((alphabet, rewritten))
    }

    /// Groups the characters that are members of the same sets.
    fn separating(sets: &BTreeSet<Set>) -> Option<Self> {
        if sets.len() > u128::BITS as usize {
            return None;
        }
        let mut starts = BTreeSet::from([char::from(FIRST_SYMBOL)]);
        for (first, last) in sets.iter().flatten() {
            starts.insert(*first);
            starts.extend((*last..=char::MAX).nth(1));
        }

        let mut alphabet = Self { runs: Vec::new(), samples: Vec::new() };
        let mut groups = Vec::new();
        for start in starts {
            let memberships =
                sets.iter().fold(0, |bits, set| bits << 1 | u128::from(contains(set, start)));
            let group =
                groups.iter().position(|known| *known == memberships).unwrap_or_else(|| {
                    groups.push(memberships);
                    alphabet.samples.push(start);
                    groups.len() - 1
                });
            alphabet.runs.push((start, u8::try_from(group).ok()?.checked_add(FIRST_SYMBOL)?));
        }
        Some(alphabet)
    }

    /// The text in symbols. It has as many characters as before.
    pub(super) fn encode(&self, text: &str) -> String {
        let symbol = |c: char| match self.runs.partition_point(|(start, _)| *start <= c) {
            0 => c,
            after => char::from(self.runs[after - 1].1),
        };
        text.chars().map(symbol).collect()
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.runs) + size_of_val(&*self.samples)
    }

    fn rewrite(&self, hir: &Hir) -> Hir {
        let each = |parts: &[Hir]| parts.iter().map(|part| self.rewrite(part)).collect();
        match hir.kind() {
            HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => hir.clone(),
            HirKind::Literal(text) => {
                Hir::literal(self.encode(&String::from_utf8_lossy(&text.0)).into_bytes())
            }
            HirKind::Class(Class::Unicode(class)) => {
                Hir::class(Class::Unicode(self.rewrite_class(class)))
            }
            HirKind::Repetition(repetition) => {
                // Without a group, `(?:a+)?` would be printed as the lazy `a+?`.
                let sub = Box::new(self.rewrite(&repetition.sub));
                let group = Hir::capture(Capture { index: 1, name: None, sub });
                Hir::repetition(Repetition { sub: Box::new(group), ..*repetition })
            }
            HirKind::Capture(group) => self.rewrite(&group.sub),
            HirKind::Concat(parts) => Hir::concat(each(parts)),
            HirKind::Alternation(parts) => Hir::alternation(each(parts)),
        }
    }

    fn rewrite_class(&self, class: &ClassUnicode) -> ClassUnicode {
        let ascii = class.iter().filter(|range| range.start().is_ascii());
        let ascii =
            ascii.map(|range| ClassUnicodeRange::new(range.start(), range.end().min('\x7f')));

        let set = beyond_ascii(class);
        let symbols = (char::from(FIRST_SYMBOL)..).zip(&self.samples);
        let symbols = symbols.filter(|(_, sample)| contains(&set, **sample));
        ClassUnicode::new(ascii.chain(symbols.map(|(c, _)| ClassUnicodeRange::new(c, c))))
    }
}

fn collect_sets(hir: &Hir, sets: &mut BTreeSet<Set>) {
    match hir.kind() {
        HirKind::Literal(text) => {
            let text = String::from_utf8_lossy(&text.0);
            sets.extend(text.chars().filter(|c| !c.is_ascii()).map(|c| vec![(c, c)]));
        }
        HirKind::Class(Class::Unicode(class)) => _ = sets.insert(beyond_ascii(class)),
        other => other.subs().iter().for_each(|sub| collect_sets(sub, sets)),
    }
}

fn beyond_ascii(class: &ClassUnicode) -> Set {
    let ranges = class.iter().filter(|range| !range.end().is_ascii());
    ranges.map(|range| (range.start().max(FIRST_SYMBOL.into()), range.end())).collect()
}

fn contains(set: &[(char, char)], c: char) -> bool {
    set.get(set.partition_point(|(_, last)| *last < c)).is_some_and(|(first, _)| *first <= c)
}
