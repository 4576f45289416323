//! Which peers to probe next, and which of them count as unreachable. Pure.
//!
//! A round probes the suspects, and the next few peers in the order of their names. Each node begins
//! after its own name. So a node sends, and on average gets, the same few probes in a cluster of any
//! size, and a node that nobody reaches is found in the first round by those before it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use super::Peer;

/// The most peers in one round, and so the most suspects.
pub(super) const ROUND_MAX: usize = 8;
/// So many probes in a row must fail.
const FAILURES_MIN: u32 = 3;
/// A silent or stopped machine is most likely down. The node controller says so within 55 s;
/// one that is still Ready after this time is cut off from this node only.
const SILENCE_MIN: Duration = Duration::from_secs(75);

/// WireGuard replaces a failed path within this time, if it can.
const REPLACEMENT_TIME: Duration = Duration::from_secs(6);

/// How a probe failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Small packets reach its pods, and those of full size do not.
    Size,
    /// Its pod network does not answer, though the machine does, or is not asked.
    Blocked,
    /// The same, but its ports are closed too, as after a boot while `up` does not run.
    Stopped,
    /// Nothing answers.
    Silent,
}

#[derive(Debug)]
struct Suspect {
    peer: Peer,
    fault: Fault,
    failures: u32,
    since: Duration,
}

/// The peers whose last probe failed.
#[derive(Debug)]
pub(super) struct Suspects {
    by_name: BTreeMap<String, Suspect>,
    /// The last peer that had its turn.
    cursor: String,
}

impl Suspects {
    pub(super) fn new(own_name: &str) -> Self {
        Self { by_name: BTreeMap::new(), cursor: own_name.to_owned() }
    }

    /// Forgets the suspects that have changed, left or become NotReady.
    pub(super) fn retain(&mut self, peers: &BTreeMap<String, Peer>) {
        self.by_name.retain(|name, suspect| peers.get(name) == Some(&suspect.peer));
    }

    /// The peers of the next round.
    pub(super) fn round(&mut self, peers: &BTreeMap<String, Peer>) -> Vec<(String, Peer)> {
        self.retain(peers);
        let cursor = self.cursor.as_str();
        let ring = peers.range::<str, _>((Bound::Excluded(cursor), Bound::Unbounded));
        let ring = ring.chain(peers.range::<str, _>((Bound::Unbounded, Bound::Included(cursor))));
        let others = ring.filter(|(name, peer)| peer.is_probed && !self.contains(name));
        let others = others.take(ROUND_MAX - self.by_name.len());
        let mut round = Vec::from_iter(others.map(|(name, peer)| (name.clone(), *peer)));
        if let Some((last, _)) = round.last() {
            self.cursor.clone_from(last);
        }
        round.extend(self.by_name.iter().map(|(name, suspect)| (name.clone(), suspect.peer)));
        round
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Notes the outcome of a probe.
    pub(super) fn record(&mut self, name: String, peer: Peer, fault: Option<Fault>, now: Duration) {
        let before = self.by_name.remove(&name);
        let (failures, since) = match before {
            None => (1, now),
            // A peer that starts opens its ports before it has its routes.
            Some(old) if old.fault == Fault::Stopped && fault == Some(Fault::Blocked) => (1, now),
            // A path that comes up between two packets of one probe looks like that, once.
            Some(old) if old.fault != Fault::Size && fault == Some(Fault::Size) => (1, now),
            Some(old) => (old.failures + 1, old.since),
        };
        self.by_name.extend(fault.map(|fault| (name, Suspect { peer, fault, failures, since })));
    }

    /// Whether a few more probes would decide about a suspect.
    pub(super) fn is_undecided(&self, now: Duration) -> bool {
        let is_soon = |suspect: &Suspect| suspect.grace() <= REPLACEMENT_TIME;
        self.by_name.values().any(|suspect| {
            suspect.failures < FAILURES_MIN || (is_soon(suspect) && !suspect.is_sure(now))
        })
    }

    /// The suspects that count as unreachable, by name.
    pub(super) fn unreachable(&self, now: Duration) -> Vec<(&str, Peer, Fault)> {
        let sure = self.by_name.iter().filter(|(_, suspect)| suspect.is_sure(now));
        sure.map(|(name, suspect)| (name.as_str(), suspect.peer, suspect.fault)).collect()
    }
}

impl Suspect {
    fn grace(&self) -> Duration {
        match self.fault {
            Fault::Stopped | Fault::Silent => SILENCE_MIN,
            Fault::Blocked if self.peer.is_encrypted => REPLACEMENT_TIME,
            Fault::Blocked | Fault::Size => Duration::ZERO,
        }
    }

