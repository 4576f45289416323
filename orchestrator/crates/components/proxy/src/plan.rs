//! Which map elements a set of Services needs. No sockets, no clock, no hash order. Pure.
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
//! A node port is a key with the address 0.0.0.0 or `::`, which stands for the node's addresses of
//! that family. It has its own verdict map, keyed without the address. A pod's host port is a node
//! port with that pod as its only endpoint.
//!
//! With session affinity the chain first looks up the client's previous endpoint. One more element
//! per endpoint shows whether that endpoint still exists.
//!
//! Endpoints keep their numbers as long as they live; a hole is filled by a new endpoint, or by the
//! last one. So an endpoint that comes, goes or is replaced changes one or two elements, however many
//! its Service has. A key without endpoints has no element at all: its packets meet the reject rule. They
//! are dropped where only the traffic policy `Local` leaves none, so that clients try another node.
//!
//! The kernel goes on sending a UDP flow where its first packet went, as long as the client sends. So the
//! plan also knows which flows lead to an endpoint that is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::targets::{Refusal, Targets, desired_frontends};
use api::{HasFamily as _, IpFamily, IpRange, Ips};
use controller_runtime::visits;

/// The name of the ports that lead to or from the WireGuard link. Any Service may take them over.
pub(super) const LINK: &str = "link";

/// Transport protocols a Service can name, by their IP protocol numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Kubernetes' spelling.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }

    /// The protocol's number in the IP header.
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

/// The address, protocol and port that a client connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Frontend {
    /// 0.0.0.0 or `::` for a node port.
    pub(super) address: IpAddr,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
    /// Whether the frontend is only for pods and the node itself. Such a frontend is looked up
    /// before the one for all clients.
    pub(super) internal: bool,
}

/// The address and port of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Backend {
    pub(super) address: IpAddr,
    pub(super) port: u16,
}

/// The fields of a Service that the proxy uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Service {
    /// The cluster IPs; none for headless and ExternalName Services.
    pub(super) addresses: Vec<IpAddr>,
    /// The `externalIPs`.
    pub(super) external: Vec<IpAddr>,
    /// The external frontends that the Service does not get, because the cluster needs them.
    pub(super) withheld: BTreeSet<Frontend>,
    /// The `loadBalancerSourceRanges`; `None` admits all clients.
    pub(super) sources: Option<BTreeSet<IpRange>>,
    pub(super) ports: Vec<ServicePort>,
    /// `internalTrafficPolicy: Local`: only endpoints of this node.
    pub(super) local_only: bool,
    /// `externalTrafficPolicy: Local`: the same for external addresses and node ports.
    pub(super) external_local_only: bool,
    /// The timeout of `ClientIP` session affinity, in seconds.
    pub(super) affinity: Option<u32>,
}

impl Service {
    /// Removes the addresses of the families that are not wanted.
    pub(super) fn retain_families(&mut self, is_wanted: impl Fn(IpFamily) -> bool) {
        let of_ports =
            self.ports.iter_mut().flat_map(|port| [&mut port.node_addresses, &mut port.balanced]);
        for addresses in of_ports.chain([&mut self.addresses, &mut self.external]) {
            addresses.retain(|address| is_wanted(address.family()));
        }
    }

    /// Serves the ports that the load balancer has got at this node's `own` addresses too. Its status
    /// may list only public ones, while the node's neighbours call it at these.
    pub(super) fn balance_also_at(&mut self, own: &[IpAddr]) {
        let has_family =
            |own: &&IpAddr| self.addresses.iter().any(|address| address.family() == own.family());
        for port in self.ports.iter_mut().filter(|port| !port.balanced.is_empty()) {
            port.balanced.extend(own.iter().filter(has_family));
        }
    }

    /// Serves at the node's `private` addresses those `externalIPs` that are its `external` ones. A
    /// provider's NAT or a port forward has translated the destination by the time a packet arrives.
    pub(super) fn serve_behind_nat(&mut self, external: Ips, private: Ips) {
        for outside in external.iter() {
            if self.external.contains(&outside) {
                self.external.extend(private.get(outside.family()));
            }
        }
    }
}

/// One port of a Service; its name joins it to the ports of the slices.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ServicePort {
    pub(super) name: String,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
    /// The port every node forwards, for Services that have one.
    pub(super) node_port: Option<u16>,
    /// The node's addresses that forward the node port. An unspecified one stands for its family.
    pub(super) node_addresses: Vec<IpAddr>,
    /// The addresses at which a load balancer has this port.
    pub(super) balanced: Vec<IpAddr>,
}

impl ServicePort {
    /// A TCP port at these addresses, named by its number.
    pub(super) fn at(balanced: Vec<IpAddr>, port: u16) -> Self {
        Self { name: port.to_string(), port, balanced, ..Self::default() }
    }

