//! The addresses at which a node looks for a peer, and their order. Pure.
//!
//! Either end can begin a handshake, and the other learns the endpoint from it. So a node may leave
//! out an address that is unlikely to mean the peer. A private address of another site leads to an
//! unrelated host, and providers take packets to it for a scan.

use std::net::{IpAddr, SocketAddr};

use object_model::ip::is_public;
use object_model::{HasFamily as _, IpRange, Ips};

use super::relays::Member;
use crate::mesh::Wanted;

/// How often a guess is tried. The peer may not know this node's key the first time.
const GUESS_ROUNDS: usize = 2;

/// Where this node is.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) address: Ips,
    /// The networks that the host has a route of their own to, such as its links.
    pub(super) networks: Vec<IpRange>,
}

/// The addresses of one peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Candidates {
    /// Private addresses that are most likely of another site, but may be routed, as between the
    /// subnets of a cloud.
    guesses: Vec<IpAddr>,
    likely: Vec<IpAddr>,
}

impl Candidates {
    /// For the peer that has the addresses `internal`.
    pub(super) fn new(site: &Site, own: &Member, peer: &Member, internal: Ips) -> Self {
        let mut candidates = Self::default();
        for address in internal.iter() {
            let source = site.address.get(address.family());
            if source == Some(address) {
                continue;
            }

            let is_near = site.networks.iter().any(|network| network.contains(address));
            if is_near || is_public(address) {
                candidates.add(address);
            } else if source.is_some_and(|own| !is_public(own)) {
                let external = |member: &Member| member.external?.get(address.family());
                if external(own) == external(peer) {
                    candidates.add(address);
                } else {
                    candidates.guesses.push(address);
                }
            }
        }

        // A NAT that both are behind cannot tell which of them is meant.
        let external = peer.external.into_iter().flat_map(Ips::iter);
        for address in external.filter(|address| !has(own.external, *address)) {
            candidates.add(address);
        }
        candidates
    }

    /// Adds the addresses at which this node reaches the API, but for those of other nodes. A master
    /// may not know its public address. A handshake that reaches another master is ignored there.
    pub(super) fn add_api_addresses(&mut self, site: &Site, wanted: &Wanted, master: &str) {
        let is_of_another = |address| {
            let mut others = wanted.members.iter().filter(|(name, _)| *name != master);
            others.any(|(name, other)| {
                let internal = wanted.by_name.get(name).map(|peer| peer.address);
                other.can_relay && (has(other.external, address) || has(internal, address))
            })
        };
        for &address in &wanted.api_addresses {
            if !is_of_another(address) && !has(Some(site.address), address) {
                self.add(address);
            }
        }
    }

    fn add(&mut self, address: IpAddr) {
        if !self.likely.contains(&address) {
            self.likely.push(address);
        }
    }

    /// The endpoint for a turn of the search, counted from 0. The one that `worked` last has every
    /// other turn, since an outage may end at any moment.
    pub(super) fn endpoint(
        &self,
        turn: usize,
        worked: Option<SocketAddr>,
        port: u16,
    ) -> Option<SocketAddr> {
        let at_port = |address: &IpAddr| SocketAddr::new(*address, port);
        if worked.is_some() {
            let others = self.likely.iter().map(at_port).filter(|other| Some(*other) != worked);
            let other = in_rotation(others, turn / 2);
            return if turn.is_multiple_of(2) { worked } else { other.or(worked) };
        }

        let all = self.guesses.iter().chain(&self.likely);
        match turn.checked_sub(GUESS_ROUNDS * all.clone().count()) {
            None => in_rotation(all, turn).map(at_port),
            Some(later) => in_rotation(self.likely.iter(), later).map(at_port),
        }
    }
}

fn in_rotation<T>(mut items: impl Iterator<Item = T> + Clone, turn: usize) -> Option<T> {
    let nth = turn.checked_rem(items.clone().count())?;
    items.nth(nth)
}

