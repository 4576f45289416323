//! What a cluster guarantees, one file for each guarantee. Each checker is a function of the history.
//!
//! [`replay`] first: the list of all that was persisted. On it [`revisions`] judges every request in
//! one sorted pass, since each answer names its place in that list, and finds out what became of the
//! writes that were never answered. Then come those that take no revision's word for anything:
//! [`registers`] searches for an order that explains the values, [`lists`] looks for cycles among
//! transactions that append, [`sets`] for elements that vanish. [`watches`], [`leases`], [`locks`]
//! and [`replicas`] judge what their names say, and [`volume`] whether enough happened.

mod replay;
mod revisions;
mod registers;
mod lists;
mod sets;
mod watches;
mod leases;
mod locks;
mod replicas;
mod volume;
#[cfg(test)]
mod tests;

use super::history::{History, Time};
use replay::Replay;

/// A guarantee that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// What should be.
    pub guarantee: &'static str,
    /// When it was seen not to be.
    pub at: Time,
    /// What was seen.
    pub what: String,
}

/// How long the description of a violation may be.
const BRIEF: usize = 1500;

impl Violation {
    fn new(guarantee: &'static str, at: Time, what: String) -> Self {
        let what = match what.char_indices().nth(BRIEF) {
            Some((end, _)) => format!("{} …", &what[..end]),
            None => what,
        };
        Self { guarantee, at, what }
    }
}

/// What is to be said of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Promises that were broken, in the order of time.
    pub violations: Vec<Violation>,
    /// Why the history proves less than it should.
    pub inconclusive: Vec<String>,
}

impl Verdict {
    pub(super) fn broken(&mut self, guarantee: &'static str, at: Time, what: String) {
        self.violations.push(Violation::new(guarantee, at, what));
    }
}

/// Judges a history by every guarantee.
pub fn all(history: &History) -> Verdict {
    let mut verdict = Verdict::default();
    let replay = Replay::new(history, &mut verdict);
    let resolved = revisions::check(history, &replay, &mut verdict);
    registers::check(history, &mut verdict);
    lists::check(history, &mut verdict);
    sets::check(history, &mut verdict);
    watches::check(history, &replay, &mut verdict);
    leases::check(history, &replay, &resolved, &mut verdict);
    locks::check(history, &replay, &mut verdict);
    replicas::check(history, &mut verdict);
    volume::check(history, &mut verdict);
    for failure in &history.failures {
        verdict.broken("the cluster works", failure.at, failure.what.clone());
    }
    verdict.violations.sort_by_key(|violation| violation.at);
    verdict
}