    /// The frontends of the node port, if there is one.
    pub(super) fn node_frontends(&self) -> impl Iterator<Item = Frontend> {
        let addresses = self.node_addresses.iter();
        addresses
            .filter_map(|address| Some(Frontend::new(*address, self.protocol, self.node_port?)))
    }
}

/// The fields of an EndpointSlice that the proxy uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Slice {
    pub(super) ports: Vec<ServicePort>,
    pub(super) endpoints: Vec<Endpoint>,
}

/// One endpoint of a slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) address: IpAddr,
    pub(super) ready: bool,
    pub(super) serving: bool,
    pub(super) terminating: bool,
    /// Whether the endpoint runs on this node.
    pub(super) local: bool,
    /// Whether the endpoint's hints name this node; `None` if they name no node.
    pub(super) for_node: Option<bool>,
    /// Whether the endpoint's hints name this node's zone; `None` if they name no zone.
    pub(super) for_zone: Option<bool>,
}

impl Endpoint {
    /// A ready endpoint on this node, without hints.
    pub(super) fn local(address: IpAddr) -> Self {
        let ready = true;
        let serving = true;
        let terminating = false;
        let local = true;
        Self { address, ready, serving, terminating, local, for_node: None, for_zone: None }
    }
}

/// One element of an nf_tables set or map.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Element {
    /// `frontend → goto c<count>`, or `n<count>` for a node port.
    Service { frontend: Frontend, count: u32, affinity: Option<u32> },
    /// `frontend . index → backend`.
    Endpoint { frontend: Frontend, index: u32, backend: Backend },
    /// `frontend . backend`: a backend that session affinity may keep a client on.
    Sticky { frontend: Frontend, backend: Backend },
    /// An external address without endpoints: its packets are rejected, not routed out of the
    /// cluster.
    Closed(Frontend),
    /// All endpoints are on other nodes, where the traffic policy does not let packets go.
    Dropped(Frontend),
    /// A frontend with source ranges: only admitted clients get through.
    Restricted(Frontend),
    /// A source range that a restricted frontend admits.
    Admitted { frontend: Frontend, sources: IpRange },
    /// A pod that may reach itself through a Service.
    Hairpin(IpAddr),
    /// An endpoint on another machine. Its replies return here only if the client is masqueraded.
    Remote(IpAddr),
    /// A pod of this node whose address is outside the cluster's pod range.
    Pod(IpAddr),
}

impl Element {
    /// The family of all addresses in the element.
    pub(super) fn family(&self) -> IpFamily {
        match self {
            Self::Service { frontend, .. }
            | Self::Endpoint { frontend, .. }
            | Self::Sticky { frontend, .. }
            | Self::Admitted { frontend, .. }
            | Self::Closed(frontend)
            | Self::Dropped(frontend)
            | Self::Restricted(frontend) => frontend.family(),
            Self::Hairpin(address) | Self::Remote(address) | Self::Pod(address) => address.family(),
        }
    }
}

/// What one transaction changes. Removals come first: an element that gets another value is removed
/// and added.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Changes {
    pub(super) remove: Vec<Element>,
    pub(super) add: Vec<Element>,
    /// Whether conntrack may hold stale UDP flows.
    pub(super) flows: bool,
    /// Services to replan, because a frontend that they wait for is now free.
    pub(super) again: BTreeSet<String>,
    /// How many endpoints the planned Services have.
    pub(super) planned: usize,
}

impl Changes {
    /// Whether no element changes.
    pub(super) fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.add.is_empty()
    }

    /// Appends the changes of another Service.
    pub(super) fn append(&mut self, mut other: Self) {
        self.remove.append(&mut other.remove);
        self.add.append(&mut other.add);
        self.flows |= other.flows;
        self.planned += other.planned;
        self.again.append(&mut other.again);
    }
}

/// Everything the kernel should hold, by Service.
#[derive(Debug, Clone, Default)]
pub(super) struct Plan {
    /// The frontends that each Service owns, by the Service's name.
    services: BTreeMap<String, BTreeSet<Frontend>>,
    frontends: BTreeMap<Frontend, FrontendState>,
    /// The Services that wait for a frontend that another Service owns.
    waiting: BTreeMap<Frontend, BTreeSet<String>>,
    /// The reverse of `waiting`: the frontends that each Service waits for.
    wanted: BTreeMap<String, Vec<Frontend>>,
    /// How many frontends need each of the elements that they share.
    shared: BTreeMap<Element, usize>,
    /// The valid backends for existing flows to each UDP frontend: all serving endpoints.
    flows: BTreeMap<Frontend, BTreeSet<Backend>>,
    /// The addresses of this node's pods outside the cluster's pod range.
    pods: BTreeSet<IpAddr>,
}

