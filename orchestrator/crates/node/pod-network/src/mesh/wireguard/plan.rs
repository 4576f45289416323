//! Which peers a WireGuard device gets, with which allowed IPs, and which of them to probe. Pure.
//!
//! WireGuard sends a packet to the peer whose allowed IPs match its destination best, and accepts
//! one only from the peer whose allowed IPs match its source best. On a node at home:
//!
//! ```text
//! peer m1     10.244.0.0/16                  the usual relay
//! peer m2     10.244.1.0/24 10.244.4.0/24    its own range, and that of a node that has lost m1
//! peer near   10.244.2.0/24                  has a direct path
//! peer far    (none)                         has none, so m1 carries 10.244.3.0/24
//! ```
//!
//! So both ends must choose the same way: `session` says whether it is direct, and `relays` through
//! which master it leads otherwise. Handshakes need no allowed IPs, so the search for a direct path
//! goes on meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use object_model::{IpRange, IpRanges};

use super::device::{Device, PeerState, PeerUpdate, PublicKey};
use super::endpoints::{Candidates, Site};
use super::relays::{LostRelays, Member, Relays};
use super::session::{Now, Pace, Session};
use crate::mesh::{Peer, Wanted};

/// Bounds a peer's update, which must fit into one netlink attribute.
const RANGES_MAX: usize = 1024;
/// The most probes of one plan. In a large cluster, each peer's turn comes less often.
const PROBES_MAX: usize = 64;

/// What to do after one look at the device.
#[derive(Debug)]
pub(super) struct Plan {
    /// In the order in which they must be applied.
    pub(super) updates: Vec<(PublicKey, PeerUpdate)>,
    /// The peers to probe, with their addresses on the link.
    pub(super) probes: Vec<(PublicKey, IpAddr)>,
    /// The peers that have a direct path.
    pub(super) connected: BTreeSet<PublicKey>,
    pub(super) lost_relays: LostRelays,
}

/// Remembers the state of the direct path to each peer of a device.
#[derive(Debug)]
pub(super) struct Planner {
    cluster: IpRanges,
    /// The [`Member::number`] of this node.
    number: u64,
    sessions: BTreeMap<PublicKey, Session>,
}

/// Another node that has announced a key.
struct Node<'a> {
    name: &'a str,
    key: PublicKey,
    peer: &'a Peer,
    member: &'a Member,
}

impl Planner {
    /// For the node that has the ranges `pods`.
    pub(super) fn new(cluster: IpRanges, pods: IpRanges) -> Self {
        let number = cluster.primary().index_of(pods.primary()).unwrap_or(u64::MAX);
        Self { cluster, number, sessions: BTreeMap::new() }
    }

    pub(super) fn probe_answered(&mut self, key: PublicKey) {
        if let Some(session) = self.sessions.get_mut(&key) {
            session.probe_answered();
        }
    }

    pub(super) fn plan(&mut self, wanted: &Wanted, site: &Site, device: &Device, now: Now) -> Plan {
        let unregistered = Member { number: self.number, ..Member::default() };
        let own = wanted.members.values().find(|member| member.number == self.number);
        let own = own.unwrap_or(&unregistered);
        let nodes = nodes(wanted, device);

        let connected = self.observe(&nodes, device, now);
        let is_connected =
            |name: &str| nodes.get(name).is_some_and(|node| connected.contains(&node.key));
        let relays = Relays::new(wanted, own, is_connected);
        let mut allowed_ips = allowed_ips(&nodes, &connected, &relays, self.cluster);

        let removed = device.peers.keys().filter(|key| !self.sessions.contains_key(key));
        let mut updates: Vec<_> = removed.map(|key| (*key, PeerUpdate::Remove)).collect();
        for node in nodes.values() {
            let mut candidates = Candidates::default();
            if !connected.contains(&node.key) {
                candidates = Candidates::new(site, own, node.member, node.peer.address);
                if node.member.can_relay {
                    candidates.add_api_addresses(site, wanted, node.name);
                }
            }
            let ranges = allowed_ips.remove(&node.key).unwrap_or_default();
            let changes = self.update(node, &candidates, ranges, device, now.monotonic);
            updates.extend(changes.into_iter().map(|update| (node.key, update)));
        }

        let probes = self.probes(&nodes, now.monotonic);
        Plan { updates, probes, connected, lost_relays: relays.lost }
    }

