//! Which elements each pod and node puts into the sets. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::compile::{ChangedPolicies, Diff, Labels, Rules, Set};
use crate::plan::{Frontend, Protocol, Slice};
use api::ip::is_public;
use api::{HasFamily as _, IpRanges, Ips};
use controller_runtime::selectors::SelectorIndex;
use controller_runtime::view::{Meta, Node, Pod, pod_cidrs};
use controller_runtime::{exposure, visits};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Element {
    /// The policies of the pod at this address are in force.
    Pod(IpAddr),
    /// That pod is on another node.
    Remote(IpAddr),
    /// An address of a node itself.
    Node(IpAddr),
    Address(usize, IpAddr),
    Port(usize, Frontend),
    DnsServer(Frontend),
}

/// The changed elements: true if added, false if removed.
pub(super) type Changes = BTreeMap<Element, bool>;

#[derive(Debug, Default)]
pub(super) struct Members {
    by_owner: BTreeMap<String, Vec<Element>>,
    /// Reference counts: two pods may briefly report the same address.
    counts: BTreeMap<Element, usize>,
}

impl Members {
    /// Replaces the elements of the given owners, and returns the net changes.
    pub(super) fn update(
        &mut self,
        owners: impl Iterator<Item = (String, Vec<Element>)>,
    ) -> Changes {
        let mut changes = Changes::new();
        let mut turn = |element: Element, present| {
            if changes.remove(&element).is_none() {
                changes.insert(element, present);
            }
        };
        for (owner, elements) in owners {
            for element in &elements {
                let count = self.counts.entry(*element).or_default();
                *count += 1;
                if *count == 1 {
                    turn(*element, true);
                }
            }
            for element in self.by_owner.remove(&owner).unwrap_or_default() {
                let count = self.counts.get_mut(&element).expect("counted when it was added");
                *count -= 1;
                if *count == 0 {
                    self.counts.remove(&element);
                    turn(element, false);
                }
            }
            if !elements.is_empty() {
                self.by_owner.insert(owner, elements);
            }
        }
        changes
    }
}

/// The fields of a pod that policies depend on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PodSummary {
    addresses: Ips,
    is_remote: bool,
    pub(super) labels: Box<[(String, String)]>,
    pub(super) named_ports: Box<[(String, (Protocol, u16))]>,
}

impl PodSummary {
    /// `None` for a host-network pod, which counts as its node, and for a pod without an address or
    /// whose address was released.
    pub(super) fn of(pod: Pod, own_node: &str) -> Option<Self> {
        if pod.host_network || pod.is_terminal() {
            return None;
        }

        let addresses =
            Ips::first_of_each(pod.addresses.iter().filter_map(|text| text.parse().ok()))?;
        let named_ports = pod.ports().filter(|port| !port.name.is_empty()).filter_map(|port| {
            let protocol = Protocol::parse(Some(&port.protocol))?;
            let number = u16::try_from(port.container_port).ok()?;
            Some((port.name.clone(), (protocol, number)))
        });
        let named_ports = named_ports.collect();
        let is_remote = pod.node != own_node;
        Some(Self {
            addresses,
            is_remote,
            labels: pod.meta.labels.into_iter().collect(),
            named_ports,
        })
    }
}

/// Rules, with indexes that find the sets of a pod.
#[derive(Default)]
pub(super) struct IndexedRules {
    pub(super) rules: Rules,
    /// Sets that span all namespaces are under the namespace "".
    by_pod_labels: SelectorIndex<usize>,
    by_namespace_labels: SelectorIndex<usize>,
    by_port: BTreeMap<String, usize>,
    /// Each label by which a set selects namespaces, with that set.
    namespace_labels: BTreeSet<(String, usize)>,
}

