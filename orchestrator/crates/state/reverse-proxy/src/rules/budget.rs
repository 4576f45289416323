//! The memory of the regular expressions of all Ingresses. Pure.
//!
//! A path of 30 bytes can compile to megabytes, in the process that also serves the API. So each
//! Ingress is compiled within an [`Allowance`]: what its namespace and the whole [`Budget`] have
//! left. One that exceeds it answers 503. It stays charged, or every further one would take as long
//! to fail, and it is compiled again when there is more room.

use std::collections::{BTreeMap, BTreeSet};

use api::Key;
use base::regex::{Error, Regex};

/// An ordinary expression takes about 30 kB.
const INGRESS_BYTES_MAX: usize = 32 << 20;
const NAMESPACE_BYTES_MAX: usize = 96 << 20;
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// What a namespace gets even if others have taken the total.
const NAMESPACE_BYTES_MIN: usize = 2 << 20;
/// The charge for an expression that is too large: that shows only after so much is compiled.
const TOO_LARGE_BYTES: usize = 4 << 20;

/// What each Ingress has spent.
#[derive(Default)]
pub struct Budget {
    by_ingress: BTreeMap<Key, usize>,
    by_namespace: BTreeMap<String, usize>,
    total: usize,
    exceeded: BTreeSet<Key>,
}

impl Budget {
    /// What an Ingress may spend in place of what it has.
    pub fn allowance(&self, key: &Key) -> Allowance {
        let own = self.by_ingress.get(key).unwrap_or(&0);
        let neighbours = self.by_namespace.get(namespace(key)).unwrap_or(&0) - own;
        let shared = TOTAL_BYTES_MAX.saturating_sub(self.total - own);
        let (limit, scope) = (INGRESS_BYTES_MAX, "this Ingress")
            .min((NAMESPACE_BYTES_MAX.saturating_sub(neighbours), "this namespace's Ingresses"))
            .min((shared.max(NAMESPACE_BYTES_MIN.saturating_sub(neighbours)), "all Ingresses"));
        Allowance { limit, scope, spent: 0 }
    }

    /// Replaces the charge of an Ingress; `None` if it is gone.
    pub fn record(&mut self, key: &Key, used: Option<&Allowance>) {
        let old = self.by_ingress.remove(key).unwrap_or(0);
        let new = used.map_or(0, |used| used.spent.min(used.limit));
        let sum = self.by_namespace.remove(namespace(key)).unwrap_or(0) - old + new;
        if new > 0 {
            self.by_ingress.insert(key.clone(), new);
        }
        if sum > 0 {
            self.by_namespace.insert(namespace(key).to_owned(), sum);
        }
        self.total = self.total - old + new;

        if used.is_some_and(Allowance::is_exceeded) {
            self.exceeded.insert(key.clone());
        } else {
            self.exceeded.remove(key);
        }
    }

    /// The Ingresses that exceeded their allowances, and would get more now.
    pub fn with_more_room(&self) -> Vec<Key> {
        let has_more =
            |key: &&Key| self.allowance(key).limit > *self.by_ingress.get(key).unwrap_or(&0);
        self.exceeded.iter().filter(has_more).cloned().collect()
    }
}

/// Why an expression is refused, in one line. The parser's message begins with a drawing of it.
pub(crate) fn reason(error: &Error) -> String {
    error.to_string().rsplit("\nerror: ").next().unwrap_or_default().to_owned()
}

fn namespace(key: &Key) -> &str {
    key.namespace.as_deref().unwrap_or_default()
}

/// The memory for the expressions of one Ingress.
pub struct Allowance {
    limit: usize,
    /// Whose limit that is.
    scope: &'static str,
    spent: usize,
}

impl Allowance {
    /// Compiles an expression, unless the allowance is used up.
    pub(crate) fn spend(
        &mut self,
        compile: impl FnOnce() -> Result<Regex, Error>,
    ) -> Result<Regex, Error> {
        let compiled = if self.spent < self.limit { compile() } else { Err(Error::TooLarge) };
        self.spent += match &compiled {
            Ok(regex) => regex.bytes(),
            Err(Error::TooLarge) => TOO_LARGE_BYTES,
            Err(Error::Syntax(_)) => 0,
        };
        if self.is_exceeded() { Err(Error::TooLarge) } else { compiled }
    }

    /// Compiles an expression that must match a whole text.
    pub fn whole_regex(&mut self, expression: &str) -> Result<Regex, String> {
        // It is parsed alone first, or a `)` in it could close the group around it.
        let compiled = base::regex::check_syntax(expression)
            .and_then(|()| self.spend(|| Regex::for_bytes(&format!("^(?:{expression})$"))));
        compiled.map_err(|why| format!("regular expression {expression:?}: {}", reason(&why)))
    }

    /// Whether `other` would compile more of the same Ingress.
    pub fn falls_short_of(&self, other: &Self) -> bool {
        self.is_exceeded() && self.limit < other.limit
    }

    /// Why not all expressions were compiled.
    pub fn error(&self) -> Option<String> {
        let advice = "use fewer of them, or lower counts in {n,m}";
        self.is_exceeded().then(|| {
            format!("the regular expressions of {} take too much memory; {advice}", self.scope)
        })
    }

    fn is_exceeded(&self) -> bool {
        self.spent > self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_bounded_and_no_namespace_starves_another() {
        let mut budget = Budget::default();
        let taken = ["a", "b", "c", "d"].map(|namespace| {
            for nth in 0..9 {
                let key = Key::namespaced(namespace, nth.to_string());
                budget
                    .record(&key, Some(&Allowance { spent: usize::MAX, ..budget.allowance(&key) }));
            }
            budget.by_namespace[namespace] >> 20
        });
        assert_eq!(taken, [96, 96, 64, 2]);
        assert_eq!(budget.with_more_room(), []);
        budget.exceeded.clone().iter().for_each(|key| budget.record(key, None));
        assert!(budget.total == 0 && budget.by_namespace.is_empty() && budget.exceeded.is_empty());
    }
}
