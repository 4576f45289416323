//! Tells a rapid-reset flood (CVE-2023-44487) from a client that gives up on some of its calls.
//!
//! `h2` counts only the reset streams that wait in its queue, and so misses a flood that the server
//! keeps up with. They are counted here as they are taken, however they were read.

/// By how many the streams that were reset before they were looked at may outnumber the others. A
/// caller that gives up may take hundreds of calls back at once, and one that was never looked at
/// costs little.
pub(super) const RESET_STREAMS_MAX: usize = 4096;

/// The resets of one connection that no later call has made up for.
#[derive(Default)]
pub(super) struct Resets(usize);

impl Resets {
    /// Counts a request as it is taken.
    pub(super) fn count(&mut self, reset: bool) {
        self.0 = if reset { self.0 + 1 } else { self.0.saturating_sub(1) };
    }

    pub(super) fn is_flood(&self) -> bool {
        self.0 > RESET_STREAMS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a call makes up for one earlier reset, and for none that comes later.
    #[test]
    fn calls_make_up_for_earlier_resets_only() {
        let mut resets = Resets::default();
        (0..100).for_each(|_| resets.count(false));
        (0..RESET_STREAMS_MAX).for_each(|_| resets.count(true));
        resets.count(false);
        resets.count(true);
        assert!(!resets.is_flood());
        resets.count(true);
        assert!(resets.is_flood());
    }
}
