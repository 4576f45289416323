//! Which master carries the traffic of two nodes that have no direct path. Pure.
//!
//! Both ends must choose the same master. Each leaves out those that it has lost itself, so a dead
//! relay is replaced without the API. Each also announces its losses on its Node, so that the other
//! avoids a master that only one of them has lost. A node returns to a master when it sees its own
//! announcement change, which is when its peers see it too.

use std::collections::BTreeSet;
use std::fmt;

use object_model::Ips;

use crate::mesh::Wanted;

/// The label by which a Node announces its [`LostRelays`]. Release 0.3.0 does not set it.
pub const LOST_RELAYS_LABEL: &str = "orchestrator.local/lost-relays";
/// So many numbers fit into a label's value.
const LOST_MAX: usize = 10;

/// What WireGuard needs to know of a Node besides its [`Peer`](crate::Peer). It may be this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Member {
    /// The position of its pod range in the cluster's.
    pub number: u64,
    /// It is a master, and has announced a key.
    pub can_relay: bool,
    pub is_ready: bool,
    /// Its addresses as other sites see them.
    pub external: Option<Ips>,
    /// `None` for a node of release 0.3.0, which goes by handshakes and the first Ready master.
    pub lost_relays: Option<LostRelays>,
}

/// The masters that a node cannot reach directly, by [`Member::number`]. As text: `0.2`.
/// A master that is cordoned lists itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LostRelays(pub BTreeSet<u64>);

impl LostRelays {
    /// Skips what is no number.
    pub fn parse(text: &str) -> Self {
        Self(text.split('.').filter_map(|number| number.parse().ok()).collect())
    }
}

impl fmt::Display for LostRelays {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<_> = self.0.iter().take(LOST_MAX).map(u64::to_string).collect();
        formatter.write_str(&numbers.join("."))
    }
}

impl Member {
    fn has_lost(&self, master: &Self) -> bool {
        self.lost_relays.as_ref().is_some_and(|lost| lost.0.contains(&master.number))
    }
}

/// The masters, as one node sees them.
pub(super) struct Relays<'a> {
    own: &'a Member,
    /// The other masters that this node has a direct path to, by name.
    reachable: Vec<(&'a str, &'a Member)>,
    first_ready: Option<&'a str>,
    pub(super) lost: LostRelays,
}

impl<'a> Relays<'a> {
    pub(super) fn new(
        wanted: &'a Wanted,
        own: &'a Member,
        is_connected: impl Fn(&str) -> bool,
    ) -> Self {
        let others = masters(wanted).filter(|(_, master)| master.number != own.number);
        let (reachable, lost): (Vec<_>, Vec<_>) = others.partition(|(name, _)| is_connected(name));
        let lost = LostRelays(lost.iter().map(|(_, master)| master.number).collect());
        Self { own, reachable, first_ready: first_ready(wanted), lost }
    }

    /// The relay to `peer`. For a peer of release 0.3.0 it may be either end.
    pub(super) fn to(&self, peer: &Member) -> Option<&'a str> {
        if peer.lost_relays.is_none() { self.first_ready } else { self.best(Some(peer)) }
    }

    /// The relay to the peers that have lost no master.
    pub(super) fn usual(&self) -> Option<&'a str> {
        self.best(None)
    }

    fn best(&self, peer: Option<&Member>) -> Option<&'a str> {
        let is_third = |master: &Member| peer.is_none_or(|peer| peer.number != master.number);
        let rank = |master: &Member| {
            // An announcement may be out of date, so such a master is still better than none.
            let is_lost = self.own.has_lost(master) || peer.is_some_and(|it| it.has_lost(master));
            let is_cordoned = master.has_lost(master);
            (is_lost, !master.is_ready, is_cordoned)
        };
        let candidates = self.reachable.iter().filter(|(_, master)| is_third(master));
        candidates.min_by_key(|(_, master)| rank(master)).map(|(name, _)| *name)
    }
}

fn masters(wanted: &Wanted) -> impl Iterator<Item = (&str, &Member)> {
    let members = wanted.members.iter().map(|(name, member)| (name.as_str(), member));
    members.filter(|(_, member)| member.can_relay)
}