    /// Brings the sessions up to date. Returns the peers that have a direct path.
    fn observe(&mut self, nodes: &Nodes<'_>, device: &Device, now: Now) -> BTreeSet<PublicKey> {
        let mut before = std::mem::take(&mut self.sessions);
        let absent = PeerState::default();
        for key in nodes.values().map(|node| node.key) {
            // A device that lacks the peer is new, and may have another port.
            let state = device.peers.get(&key);
            let known = state.and_then(|_| before.remove(&key));
            let state = state.unwrap_or(&absent);

            let mut session = known.unwrap_or_else(|| Session::adopt(state, now));
            session.observe(state, now.monotonic);
            self.sessions.insert(key, session);
        }

        let connected = self.sessions.iter().filter(|(_, it)| it.is_connected(now.monotonic));
        connected.map(|(key, _)| *key).collect()
    }

    /// The updates that give one peer its `ranges`, and the endpoint whose turn it is.
    fn update(
        &mut self,
        node: &Node<'_>,
        candidates: &Candidates,
        ranges: BTreeSet<IpRange>,
        device: &Device,
        now: Duration,
    ) -> Vec<PeerUpdate> {
        let pace = Pace {
            is_probed: node.is_probed(),
            is_master: node.member.can_relay,
            is_staggered: self.number < node.member.number,
        };
        let absent = PeerState::default();
        let present = device.peers.get(&node.key);
        let session = self.sessions.get_mut(&node.key).expect("each node has been observed");
        let turn =
            session.next_turn(candidates, pace, present.unwrap_or(&absent), device.port, now);
        let endpoint = turn.as_ref().and_then(|turn| turn.endpoint);

        let ranges: BTreeSet<_> = ranges.into_iter().take(RANGES_MAX).collect();
        let Some(present) = present else {
            return vec![PeerUpdate::Set { endpoint, allowed_ips: Some(ranges) }];
        };
        if turn.is_some_and(|turn| turn.discards_session) {
            return vec![
                PeerUpdate::Remove,
                PeerUpdate::Set { endpoint, allowed_ips: Some(ranges) },
            ];
        }

        let allowed_ips = (ranges != present.allowed_ips).then_some(ranges);
        if endpoint.is_none() && allowed_ips.is_none() {
            return Vec::new();
        }
        vec![PeerUpdate::Set { endpoint, allowed_ips }]
    }

    /// Picks the probes to send: first to suspects and masters, then to those that waited longest.
    fn probes(&mut self, nodes: &Nodes<'_>, now: Duration) -> Vec<(PublicKey, IpAddr)> {
        let mut due = Vec::new();
        for node in nodes.values().filter(|node| node.is_probed()) {
            let session = &self.sessions[&node.key];
            if session.is_connected(now) && session.is_probe_due(now) {
                let can_wait = !session.is_suspect() && !node.member.can_relay;
                due.push((can_wait, session.last_probe(), node));
            }
        }
        due.sort_by_key(|(can_wait, last_probe, _)| (*can_wait, *last_probe));

        let mut probes = Vec::new();
        for (.., node) in due.into_iter().take(PROBES_MAX) {
            self.sessions.entry(node.key).and_modify(|session| session.probe_sent(now));
            probes.push((node.key, node.peer.gateway().primary()));
        }
        probes
    }
}

impl Node<'_> {
    fn is_probed(&self) -> bool {
        self.member.lost_relays.is_some()
    }
}

/// By name.
type Nodes<'a> = BTreeMap<&'a str, Node<'a>>;

