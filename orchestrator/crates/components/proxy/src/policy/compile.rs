//! From policies to rules over sets of pods. Pure, and independent of which pods there are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::plan::Protocol;
use api::cluster_dns;
use api::ip::to_number;
use api::{HasFamily as _, IpRange, Key, LabelSelector};
use controller_runtime::view::{NetworkPolicy, PolicyRule};

/// The most policies in one [`Group`].
pub(super) const GROUP_MAX: usize = 32;

pub(super) type Labels = BTreeMap<String, String>;
/// Policies as they are now; `None` for a deleted one.
pub(super) type ChangedPolicies = BTreeMap<Key, Option<Arc<NetworkPolicy>>>;

/// The definition of an nf_tables set. Policies with equal selectors share a set.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Set {
    /// Addresses of pods in one namespace.
    Pods { namespace: String, pods: LabelSelector },
    /// Addresses of pods in selected namespaces.
    Across { namespaces: LabelSelector, pods: LabelSelector },
    /// Address, protocol and number of every container port with this name.
    Port(String),
    /// Link addresses of the machines whose private address is in these ranges, and the public and
    /// external addresses of machines in them.
    Links(Vec<RangeInclusive<IpAddr>>),
}

impl Set {
    /// Whether the set contains a pod with these labels in the namespace `within`.
    pub(super) fn selects(&self, labels: &Labels, within: &str, namespace_labels: &Labels) -> bool {
        match self {
            Self::Pods { namespace, pods } => namespace == within && pods.matches_map(labels),
            Self::Across { namespaces, pods } => {
                namespaces.matches_map(namespace_labels) && pods.matches_map(labels)
            }
            Self::Port(_) | Self::Links(_) => false,
        }
    }
}

/// All policies. A set keeps its number for as long as a policy uses it.
#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Machines reach each other at their link addresses.
    pub(super) has_wireguard: bool,
    pub(super) sets: BTreeMap<usize, Set>,
    /// The number of each set, by its definition as text.
    numbers: BTreeMap<String, usize>,
    /// How often the policies name each set.
    uses: BTreeMap<usize, usize>,
    next_number: usize,
    pub(super) ingress: Direction,
    pub(super) egress: Direction,
}

/// Policies whose chains are written together.
pub(super) type Group = BTreeMap<Key, Policy>;

/// The policies that isolate pods in one direction.
#[derive(Debug, Default)]
pub(super) struct Direction {
    /// Some may be empty.
    pub(super) groups: Vec<Group>,
    group_of: BTreeMap<Key, usize>,
    with_room: BTreeSet<usize>,
}

impl Direction {
    pub(super) fn is_used(&self) -> bool {
        !self.group_of.is_empty()
    }

    /// Adds, replaces or removes a policy, and returns the old one.
    fn set(&mut self, key: &Key, new: Option<Policy>, diff: &mut DirectionDiff) -> Option<Policy> {
        let own = self.group_of.remove(key);
        let nth = own.or_else(|| new.is_some().then(|| self.group_with_room()))?;
        let group = &mut self.groups[nth];
        if group.get(key) != new.as_ref() {
            let rules = (!group.is_empty())
                .then(|| group.values().map(|policy| policy.allowed.len()).sum());
            diff.groups.entry(nth).or_insert(rules);
        }
        let old = group.remove(key);
        if let Some(new) = new {
            self.group_of.insert(key.clone(), nth);
            group.insert(key.clone(), new);
        }
        match group.len() < GROUP_MAX {
            true => self.with_room.insert(nth),
            false => self.with_room.remove(&nth),
        };
        old
    }

    fn group_with_room(&mut self) -> usize {
        self.with_room.first().copied().unwrap_or_else(|| {
            self.groups.push(Group::new());
            self.groups.len() - 1
        })
    }
}

/// What an update has changed in the [`Rules`].
#[derive(Debug, Default)]
pub(super) struct Diff {
    pub(super) added_sets: Range<usize>,
    pub(super) removed_sets: Vec<(usize, Set)>,
    pub(super) ingress: DirectionDiff,
    pub(super) egress: DirectionDiff,
}

#[derive(Debug, Default)]
pub(super) struct DirectionDiff {
    pub(super) was_used: bool,
    /// The changed groups, each with its former number of [`Allow`]s; `None` if it had no policy.
    pub(super) groups: BTreeMap<usize, Option<usize>>,
}

impl Diff {
    pub(super) fn is_empty(&self) -> bool {
        self.ingress.groups.is_empty() && self.egress.groups.is_empty()
    }
}

/// One direction of a NetworkPolicy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Policy {
    /// The set of the pods that it isolates.
    pub(super) subjects: usize,
    pub(super) allowed: Vec<Allow>,
}

