//! Decides whether this member is stalled, and who could lead in its place. Pure.
//!
//! Time is counted in ticks, so a pause of the whole process is no stall. Being stalled is not
//! enough to give way: a quorum of the others must prove that it does better. Their logs must have
//! synced well after the stall began, and none of them may have been slow lately. Members on one
//! shared disk never meet that, however unevenly the disk lets them go on.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::vitals::Vitals;

/// The ticks of one election timeout.
pub(super) const ELECTION: usize = 4;
/// A member that has waited this long is slow: it could not sync a vote in time.
const SLOW: usize = ELECTION;
/// A log or an apply that has waited this long is stalled.
const STALLED: usize = 2 * ELECTION;
/// A link without news for this long has missed a keepalive.
const SILENT: usize = ELECTION;
/// How long large messages must be lost. By then all members have reported what they hear.
const LOST: usize = 6;
/// How long a member must not have been slow to count as working.
const RECOVERED: usize = 3 * ELECTION;
/// How long a stall must last to give way to members that report nothing.
const UNPROVEN: usize = 4 * ELECTION;
/// By then requests have timed out, so a stall is a failure even if all members have it.
pub(super) const FAILED: usize = 7 * ELECTION;

/// What stands still.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stall {
    #[error("the member's log is stalled: a sync does not return; check its disk")]
    Log,
    #[error("the member's apply is stalled: committed entries wait; check its disk and its load")]
    Apply,
    #[error(
        "small messages between this member and others arrive, but large ones do not; \
         check the MTU of the network"
    )]
    LargeMessages,
    #[error("the member's Raft thread is blocked; check its disk")]
    Thread,
}

/// What the member knows at a tick.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    pub(super) me: u64,
    pub(super) leader: Option<u64>,
    pub(super) voters: Vec<u64>,
    /// Requests to the log, and how many of them are durable.
    pub(super) submitted: u64,
    pub(super) synced: u64,
    pub(super) last: u64,
    pub(super) committed: u64,
    pub(super) applied: u64,
    /// While a long entry is applied: a number that grows with its progress.
    pub(super) steps: Option<u64>,
    /// The followers that acknowledge this member's heartbeats, and whether its entries too.
    pub(super) followers: BTreeMap<u64, bool>,
}

/// The result of a tick.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) stall: Option<Stall>,
    /// During a stall: the voters that have a working quorum without this member, the best first.
    pub(super) successors: Vec<u64>,
    /// This member's report to the others.
    pub(super) vitals: Vitals,
}

/// For how many ticks the oldest unfinished work has waited.
#[derive(Default)]
struct Lag(VecDeque<u64>);

impl Lag {
    fn tick(&mut self, wanted: u64, done: u64) -> usize {
        if self.0.len() == FAILED {
            self.0.pop_front();
        }
        self.0.push_back(wanted);
        self.0.retain(|wanted| *wanted > done);
        self.0.len()
    }
}

/// A peer whose link for small messages is alive.
#[derive(Default)]
struct LinkedPeer {
    /// `None` for an older release.
    vitals: Option<Vitals>,
    /// Ticks since the last news on each of its links.
    control_silence: usize,
    entries_silence: usize,
}

#[derive(Default)]
pub(super) struct Detector {
    peers: BTreeMap<u64, LinkedPeer>,
    previous: Sample,
    /// For how many ticks each has stood still.
    log: usize,
    commit: usize,
    messages: usize,
    apply: Lag,
    pub(super) verdict: Verdict,
}

/// Counts the consecutive ticks for which a condition holds.
fn streak(ticks: usize, holds: bool) -> usize {
    if holds { (ticks + 1).min(FAILED) } else { 0 }
}

impl Detector {
    pub(super) fn heard_control(&mut self, from: u64, vitals: Option<Vitals>) {
        let peer = self.peers.entry(from).or_default();
        peer.vitals = vitals;
        peer.control_silence = 0;
    }

    pub(super) fn heard_entries(&mut self, from: u64) {
        self.peers.entry(from).and_modify(|peer| peer.entries_silence = 0);
    }

    fn reported(&self, peer: u64) -> Option<&Vitals> {
        self.peers.get(&peer)?.vitals.as_ref()
    }

    pub(super) fn is_peer_stalled(&self, peer: u64) -> bool {
        self.reported(peer).is_some_and(|vitals| vitals.waiting >= STALLED)
    }

    pub(super) fn is_cut_from(&self, peer: u64) -> bool {
        self.verdict.vitals.unheard.contains(&peer)
            || self.reported(peer).is_some_and(|vitals| vitals.unheard.contains(&self.previous.me))
    }