/// The backends and options programmed for a frontend.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct FrontendState {
    /// The backends, in the order of their indexes in the `ep` map.
    backends: Vec<Backend>,
    /// The addresses of the backends on other machines.
    remote: BTreeSet<IpAddr>,
    affinity: Option<u32>,
    refusal: Option<Refusal>,
    sources: Option<BTreeSet<IpRange>>,
}

/// The addresses of a UDP conntrack entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Flow {
    /// The original destination.
    pub(super) to: Backend,
    /// The source of replies.
    pub(super) from: Backend,
}

impl Frontend {
    /// A frontend for all clients.
    pub(super) fn new(address: IpAddr, protocol: Protocol, port: u16) -> Self {
        Self { address, protocol, port, internal: false }
    }

    pub(super) fn family(self) -> IpFamily {
        self.address.family()
    }

    /// Whether the frontend stands for every address of the node.
    pub(super) fn is_node_port(self) -> bool {
        self.address.is_unspecified()
    }
}

impl Plan {
    /// Updates one Service, `None` if it was deleted, and returns the element changes.
    pub(super) fn set(
        &mut self,
        name: &str,
        service: Option<&Service>,
        slices: &[Slice],
    ) -> Changes {
        let desired = service.map(|service| desired_frontends(service, slices)).unwrap_or_default();
        let affinity = service.and_then(|service| service.affinity);
        let planned = slices.iter().map(|slice| slice.endpoints.len()).sum();
        let mut changes = Changes { planned, ..Changes::default() };

        // A frontend that the Service gives up goes to the Services that wait for it.
        self.stop_waiting(name);
        let before = self.services.remove(name).unwrap_or_default();
        for frontend in before.iter().filter(|frontend| !desired.contains_key(frontend)) {
            self.replace(*frontend, FrontendState::default(), &mut changes);
            changes.flows |= self.flows.remove(frontend).is_some();
            changes.again.extend(self.waiting.remove(frontend).unwrap_or_default());
        }

        let mut owned = BTreeSet::new();
        for (frontend, Targets { backends, remote, serving, refusal, sources }) in desired {
            // Addresses are allocated uniquely. If two Services claim one anyway, the first keeps
            // it; otherwise deleting the second would remove the first's elements.
            if !before.contains(&frontend) && self.frontends.contains_key(&frontend) {
                let link_yields =
                    self.services.get_mut(LINK).is_some_and(|held| held.remove(&frontend));
                let waiter = if link_yields { LINK } else { name };
                self.waiting.entry(frontend).or_default().insert(waiter.to_owned());
                self.wanted.entry(waiter.to_owned()).or_default().push(frontend);
                if !link_yields {
                    continue;
                }
            }

            let held = self.frontends.get(&frontend).map_or(&[][..], |state| &state.backends);
            let backends = assign_indexes(held, &backends);
            self.replace(
                frontend,
                FrontendState { backends, remote, affinity, refusal, sources },
                &mut changes,
            );

            if frontend.protocol == Protocol::Udp {
                let previous = self.flows.insert(frontend, serving).unwrap_or_default();
                // Before there was an endpoint, a flow led to the node itself.
                changes.flows |= previous.is_empty() || !previous.is_subset(&self.flows[&frontend]);
            }
            owned.insert(frontend);
        }

        if !owned.is_empty() {
            self.services.insert(name.to_owned(), owned);
        }
        changes
    }

    /// Sets the addresses of this node's pods outside the cluster's pod range.
    pub(super) fn set_pods(&mut self, pods: BTreeSet<IpAddr>) -> Changes {
        let remove = self.pods.difference(&pods).copied().map(Element::Pod).collect();
        let add = pods.difference(&self.pods).copied().map(Element::Pod).collect();
        self.pods = pods;
        Changes { remove, add, ..Changes::default() }
    }

    /// Whether [`Self::set_pods`] has named this address.
    pub(super) fn has_pod(&self, address: IpAddr) -> bool {
        self.pods.contains(&address)
    }

    /// All elements, for a full sync.
    pub(super) fn everything(&self) -> Vec<Element> {
        let mut all = Vec::new();
        for (frontend, state) in &self.frontends {
            all.extend(elements(*frontend, state));
        }
        all.extend(self.shared.keys());
        all.extend(self.pods.iter().copied().map(Element::Pod));
        all
    }

    /// Whether a port of the node leads to endpoints.
    pub(super) fn forwards(&self, node_port: Frontend) -> bool {
        self.frontends.contains_key(&node_port)
    }

