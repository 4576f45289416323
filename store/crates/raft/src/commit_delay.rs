//! Spaces a sole voter's entries during a burst of writes. *Pure.*
//!
//! A fast disk has synced before more than two or three proposals have gathered. Each entry then
//! costs a sync and a wake-up of every watcher for little work, which an embedded store takes from
//! the CPU of its own clients. So, as with PostgreSQL's `commit_delay`, entries keep a distance
//! while many callers write at once. A few writers never wait, nor do those of a slow disk.

use std::time::Duration;

/// An entry with at least this many proposals starts or prolongs a burst.
const BURST_PROPOSALS: usize = 8;
/// A burst ends after so many smaller entries in a row.
const BURST_ENTRIES: u32 = 32;
/// In a burst, the time from one entry to the next.
const DISTANCE: Duration = Duration::from_millis(2);
/// So many queued proposals gain nothing by waiting for more.
pub(crate) const ENOUGH_PROPOSALS: usize = 32;

/// Detects bursts by the sizes of the last entries.
#[derive(Default)]
pub(crate) struct CommitDelay {
    entries_left: u32,
}

impl CommitDelay {
    /// Records an entry with this many proposals. During a burst, returns the pause before the
    /// next.
    pub(crate) fn after(&mut self, proposals: usize) -> Option<Duration> {
        self.entries_left = match proposals {
            BURST_PROPOSALS.. => BURST_ENTRIES,
            _ => self.entries_left.saturating_sub(1),
        };
        if self.entries_left > 0 { Some(DISTANCE) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_writers_at_once_start_a_burst_and_it_ends_without_them() {
        let mut delay = CommitDelay::default();
        assert!((0..100).all(|_| delay.after(BURST_PROPOSALS - 1).is_none()));
        assert_eq!(delay.after(BURST_PROPOSALS), Some(DISTANCE));
        assert!((1..BURST_ENTRIES).all(|_| delay.after(1).is_some()));
        assert_eq!(delay.after(1), None);
    }
}
