//! From policies to rules over sets of pods. Pure, and independent of which pods there are.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::plan::Protocol;
use api::cluster_dns;
use api::{Cidr, LabelSelector};
use client::view::{NetworkPolicy, PolicyRule};

pub(super) type Labels = BTreeMap<String, String>;

/// The definition of an nf_tables set. Policies with equal selectors share a set.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Set {
    /// Addresses of pods in one namespace.
    Pods { namespace: String, pods: LabelSelector },
    /// Addresses of pods in selected namespaces.
    Across { namespaces: LabelSelector, pods: LabelSelector },
    /// Address, protocol and number of every container port with this name.
    Port(String),
}

impl Set {
    /// Whether the set contains a pod with these labels in the namespace `within`.
    pub(super) fn selects(&self, labels: &Labels, within: &str, namespace_labels: &Labels) -> bool {
        match self {
            Self::Pods { namespace, pods } => namespace == within && pods.matches_map(labels),
            Self::Across { namespaces, pods } => {
                namespaces.matches_map(namespace_labels) && pods.matches_map(labels)
            }
            Self::Port(_) => false,
        }
    }
}

/// All policies. A set keeps its number for as long as a policy uses it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) sets: BTreeMap<usize, Set>,
    /// The number of each set, by its definition as text.
    numbers: BTreeMap<String, usize>,
    next_number: usize,
    pub(super) ingress: Direction,
    pub(super) egress: Direction,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Direction {
    pub(super) isolated: BTreeSet<usize>,
    pub(super) allowed: Vec<Allow>,
}

/// Connections between the `subjects` and any of the peers, to any of the ports.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Allow {
    pub(super) subjects: usize,
    pub(super) peers: Vec<Peer>,
    pub(super) ports: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Peer {
    Any,
    Set(usize),
    Addresses(RangeInclusive<u32>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Port {
    Any,
    Numbers(Protocol, RangeInclusive<u16>),
    Named(Protocol, usize),
    /// The socket of the built-in name server.
    NameServer(Protocol),
}

impl Rules {
    /// The rules that follow these. `dns_namespace` are the labels of the namespace that the name
    /// server counts as part of.
    pub(super) fn compile(&self, policies: &[Arc<NetworkPolicy>], dns_namespace: &Labels) -> Self {
        let (numbers, next_number) = (self.numbers.clone(), self.next_number);
        let mut all = Self { numbers, next_number, ..Self::default() };
        for NetworkPolicy { meta, spec } in policies.iter().map(Arc::as_ref) {
            let (namespace, pods) = (meta.namespace.clone(), spec.pod_selector.clone());
            let subjects = all.intern(Set::Pods { namespace, pods });
            for (name, rules) in [("Ingress", &spec.ingress), ("Egress", &spec.egress)] {
                if !spec.policy_types.iter().any(|one| one == name) {
                    continue;
                }
                let mut allowed = Vec::new();
                // Skip the rules of a malformed policy: a partly parsed rule would allow too much.
                for rule in rules.iter().filter(|_| meta.malformed.is_none()) {
                    let allow = all.allow(subjects, rule, &meta.namespace);
                    if name == "Egress" {
                        allowed.extend(all.name_server(&allow, dns_namespace));
                    }
                    allowed.push(allow);
                }
                let direction = if name == "Egress" { &mut all.egress } else { &mut all.ingress };
                direction.isolated.insert(subjects);
                direction.allowed.append(&mut allowed);
            }
        }
        all.numbers.retain(|_, number| all.sets.contains_key(number));
        all
    }

    /// The sets that `other` does not have.
    pub(super) fn sets_not_in(&self, other: &Self) -> impl Iterator<Item = (&usize, &Set)> {
        self.sets.iter().filter(|(number, _)| !other.sets.contains_key(number))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    fn intern(&mut self, set: Set) -> usize {
        let number = *self.numbers.entry(format!("{set:?}")).or_insert(self.next_number);
        self.next_number = self.next_number.max(number + 1);
        self.sets.insert(number, set);
        number
    }

    fn allow(&mut self, subjects: usize, rule: &PolicyRule, namespace: &str) -> Allow {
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
        Allow { subjects, peers, ports }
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

    /// The built-in name server is no pod. A rule that would allow the pods of CoreDNS allows it.
    fn name_server(&self, allow: &Allow, namespace: &Labels) -> Option<Allow> {
        let labels = Labels::from([("k8s-app".to_owned(), cluster_dns::NAME.to_owned())]);
        let selected = allow.peers.iter().any(|peer| match peer {
            Peer::Any => true,
            Peer::Set(set) => self.sets[set].selects(&labels, cluster_dns::NAMESPACE, namespace),
            Peer::Addresses(_) => false,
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
                Port::NameServer(own) => own == protocol,
            })
        };
        let open = [(Protocol::Udp, "dns"), (Protocol::Tcp, "dns-tcp")].into_iter().filter(is_open);
        let ports: Vec<_> = open.map(|(protocol, _)| Port::NameServer(protocol)).collect();
        // An `ipBlock` may contain the name server's address, while it listens on a port other than
        // 53.
        let blocks = allow.peers.iter().filter(|peer| matches!(peer, Peer::Addresses(_)));
        let peers = if selected { vec![Peer::Any] } else { blocks.cloned().collect() };
        let allow = Allow { subjects: allow.subjects, peers, ports };
        (!allow.peers.is_empty() && !allow.ports.is_empty()).then_some(allow)
    }
}

/// The address ranges of an `ipBlock` minus its exceptions; none for IPv6.
fn ranges(block: &IPBlock) -> Vec<RangeInclusive<u32>> {
    let holes: Option<Vec<_>> = block.except.iter().flatten().map(|it| Cidr::lenient(it)).collect();
    let Some((whole, mut holes)) = Cidr::lenient(&block.cidr).zip(holes) else { return Vec::new() };
    holes.retain(|hole| hole.overlaps(whole));
    holes.sort();
    let (mut left, mut next) = (Vec::new(), u32::from(whole.network()));
    for hole in holes {
        let first = u32::from(hole.network());
        left.extend((first > next).then(|| next..=first - 1));
        if hole.last() >= whole.last() {
            return left;
        }
        next = next.max(u32::from(hole.last()) + 1);
    }
    left.push(next..=whole.last().into());
    left
}