    /// Whether to sync an idle log: for a peer that may soon need the proof, or for a health check.
    pub(super) fn wants_probe(&self, is_checked: bool) -> bool {
        let mut reports = self.peers.values().filter_map(|peer| peer.vitals.as_ref());
        let is_awaited = reports.any(|vitals| vitals.waiting >= SLOW / 2);
        let idle = self.verdict.vitals.since_sync;
        (is_awaited && idle >= 1) || (is_checked && idle >= STALLED)
    }

    pub(super) fn tick(&mut self, now: Sample) {
        self.peers.retain(|_, peer| {
            peer.control_silence += 1;
            peer.entries_silence = streak(peer.entries_silence, true);
            peer.control_silence <= SILENT
        });
        let has_synced = now.synced != self.previous.synced;
        self.log = streak(if has_synced { 0 } else { self.log }, now.submitted > now.synced);
        // All members have the same work with a long entry, so another leader would be no help.
        let steps = self.previous.steps.zip(now.steps);
        if now.applied == self.previous.applied && steps.is_some_and(|(then, now)| then < now) {
            self.apply = Lag::default();
        }
        let apply = self.apply.tick(now.committed, now.applied);
        let is_stuck = now.last > now.committed && now.committed == self.previous.committed;
        self.commit = streak(self.commit, is_stuck && self.log < SLOW && apply < SLOW);

        let unheard = self.unheard(&now);
        let mut members = self.others(&now, &unheard);
        members.insert(now.me, Vitals { unheard: unheard.clone(), ..Vitals::default() });
        let cluster = Cluster { voters: &now.voters, members };
        self.messages = streak(self.messages, cluster.is_cut_off(now.me, now.leader));

        let disk = self.log.max(apply);
        let stalls = [
            (self.log >= STALLED, Stall::Log),
            (apply >= STALLED, Stall::Apply),
            (self.messages >= LOST, Stall::LargeMessages),
        ];
        let stall = stalls.into_iter().find_map(|(holds, stall)| holds.then_some(stall));
        let successors = match stall {
            None => Vec::new(),
            Some(Stall::LargeMessages) => cluster.successors(now.me, usize::MAX),
            Some(_) => cluster.successors(now.me, disk - SLOW),
        };
        let before = &self.verdict.vitals;
        let is_slow = disk >= SLOW || stall.is_some();
        let vitals = Vitals {
            waiting: disk.max(self.messages),
            recovering: if is_slow { RECOVERED } else { before.recovering.saturating_sub(1) },
            since_sync: streak(before.since_sync, !has_synced),
            last: now.last,
            unheard,
        };
        self.verdict = Verdict { stall, successors, vitals };
        self.previous = now;
    }

    /// The peers whose small messages arrive, and whose large ones do not. Without links only a
    /// leader can tell: its heartbeats are acknowledged, and it commits nothing.
    fn unheard(&self, now: &Sample) -> BTreeSet<u64> {
        let linked = self.peers.iter().filter(|(_, peer)| peer.entries_silence >= SILENT);
        let mut unheard: BTreeSet<u64> = linked.map(|(id, _)| *id).collect();
        if self.commit >= UNPROVEN {
            let unlinked = now.followers.keys().filter(|id| !self.peers.contains_key(id));
            unheard.extend(unlinked);
        }
        unheard
    }

    /// The vitals of the peers in reach. Acknowledgements stand in for a missing report.
    fn others(&self, now: &Sample, unheard: &BTreeSet<u64>) -> BTreeMap<u64, Vitals> {
        let vitals = |id: u64| {
            if let Some(vitals) = self.reported(id) {
                let since_sync = vitals.since_sync.saturating_add(self.peers[&id].control_silence);
                return Vitals { since_sync, ..vitals.clone() };
            }
            let works = now.followers.get(&id).is_some_and(|acks| *acks || unheard.contains(&id));
            let recovering = if works { 0 } else { RECOVERED };
            Vitals { recovering, since_sync: UNPROVEN - SLOW, ..Vitals::default() }
        };
        self.peers.keys().chain(now.followers.keys()).map(|id| (*id, vitals(*id))).collect()
    }
}

/// This member and the peers in reach.
struct Cluster<'a> {
    voters: &'a [u64],
    members: BTreeMap<u64, Vitals>,
}