    /// Whether the flow leads to a removed endpoint. `is_local` matches the node's addresses, and
    /// `is_pod` the addresses that only translation leads to.
    pub(super) fn is_stale(
        &self,
        flow: &Flow,
        is_local: impl Fn(IpAddr) -> bool,
        is_pod: impl Fn(IpAddr) -> bool,
    ) -> bool {
        let frontend = |address| Frontend::new(address, Protocol::Udp, flow.to.port);
        let mut serving = self.flows.get(&frontend(flow.to.address));
        if serving.is_none()
            && let Some(at_node_port) =
                self.flows.get(&frontend(flow.to.address.family().unspecified()))
            && is_local(flow.to.address)
        {
            serving = Some(at_node_port);
        }

        match serving {
            Some(serving) => !serving.contains(&flow.from),
            // The Service is gone as a whole.
            None => flow.to != flow.from && is_pod(flow.from.address),
        }
    }

    fn stop_waiting(&mut self, name: &str) {
        for frontend in self.wanted.remove(name).unwrap_or_default() {
            visits::add(1);
            if self.waiting.get_mut(&frontend).is_some_and(|all| all.remove(name) && all.is_empty())
            {
                self.waiting.remove(&frontend);
            }
        }
    }

    /// Gives a frontend a new state, and adds the difference in its elements to `changes`.
    fn replace(&mut self, frontend: Frontend, state: FrontendState, changes: &mut Changes) {
        let before = self.frontends.remove(&frontend).unwrap_or_default();
        if before != state {
            let held: BTreeSet<Element> = elements(frontend, &before).collect();
            let desired: BTreeSet<Element> = elements(frontend, &state).collect();
            changes.remove.extend(held.difference(&desired));
            changes.add.extend(desired.difference(&held));
            self.count_shared(&before, &state, changes);
        }

        if !state.backends.is_empty() || state.refusal.is_some() {
            self.frontends.insert(frontend, state);
        }
    }

    /// Updates the use counts of shared elements. New uses are counted first, so that an element
    /// which stays is not removed and added again.
    fn count_shared(&mut self, before: &FrontendState, after: &FrontendState, out: &mut Changes) {
        for element in shared_elements(after) {
            let uses = self.shared.entry(element).or_default();
            *uses += 1;
            if *uses == 1 {
                out.add.push(element);
            }
        }

        for element in shared_elements(before) {
            let uses = self.shared.get_mut(&element).expect("counted when it was placed");
            *uses -= 1;
            if *uses == 0 {
                self.shared.remove(&element);
                out.remove.push(element);
            }
        }
    }
}

/// The elements that a frontend shares with all that have a backend at the same address.
fn shared_elements(state: &FrontendState) -> impl Iterator<Item = Element> {
    let hairpins = state.backends.iter().map(|backend| Element::Hairpin(backend.address));
    hairpins.chain(state.remote.iter().copied().map(Element::Remote))
}

/// The elements of a frontend.
fn elements(frontend: Frontend, state: &FrontendState) -> impl Iterator<Item = Element> {
    let FrontendState { backends, affinity, refusal, sources, .. } = state;
    visits::add(backends.len());

    let count = u32::try_from(backends.len()).expect("a store cannot hold 2^32 endpoints");
    let verdict = match refusal {
        Some(Refusal::Reject) => Some(Element::Closed(frontend)),
        Some(Refusal::Drop) => Some(Element::Dropped(frontend)),
        None if count > 0 => Some(Element::Service { frontend, count, affinity: *affinity }),
        None => None,
    };

    let numbered = (0..).zip(backends).map(move |(index, backend)| (index, *backend));
    let numbered =
        numbered.map(move |(index, backend)| Element::Endpoint { frontend, index, backend });
    let sticky: &[Backend] = if affinity.is_some() { backends.as_slice() } else { &[] };
    let sticky = sticky.iter().map(move |backend| Element::Sticky { frontend, backend: *backend });

    let restricted = if sources.is_some() { Some(Element::Restricted(frontend)) } else { None };
    let admitted =
        sources.iter().flatten().map(move |&sources| Element::Admitted { frontend, sources });

    verdict.into_iter().chain(numbered).chain(sticky).chain(restricted).chain(admitted)
}

/// Assigns each desired backend an index. Existing backends keep theirs where possible.
fn assign_indexes(held: &[Backend], desired: &BTreeSet<Backend>) -> Vec<Backend> {
    let staying: BTreeSet<Backend> =
        held.iter().copied().filter(|backend| desired.contains(backend)).collect();
    let mut new = desired.difference(&staying);
    let mut slots: Vec<Option<Backend>> = held
        .iter()
        .map(|backend| if staying.contains(backend) { Some(*backend) } else { new.next().copied() })
        .collect();
    slots.extend(new.map(|backend| Some(*backend)));

    // The holes left are closed from the end: the last endpoint moves into the first hole.
    for hole in 0..slots.len() {
        while slots.get(hole) == Some(&None) {
            slots.swap_remove(hole);
        }
    }

    let placed: Vec<Backend> = slots.into_iter().flatten().collect();
    assert_eq!(placed.len(), desired.len(), "every endpoint has one number");
    placed
}
