//! Which elements each pod puts into the sets. Pure.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::compile::{Labels, Rules, Set};
use crate::plan::{Frontend, Protocol, Slice};
use api::Cidr;
use client::exposure;
use client::view::{Node, Pod};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Element {
    /// The policies of the pod at this address are in force.
    Pod(Ipv4Addr),
    /// That pod is on another node.
    Remote(Ipv4Addr),
    /// An address of a node itself.
    Node(Ipv4Addr),
    Address(usize, Ipv4Addr),
    Port(usize, Frontend),
    NameServer(Frontend),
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

/// A pod's elements. A host-network pod has none, as it counts as the node; nor has a terminated
/// pod, whose address was released.
pub(super) fn of_pod(pod: &Pod, own_node: &str, namespace: &Labels, rules: &Rules) -> Vec<Element> {
    let address = pod.addresses.iter().find_map(|address| address.parse().ok());
    let Some(address) = address.filter(|_| !pod.host_network && !pod.is_terminal()) else {
        return Vec::new();
    };
    let mut elements = vec![Element::Pod(address)];
    elements.extend((pod.node != own_node).then_some(Element::Remote(address)));
    for (nth, set) in rules.sets.iter().enumerate() {
        if let Set::Port(name) = set {
            elements.extend(pod.ports().filter(|port| port.name == *name).filter_map(|port| {
                let protocol = Protocol::parse(Some(&port.protocol))?;
                let port = u16::try_from(port.container_port).ok()?;
                Some(Element::Port(nth, Frontend::new(address, protocol, port)))
            }));
        } else if set.selects(&pod.meta.labels, &pod.meta.namespace, namespace) {
            elements.push(Element::Address(nth, address));
        }
    }
    elements
}

/// The addresses that a node's own packets may come from: its address, and the two at the start of
/// its pod range, which are those of its tunnel and its bridge.
pub(super) fn of_node(node: &Node) -> Vec<Element> {
    let range = node.spec.pod_cidr.parse::<Cidr>().ok();
    let own = range.into_iter().flat_map(|range| [Some(range.network()), range.nth(1)]);
    own.chain([exposure::address_of(node)]).flatten().map(Element::Node).collect()
}

pub(super) fn of_name_server(slice: &Slice) -> Vec<Element> {
    let sockets = slice.endpoints.iter().flat_map(|endpoint| {
        let address = endpoint.address;
        slice.ports.iter().map(move |it| Frontend::new(address, it.protocol, it.port))
    });
    sockets.map(Element::NameServer).collect()
}
