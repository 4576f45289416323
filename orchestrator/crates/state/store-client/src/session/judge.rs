//! Whether this process is to keep its roles. Pure.
//!
//! No time-out can tell a failed master from a slow cluster, so a process is measured against its
//! peers. It stands down when one of them has completed [`PROOFS_AHEAD`] probes while it has
//! completed none. With a full disk, its own probes do not count against a master that has room. So
//! it yields only to a process that does the work, and if all are slow or full, none yields.

use std::collections::BTreeMap;

/// Among equally slow processes one may be two ahead.
const PROOFS_AHEAD: u32 = 3;
/// A process returns after so many probes during which no peer was ahead.
const PROBES_TO_RETURN: u32 = 5;
/// A probe that is overdue for so many ticks is reported.
const TICKS_STALLED: u32 = 5;
/// After so many, a process that knows of no peer asks whether its member lags.
const TICKS_WITHOUT_PEERS: u32 = 10;
/// The same if the store tells nothing about the peers, which may be as stuck as this process.
const TICKS_WITHOUT_ANSWERS: u32 = 30;
/// Ticks without a lease and without an answer about the peers.
const TICKS_CUT_OFF: u32 = 3;

/// Why a master cannot do its work. The text names cause and remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// It keeps its roles, since no peer is known to do better.
    #[error(
        "the store completes no write of this master; check the disks of the store's members, and \
         the MTU of the network between them"
    )]
    Stalled,
    /// It has lost its lease, and cannot tell how the peers do.
    #[error(
        "this master has stood down: its requests do not reach a majority of the store's members; \
         check its disk, and the network to the other masters and its MTU"
    )]
    CutOff,
    /// It has given up its lease.
    #[error(
        "this master has stood down: the store takes the writes of others, but not its own; check \
         its disk and the MTU of its network. It returns by itself"
    )]
    Overtaken,
    /// It has given up its lease to a master with room.
    #[error("this master has stood down: its disk is full; make room, and it returns by itself")]
    DiskFull,
}

impl Trouble {
    pub(super) fn gives_up_lease(self) -> bool {
        matches!(self, Self::Overtaken | Self::DiskFull)
    }
}

/// A peer's proof: the lease that it renews after each probe.
#[derive(Debug, Clone, Copy)]
pub(super) struct Proof {
    pub(super) lease: i64,
    pub(super) seconds_left: i64,
    pub(super) raft_term: u64,
    /// The peer is a master whose disk has room.
    pub(super) has_room: bool,
}

impl Proof {
    /// A lease loses a second between two ticks, unless it is renewed. A new leader of the store
    /// renews all of them, which proves nothing.
    fn is_renewed_since(&self, earlier: &Self) -> bool {
        self.raft_term == earlier.raft_term && self.seconds_left >= earlier.seconds_left
    }
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    /// Each peer's proof as last seen, and by how many probes the peer is ahead.
    peers: BTreeMap<i64, (Proof, u32)>,
    ticks_overdue: u32,
    ticks_unanswered: u32,
    ticks_cut_off: u32,
    /// Why it has stood down, and its probes since a peer was last ahead.
    stood_down: Option<(Trouble, u32)>,
}

impl Judge {
    pub(super) fn trouble(&self) -> Option<Trouble> {
        let is_stalled = self.ticks_overdue >= TICKS_STALLED;
        match self.stood_down {
            Some((Trouble::DiskFull, _)) if is_stalled => Some(Trouble::Overtaken),
            Some((trouble, _)) => Some(trouble),
            None if is_stalled && self.ticks_cut_off >= TICKS_CUT_OFF => Some(Trouble::CutOff),
            None => is_stalled.then_some(Trouble::Stalled),
        }
    }

    /// Its probe has come back.
    pub(super) fn probed(&mut self, is_disk_full: bool) {
        (self.ticks_overdue, self.ticks_unanswered, self.ticks_cut_off) = (0, 0, 0);
        self.peers.retain(|_, (proof, _)| is_disk_full && proof.has_room);
        if let Some((_, probes)) = &mut self.stood_down {
            *probes += 1;
            if *probes >= PROBES_TO_RETURN {
                *self = Self::default();
            }
        }
    }