/// The API server lets no two Nodes announce one key. If two have it all the same, the first counts.
fn nodes<'a>(wanted: &'a Wanted, device: &Device) -> Nodes<'a> {
    let mut keys: BTreeSet<_> = device.public_key.into_iter().collect();
    let mut nodes = Nodes::new();
    for (name, peer) in &wanted.by_name {
        if let Some(key) = peer.public_key
            && let Some(member) = wanted.members.get(name)
            && keys.insert(key)
        {
            nodes.insert(name, Node { name, key, peer, member });
        }
    }
    nodes
}

/// Gives each node's ranges to the peer that carries them. Without a relay that is the node itself,
/// so that traffic flows as soon as there is a handshake.
fn allowed_ips(
    nodes: &Nodes<'_>,
    connected: &BTreeSet<PublicKey>,
    relays: &Relays<'_>,
    cluster: IpRanges,
) -> BTreeMap<PublicKey, BTreeSet<IpRange>> {
    let key_of = |name: Option<&str>| Some(nodes.get(name?)?.key);
    let usual = key_of(relays.usual());

    let mut allowed = BTreeMap::<PublicKey, BTreeSet<IpRange>>::new();
    allowed.extend(usual.map(|key| (key, cluster.iter().collect())));
    for node in nodes.values() {
        let relay = if connected.contains(&node.key) { None } else { relays.to(node.member) };
        let carrier = key_of(relay).unwrap_or(node.key);
        if Some(carrier) != usual {
            allowed.entry(carrier).or_default().extend(node.peer.pod_cidr.iter());
        }
    }
    allowed
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL_MS: u64 = 500;

    /// The node `n0`, with the masters `n1` and `n2`, and the node `n3`.
    struct Own {
        wanted: Wanted,
        device: Device,
        planner: Planner,
        /// The peers that answer neither handshakes nor probes.
        silent: Vec<u8>,
        now_ms: u64,
        /// The wall clock at the start.
        epoch: Duration,
        probes_max: usize,
    }

    fn planner() -> Planner {
        Planner::new("10.0.0.0/16".parse().expect("valid"), "10.0.0.0/24".parse().expect("valid"))
    }

    impl Own {
        /// All `peers` are connected, and a probe of each is due at the next poll.
        fn connected(peers: u8) -> Self {
            let mut wanted = Wanted::default();
            for n in 1..=peers {
                let range = format!("10.0.{n}.0/24").parse().expect("a range");
                let mut peer = Peer::new(range, IpAddr::from([192, 0, 2, n]).into());
                peer.public_key = Some(PublicKey([n; 32]));
                wanted.by_name.insert(format!("n{n}"), peer);

                let lost_relays = Some(LostRelays::default());
                let member = Member { number: n.into(), lost_relays, ..Member::default() };
                wanted.members.insert(format!("n{n}"), Member { can_relay: n <= 2, ..member });
            }

            let mut own = Self {
                wanted,
                device: Device::default(),
                planner: planner(),
                silent: Vec::new(),
                now_ms: 0,
                epoch: Duration::from_secs(9000),
                probes_max: 0,
            };
            own.run(1000);
            own
        }

        fn member(&mut self, name: &str) -> &mut Member {
            self.wanted.members.get_mut(name).expect("a member")
        }

        /// Lets time pass. Returns the updates as `-PEER`, `PEER@ENDPOINT` and `PEER=ALLOWED_IPS`.
        fn run(&mut self, duration_ms: u64) -> String {
            let site = Site { address: IpAddr::from([192, 0, 2, 0]).into(), networks: Vec::new() };
            let mut words = Vec::new();
            for _ in 0..duration_ms / POLL_MS {
                self.now_ms += POLL_MS;
                let monotonic = Duration::from_millis(self.now_ms);
                let now = Now { monotonic, wall: self.epoch + monotonic };
                let plan = self.planner.plan(&self.wanted, &site, &self.device, now);

                for (key, update) in plan.updates {
                    words.extend(self.apply(key, update, now));
                }
                self.probes_max = self.probes_max.max(plan.probes.len());
                for (key, _) in plan.probes {
                    if !self.silent.contains(&key.0[0]) {
                        self.planner.probe_answered(key);
                    }
                }
            }
            words.join(" ")
        }

        fn apply(&mut self, key: PublicKey, update: PeerUpdate, now: Now) -> Vec<String> {
            let n = key.0[0];
            let PeerUpdate::Set { endpoint, allowed_ips } = update else {
                self.device.peers.remove(&key);
                return vec![format!("-{n}")];
            };

            let mut words = Vec::new();
            let state = self.device.peers.entry(key).or_default();
            if let Some(endpoint) = endpoint {
                words.push(format!("{n}@{}", endpoint.ip()));
                state.endpoint = Some(endpoint);
                if !self.silent.contains(&n) {
                    state.last_handshake = now.wall;
                }
            }
            if let Some(ranges) = allowed_ips {
                let texts: Vec<_> = ranges.iter().map(IpRange::to_string).collect();
                words.push(format!("{n}={}", texts.join(",")));
                state.allowed_ips = ranges;
            }
            words
        }
    }

    #[test]
    fn a_silent_peer_is_relayed_within_seconds_until_it_has_a_handshake() {
        let mut own = Own::connected(3);
        own.silent = vec![3];
        assert_eq!(own.run(3000), "");
        assert_eq!(own.run(500), "-3 3@192.0.2.3 3=");

        own.silent.clear();
        assert_eq!(own.run(3000), "-3 3@192.0.2.3 3= 3=10.0.3.0/24");
        assert_eq!(own.run(60_000), "");
    }

    #[test]
    fn the_next_master_carries_the_cluster_and_the_range_of_a_dead_relay() {
        let mut own = Own::connected(3);
        own.silent = vec![1];
        assert_eq!(own.run(3500), "-1 1@192.0.2.1 1= 2=10.0.0.0/16");
    }

    #[test]
    fn a_peer_that_has_lost_the_usual_relay_is_carried_by_another() {
        let mut own = Own::connected(3);
        own.silent = vec![3];
        own.run(3500);
        own.member("n3").lost_relays = Some(LostRelays::parse("1"));
        assert_eq!(own.run(500), "2=10.0.2.0/24,10.0.3.0/24");
    }

    #[test]
    fn a_neighbour_stays_connected_while_all_masters_are_lost() {
        let mut own = Own::connected(3);
        own.silent = vec![1, 2];
        let updates = own.run(60_000);
        assert!(updates.starts_with("-1 1@192.0.2.1 1=10.0.1.0/24 -2"), "{updates}");
        assert!(!updates.contains('3'), "{updates}");
    }

    #[test]
    fn a_peer_of_the_former_release_is_relayed_only_when_its_handshake_expires() {
        let mut own = Own::connected(3);
        own.member("n3").lost_relays = None;
        own.member("n3").external = "203.0.113.3".parse().ok();
        own.silent = vec![3];
        assert_eq!(own.run(200_000), "");

        for master in [1, 2] {
            let state = own.device.peers.get_mut(&PublicKey([master; 32])).expect("a peer");
            state.last_handshake += Duration::from_secs(200);
        }
        assert_eq!(own.run(14_500), "");
        assert_eq!(own.run(10_000), "3= 3@203.0.113.3");
    }

    #[test]
    fn neither_a_restart_nor_a_stall_nor_a_jump_of_the_clock_touches_a_working_peer() {
        let mut own = Own::connected(3);
        own.planner = planner();
        assert_eq!(own.run(5000), "");
        own.epoch += Duration::from_secs(3600);
        assert_eq!(own.run(5000), "");

        own.silent = vec![1, 2, 3];
        own.run(1500);
        own.now_ms += 60_000;
        own.silent.clear();
        assert_eq!(own.run(5000), "");
    }

    #[test]
    fn probes_are_bounded_and_find_any_of_many_peers() {
        let mut own = Own::connected(250);
        own.silent = vec![99];
        assert!(own.run(6000).starts_with("-99 "));
        assert_eq!(own.probes_max, PROBES_MAX);
    }

    #[test]
    fn a_removed_node_loses_its_peer() {
        let mut own = Own::connected(3);
        own.wanted.by_name.remove("n3");
        assert_eq!(own.run(500), "-3");
    }
}
