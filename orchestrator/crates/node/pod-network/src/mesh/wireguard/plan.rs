//! Which peers a WireGuard device gets, with which endpoints and allowed IPs. Pure.
//!
//! WireGuard sends a packet to the peer whose allowed IPs match its destination best, and accepts
//! one only from the peer whose allowed IPs match its source best. On a node at home:
//!
//! ```text
//! peer master   10.244.0.0/16    the relay
//! peer near     10.244.1.0/24    has a recent handshake
//! peer far      (none)           has no handshake, so the relay carries 10.244.2.0/24
//! ```
//!
//! So both ends must choose the same way. They do without a message: a handshake is seen by both or
//! by neither, and both elect the relay from the same Nodes. Keep-alives need no allowed IPs, so
//! handshakes are tried and renewed whichever way the traffic takes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use object_model::{IpRange, IpRanges};

use super::device::{Device, KEEPALIVE_S, PeerState, PeerUpdate, PublicKey};
use crate::mesh::Wanted;

/// A session lasts 180 s at most. The next keep-alive renews it, and may need two retries.
const HANDSHAKE_AGE_MAX: Duration = Duration::from_secs(180 + KEEPALIVE_S as u64 + 10);
/// How long one endpoint is tried. WireGuard repeats a handshake every 5 s.
const ENDPOINT_TURN: Duration = Duration::from_secs(7);
/// Bounds a peer's update, however many Nodes announce its key.
const RANGES_MAX: usize = 256;

/// The master that relays: the first by name of those that are Ready, or else of all.
pub(super) fn relay(wanted: &Wanted) -> Option<&str> {
    let first = wanted.masters.iter().min_by_key(|(_, is_ready)| !**is_ready);
    first.map(|(name, _)| name.as_str())
}

/// The peer that a device should have for one key.
#[derive(Debug, Default)]
pub(super) struct DesiredPeer {
    ranges: BTreeSet<IpRange>,
    /// The addresses that are tried in turn while there is no handshake.
    candidates: Vec<IpAddr>,
    is_relay: bool,
}

/// A Node that announces the key of another adds to that peer, so it cuts off only itself.
pub(super) fn desired_peers(
    wanted: &Wanted,
    cluster: IpRanges,
) -> BTreeMap<PublicKey, DesiredPeer> {
    let relay = relay(wanted);
    let mut peers = BTreeMap::<PublicKey, DesiredPeer>::new();
    for (name, node) in &wanted.by_name {
        let Some(key) = node.public_key else { continue };
        let is_relay = relay == Some(name);
        let peer = peers.entry(key).or_default();
        peer.is_relay |= is_relay;
        peer.ranges.extend(if is_relay { cluster } else { node.pod_cidr }.iter());
        peer.candidates.extend(node.address.iter());

        // A cloud's master may not know its public address, but this node has joined by it. A
        // handshake that reaches another master is ignored there.
        if wanted.masters.contains_key(name) {
            let is_new = |address: &&IpAddr| node.address.iter().all(|own| own != **address);
            peer.candidates.extend(wanted.api_addresses.iter().filter(is_new));
        }
    }
    peers
}

/// One moment, on both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) monotonic: Duration,
    /// Since the Unix epoch.
    pub(super) wall: Duration,
}

/// Remembers the handshakes and the tried endpoints of a device's peers.
#[derive(Debug, Default)]
pub(super) struct Planner {
    sessions: BTreeMap<PublicKey, Session>,
}

#[derive(Debug, Default)]
struct Session {
    /// As the device reported it last.
    last_handshake: Duration,
    /// When that handshake is too old, on the monotonic clock.
    expires: Duration,
    endpoints_tried: usize,
    next_turn: Duration,
}

