//! Which map elements a set of Services needs. No sockets, no clock, no hash order.
//!
//! A Service port is one key `(address, protocol, port)`. With `n` endpoints it needs one element in
//! the verdict map, which sends it to the chain that draws a number below `n`, and one element per
//! drawn number:
//!
//! ```text
//! svc   10.96.7.7 . tcp . 80        → goto c3
//! ep    10.96.7.7 . tcp . 80 . 0    → 10.244.0.5 . 8080
//! ep    10.96.7.7 . tcp . 80 . 1    → 10.244.0.9 . 8080
//! ep    10.96.7.7 . tcp . 80 . 2    → 10.244.0.6 . 8080
//! ```
//!
//! A node port is a key whose address is 0.0.0.0, in a verdict map of its own without the address: it
//! stands for every address of the node. A pod's host port is one too, with that pod behind it.
//!
//! With session affinity the chain first looks whether it sent this client to an endpoint before, and
//! whether that one is still there, which one more element per endpoint tells.
//!
//! Endpoints keep their numbers as long as they live; a hole is filled by a new endpoint, or by the
//! last one. So an endpoint that comes, goes or is replaced changes one or two elements, however many
//! its Service has. A key without endpoints has no element at all: its packets meet the reject rule. They
//! are dropped where only the traffic policy `Local` leaves none, so that clients try another node.
//!
//! An endpoint that is about to stop is chosen only when no ready one is left, and only while it still
//! says that it serves.
//!
//! The kernel goes on sending a UDP flow where its first packet went, as long as the client sends. So the
//! plan also knows which flows lead to an endpoint that is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use api::Cidr;

/// Transport protocols a Service can name, by their IP protocol numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Its number in the IP header.
    pub(super) fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }

    /// Reads Kubernetes' spelling; an absent protocol is TCP.
    pub(super) fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            None | Some("TCP") => Some(Self::Tcp),
            Some("UDP") => Some(Self::Udp),
            Some("SCTP") => Some(Self::Sctp),
            Some(_) => None,
        }
    }
}

/// What a client connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Front {
    /// 0.0.0.0 for a node port.
    pub(super) address: Ipv4Addr,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

/// Where a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Back {
    pub(super) address: Ipv4Addr,
    pub(super) port: u16,
}

/// A Service as far as the proxy cares.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Service {
    /// The virtual addresses; none for headless and external ones.
    pub(super) addresses: Vec<Ipv4Addr>,
    /// Addresses by which clients outside the cluster come.
    pub(super) external: Vec<Ipv4Addr>,
    /// The clients that its load balancer admits; `None` for all.
    pub(super) sources: Option<BTreeSet<Cidr>>,
    pub(super) ports: Vec<ServicePort>,
    /// `internalTrafficPolicy: Local`: only endpoints of this node.
    pub(super) local_only: bool,
    /// `externalTrafficPolicy: Local`: the same for external addresses and node ports.
    pub(super) external_local_only: bool,
    /// For how many seconds a client is sent to the endpoint it had.
    pub(super) affinity: Option<u32>,
}

/// One port of a Service; its name joins it to the ports of the slices.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ServicePort {
    pub(super) name: String,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
    /// The port every node forwards, for Services that have one.
    pub(super) node_port: Option<u16>,
    /// The only address of the node where it does; `None` for all.
    pub(super) node_address: Option<Ipv4Addr>,
    /// The addresses at which a load balancer has this port.
    pub(super) balanced: Vec<Ipv4Addr>,
}

/// An EndpointSlice as far as the proxy cares.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Slice {
    pub(super) ports: Vec<ServicePort>,
    pub(super) endpoints: Vec<Endpoint>,
}

/// One endpoint of a slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) address: Ipv4Addr,
    pub(super) ready: bool,
    pub(super) serving: bool,
    pub(super) terminating: bool,
    /// It runs on this node.
    pub(super) local: bool,
}

