//! What the type of a condition says about its object. Pure.
//!
//! Anybody may add conditions, and the API does not say whether `True` is good. But the names follow
//! a convention: those of Kubernetes, of node-problem-detector and of most operators.

/// A type that ends with one of these is true while all is well.
const GOOD_WORDS: &str = "Ready Healthy Available Reachable Synced Allowed";
/// A type that contains one of these is true while something is wrong.
const FAULT_WORDS: &str = "Pressure Unavailable Unreachable Unhealthy NotReady Problem Error Fail \
    Deadlock Readonly ReadOnly Corrupt Frequent Shutdown Degraded Stalled";

/// What it means that a condition is true.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Polarity {
    Good,
    Bad,
    Unknown,
}

impl Polarity {
    pub fn of(condition_type: &str) -> Self {
        let ends_well = |word: &str| {
            condition_type.strip_suffix(word).is_some_and(|prefix| !prefix.ends_with("Not"))
        };
        if GOOD_WORDS.split(' ').any(ends_well) {
            Self::Good
        } else if FAULT_WORDS.split(' ').any(|word| condition_type.contains(word)) {
            Self::Bad
        } else {
            Self::Unknown
        }
    }
}