fn has(addresses: Option<Ips>, address: IpAddr) -> bool {
    addresses.is_some_and(|addresses| addresses.get(address.family()) == Some(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Peer;

    /// Reads `INTERNAL` or `INTERNAL behind EXTERNAL`.
    fn node(text: &str) -> (Ips, Member) {
        let mut words = text.split(" behind ").map(|word| word.parse().expect("addresses"));
        let internal = words.next().expect("a word");
        (internal, Member { external: words.next(), ..Member::default() })
    }

    /// A site whose link is the /24 around its address.
    fn site(address: Ips) -> Site {
        Site { address, networks: IpRange::around(address.primary(), 24).into_iter().collect() }
    }

    fn turns(candidates: &Candidates, worked: Option<&str>) -> String {
        let worked = worked.map(|endpoint| endpoint.parse().expect("an endpoint"));
        let endpoints = (0..5).filter_map(|turn| candidates.endpoint(turn, worked, 1));
        endpoints.map(|endpoint| endpoint.ip().to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_private_address_is_tried_only_where_it_can_mean_the_peer() {
        for (own, peer, guesses, likely) in [
            ("192.0.2.1", "192.168.1.9 behind 192.0.3.2", "", "192.0.3.2"),
            ("192.0.2.1", "100.64.0.9,2001:db8::9", "", "2001:db8::9"),
            ("192.168.1.8 behind 192.0.3.2", "192.168.1.9 behind 192.0.3.2", "", "192.168.1.9"),
            ("192.168.1.8 behind 192.0.3.2", "192.168.7.9 behind 192.0.3.2", "", "192.168.7.9"),
            ("192.168.1.9 behind 192.0.3.1", "192.168.1.9 behind 192.0.3.2", "", "192.0.3.2"),
            ("10.0.1.8", "10.0.2.9", "", "10.0.2.9"),
            ("10.0.1.8 behind 192.0.3.1", "10.0.2.9 behind 192.0.3.2", "10.0.2.9", "192.0.3.2"),
        ] {
            let (address, own) = node(own);
            let (internal, member) = node(peer);
            let list = |text: &str| text.parse().into_iter().collect();
            let expected = Candidates { guesses: list(guesses), likely: list(likely) };
            assert_eq!(
                Candidates::new(&site(address), &own, &member, internal),
                expected,
                "{peer}"
            );
        }
    }

    #[test]
    fn guesses_end_and_the_last_endpoint_has_every_other_turn() {
        let [guess, likely] = [[10, 0, 0, 1], [2, 0, 0, 2]].map(|ip| vec![IpAddr::from(ip)]);
        let both = Candidates { guesses: guess.clone(), likely };
        assert_eq!(turns(&both, None), "10.0.0.1 2.0.0.2 10.0.0.1 2.0.0.2 2.0.0.2");
        assert_eq!(turns(&both, Some("3.0.0.3:9")), "3.0.0.3 2.0.0.2 3.0.0.3 2.0.0.2 3.0.0.3");
        assert_eq!(
            turns(&Candidates { guesses: guess, likely: vec![] }, None),
            "10.0.0.1 10.0.0.1"
        );
    }

    #[test]
    fn a_master_is_tried_at_the_addresses_of_the_api_that_no_other_master_has() {
        let mut wanted = Wanted::default();
        let (internal, other) = node("10.0.0.2 behind 192.0.2.2");
        let pods = "10.244.2.0/24".parse().expect("a range");
        wanted.by_name.insert("m2".to_owned(), Peer::new(pods, internal));
        wanted.members.insert("m2".to_owned(), Member { can_relay: true, ..other });
        wanted.api_addresses =
            [[10, 0, 0, 2], [192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from).into();

        let mut candidates = Candidates::default();
        candidates.add_api_addresses(&site(node("192.168.1.9").0), &wanted, "m1");
        assert_eq!(candidates.likely, [IpAddr::from([192, 0, 2, 1])]);
    }
}