impl Planner {
    /// The updates that make `device` as desired, the removals first.
    pub(super) fn plan(
        &mut self,
        desired: &BTreeMap<PublicKey, DesiredPeer>,
        device: &Device,
        now: Now,
    ) -> Vec<(PublicKey, PeerUpdate)> {
        self.sessions.retain(|key, _| desired.contains_key(key) && device.peers.contains_key(key));
        let removed = device.peers.keys().filter(|key| !desired.contains_key(key));
        let mut updates = Vec::from_iter(removed.map(|key| (*key, PeerUpdate::Remove)));

        let has_relay = desired.values().any(|peer| peer.is_relay);
        let absent = PeerState::default();
        for (key, peer) in desired.iter().filter(|(key, _)| Some(**key) != device.public_key) {
            let state = device.peers.get(key).unwrap_or(&absent);
            let session = self.sessions.entry(*key).or_insert_with(|| Session::adopt(state, now));
            session.observe(state, now);

            // With a handshake, the device has learned an endpoint that works, and follows it.
            let is_connected = session.is_connected(now);
            let address = if is_connected { None } else { session.next_candidate(peer, now) };
            let endpoint = address.map(|address| SocketAddr::new(address, device.port));

            let mut ranges = BTreeSet::new();
            if is_connected || peer.is_relay || !has_relay {
                ranges.extend(peer.ranges.iter().take(RANGES_MAX));
            }
            let allowed_ips = (ranges != state.allowed_ips).then_some(ranges);

            if endpoint.is_some() || allowed_ips.is_some() {
                updates.push((*key, PeerUpdate::Set { endpoint, allowed_ips }));
            }
        }
        updates
    }

    /// The peers that have a recent handshake.
    pub(super) fn connected(&self, now: Now) -> BTreeSet<PublicKey> {
        let connected = self.sessions.iter().filter(|(_, session)| session.is_connected(now));
        connected.map(|(key, _)| *key).collect()
    }
}

impl Session {
    /// The wall clock can jump, so it dates only a handshake from before this process.
    fn adopt(state: &PeerState, now: Now) -> Self {
        let last_handshake = state.last_handshake;
        let age = now.wall.saturating_sub(last_handshake);
        let expires = now.monotonic + HANDSHAKE_AGE_MAX.saturating_sub(age);
        Self { last_handshake, expires, ..Self::default() }
    }

    fn observe(&mut self, state: &PeerState, now: Now) {
        if state.last_handshake != self.last_handshake {
            self.last_handshake = state.last_handshake;
            self.expires = now.monotonic + HANDSHAKE_AGE_MAX;
        }
    }

    fn is_connected(&self, now: Now) -> bool {
        !self.last_handshake.is_zero() && now.monotonic < self.expires
    }

