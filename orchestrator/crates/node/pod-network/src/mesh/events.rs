//! Tells from a notification of the kernel whether entries of peers may be lost. No sockets.
//!
//! The mesh's own removals are announced too, but they name no peer that it still has.

use std::collections::BTreeMap;
use std::net::IpAddr;

use linux::nftables::Change;
use linux::nftables::netlink::find;

use object_model::ip::from_octets;
use object_model::{IpRange, IpRanges};

use super::Peer;
use super::filter::Filter;
use super::links::{CLUSTER_SET_PROTOCOL, Links, PROTOCOL};
use crate::firewalld;
use crate::monitor::{ALL_LINKS, rp_filter_reset};

const NEW_LINK: u16 = 16;
const DEL_LINK: u16 = 17;
const NEW_ADDRESS: u16 = 20;
const DEL_ADDRESS: u16 = 21;
const NEW_ROUTE: u16 = 24;
const DEL_ROUTE: u16 = 25;
const DEL_NEIGHBOUR: u16 = 29;
/// Routes and neighbours both have a header of this size, and this attribute.
const HEADER_BYTES: usize = 12;
const DESTINATION: u16 = 1;
const ROUTE_PROTOCOL_OFFSET: usize = 5;

/// Answers questions about all peers without a loop over them.
#[derive(Default)]
pub(super) struct PeerIndex {
    /// How many peers have each address: as their own, as their gateway, or as their range's first.
    addresses: BTreeMap<IpAddr, isize>,
    encapsulated: isize,
}

impl PeerIndex {
    /// Takes in the change of one peer.
    pub(super) fn update(&mut self, old: Option<Peer>, new: Option<Peer>) {
        for (peer, sign) in [(old, -1), (new, 1)] {
            let Some(peer) = peer else { continue };
            self.encapsulated += sign * isize::from(peer.is_encapsulated);
            let addresses = [peer.address, peer.gateway(), peer.pod_cidr.map(IpRange::network)];
            for address in addresses.iter().flat_map(|addresses| addresses.iter()) {
                let count = self.addresses.remove(&address).unwrap_or(0) + sign;
                self.addresses.extend((count > 0).then_some((address, count)));
            }
        }
    }

    pub(super) fn has_encapsulated(&self) -> bool {
        self.encapsulated > 0
    }

    pub(super) fn has(&self, address: IpAddr) -> bool {
        self.addresses.contains_key(&address)
    }
}

/// Whether the notification is about the route to a peer.
pub(crate) fn is_peer_route(kind: u16, body: &[u8]) -> bool {
    matches!(kind, NEW_ROUTE | DEL_ROUTE) && body.get(ROUTE_PROTOCOL_OFFSET) == Some(&PROTOCOL)
}

/// For a notification of rtnetlink.
pub(super) fn loses_route(kind: u16, body: &[u8], links: &Links<'_>, peers: &PeerIndex) -> bool {
    let index = link_index(body);
    match kind {
        // Routes go with their link or their source address, and nobody is told.
        NEW_LINK | DEL_LINK => [links.device, links.underlay].contains(&index),
        NEW_ADDRESS | DEL_ADDRESS => true,
        DEL_ROUTE if is_peer_route(kind, body) => destination(body).is_some_and(|ip| peers.has(ip)),
        DEL_NEIGHBOUR if index == links.device => destination(body).is_some_and(|ip| peers.has(ip)),
        _ => resets_device(kind, body, links),
    }
}

/// For a notification of nf_tables.
pub(super) fn loses_rule(change: Change<'_>, filter: &Filter, peers: &PeerIndex) -> bool {
    let table = change.table();
    if change.changes_rules() {
        return table == filter.table || table == firewalld::TABLE;
    }
    let mut keys = change.keys().filter_map(from_octets);
    change.deletes_elements() && table == filter.table && keys.any(|lost| peers.has(lost))
}

/// Whether a notification of rtnetlink may change the routes to other clusters, which yield to all
/// other routes of the host. Those to the peers in the `own` range overlap no other cluster.
pub(super) fn concerns_clusters(kind: u16, body: &[u8], links: &Links<'_>, own: IpRanges) -> bool {
    match kind {
        _ if is_peer_route(kind, body) => !destination(body).is_some_and(|ip| own.contains(ip)),
        NEW_LINK | DEL_LINK => [links.device, links.underlay].contains(&link_index(body)),
        NEW_ADDRESS | DEL_ADDRESS | DEL_ROUTE => true,
        NEW_ROUTE => body.get(ROUTE_PROTOCOL_OFFSET) != Some(&CLUSTER_SET_PROTOCOL.into()),
        DEL_NEIGHBOUR => link_index(body) == links.device,
        _ => resets_device(kind, body, links),
    }
}

/// Whether the `rp_filter` of the device may be strict again.
fn resets_device(kind: u16, body: &[u8], links: &Links<'_>) -> bool {
    let reset = rp_filter_reset(kind, body).zip(links.device);
    reset.is_some_and(|(link, device)| link == device || link == ALL_LINKS)
}

/// Whether a notification of nf_tables may tell of a loss in this table.
pub(super) fn changes_table(change: Change<'_>, filter: &Filter) -> bool {
    (change.changes_rules() || change.deletes_elements()) && change.table() == filter.table
}

fn destination(body: &[u8]) -> Option<IpAddr> {
    from_octets(find(body.get(HEADER_BYTES..)?, DESTINATION)?)
}

fn link_index(body: &[u8]) -> Option<u32> {
    body.get(4..8).and_then(|index| index.try_into().ok()).map(u32::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_known_until_its_last_peer_is_gone() {
        let address = IpAddr::from([192, 0, 2, 1]);
        let [vxlan, direct] =
            [("10.0.1.0/24", true), ("10.0.2.0/24", false)].map(|(range, is_encapsulated)| {
                Some(Peer { is_encapsulated, ..Peer::new(range.parse().ok()?, address.into()) })
            });
        let mut index = PeerIndex::default();
        let mut after = |old, new| {
            index.update(old, new);
            (index.has(address), index.has([10, 0, 1, 1].into()), index.has_encapsulated())
        };
        assert_eq!(after(None, direct), (true, false, false));
        assert_eq!(after(None, vxlan), (true, true, true));
        assert_eq!(after(vxlan, None), (true, false, false));
        assert_eq!(after(direct, None), (false, false, false));
    }
}