/// One element to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Element {
    /// `front → goto c<count>`, or `n<count>` for a node port.
    Service { front: Front, count: u32, affinity: Option<u32> },
    /// `front . index → back`.
    Endpoint { front: Front, index: u32, back: Back },
    /// `front . back`: a client that was sent there is sent there again.
    Sticky { front: Front, back: Back },
    /// An external address that leads nowhere now, and must not lead away from the cluster.
    Closed(Front),
    /// All endpoints are on other nodes, where the traffic policy does not let packets go.
    Dropped(Front),
    /// Only admitted clients get through.
    Restricted(Front),
    /// Clients that a restricted front admits.
    Admitted { front: Front, sources: Cidr },
    /// A pod that may reach itself through a Service.
    Hairpin(Ipv4Addr),
}

/// What one transaction changes. Removals come first: an element that gets another value is removed
/// and added.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Changes {
    pub(super) remove: Vec<Element>,
    pub(super) add: Vec<Element>,
    /// UDP flows may lead where they should not.
    pub(super) flows: bool,
    /// Services to plan again: a front that they want is free now.
    pub(super) again: BTreeSet<String>,
}

impl Changes {
    /// Nothing to write.
    pub(super) fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.add.is_empty()
    }

    /// Takes over what another Service's update changes.
    pub(super) fn append(&mut self, mut other: Self) {
        self.remove.append(&mut other.remove);
        self.add.append(&mut other.add);
        self.flows |= other.flows;
        self.again.append(&mut other.again);
    }
}

/// Everything the kernel should hold, by Service.
#[derive(Debug, Clone, Default)]
pub(super) struct Plan {
    /// Which Service owns which fronts, by the Service's name.
    services: BTreeMap<String, BTreeSet<Front>>,
    fronts: BTreeMap<Front, Choice>,
    /// Services that want a front which another one holds.
    waiting: BTreeMap<Front, BTreeSet<String>>,
    /// How many fronts lead to an address.
    hairpins: BTreeMap<Ipv4Addr, usize>,
    /// Where flows to a UDP front may lead: every endpoint that still serves.
    flows: BTreeMap<Front, BTreeSet<Back>>,
}

/// Where connections to a front may go.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Choice {
    /// In the order of their numbers.
    backs: Vec<Back>,
    affinity: Option<u32>,
    refusal: Option<Refusal>,
    sources: Option<BTreeSet<Cidr>>,
}

/// What a front without endpoints does with packets, if it needs an element for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refusal {
    Reject,
    Drop,
}

/// The addresses of a UDP flow that the kernel keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Flow {
    /// What the client sends to.
    pub(super) to: Back,
    /// Who answers.
    pub(super) from: Back,
}

impl Front {
    /// Whether it stands for every address of the node.
    pub(super) fn is_node_port(self) -> bool {
        self.address.is_unspecified()
    }
}

impl Plan {
    /// Takes in the present state of one Service, `None` when it is gone.
    pub(super) fn set(
        &mut self,
        name: &str,
        service: Option<&Service>,
        slices: &[Slice],
    ) -> Changes {
        let wanted = service.map(|service| wanted(service, slices)).unwrap_or_default();
        let affinity = service.and_then(|service| service.affinity);
        let mut changes = Changes::default();
        self.waiting.retain(|_, names| {
            names.remove(name);
            !names.is_empty()
        });
        let before = self.services.remove(name).unwrap_or_default();
        for front in before.iter().filter(|front| !wanted.contains_key(front)) {
            self.replace(*front, Choice::default(), &mut changes);
            changes.flows |= self.flows.remove(front).is_some();
            changes.again.extend(self.waiting.remove(front).unwrap_or_default());
        }
        let mut owned = BTreeSet::new();
        for (front, Reach { backs, serving, refusal, sources }) in wanted {
            // Addresses are handed out once; should two Services claim one all the same, the first
            // keeps it, or the loser's removal would take the winner's elements away.
            if !before.contains(&front) && self.fronts.contains_key(&front) {
                self.waiting.entry(front).or_default().insert(name.to_owned());
                continue;
            }
            let held = self.fronts.get(&front).map_or(&[][..], |choice| &choice.backs);
            let backs = place(held, &backs);
            self.replace(front, Choice { backs, affinity, refusal, sources }, &mut changes);
            if front.protocol == Protocol::Udp {
                let known = self.flows.insert(front, serving).unwrap_or_default();
                // Before there was an endpoint, a flow led to the node itself.
                changes.flows |= known.is_empty() || !known.is_subset(&self.flows[&front]);
            }
            owned.insert(front);
        }
        if !owned.is_empty() {
            self.services.insert(name.to_owned(), owned);
        }
        changes
    }