impl IndexedRules {
    /// [`Rules::update`], which the indexes follow.
    pub(super) fn update(&mut self, changed: &ChangedPolicies, dns_namespace: &Labels) -> Diff {
        let diff = self.rules.update(changed, dns_namespace);
        for (number, set) in &diff.removed_sets {
            self.by_pod_labels.remove(number);
            self.by_namespace_labels.remove(number);
            namespace_labels(*number, set)
                .for_each(|label| _ = self.namespace_labels.remove(&label));
            if let Set::Port(name) = set {
                self.by_port.remove(name);
            }
        }
        for (&number, set) in self.rules.sets.range(diff.added_sets.clone()) {
            self.namespace_labels.extend(namespace_labels(number, set));
            match set {
                Set::Pods { namespace, pods } => {
                    self.by_pod_labels.insert(number, namespace, pods.clone())
                }
                Set::Across { namespaces, pods } if namespaces.is_everything() => {
                    self.by_pod_labels.insert(number, "", pods.clone())
                }
                Set::Across { namespaces, .. } => {
                    self.by_namespace_labels.insert(number, "", namespaces.clone())
                }
                Set::Port(name) => _ = self.by_port.insert(name.clone(), number),
                Set::Links(_) => {}
            }
        }
        diff
    }

    pub(super) fn selects_namespaces_by(&self, label: &str) -> bool {
        self.namespace_labels
            .range((label.to_owned(), 0)..)
            .next()
            .is_some_and(|entry| entry.0 == label)
    }

    /// The elements of a pod in this namespace.
    pub(super) fn elements(&self, pod: &PodSummary, namespace: &Meta) -> Vec<Element> {
        visits::add(1);
        let labels = Labels::from_iter(pod.labels.iter().cloned());
        let mut sets = self.by_namespace_labels.matching("", &namespace.labels);
        sets.retain(|set| {
            self.rules.sets[set].selects(&labels, &namespace.name, &namespace.labels)
        });
        sets.extend(self.by_pod_labels.matching(&namespace.name, &labels));
        sets.extend(self.by_pod_labels.matching("", &labels));

        let mut elements = Vec::new();
        for address in pod.addresses.iter() {
            elements.push(Element::Pod(address));
            elements.extend(pod.is_remote.then_some(Element::Remote(address)));
            elements.extend(sets.iter().map(|set| Element::Address(*set, address)));
            for (name, (protocol, number)) in &pod.named_ports {
                let socket = Frontend::new(address, *protocol, *number);
                elements.extend(self.by_port.get(name).map(|set| Element::Port(*set, socket)));
            }
        }
        elements
    }
}

fn namespace_labels(number: usize, set: &Set) -> impl Iterator<Item = (String, usize)> {
    let requirements = match set {
        Set::Across { namespaces, .. } => &namespaces.requirements[..],
        Set::Pods { .. } | Set::Port(_) | Set::Links(_) => &[],
    };
    requirements.iter().map(move |requirement| (requirement.key.clone(), number))
}

/// The elements of a node.
pub(super) fn of_node(node: &Node, rules: &Rules) -> Vec<Element> {
    // Its own packets come from the two addresses at the start of its pod range, which are those
    // of its tunnel and its bridge.
    let ranges = pod_cidrs(node).into_iter().flat_map(IpRanges::iter);
    let in_ranges = ranges.flat_map(|range| [range.nth(0), range.nth(1)]).flatten();
    let mut elements: Vec<_> = in_ranges.map(Element::Node).collect();

    let private = exposure::addresses_of(node).into_iter().flat_map(Ips::iter);
    if !rules.has_wireguard {
        // Its private address is its own only on a flat network.
        elements.extend(private.map(Element::Node));
        return elements;
    }

    let external = exposure::external_addresses_of(node).into_iter().flat_map(Ips::iter);
    let public = private.clone().filter(|address| is_public(*address)).chain(external);
    let link = exposure::link_addresses(node);
    for (number, set) in &rules.sets {
        let Set::Links(blocks) = set else { continue };
        let is_allowed = |address: &IpAddr| blocks.iter().any(|block| block.contains(address));
        let links = private.clone().filter(is_allowed).filter_map(|own| link?.get(own.family()));
        let members = links.chain(public.clone().filter(is_allowed));
        elements.extend(members.map(|address| Element::Address(*number, address)));
    }
    elements
}

pub(super) fn of_dns_server(slice: &Slice) -> Vec<Element> {
    let sockets = slice.endpoints.iter().flat_map(|endpoint| {
        let address = endpoint.address;
        slice.ports.iter().map(move |port| Frontend::new(address, port.protocol, port.port))
    });
    sockets.map(Element::DnsServer).collect()
}