impl Cluster<'_> {
    /// Whether large messages between two members are lost, in either direction.
    fn is_cut(&self, a: u64, b: u64) -> bool {
        let misses = |a, b| self.members.get(&a).is_some_and(|vitals| vitals.unheard.contains(&b));
        misses(a, b) || misses(b, a)
    }

    /// Whether a member could replicate to a quorum of the voters that count.
    fn has_quorum(&self, member: u64, counts: impl Fn(u64) -> bool) -> bool {
        let reached = self.voters.iter().filter(|id| counts(**id) && !self.is_cut(member, **id));
        2 * reached.count() > self.voters.len()
    }

    /// Whether lost messages keep a member from writing. A leader without a quorum is not the
    /// fault of its followers.
    fn is_cut_off(&self, member: u64, leader: Option<u64>) -> bool {
        let has_quorum = |of| self.has_quorum(of, |id| self.members.contains_key(&id));
        match leader.filter(|leader| has_quorum(*leader)) {
            Some(leader) => self.is_cut(member, leader),
            None => !has_quorum(member) && self.voters.iter().any(|id| self.is_cut(member, *id)),
        }
    }

    /// The longest log comes first: the others would refuse a shorter one their votes.
    fn successors(&self, of: u64, since_sync_max: usize) -> Vec<u64> {
        let is_well =
            |vitals: &Vitals| vitals.recovering == 0 && vitals.since_sync <= since_sync_max;
        let works = |id| id != of && self.members.get(&id).is_some_and(is_well);
        let mut successors = self.voters.to_vec();
        successors.retain(|id| works(*id) && self.has_quorum(*id, works));
        successors.sort_by_key(|id| Reverse(self.members[id].last));
        successors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 1 of three, which leads.
    fn leader() -> Sample {
        Sample { me: 1, leader: Some(1), voters: vec![1, 2, 3], ..Sample::default() }
    }

    /// The stall and the successors after so many ticks, at each of which 2 and 3 report.
    fn after(
        ticks: usize,
        now: &Sample,
        reports: [Option<Vitals>; 2],
    ) -> (Option<Stall>, Vec<u64>) {
        let mut detector = Detector::default();
        for _ in 0..ticks {
            for (peer, vitals) in (2..).zip(reports.clone()) {
                detector.heard_control(peer, vitals);
                detector.heard_entries(peer);
            }
            detector.tick(now.clone());
        }
        (detector.verdict.stall, detector.verdict.successors)
    }

    fn missing(ids: &[u64]) -> Option<Vitals> {
        Some(Vitals { unheard: ids.iter().copied().collect(), ..Vitals::default() })
    }

    #[test]
    fn a_stalled_member_gives_way_only_to_a_quorum_that_does_better() {
        let hung = Sample { submitted: 1, ..leader() };
        let with = |ticks, third| after(ticks, &hung, [missing(&[]), Some(third)]);
        let well = Vitals::default;
        assert_eq!(with(STALLED - 1, well()), (None, vec![]));
        assert_eq!(with(STALLED, Vitals { last: 1, ..well() }), (Some(Stall::Log), vec![3, 2]));
        for third in [Vitals { recovering: 1, ..well() }, Vitals { since_sync: FAILED, ..well() }] {
            assert_eq!(with(2 * FAILED, third), (Some(Stall::Log), vec![]));
        }
    }

    #[test]
    fn followers_of_an_older_release_take_over_later() {
        let hung = Sample { committed: 1, followers: [(2, true), (3, true)].into(), ..leader() };
        assert_eq!(after(UNPROVEN - 1, &hung, [None, None]), (Some(Stall::Apply), vec![]));
        assert_eq!(after(UNPROVEN, &hung, [None, None]), (Some(Stall::Apply), vec![2, 3]));
    }

    #[test]
    fn lost_messages_are_blamed_on_the_member_that_they_cut_off() {
        let lost = Some(Stall::LargeMessages);
        let follower = Sample { leader: Some(2), ..leader() };
        for (now, second, third, expected) in [
            (&leader(), &[1][..], &[1][..], (lost, vec![2, 3])),
            (&leader(), &[1, 3], &[], (None, vec![])),
            (&leader(), &[1, 3], &[1, 2], (lost, vec![])),
            (&follower, &[1, 3], &[], (None, vec![])),
            (&follower, &[1], &[], (lost, vec![2, 3])),
        ] {
            assert_eq!(after(LOST, now, [missing(second), missing(third)]), expected);
        }
    }

    #[test]
    fn a_long_entry_is_a_stall_only_while_it_makes_no_progress() {
        let mut detector = Detector::default();
        let mut stall_at = |steps| {
            detector.tick(Sample { committed: 1, steps: Some(steps), ..leader() });
            detector.verdict.stall
        };
        assert_eq!((1..100).find_map(&mut stall_at), None);
        assert_eq!([99; STALLED].map(&mut stall_at).last(), Some(&Some(Stall::Apply)));
        assert_eq!(stall_at(100), None);
    }

    #[test]
    fn an_apply_that_crawls_is_stalled_and_a_busy_one_is_not() {
        let (mut crawls, mut busy) = (Lag::default(), Lag::default());
        let lags = (1..100).map(|n| (crawls.tick(10 * n, n), busy.tick(10 * n, 10 * n - 5)));
        assert_eq!(lags.max(), Some((FAILED, 1)));
    }
}