    /// Every element, for a kernel that holds none.
    pub(super) fn everything(&self) -> Vec<Element> {
        let mut all = Vec::new();
        for (front, choice) in &self.fronts {
            all.extend(elements(*front, choice));
        }
        all.extend(self.hairpins.keys().map(|address| Element::Hairpin(*address)));
        all
    }

    /// Whether a port of the node leads to endpoints.
    pub(super) fn forwards(&self, protocol: Protocol, port: u16) -> bool {
        self.fronts.contains_key(&Front { address: Ipv4Addr::UNSPECIFIED, protocol, port })
    }

    /// Whether the flow leads to an endpoint that is gone. `is_local` knows the node's addresses, and
    /// `is_pod` those that only translation leads to.
    pub(super) fn is_stale(
        &self,
        flow: &Flow,
        is_local: impl Fn(Ipv4Addr) -> bool,
        is_pod: impl Fn(Ipv4Addr) -> bool,
    ) -> bool {
        let front = |address| Front { address, protocol: Protocol::Udp, port: flow.to.port };
        let at_node = || self.flows.get(&front(Ipv4Addr::UNSPECIFIED));
        let serving = self.flows.get(&front(flow.to.address));
        match serving.or_else(|| at_node().filter(|_| is_local(flow.to.address))) {
            Some(serving) => !serving.contains(&flow.from),
            // The Service is gone as a whole.
            None => flow.to != flow.from && is_pod(flow.from.address),
        }
    }

    fn replace(&mut self, front: Front, choice: Choice, changes: &mut Changes) {
        let before = self.fronts.remove(&front).unwrap_or_default();
        if before != choice {
            let held: BTreeSet<Element> = elements(front, &before).collect();
            let wanted: BTreeSet<Element> = elements(front, &choice).collect();
            changes.remove.extend(held.difference(&wanted));
            changes.add.extend(wanted.difference(&held));
            self.count_hairpins(&before.backs, &choice.backs, changes);
        }
        if !choice.backs.is_empty() || choice.refusal.is_some() {
            self.fronts.insert(front, choice);
        }
    }

    fn count_hairpins(&mut self, before: &[Back], after: &[Back], changes: &mut Changes) {
        for back in after {
            let uses = self.hairpins.entry(back.address).or_default();
            *uses += 1;
            if *uses == 1 {
                changes.add.push(Element::Hairpin(back.address));
            }
        }
        for back in before {
            let uses = self.hairpins.get_mut(&back.address).expect("counted when it was placed");
            *uses -= 1;
            if *uses == 0 {
                self.hairpins.remove(&back.address);
                changes.remove.push(Element::Hairpin(back.address));
            }
        }
    }
}

/// What the kernel holds for a front; nothing for one without endpoints.
fn elements(front: Front, choice: &Choice) -> impl Iterator<Item = Element> {
    let Choice { backs, affinity, refusal, sources } = choice;
    let count = u32::try_from(backs.len()).expect("a store cannot hold 2^32 endpoints");
    let head = Element::Service { front, count, affinity: *affinity };
    let numbered = (0..).zip(backs).map(move |(index, back)| (index, *back));
    let numbered = numbered.map(move |(index, back)| Element::Endpoint { front, index, back });
    let sticky = backs.iter().filter(|_| affinity.is_some());
    let sticky = sticky.map(move |back| Element::Sticky { front, back: *back });
    let head = match refusal {
        Some(Refusal::Reject) => Some(Element::Closed(front)),
        Some(Refusal::Drop) => Some(Element::Dropped(front)),
        None => (count > 0).then_some(head),
    };
    let restricted = sources.is_some().then_some(Element::Restricted(front));
    let admitted =
        sources.iter().flatten().map(move |&sources| Element::Admitted { front, sources });
    head.into_iter().chain(numbered).chain(sticky).chain(restricted).chain(admitted)
}