    fn is_sure(&self, now: Duration) -> bool {
        self.failures >= FAILURES_MIN && now >= self.since + self.grace()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(count: u32) -> BTreeMap<String, Peer> {
        let peer = |n: u32| {
            let range = format!("10.{}.{}.0/24", n / 256, n % 256).parse().expect("a range");
            let address = std::net::IpAddr::from(n.to_be_bytes());
            Peer { is_encapsulated: true, is_probed: true, ..Peer::new(range, address.into()) }
        };
        (0..count).map(|n| (format!("n{n:04}"), peer(n))).collect()
    }

    /// One round at `second`; returns the names of the unreachable peers.
    fn run(
        suspects: &mut Suspects,
        peers: &BTreeMap<String, Peer>,
        second: u64,
        mut fault: impl FnMut(&str) -> Option<Fault>,
    ) -> String {
        let (round, now) = (suspects.round(peers), Duration::from_secs(second));
        assert!(round.len() <= ROUND_MAX);
        for (name, peer) in round {
            let fault = fault(&name);
            suspects.record(name, peer, fault, now);
        }
        Vec::from_iter(suspects.unreachable(now).iter().map(|(name, ..)| *name)).join(" ")
    }

    #[test]
    fn rounds_are_small_and_reach_every_peer_once() {
        let (peers, mut suspects, mut probed) = (peers(5000), Suspects::new("n4990x"), Vec::new());
        for second in 0..625 {
            run(&mut suspects, &peers, second, |name| {
                probed.push(name.to_owned());
                None
            });
        }
        assert_eq!(probed[0], "n4991");
        probed.sort();
        assert!(probed.iter().eq(peers.keys()));
        let cut_off = (0..5).map(|at| run(&mut suspects, &peers, at, |_| Some(Fault::Blocked)));
        assert_eq!(cut_off.last().map(|names| names.split(' ').count()), Some(ROUND_MAX));
    }

    #[test]
    fn a_peer_that_is_stopped_and_then_starts_is_not_named() {
        let (peers, mut suspects) = (peers(1), Suspects::new("own"));
        for second in 0..50 {
            assert_eq!(run(&mut suspects, &peers, second, |_| Some(Fault::Stopped)), "");
        }
        let named = [50, 51, 52].map(|at| run(&mut suspects, &peers, at, |_| Some(Fault::Blocked)));
        assert_eq!(named, ["", "", "n0000"]);
    }

    #[test]
    fn a_path_that_comes_up_during_a_probe_loses_no_large_packets() {
        let peers = peers(1);
        let mut suspects = Suspects::new("own");
        for second in 0..5 {
            run(&mut suspects, &peers, second, |_| Some(Fault::Silent));
        }
        let named = [5, 6, 7].map(|at| run(&mut suspects, &peers, at, |_| Some(Fault::Size)));
        assert_eq!(named, ["", "", "n0000"]);
    }

    #[test]
    fn a_blocked_peer_is_named_soon_and_a_silent_one_only_if_it_stays_ready() {
        let (mut peers, mut suspects) = (peers(4), Suspects::new("own"));
        let faults = |name: &str| match name {
            "n0000" => Some(Fault::Blocked),
            "n0001" | "n0002" => Some(Fault::Silent),
            _ => None,
        };
        let named = [0, 1, 2, 50].map(|second| run(&mut suspects, &peers, second, faults));
        assert_eq!(named, ["", "", "n0000", "n0000"]);
        peers.get_mut("n0001").expect("a peer").is_probed = false;
        assert_eq!(run(&mut suspects, &peers, 80, faults), "n0000 n0002");
        assert_eq!(run(&mut suspects, &peers, 85, |_| None), "");
    }
}