impl Policy {
    fn sets(&self) -> Vec<usize> {
        let mut sets = vec![self.subjects];
        for Allow { peers, ports } in &self.allowed {
            sets.extend(peers.iter().filter_map(|peer| match peer {
                Peer::Set(set) | Peer::Links(set) | Peer::Entrances(set) => Some(*set),
                _ => None,
            }));
            sets.extend(ports.iter().filter_map(|port| match port {
                Port::Named(_, set) => Some(*set),
                _ => None,
            }));
        }
        sets
    }
}

/// Connections between a policy's subjects and any of the peers, to any of the ports.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Allow {
    pub(super) peers: Vec<Peer>,
    pub(super) ports: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Peer {
    Any,
    Set(usize),
    Addresses(RangeInclusive<IpAddr>),
    /// An address in this set of [`Set::Links`], if the node has translated the connection to it.
    Links(usize),
    /// Any node's link address, if the client has dialed an address in this set of [`Set::Links`].
    Entrances(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Port {
    Any,
    Numbers(Protocol, RangeInclusive<u16>),
    Named(Protocol, usize),
    /// The socket of the built-in DNS server.
    DnsServer(Protocol),
}

impl Rules {
    /// `dns_namespace` are the labels of the namespace that the DNS server counts as part of.
    pub(super) fn update(&mut self, changed: &ChangedPolicies, dns_namespace: &Labels) -> Diff {
        let mut diff = Diff::default();
        let mut replaced = Vec::new();
        let first = self.next_number;
        diff.ingress.was_used = self.ingress.is_used();
        diff.egress.was_used = self.egress.is_used();
        for (key, policy) in changed {
            controller_runtime::visits::add(1);
            let [ingress, egress] = ["Ingress", "Egress"]
                .map(|direction| self.compile(policy.as_ref()?, direction, dns_namespace));
            replaced.extend(self.ingress.set(key, ingress, &mut diff.ingress));
            replaced.extend(self.egress.set(key, egress, &mut diff.egress));
        }
        diff.added_sets = first..self.next_number;
        // Sets are released last, so that one which passes to another policy stays.
        diff.removed_sets =
            replaced.iter().flat_map(Policy::sets).filter_map(|set| self.release(set)).collect();
        diff
    }

    fn compile(
        &mut self,
        NetworkPolicy { meta, spec }: &NetworkPolicy,
        direction: &str,
        dns_namespace: &Labels,
    ) -> Option<Policy> {
        // A malformed policy that has lost its directions isolates in both.
        let is_unknown = meta.malformed.is_some() && spec.policy_types.is_empty();
        if !is_unknown && !spec.policy_types.iter().any(|kind| kind == direction) {
            return None;
        }
        let namespace = meta.namespace.clone();
        let pods = spec.pod_selector.clone();
        let subjects = self.intern(Set::Pods { namespace, pods });
        let mut allowed = Vec::new();
        let is_egress = direction == "Egress";
        let rules = if is_egress { &spec.egress } else { &spec.ingress };
        // Skip the rules of a malformed policy: a partly parsed rule would allow too much.
        if meta.malformed.is_none() {
            for rule in rules {
                let mut allow = self.allow(rule, &meta.namespace);
                if is_egress {
                    allow.peers.extend(self.links(&allow));
                    allowed.extend(self.dns_server(&allow, dns_namespace));
                }
                allowed.push(allow);
            }
        }

        let policy = Policy { subjects, allowed };
        for set in policy.sets() {
            *self.uses.entry(set).or_default() += 1;
        }
        Some(policy)
    }

    /// Ends one use of a set. After the last, removes the set and returns it.
    fn release(&mut self, number: usize) -> Option<(usize, Set)> {
        if let uses @ 2.. = self.uses.remove(&number)? {
            self.uses.insert(number, uses - 1);
            return None;
        }
        let set = self.sets.remove(&number)?;
        self.numbers.remove(&format!("{set:?}"));
        Some((number, set))
    }

    fn intern(&mut self, set: Set) -> usize {
        let number = *self.numbers.entry(format!("{set:?}")).or_insert(self.next_number);
        self.next_number = self.next_number.max(number + 1);
        self.sets.insert(number, set);
        number
    }

    fn allow(&mut self, rule: &PolicyRule, namespace: &str) -> Allow {
        let mut peers = Vec::from_iter(rule.peers.is_empty().then_some(Peer::Any));
        for peer in &rule.peers {
            if let Some(block) = &peer.ip_block {
                peers.extend(ranges(block).into_iter().map(Peer::Addresses));
                continue;
            }
            let pods = peer.pod_selector.clone().unwrap_or_default();
            peers.push(Peer::Set(self.intern(match peer.namespace_selector.clone() {
                Some(namespaces) => Set::Across { namespaces, pods },
                None => Set::Pods { namespace: namespace.to_owned(), pods },
            })));
        }
        let ports = rule.ports.iter().filter_map(|port| self.port(port));
        let ports = ports.chain(rule.ports.is_empty().then_some(Port::Any)).collect();
        Allow { peers, ports }
    }

    fn port(&mut self, port: &NetworkPolicyPort) -> Option<Port> {
        let protocol = Protocol::parse(port.protocol.as_deref())?;
        Some(match &port.port {
            None => Port::Numbers(protocol, 0..=u16::MAX),
            Some(IntOrString::Int(first)) => {
                let last = port.end_port.unwrap_or(*first);
                Port::Numbers(protocol, u16::try_from(*first).ok()?..=u16::try_from(last).ok()?)
            }
            Some(IntOrString::String(name)) => {
                Port::Named(protocol, self.intern(Set::Port(name.clone())))
            }
        })
    }

    /// Under WireGuard, Services lead to a machine at its link address. An `ipBlock` that has the
    /// machine allows that too, but no direct connection, which would get past the host's firewall.
    /// A public address opens only what is served there, and no ClusterIP that leads to its machine.
    fn links(&mut self, allow: &Allow) -> Vec<Peer> {
        let blocks = allow.peers.iter().filter_map(|peer| match peer {
            Peer::Addresses(range) => Some(range.clone()),
            Peer::Any | Peer::Set(_) | Peer::Links(_) | Peer::Entrances(_) => None,
        });
        let blocks: Vec<_> = blocks.collect();
        if !self.has_wireguard || blocks.is_empty() {
            return Vec::new();
        }
        let set = self.intern(Set::Links(blocks));
        vec![Peer::Links(set), Peer::Entrances(set)]
    }

    /// The built-in DNS server is no pod. A rule that would allow the pods of CoreDNS allows it.
    fn dns_server(&self, allow: &Allow, namespace: &Labels) -> Option<Allow> {
        let labels = Labels::from([(cluster_dns::LABEL.to_owned(), cluster_dns::NAME.to_owned())]);
        let selected = allow.peers.iter().any(|peer| match peer {
            Peer::Any => true,
            Peer::Set(set) => self.sets[set].selects(&labels, cluster_dns::NAMESPACE, namespace),
            Peer::Addresses(_) | Peer::Links(_) | Peer::Entrances(_) => false,
        });
        let is_open = |(protocol, name): &(Protocol, &str)| {
            allow.ports.iter().any(|port| match port {
                Port::Any => true,
                Port::Numbers(own, numbers) => {
                    own == protocol && numbers.contains(&cluster_dns::PORT)
                }
                Port::Named(own, set) => {
                    own == protocol && matches!(&self.sets[set], Set::Port(own) if own == name)
                }
                Port::DnsServer(own) => own == protocol,
            })
        };
        let open = [(Protocol::Udp, "dns"), (Protocol::Tcp, "dns-tcp")].into_iter().filter(is_open);
        let ports: Vec<_> = open.map(|(protocol, _)| Port::DnsServer(protocol)).collect();
        // An `ipBlock` may contain the DNS server's address, while it listens on a port other than
        // 53.
        let blocks = allow.peers.iter().filter(|peer| matches!(peer, Peer::Addresses(_)));
        let peers = if selected { vec![Peer::Any] } else { blocks.cloned().collect() };
        let allow = Allow { peers, ports };
        (!allow.peers.is_empty() && !allow.ports.is_empty()).then_some(allow)
    }
}

/// The address ranges of an `ipBlock` minus its exceptions.
fn ranges(block: &IPBlock) -> Vec<RangeInclusive<IpAddr>> {
    let holes: Option<Vec<_>> =
        block.except.iter().flatten().map(|hole| IpRange::lenient(hole)).collect();
    let Some((whole, mut holes)) = IpRange::lenient(&block.cidr).zip(holes) else {
        return Vec::new();
    };
    holes.retain(|hole| hole.overlaps(whole));
    holes.sort();

    let address = |number| whole.family().address(number);
    let mut left = Vec::new();
    let mut next = to_number(whole.network());
    for hole in holes {
        let first = to_number(hole.network());
        left.extend((first > next).then(|| address(next)..=address(first - 1)));
        if hole.last() >= whole.last() {
            return left;
        }
        next = next.max(to_number(hole.last()) + 1);
    }
    left.push(address(next)..=whole.last());
    left
}