/// The endpoints of a front.
#[derive(Debug, Clone, Default)]
struct Reach {
    /// Those that new connections go to.
    backs: BTreeSet<Back>,
    /// Those that may keep the flows they have, whatever the traffic policy says now.
    serving: BTreeSet<Back>,
    refusal: Option<Refusal>,
    sources: Option<BTreeSet<Cidr>>,
}

/// The fronts of a Service that lead somewhere, and where to; external addresses also when they do not.
fn wanted(service: &Service, slices: &[Slice]) -> BTreeMap<Front, Reach> {
    let mut fronts = BTreeMap::new();
    for port in &service.ports {
        let inside = choose(service.local_only, slices, port);
        let outside = choose(service.external_local_only, slices, port);
        // No other rule keeps packets to an external address from leaving the node.
        let closed = outside.backs.is_empty().then_some(Refusal::Reject);
        let external = Reach { refusal: outside.refusal.or(closed), ..outside.clone() };
        let clusters = service.addresses.iter().map(|address| (*address, port.port, &inside));
        let externals = service.external.iter().map(|address| (*address, port.port, &external));
        let restricted = Reach { sources: service.sources.clone(), ..external.clone() };
        let balanced = port.balanced.iter().map(|address| (*address, port.port, &restricted));
        let at = port.node_address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let nodes = port.node_port.map(|number| (at, number, &outside));
        for (address, number, reach) in clusters.chain(externals).chain(balanced).chain(nodes) {
            if !reach.backs.is_empty() || reach.refusal.is_some() {
                let front = Front { address, protocol: port.protocol, port: number };
                fronts.insert(front, reach.clone());
            }
        }
    }
    fronts
}

/// The ready endpoints of a port; if there is none, those that stop but still serve.
fn choose(local_only: bool, slices: &[Slice], port: &ServicePort) -> Reach {
    let (mut ready, mut leaving, mut elsewhere) = (BTreeSet::new(), BTreeSet::new(), false);
    let mut serving = BTreeSet::new();
    for slice in slices {
        let matching = slice
            .ports
            .iter()
            .filter(|target| target.name == port.name && target.protocol == port.protocol);
        for target in matching {
            for endpoint in &slice.endpoints {
                let back = Back { address: endpoint.address, port: target.port };
                if endpoint.ready || endpoint.serving {
                    serving.insert(back);
                }
                if local_only && !endpoint.local {
                    elsewhere |= endpoint.ready || endpoint.serving && endpoint.terminating;
                    continue;
                }
                if endpoint.ready {
                    ready.insert(back);
                } else if endpoint.serving && endpoint.terminating {
                    leaving.insert(back);
                }
            }
        }
    }
    let backs = if ready.is_empty() { leaving } else { ready };
    let refusal = (backs.is_empty() && elsewhere).then_some(Refusal::Drop);
    Reach { backs, serving, refusal, sources: None }
}

/// Gives each wanted endpoint a number, keeping the numbers of those that stay where it can.
fn place(held: &[Back], wanted: &BTreeSet<Back>) -> Vec<Back> {
    let staying: BTreeSet<Back> =
        held.iter().copied().filter(|back| wanted.contains(back)).collect();
    let mut new = wanted.difference(&staying);
    let mut slots: Vec<Option<Back>> = held
        .iter()
        .map(|back| if staying.contains(back) { Some(*back) } else { new.next().copied() })
        .collect();
    slots.extend(new.map(|back| Some(*back)));
    // The holes left are closed from the end: the last endpoint moves into the first hole.
    while let Some(hole) = slots.iter().position(Option::is_none) {
        match slots.pop().expect("there is a hole, so there is a slot") {
            Some(last) => slots[hole] = Some(last),
            None => continue,
        }
    }
    let placed: Vec<Back> = slots.into_iter().flatten().collect();
    assert_eq!(placed.len(), wanted.len(), "every endpoint has one number");
    placed
}
