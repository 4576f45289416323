//! A bound on the bytes that a pod's spec expands to. Pure.
//!
//! A few lines can refer to a large value thousands of times, or double a variable with each
//! definition. So the sum is bounded, and each piece is counted before the next is made.

use std::cell::Cell;

use crate::env::{ConfigError, expand};

/// Counts the bytes that a spec has expanded to, against a limit.
#[derive(Debug, Clone)]
pub struct Budget {
    /// What is being expanded, as the error message names it.
    what: &'static str,
    bytes_max: usize,
    spent: Cell<usize>,
}

impl Budget {
    pub fn new(what: &'static str, bytes_max: usize) -> Self {
        Self { what, bytes_max, spent: Cell::new(0) }
    }

    /// Counts `bytes`, and fails if the total is then over the limit.
    pub fn spend(&self, bytes: usize) -> Result<(), ConfigError> {
        self.spent.set(self.spent.get().saturating_add(bytes));
        self.check()
    }

    /// Fails once too much has been spent.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.spent.get() <= self.bytes_max {
            return Ok(());
        }
        Err(ConfigError(format!(
            "{} would take more than {} KiB; refer to fewer or smaller values",
            self.what,
            self.bytes_max >> 10
        )))
    }

    /// Expands `$(NAME)` as [`expand`] does, and counts each value that it inserts.
    pub fn expand<'a>(
        &self,
        text: &str,
        mut lookup: impl FnMut(&str) -> Option<&'a str>,
    ) -> Result<String, ConfigError> {
        let is_affordable = |value: &&str| self.spend(value.len()).is_ok();
        let expanded = expand(text, |name| lookup(name).filter(is_affordable).map(str::to_owned));
        self.check()?;
        Ok(expanded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_texts_share_the_bound() {
        let budget = Budget::new("the words", 10);
        let expanded = |text| budget.expand(text, |_| Some("12345")).ok();
        assert_eq!(expanded("$(A), $(A)").as_deref(), Some("12345, 12345"));
        assert_eq!(expanded("$(A)"), None);
    }
}
