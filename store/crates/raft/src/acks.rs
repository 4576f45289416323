//! Heartbeat acknowledgements for ReadIndex: the proof that this member is still the leader.
//!
//! A request that needs a confirmed leader starts a new *round*. Each AppendEntries and heartbeat
//! is stamped with the current round before it is sent, and a reply is credited with the stamp of
//! the message it replies to. Once a quorum has acknowledged that round or a later one, no other
//! leader had been elected when the request arrived (ReadIndex: section 6.4 of the Raft
//! dissertation).
//!
//! ```text
//!  leader   append (round 4) ─ read begins round 5 ─ heartbeat (round 5)
//!  follower          └─ answer, however late: round 4           └─ answer: round 5, confirms the read
//! ```
//!
//! Stamps never leave this member, so followers of every release take part. openraft tracks
//! acknowledgements too, but matches replies to appends by log id: it cannot tell a late reply to an
//! entry from the reply to a newer, empty append that ends at the same entry.

use super::peers::AppendEntriesReply;
use crate::seeded_bugs::Bug;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio::time::Instant;

use parking_lot::{Mutex, MutexGuard};

/// When a message was sent. Later stamps compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    term: u64,
    pub(crate) round: u64,
    /// Used to tell how long a member has been inactive. No read depends on it.
    pub(crate) sent: Instant,
}

/// The newest stamp that each member has acknowledged.
#[derive(Default)]
pub(crate) struct Acks {
    round: AtomicU64,
    newest: watch::Sender<BTreeMap<u64, Stamp>>,
    /// Since when each member has had entries to acknowledge, and has acknowledged none.
    stalled: Mutex<BTreeMap<u64, Instant>>,
    /// The newest round for which a read needs acknowledgements.
    pub(crate) wanted: watch::Sender<u64>,
}

impl Acks {
    /// Begins a round: only messages that are stamped from now on reach its number.
    pub(crate) fn next_round(&self) -> u64 {
        self.round.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// The stamp of a message that the leader of `term` is about to send.
    pub(crate) fn stamp(&self, term: u64) -> Stamp {
        Stamp { term, round: self.round.load(Ordering::SeqCst), sent: Instant::now() }
    }

    /// Records a member's reply to the message with this stamp. A conflict also accepts the leader's
    /// vote.
    pub(crate) fn record_reply(&self, member: u64, mut stamp: Stamp, reply: AppendEntriesReply) {
        if Bug::ConfirmByLateAnswer.is_seeded() {
            stamp.round = self.round.load(Ordering::SeqCst);
        }
        match reply {
            AppendEntriesReply::Matched(_) | AppendEntriesReply::Conflict(_) => {
                self.record(member, stamp);
            }
            AppendEntriesReply::Higher(_) => {}
        }
    }

    fn record(&self, member: u64, stamp: Stamp) {
        self.newest.send_modify(|newest| {
            newest.retain(|_, acked| acked.term >= stamp.term);
            let acked = newest.entry(member).or_insert(stamp);
            *acked = stamp.max(*acked);
        });
    }

    /// Since when each member has owed an acknowledgement of entries. Heartbeats do not count: a
    /// member whose disk hangs still acknowledges them.
    pub(crate) fn stalled(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.stalled.lock()
    }

    /// Subscribes to the acknowledgements.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, Stamp>> {
        self.newest.subscribe()
    }

    /// The newest stamp that a member has acknowledged in a term.
    pub(crate) fn of(&self, member: u64, term: u64) -> Option<Stamp> {
        self.newest.borrow().get(&member).copied().filter(|acked| acked.term == term)
    }

    /// The newest stamp that a majority of the voters has acknowledged in a term. Voters that are
    /// known to be in that term count without an acknowledgement.
    pub(crate) fn of_quorum(
        &self,
        voters: impl Iterator<Item = u64>,
        is_in_term: impl Fn(u64) -> bool,
        term: u64,
    ) -> Option<Stamp> {
        let of =
            |voter| if is_in_term(voter) { Some(self.stamp(term)) } else { self.of(voter, term) };
        let mut acked: Vec<_> = voters.map(of).collect();
        acked.sort_unstable();
        *acked.iter().rev().nth(acked.len() / 2)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: u64 = 1;

    fn confirmed(acks: &Acks, voters: &[u64], term: u64) -> Option<u64> {
        acks.of_quorum(voters.iter().copied(), |voter| voter == LEADER, term)
            .map(|acked| acked.round)
    }

    #[test]
    fn an_answer_confirms_the_round_in_which_its_message_was_sent() {
        let acks = Acks::default();
        let before = acks.stamp(3);
        let round = acks.next_round();
        acks.record(2, before);
        assert_eq!(confirmed(&acks, &[1, 2, 3], 3), Some(round - 1));
        acks.record(2, acks.stamp(3));
        acks.record(2, before);
        assert_eq!(
            confirmed(&acks, &[1, 2, 3], 3),
            Some(round),
            "a late answer takes nothing back"
        );
    }

    #[test]
    fn only_a_majority_of_the_voters_counts() {
        let acks = Acks::default();
        let round = Some(acks.next_round());
        acks.record(2, acks.stamp(3));
        for (voters, expected) in [
            (&[1][..], round),
            (&[1, 2], round),
            (&[1, 3], None),
            (&[1, 3, 4], None),
            (&[1, 2, 3, 4], None),
            // A leader that removes itself has no vote.
            (&[2, 3], None),
            (&[], None),
        ] {
            assert_eq!(confirmed(&acks, voters, 3), expected, "{voters:?}");
        }
    }

    #[test]
    fn an_answer_counts_in_its_own_term_only() {
        let acks = Acks::default();
        acks.record(2, acks.stamp(3));
        assert_eq!(confirmed(&acks, &[1, 2, 3], 5), None);
        acks.record(2, acks.stamp(5));
        acks.record(2, acks.stamp(3));
        assert_eq!([3, 5].map(|term| confirmed(&acks, &[1, 2, 3], term)), [None, Some(0)]);
    }
}