    /// The address whose turn begins now, if any.
    fn next_candidate(&mut self, peer: &DesiredPeer, now: Now) -> Option<IpAddr> {
        if now.monotonic < self.next_turn {
            return None;
        }
        let nth = self.endpoints_tried.checked_rem(peer.candidates.len())?;
        self.endpoints_tried = nth + 1;
        self.next_turn = now.monotonic + ENDPOINT_TURN;
        Some(peer.candidates[nth])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Peer;

    /// A node with the peers `n1`, a master, and `n2`.
    struct Node {
        wanted: Wanted,
        device: Device,
        planner: Planner,
        /// The wall clock at second 0.
        epoch_s: u64,
    }

    impl Node {
        fn new() -> Self {
            let mut wanted = Wanted::default();
            for n in [1, 2] {
                let range = format!("10.0.{n}.0/24").parse().expect("a range");
                let mut peer = Peer::new(range, IpAddr::from([192, 0, 2, n]).into());
                peer.public_key = Some(PublicKey([n; 32]));
                wanted.by_name.insert(format!("n{n}"), peer);
            }
            wanted.masters.insert("n1".to_owned(), true);
            Self { wanted, device: Device::default(), planner: Planner::default(), epoch_s: 9000 }
        }

        /// Both peers have had a handshake at second 1.
        fn connected() -> Self {
            let mut node = Self::new();
            assert_eq!(node.sync(0), "1@192.0.2.1 1=10.0.0.0/16 2@192.0.2.2");
            node.handshake(1, 1);
            node.handshake(2, 1);
            assert_eq!(node.sync(1), "2=10.0.2.0/24");
            node
        }

        fn handshake(&mut self, n: u8, second: u64) {
            let peer = self.device.peers.get_mut(&PublicKey([n; 32])).expect("a peer");
            peer.last_handshake = Duration::from_secs(self.epoch_s + second);
        }

        /// Applies a plan, and returns it as `-PEER`, `PEER@ENDPOINT` and `PEER=ALLOWED_IPS`.
        fn sync(&mut self, second: u64) -> String {
            let [monotonic, wall] = [second, self.epoch_s + second].map(Duration::from_secs);
            let desired = desired_peers(&self.wanted, "10.0.0.0/16".parse().expect("a range"));
            let mut words = Vec::new();
            for (key, update) in self.planner.plan(&desired, &self.device, Now { monotonic, wall })
            {
                let n = key.0[0];
                let PeerUpdate::Set { endpoint, allowed_ips } = update else {
                    self.device.peers.remove(&key);
                    words.push(format!("-{n}"));
                    continue;
                };
                let state = self.device.peers.entry(key).or_default();
                words.extend(endpoint.map(|endpoint| format!("{n}@{}", endpoint.ip())));
                if let Some(ranges) = allowed_ips {
                    let texts = Vec::from_iter(ranges.iter().map(IpRange::to_string));
                    words.push(format!("{n}={}", texts.join(",")));
                    state.allowed_ips = ranges;
                }
            }
            words.join(" ")
        }
    }

    #[test]
    fn a_peer_is_relayed_again_when_its_handshake_expires() {
        let mut node = Node::connected();
        node.handshake(1, 200);
        assert_eq!(node.sync(215), "");
        assert_eq!(node.sync(216), "2@192.0.2.2 2=");
    }

    #[test]
    fn neither_a_restart_nor_a_jump_of_the_clock_touches_a_working_peer() {
        let mut node = Node::connected();
        node.planner = Planner::default();
        assert_eq!(node.sync(100), "");
        node.epoch_s += 3600;
        assert_eq!(node.sync(101), "");
    }

    #[test]
    fn a_master_is_also_tried_at_the_addresses_of_the_api() {
        let mut node = Node::new();
        node.wanted.by_name.remove("n2");
        node.wanted.api_addresses = [[192, 0, 2, 1], [203, 0, 113, 1]].map(IpAddr::from).into();
        let turns = [0, 6, 7, 14].map(|second| node.sync(second));
        assert_eq!(turns, ["1@192.0.2.1 1=10.0.0.0/16", "", "1@203.0.113.1", "1@192.0.2.1"]);
    }

    #[test]
    fn the_next_ready_master_takes_over() {
        let mut node = Node::connected();
        node.wanted.masters.insert("n2".to_owned(), true);
        assert_eq!(node.sync(2), "");
        node.wanted.masters.insert("n1".to_owned(), false);
        assert_eq!(node.sync(3), "1=10.0.1.0/24 2=10.0.0.0/16");
    }

    #[test]
    fn the_relay_allows_each_peer_only_its_own_range() {
        let mut node = Node::new();
        node.wanted.masters.insert("n0".to_owned(), true);
        assert_eq!(node.sync(0), "1@192.0.2.1 1=10.0.1.0/24 2@192.0.2.2 2=10.0.2.0/24");
    }

    #[test]
    fn a_copied_key_displaces_nobody_and_a_removed_node_loses_its_peer() {
        let mut node = Node::connected();
        let pod_cidr = "10.0.3.0/24".parse().expect("a range");
        let copy = Peer { pod_cidr, ..node.wanted.by_name["n2"] };
        node.wanted.by_name.insert("copy".to_owned(), copy);
        assert_eq!(node.sync(2), "2=10.0.2.0/24,10.0.3.0/24");

        node.wanted.by_name.retain(|name, _| name == "n1");
        assert_eq!(node.sync(3), "-2");
    }
}