    /// Its probe is still out after one more tick. `proofs` is `None` if the store did not answer.
    pub(super) fn overdue(&mut self, proofs: Option<&[Proof]>, has_lease: bool) {
        self.ticks_overdue += 1;
        self.ticks_unanswered = if proofs.is_some() { 0 } else { self.ticks_unanswered + 1 };
        self.ticks_cut_off = if proofs.is_some() || has_lease { 0 } else { self.ticks_cut_off + 1 };
        if let Some(proofs) = proofs {
            self.compare(proofs);
        }
    }

    /// Takes in the peers' proofs, which must be read at least a second after the last ones.
    pub(super) fn compare(&mut self, proofs: &[Proof]) {
        self.peers.retain(|lease, _| proofs.iter().any(|proof| proof.lease == *lease));
        for proof in proofs {
            let (is_renewed, ahead) = match self.peers.get(&proof.lease) {
                Some((earlier, ahead)) => (proof.is_renewed_since(earlier), *ahead),
                None => (false, 0),
            };
            let ahead = ahead + u32::from(is_renewed);
            self.peers.insert(proof.lease, (*proof, ahead));
            if is_renewed && ahead >= PROOFS_AHEAD {
                // Only on a full disk does a peer's lead outlast a probe.
                let is_one_probe = self.ticks_overdue > PROOFS_AHEAD;
                self.stand_down(if is_one_probe { Trouble::Overtaken } else { Trouble::DiskFull });
            }
        }
    }

    /// Whether it has waited long, with no peer to be measured against.
    pub(super) fn lacks_evidence(&self) -> bool {
        match self.ticks_unanswered {
            0 => self.ticks_overdue >= TICKS_WITHOUT_PEERS && self.peers.is_empty(),
            ticks => ticks >= TICKS_WITHOUT_ANSWERS,
        }
    }

    pub(super) fn stand_down(&mut self, trouble: Trouble) {
        self.stood_down = Some((trouble, 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each tick.
    ///
    /// - `own`: a probe comes back (`+`), also on a full disk (`f`), or is overdue (`.`).
    /// - `peer`: it renews its proof (`+`), also on a full disk (`f`), or does not (`.`); the store
    ///   has a new leader (`e`), or does not answer, with (`?`) or without (`!`) a lease.
    /// - `expected`: the first letter of the trouble.
    #[track_caller]
    fn check(own: &str, peer: &str, expected: &str) {
        let mut judge = Judge::default();
        let mut proof = Proof { lease: 1, seconds_left: 59, raft_term: 1, has_room: true };
        let troubles = own.chars().zip(peer.chars()).map(|(own, peer)| {
            proof.seconds_left = if "+fe".contains(peer) { 59 } else { proof.seconds_left - 1 };
            proof.raft_term += u64::from(peer == 'e');
            proof.has_room = peer != 'f';
            let proofs = [proof];
            match own {
                '.' => judge.overdue((!"?!".contains(peer)).then_some(&proofs[..]), peer != '!'),
                'f' => {
                    judge.compare(&proofs);
                    judge.probed(true);
                }
                _ => judge.probed(false),
            }
            judge.trouble().map_or('-', |trouble| format!("{trouble:?}").remove(0))
        });
        assert_eq!(String::from_iter(troubles), expected);
    }

    #[test]
    fn it_yields_to_a_peer_that_writes_and_returns_once_it_keeps_up() {
        check("+.....+++++", "+++++++++++", "----OOOOOO-");
        check("....+....+....+", "+++++++++++++++", "---OOOOOOOOOOOO");
        check("..........", "+..+..+..+", "----SSSSSO");
        check("....", "ffff", "---O");
    }

    #[test]
    fn a_slow_cluster_is_not_a_failed_one() {
        check("...+...+...+", "++++++++++++", "------------");
        check("..........+", "+.......+++", "----SSSSSS-");
        check(".....+.....+", ".+..+..+..+.", "----S-----S-");
        check("........+", ".e.e.e.e+", "----SSSS-");
        check("........+", "????????+", "----SSSS-");
    }

    #[test]
    fn without_lease_and_answers_it_is_cut_off_and_returns_at_once() {
        check(".......+", "???!!!!+", "----SCC-");
    }

    #[test]
    fn a_full_disk_yields_only_to_a_working_master_with_room() {
        check("fffffffff++++", "+++++++++++++", "---DDDDDDDDD-");
        check("ffffffff", "++ffffff", "--------");
        check("ffffffffff", "++++......", "---DDDD---");
        check("ffffffffff", "++++ffffff", "---DDDDD--");
        check("ffff.fff", "++++++++", "---DDDDD");
    }
}