/// The first master by name of those that are Ready, or else of all.
fn first_ready(wanted: &Wanted) -> Option<&str> {
    masters(wanted).min_by_key(|(_, master)| !master.is_ready).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u64, lost: &str) -> Member {
        let lost_relays = Some(LostRelays::parse(lost));
        Member { number, can_relay: number < 3, is_ready: true, external: None, lost_relays }
    }

    /// The masters `m0` to `m2`, with what each announces.
    fn cluster(lost: [&str; 3]) -> Wanted {
        let members = (0..).zip(lost).map(|(n, lost)| (format!("m{n}"), member(n, lost)));
        Wanted { members: members.collect(), ..Wanted::default() }
    }

    /// The relay that `own` chooses while it has a path to just the masters in `reached`.
    fn choice(wanted: &Wanted, own: &Member, reached: &str, peer: &Member) -> Option<String> {
        Relays::new(wanted, own, |name| reached.contains(name)).to(peer).map(str::to_owned)
    }

    #[test]
    fn both_ends_choose_a_master_that_both_reach_whatever_each_has_lost() {
        let wanted = cluster(["", "", ""]);
        let losses = [
            ("", "m0 m1 m2"),
            ("0", "m1 m2"),
            ("1", "m0 m2"),
            ("2", "m0 m1"),
            ("0.1", "m2"),
            ("0.2", "m1"),
            ("1.2", "m0"),
        ];
        for (a_lost, a_reaches) in losses {
            for (b_lost, b_reaches) in losses {
                let Some(shared) = a_reaches.split(' ').find(|name| b_reaches.contains(name))
                else {
                    continue;
                };
                let a = member(7, a_lost);
                let b = member(8, b_lost);
                assert_eq!(choice(&wanted, &a, a_reaches, &b).as_deref(), Some(shared));
                assert_eq!(choice(&wanted, &b, b_reaches, &a).as_deref(), Some(shared));
            }
        }
    }

    #[test]
    fn a_dead_relay_is_left_at_once_and_taken_again_with_the_announcement() {
        let wanted = cluster(["", "", ""]);
        let peer = member(8, "");
        for (announced, reached, expected) in
            [("", "m1 m2", "m1"), ("0", "m0 m1 m2", "m1"), ("", "m0 m1 m2", "m0")]
        {
            let relay = choice(&wanted, &member(7, announced), reached, &peer);
            assert_eq!(relay.as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_cordoned_master_relays_only_if_no_other_can() {
        let wanted = cluster(["0", "", ""]);
        let relay = |reached| choice(&wanted, &member(7, ""), reached, &member(8, ""));
        assert_eq!(relay("m0 m1 m2").as_deref(), Some("m1"));
        assert_eq!(relay("m0").as_deref(), Some("m0"));
    }

    #[test]
    fn a_master_that_a_node_has_lost_is_reached_through_another() {
        let wanted = cluster(["", "", ""]);
        let home = member(7, "0");
        let master = &wanted.members["m0"];
        assert_eq!(choice(&wanted, &home, "m1 m2", master).as_deref(), Some("m1"));
        assert_eq!(choice(&wanted, master, "m1 m2", &home).as_deref(), Some("m1"));
    }

    #[test]
    fn a_peer_of_the_former_release_keeps_the_first_ready_master() {
        let mut wanted = cluster(["0", "", ""]);
        let former = Member { lost_relays: None, ..member(8, "") };
        assert_eq!(choice(&wanted, &member(7, "0"), "m2", &former).as_deref(), Some("m0"));

        wanted.members.get_mut("m0").expect("a master").is_ready = false;
        assert_eq!(choice(&wanted, &member(7, "0"), "m2", &former).as_deref(), Some("m1"));
    }

    #[test]
    fn the_losses_fit_into_a_label() {
        assert_eq!(LostRelays::parse("2.x.0").to_string(), "0.2");
        assert!(LostRelays((60_000..60_100).collect()).to_string().len() <= 63);
    }
}
