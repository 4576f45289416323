//! Decides when a leader's appends go out to one follower, and merges those that wait.
//!
//! A message costs both members a system call and a wake-up, and one with entries costs the follower
//! a sync. So, as in Nagle's algorithm, a busy stream holds small messages back for a short time:
//!
//! | the append has | it goes out |
//! |---|---|
//! | entries | when the follower has acknowledged all earlier entries |
//! | a commit index that the follower's own clients wait for | at once |
//! | only another commit index | with the next entries; at once if none went out recently |
//!
//! Nothing is held for longer than [`HOLD_MAX`], so a distant or slow follower still has many
//! messages in flight.

use super::peers::AppendEntries;
use std::collections::VecDeque;
use std::time::Duration;
use store_engine::wal::LogId;
use tokio::time::Instant;

/// How long a message waits for others to share its cost: a few round trips with a sync each.
const HOLD_MAX: Duration = Duration::from_millis(5);

/// A message of this size is worth its cost.
pub(crate) const HOLD_BYTES_MAX: usize = 64 << 10;

/// When the held append must be sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Now,
    At(Instant),
}

/// The unsent part of one replication stream.
#[derive(Default)]
pub(crate) struct Coalescer {
    /// The merged appends, and when the first of them came.
    held: Option<(AppendEntries, Instant)>,
    held_bytes: usize,
    /// The last entry that was sent, until it is acknowledged.
    unacknowledged: Option<LogId>,
    /// The newest commit index that was sent, and when it first went out.
    committed: Option<(LogId, Instant)>,
    /// Indexes of the follower's own proposals that it does not know to be committed.
    awaited: VecDeque<u64>,
}

impl Coalescer {
    /// Takes the next append of the stream. `own` are the indexes of its entries that the follower
    /// has proposed.
    pub(crate) fn push(
        &mut self,
        append: AppendEntries,
        own: impl Iterator<Item = u64>,
        now: Instant,
    ) {
        self.awaited.extend(own);
        self.held_bytes += append.entries.iter().map(|entry| entry.body.len()).sum::<usize>();

        let Some((held, _)) = &mut self.held else {
            self.held = Some((append, now));
            return;
        };
        assert_eq!((held.vote, held.last()), (append.vote, append.previous), "a gap in a stream");
        held.entries.extend(append.entries);
        held.committed = append.committed;
    }

    /// Records that the follower has the log up to this entry. Returns whether later ones are in flight.
    pub(crate) fn matched(&mut self, upto: LogId) -> bool {
        self.unacknowledged.take_if(|last| *last <= upto);
        self.unacknowledged.is_some()
    }

    /// When the held append is to be sent, if there is one.
    pub(crate) fn due(&self) -> Option<Due> {
        let (held, since) = self.held.as_ref()?;
        let committed = held.committed.map(|id| id.index);
        let is_awaited = self.awaited.front().is_some_and(|index| Some(*index) <= committed);
        let is_busy = if held.entries.is_empty() {
            self.committed.is_some_and(|(_, sent)| *since < sent + HOLD_MAX)
        } else {
            self.unacknowledged.is_some() && self.held_bytes < HOLD_BYTES_MAX
        };
        Some(if is_busy && !is_awaited { Due::At(*since + HOLD_MAX) } else { Due::Now })
    }

    /// Takes the held append in order to send it.
    pub(crate) fn take(&mut self, now: Instant) -> Option<AppendEntries> {
        let (append, _) = self.held.take()?;
        self.held_bytes = 0;
        self.unacknowledged = append.entries.last().map(|entry| entry.id).or(self.unacknowledged);

        if let Some(committed) = append.committed {
            self.awaited.retain(|index| *index > committed.index);
            if self.committed.is_none_or(|(sent, _)| sent < committed) {
                self.committed = Some((committed, now));
            }
        }
        Some(append)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter::{empty, once};
    use std::ops::Range;
    use store_engine::wal::{Entry, Vote};

    fn id(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    fn append(entries: Range<u64>, committed: u64) -> AppendEntries {
        AppendEntries {
            vote: Vote { term: 1, node: 1, committed: true },
            previous: Some(id(entries.start - 1)),
            entries: entries
                .map(|index| Entry { id: id(index), tag: 1, body: vec![0; 1024].into() })
                .collect(),
            committed: Some(id(committed)),
        }
    }

    /// A stream on which entry 5 is in flight.
    fn busy(own: impl Iterator<Item = u64>) -> (Coalescer, Instant) {
        let (mut stream, now) = (Coalescer::default(), Instant::now());
        stream.push(append(5..6, 4), own, now);
        assert_eq!(stream.due(), Some(Due::Now));
        assert_eq!((stream.take(now), stream.due()), (Some(append(5..6, 4)), None));
        (stream, now)
    }

    #[test]
    fn entries_are_merged_until_the_earlier_ones_are_acknowledged() {
        let (mut stream, now) = busy(empty());
        stream.push(append(6..7, 4), empty(), now);
        stream.push(append(7..9, 5), empty(), now + HOLD_MAX / 2);
        assert!(stream.matched(id(4)));
        assert_eq!(stream.due(), Some(Due::At(now + HOLD_MAX)));
        assert!(!stream.matched(id(5)));
        assert_eq!((stream.due(), stream.take(now)), (Some(Due::Now), Some(append(6..9, 5))));
    }

    #[test]
    fn a_large_append_does_not_wait() {
        let (mut stream, now) = busy(empty());
        stream.push(append(6..70, 4), empty(), now);
        assert_eq!(stream.due(), Some(Due::Now));
    }

    #[test]
    fn a_commit_index_waits_only_on_a_busy_stream_where_no_client_needs_it() {
        let due = |(mut stream, now): (Coalescer, Instant), later| {
            stream.push(append(6..6, 5), empty(), now + later);
            stream.due() == Some(Due::Now)
        };
        assert!(!due(busy(empty()), Duration::ZERO));
        assert!(due(busy(empty()), HOLD_MAX));
        assert!(due(busy(once(5)), Duration::ZERO));
    }
}
