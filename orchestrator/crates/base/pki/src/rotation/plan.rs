//! The shared files of `pki/` in each phase of a rotation. Pure.
//!
//! A file of keys or CAs is a list: its first entry signs, and all are trusted.
//!
//! | phase | list |
//! |---|---|
//! | `Share` | old |
//! | `Trust` | old, new |
//! | `Issue` | new, old |
//! | `Drop` | new |
//!
//! Machines that are one phase apart accept each other. "Old" may itself be a list, so a rotation
//! can begin in the middle of another.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Texts by file name. An empty text stands for no file.
pub type Files = BTreeMap<String, String>;

/// What a rotation replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Scope {
    /// All CAs, and the next two.
    Ca,
    /// The administrator's certificates and token.
    Admin,
    /// The key of service-account tokens.
    TokenKey,
    /// The API server's certificate from a former CA.
    FormerCa,
}

impl Scope {
    /// Whether it replaces `part`.
    pub fn includes(self, part: Self) -> bool {
        self == part || (self == Self::Ca && part != Self::FormerCa)
    }
}

/// How far a rotation is. A phase begins when every machine has confirmed the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The masters get the new keys, and do not use them.
    Share,
    /// The new keys are accepted too.
    Trust,
    /// The new keys sign.
    Issue,
    /// The old keys are refused.
    Drop,
}

impl Phase {
    /// The phase after it.
    pub fn next(self) -> Option<Self> {
        [Self::Trust, Self::Issue, Self::Drop].into_iter().find(|later| *later > self)
    }
}

/// Each file's text in `Trust`, `Issue` and `Drop`. It holds keys, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Plan(BTreeMap<String, [String; 3]>);

impl Plan {
    pub(super) fn set(&mut self, name: &str, texts: [&str; 3]) {
        self.0.insert(name.to_owned(), texts.map(str::to_owned));
    }

    /// Replaces the entries of a list.
    pub(super) fn roll(&mut self, name: &str, old: &str, new: &str) {
        self.set(name, [&joined(old, new), &joined(new, old), new]);
    }

    /// Replaces a file when the new keys begin to sign.
    pub(super) fn switch(&mut self, name: &str, old: &str, new: &str) {
        self.set(name, [old, new, new]);
    }

    pub(super) fn files(&self, phase: Phase) -> Files {
        let nth = match phase {
            Phase::Share => return Files::new(),
            Phase::Trust => 0,
            Phase::Issue => 1,
            Phase::Drop => 2,
        };
        self.0.iter().map(|(name, texts)| (name.clone(), texts[nth].clone())).collect()
    }
}

/// The lines of both texts.
pub(super) fn joined(first: &str, second: &str) -> String {
    first.lines().chain(second.lines()).flat_map(|line| [line, "\n"]).collect()
}
