//! The table as messages: its maps, chains and rules once, then elements.
//!
//! As `nft` would print it, for a cluster range 10.244.0.0/16 and a Service range 10.96.0.0/12:
//!
//! ```text
//! table ip orchestrator-… {
//!   map svc { type ipv4_addr . inet_proto . inet_service : verdict }
//!   map ports { type inet_proto . inet_service : verdict }
//!   map ep { type ipv4_addr . inet_proto . inet_service . mark : ipv4_addr . inet_service }
//!   map clients { type ipv4_addr . ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service }
//!   set sticky { type ipv4_addr . inet_proto . inet_service . ipv4_addr . inet_service }
//!   set closed { type ipv4_addr . inet_proto . inet_service }
//!   set hairpin { type ipv4_addr . ipv4_addr }
//!   set remote { type ipv4_addr }
//!   set restricted { type ipv4_addr . inet_proto . inet_service }
//!   set admitted { type ipv4_addr . inet_proto . inet_service . ipv4_addr . ipv4_addr }
//!   chain sources { for each prefix length: frontend . source range @admitted return; else drop }
//!   chain c3 { dnat ip to ip daddr . meta l4proto . th dport . numgen random mod 3 map @ep }
//!   chain n3 { dnat ip to 0.0.0.0 . meta l4proto . th dport . numgen random mod 3 map @ep }
//!   chain c3-10800 {
//!     where @clients knows this client and @sticky its endpoint: dnat there
//!     else as c3, and update @clients, for 10800 s }
//!   chain prerouting { type nat hook prerouting priority dstnat
//!     ip daddr . meta l4proto . th dport @restricted jump sources
//!     ip daddr . meta l4proto . th dport vmap @svc
//!     fib daddr type local meta l4proto . th dport vmap @ports
//!     before each of these two, the same for ip saddr 10.244.0.0/16 with the internal map }
//!   chain output { type nat hook output priority -100
//!     the same, with the internal maps for every source }
//!   chain hairpins { type nat hook postrouting priority srcnat - 2
//!     ip saddr . ip daddr @hairpin masquerade }
//!   chain postrouting { type nat hook postrouting priority srcnat
//!     ip saddr 127.0.0.0/8 oif != lo masquerade
//!     ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 oif != lo masquerade
//!     ct status dnat ip saddr != 10.244.0.0/16 ip daddr @remote oif != lo masquerade }
//!   chain loopback { type filter hook prerouting priority raw
//!     ip daddr 127.0.0.0/8 iif != lo drop }
//!   chain clamp { type filter hook forward priority mangle
//!     ip saddr 10.244.0.0/16 tcp flags syn tcp option maxseg size set rt mtu
//!     the same for ip daddr }
//!   chain forward { type filter hook forward priority filter
//!     ip daddr 10.96.0.0/12 meta l4proto tcp reject with tcp reset
//!     ip daddr 10.96.0.0/12 reject
//!     ip daddr . meta l4proto . th dport @closed, the same two }
//!   chain local { type filter hook output priority filter
//!     the same four rules }
//!   chain input { type filter hook input priority filter
//!     to the DNS server at the node's address: drop, unless from a pod or a node
//!     the last two }
//! }
//! ```
//!
//! The chains `cN` and `nN` serve every Service with `N` endpoints, so a Service costs elements only;
//! `nN` is for node ports, whose keys hold no address. The drawn number is part of the key (shown as
//! `mark`, the 32-bit type whose listing is unambiguous). Services with session affinity share a chain
//! with those that have as many endpoints and the same time-out. Internal frontends have twins of
//! these chains, and of `svc`, `ports`, `ep` and `sticky`, whose names end in `-internal`.
//!
//! A client outside the pod range is masqueraded if its endpoint is on another machine, which would
//! otherwise answer it directly. That is never so under the traffic policy `Local`, and pods always
//! see each other's addresses. No packet is marked, so none is masqueraded again in its tunnel.
//!
//! A packet still addressed to the Service range after translation has no Service, and is rejected
//! instead of following the default route. So is a packet to an external address without endpoints.
//! A frontend whose traffic policy excludes all its endpoints has the verdict `drop` in `svc` or
//! `ports`. Hairpin packets, from a pod to itself through a Service, are masqueraded so that the
//! reply is translated back. So are local packets to a node port at 127.0.0.1, which a pod could
//! not answer. The bridge lets them pass (`route_localnet`), and the chain `loopback` keeps other
//! hosts away from local listeners.
//!
//! The chain `clamp` keeps TCP working over a route that carries less than the pod's own link, as a
//! VPN does that came up after the pod, also where ICMP is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use linux::nftables::Address::{Destination, Source};
use linux::nftables::ChainType::{Filter, Nat};
use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::{
    self, Batch, Data, FAMILY_IPV4, Hook, Request, Rule, SetKind, Side, Verdict, priority,
};

use api::Cidr;

use super::plan::{Backend, Changes, Element, Frontend, Protocol};
use super::rules::{
    CLIENT, DATA, FRONTEND, KEY, NUMBER, frontend_in, frontend_key, load_frontend, rule,
};

/// A few unused dispatch chains are kept, so that a pod that comes and goes changes elements only.
pub(super) const UNUSED_CHAINS_MAX: usize = 8;

const MAP_CLIENTS: &str = "clients";
const SET_CLOSED: &str = "closed";
const SET_RESTRICTED: &str = "restricted";
const SET_ADMITTED: &str = "admitted";
const SET_HAIRPIN: &str = "hairpin";
const SET_REMOTE: &str = "remote";

/// The sets that lead a frontend to its endpoints.
struct Dispatch {
    services: &'static str,
    ports: &'static str,
    endpoints: &'static str,
    sticky: &'static str,
}

impl Dispatch {
    fn of(internal: bool) -> Self {
        match internal {
            false => Self { services: "svc", ports: "ports", endpoints: "ep", sticky: "sticky" },
            true => Self {
                services: "svc-internal",
                ports: "ports-internal",
                endpoints: "ep-internal",
                sticky: "sticky-internal",
            },
        }
    }
}

/// The bit that the pod network's table sets on packets from the cluster's other nodes.
const FROM_NODE_MARK: u32 = 0x1000;

/// The most clients with session affinity at a time; further clients are balanced without it.
const CLIENTS_MAX: u32 = 1 << 16;

/// The pod and Service ranges that the rules match.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ranges {
    pub(super) cluster: Cidr,
    pub(super) service: Cidr,
}

/// Builds transactions, and tracks which dispatch chains exist.
#[derive(Debug)]
pub(super) struct Writer {
    table: String,
    ranges: Ranges,
    /// A socket of this node that only pods and nodes may reach.
    pub(super) private: Option<SocketAddrV4>,
    chains: Chains,
}

/// The parameters of a chain that picks an endpoint: `cN` or `nN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DispatchChain {
    node_port: bool,
    internal: bool,
    count: u32,
    /// The time-out of session affinity, in seconds.
    affinity: Option<u32>,
}

impl DispatchChain {
    fn new(frontend: Frontend, count: u32, affinity: Option<u32>) -> Self {
        Self { node_port: frontend.is_node_port(), internal: frontend.internal, count, affinity }
    }

    /// The chain that an element leads to.
    fn of(element: &Element) -> Option<Self> {
        let Element::Service { frontend, count, affinity } = *element else { return None };
        Some(Self::new(frontend, count, affinity))
    }

    fn name(self) -> String {
        let kind = if self.node_port { 'n' } else { 'c' };
        let affinity = self.affinity.map(|seconds| format!("-{seconds}")).unwrap_or_default();
        let internal = if self.internal { "-internal" } else { "" };
        format!("{kind}{}{affinity}{internal}", self.count)
    }
}

impl Writer {
    pub(super) fn new(table: &str, ranges: Ranges) -> Self {
        Self { table: table.to_owned(), ranges, private: None, chains: Chains::default() }
    }

    /// Replaces the table, elements and all, in one step: nothing is ever missing in between.
    pub(super) fn replace(&mut self, elements: &[Element]) -> Batch<'_> {
        let mut batch = Batch::new(FAMILY_IPV4, &self.table);
        batch.reset_table();
        declare_sets(&mut batch);
        self.declare_chains(&mut batch);

        self.chains = Chains::default();
        self.chains.acquire(&mut batch, elements);
        add_elements(&mut batch, elements);
        batch
    }

    /// A request that fails if the table does not exist.
    pub(super) fn query_table(&self) -> Request {
        Request::get_table(&self.table)
    }

    /// The transaction that applies `changes`.
    pub(super) fn change(&mut self, changes: &Changes) -> Request {
        let mut batch = Batch::new(FAMILY_IPV4, &self.table);
        for (set, elements) in by_set(&changes.remove) {
            batch.delete_elements(set, elements.into_iter().map(encode));
        }

        // A chain must exist before an element leads to it, and can go only when none does.
        self.chains.acquire(&mut batch, &changes.add);
        add_elements(&mut batch, &changes.add);
        self.chains.release(&mut batch, &changes.remove);
        batch.finish()
    }

    /// Adds the fixed chains, which the head of this file shows.
    fn declare_chains(&self, batch: &mut Batch<'_>) {
        let Ranges { cluster, service } = self.ranges;
        declare_sources(batch);
        self.declare_dispatch(batch, "prerouting", Hook::Prerouting);
        self.declare_dispatch(batch, "output", Hook::Output);
        self.declare_masquerade(batch);

        let drop_from_outside = &rule().loopback(Side::In, IsNot).verdict(Verdict::Drop);
        batch.add_base_chain("loopback", Filter, Hook::Prerouting, priority::RAW);
        let to_loopback = rule().range(Destination, Is, loopback());
        batch.add_rule("loopback", to_loopback.and(drop_from_outside));

        batch.add_base_chain("clamp", Filter, Hook::Forward, priority::MANGLE);
        for pod in [Source, Destination] {
            batch.add_rule("clamp", rule().range(pod, Is, cluster).clamp_segment_size());
        }

        for (name, hook) in [("forward", Hook::Forward), ("local", Hook::Output)] {
            batch.add_base_chain(name, Filter, hook, priority::FILTER);
            reject(batch, name, rule().range(Destination, Is, service));
        }

        batch.add_base_chain("input", Filter, Hook::Input, priority::FILTER);
        if let Some(socket) = self.private {
            let address = socket.ip().octets();
            let port = socket.port().to_be_bytes();
            let to_socket =
                load_frontend().between(KEY, &address, &address).between(KEY + 2, &port, &port);
            let from_no_pod = rule().range(Source, IsNot, cluster).and(&to_socket);
            let from_node = from_no_pod.clone().marked(FROM_NODE_MARK);
            batch.add_rule("input", from_node.verdict(Verdict::Accept));
            batch.add_rule("input", from_no_pod.and(drop_from_outside));
        }

        for name in ["forward", "local", "input"] {
            reject(batch, name, rule().new_connection().and(&frontend_in(SET_CLOSED)));
        }
    }

    /// The lookups of a frontend: by its address before the node ports, and internal ones first.
    fn declare_dispatch(&self, batch: &mut Batch<'_>, chain: &str, hook: Hook) {
        batch.add_base_chain(chain, Nat, hook, priority::DESTINATION_NAT);
        batch.add_rule(chain, frontend_in(SET_RESTRICTED).verdict(Verdict::Jump("sources".into())));

        let from_inside = match hook {
            Hook::Prerouting => rule().range(Source, Is, self.ranges.cluster),
            _ => rule(),
        };
        let internal = Dispatch::of(true);
        let external = Dispatch::of(false);

        let by_address = |map| load_frontend().verdict_map(map, KEY);
        batch.add_rule(chain, from_inside.clone().and(&by_address(internal.services)));
        batch.add_rule(chain, by_address(external.services));

        let by_port =
            |map| rule().local_destination().load_protocol_and_port(KEY).verdict_map(map, KEY);
        batch.add_rule(chain, from_inside.and(&by_port(internal.ports)));
        batch.add_rule(chain, by_port(external.ports));
    }

    fn declare_masquerade(&self, batch: &mut Batch<'_>) {
        let pods = self.ranges.cluster;
        // Between the two chains, the pod network exempts a federation's pods from masquerading.
        batch.add_base_chain("hairpins", Nat, Hook::Postrouting, priority::SOURCE_NAT - 2);
        batch.add_base_chain("postrouting", Nat, Hook::Postrouting, priority::SOURCE_NAT);

        batch.add_rule("hairpins", rule().in_set(&[Source, Destination], SET_HAIRPIN).masquerade());
        for packets in [
            rule().range(Source, Is, loopback()),
            rule().range(Source, Is, pods).range(Destination, IsNot, pods),
            rule().translated(Is).range(Source, IsNot, pods).in_set(&[Destination], SET_REMOTE),
        ] {
            batch.add_rule("postrouting", packets.loopback(Side::Out, IsNot).masquerade());
        }
    }
}

fn loopback() -> Cidr {
    "127.0.0.0/8".parse().expect("a range")
}

/// Rejects TCP with a reset, and other packets with ICMP.
fn reject(batch: &mut Batch<'_>, chain: &str, packets: Rule) {
    batch.add_rule(chain, packets.clone().reject_tcp());
    batch.add_rule(chain, packets.reject());
}

/// Drops clients outside a load balancer's source ranges. A lookup for each prefix length lets a plain
/// hash set hold ranges that overlap.
fn declare_sources(batch: &mut Batch<'_>) {
    batch.add_chain("sources");
    for prefix_length in (0..=32).rev() {
        let key = load_frontend().load_source_range(prefix_length, NUMBER);
        batch.add_rule("sources", key.lookup(SET_ADMITTED, KEY).verdict(Verdict::Return));
    }
    batch.add_rule("sources", rule().verdict(Verdict::Drop));
}

/// The dispatch chains in the table.
#[derive(Debug, Default)]
struct Chains {
    /// The chains in use, with the number of elements that lead to each.
    used: BTreeMap<DispatchChain, usize>,
    unused: BTreeSet<DispatchChain>,
}

impl Chains {
    /// Adds the missing chains of elements that are about to be added.
    fn acquire(&mut self, batch: &mut Batch<'_>, added: &[Element]) {
        for chain in added.iter().filter_map(DispatchChain::of) {
            let uses = self.used.entry(chain).or_default();
            *uses += 1;
            if *uses == 1 && !self.unused.remove(&chain) {
                declare_dispatch_chain(batch, chain);
            }
        }
    }

    /// Deletes the unused chains, if these removals leave too many.
    fn release(&mut self, batch: &mut Batch<'_>, removed: &[Element]) {
        for chain in removed.iter().filter_map(DispatchChain::of) {
            match self.used.remove(&chain) {
                Some(1) => _ = self.unused.insert(chain),
                Some(uses) => _ = self.used.insert(chain, uses - 1),
                None => {}
            }
        }

        if self.unused.len() > UNUSED_CHAINS_MAX {
            for chain in std::mem::take(&mut self.unused) {
                batch.delete_chain(&chain.name());
            }
        }
    }
}

/// Removes the table, if it is there.
pub(super) fn remove(table: &str) -> Request {
    let mut batch = Batch::new(FAMILY_IPV4, table);
    batch.delete_table();
    batch.finish()
}

/// A request for a node port's element, which fails if there is none.
pub(super) fn query_node_port(table: &str, protocol: Protocol, port: u16) -> Request {
    let frontend = Frontend::new(Ipv4Addr::UNSPECIFIED, protocol, port);
    Request::get_element(table, Dispatch::of(false).ports, &dispatch_key(frontend))
}

fn declare_sets(batch: &mut Batch<'_>) {
    use linux::nftables::DataType::{Ipv4, Mark, Port, Protocol};
    let endpoint = &[Ipv4, Port];
    for sets in [Dispatch::of(false), Dispatch::of(true)] {
        batch.add_set(sets.services, FRONTEND, SetKind::VerdictMap);
        batch.add_set(sets.ports, &[Protocol, Port], SetKind::VerdictMap);
        batch.add_set(sets.endpoints, &[Ipv4, Protocol, Port, Mark], SetKind::Map(endpoint));
        batch.add_set(sets.sticky, &[Ipv4, Protocol, Port, Ipv4, Port], SetKind::Plain);
    }

    batch.add_set(SET_REMOTE, &[Ipv4], SetKind::Plain);
    batch.add_set(SET_HAIRPIN, &[Ipv4, Ipv4], SetKind::Plain);
    batch.add_set(SET_CLOSED, FRONTEND, SetKind::Plain);
    batch.add_set(SET_RESTRICTED, FRONTEND, SetKind::Plain);
    batch.add_set(SET_ADMITTED, &[Ipv4, Protocol, Port, Ipv4, Ipv4], SetKind::Plain);
    let clients = SetKind::DynamicMap { value: endpoint, size: CLIENTS_MAX };
    batch.add_set(MAP_CLIENTS, &[Ipv4, Ipv4, Protocol, Port], clients);
}

/// Adds a chain that picks a random endpoint, or with session affinity the client's previous one.
fn declare_dispatch_chain(batch: &mut Batch<'_>, dispatch: DispatchChain) {
    let name = dispatch.name();
    let sets = Dispatch::of(dispatch.internal);
    let frontend = match dispatch.node_port {
        true => rule().load_constant(&[0; 4], KEY).load_protocol_and_port(KEY + 1),
        false => load_frontend(),
    };
    let pick = rule().load_random(dispatch.count, NUMBER).load_mapped(sets.endpoints, KEY, DATA);
    batch.add_chain(&name);

    if let Some(seconds) = dispatch.affinity {
        let client = || rule().load_address(Source, CLIENT).and(&frontend);
        let known = client()
            .load_mapped(MAP_CLIENTS, CLIENT, NUMBER)
            .lookup(sets.sticky, KEY)
            .update_element(MAP_CLIENTS, CLIENT, NUMBER, seconds);
        batch.add_rule(&name, known.dnat(NUMBER));

        // Delete first: an update alone would keep the client's old endpoint.
        let new = client()
            .and(&pick)
            .delete_element(MAP_CLIENTS, CLIENT, DATA, seconds)
            .update_element(MAP_CLIENTS, CLIENT, DATA, seconds);
        batch.add_rule(&name, new.dnat(DATA));
    }

    // With affinity, this rule is for the clients that do not fit into the map.
    batch.add_rule(&name, frontend.and(&pick).dnat(DATA));
}

fn add_elements(batch: &mut Batch<'_>, elements: &[Element]) {
    for (set, elements) in by_set(elements) {
        batch.add_elements(set, elements.into_iter().map(encode));
    }
}

fn by_set(elements: &[Element]) -> BTreeMap<&str, Vec<&Element>> {
    let mut sets: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for element in elements {
        sets.entry(set_of(element)).or_default().push(element);
    }
    sets
}

fn set_of(element: &Element) -> &'static str {
    match element {
        Element::Service { frontend, .. } | Element::Dropped(frontend) => {
            let sets = Dispatch::of(frontend.internal);
            if frontend.is_node_port() { sets.ports } else { sets.services }
        }
        Element::Endpoint { frontend, .. } => Dispatch::of(frontend.internal).endpoints,
        Element::Sticky { frontend, .. } => Dispatch::of(frontend.internal).sticky,
        Element::Remote(_) => SET_REMOTE,
        Element::Closed(_) => SET_CLOSED,
        Element::Restricted(_) => SET_RESTRICTED,
        Element::Admitted { .. } => SET_ADMITTED,
        Element::Hairpin(_) => SET_HAIRPIN,
    }
}

fn encode(element: &Element) -> nftables::Element {
    let key = |frontend, rest: &[u8]| [&frontend_key(frontend)[..], rest].concat();
    let (key, data) = match *element {
        Element::Service { frontend, count, affinity } => {
            let chain = DispatchChain::new(frontend, count, affinity).name();
            (dispatch_key(frontend), Some(Data::Verdict(Verdict::Goto(chain))))
        }
        Element::Dropped(frontend) => (dispatch_key(frontend), Some(Data::Verdict(Verdict::Drop))),
        Element::Endpoint { frontend, index, backend } => {
            (key(frontend, &index.to_ne_bytes()), Some(Data::Value(backend_bytes(backend).into())))
        }
        Element::Sticky { frontend, backend } => (key(frontend, &backend_bytes(backend)), None),
        Element::Admitted { frontend, sources } => {
            let ends = [sources.network().octets(), sources.last().octets()];
            (key(frontend, ends.as_flattened()), None)
        }
        Element::Closed(frontend) | Element::Restricted(frontend) => (key(frontend, &[]), None),
        Element::Remote(address) => (address.octets().into(), None),
        Element::Hairpin(address) => (address.octets().repeat(2), None),
    };
    nftables::Element { key, data }
}

/// The key in `svc`, or without the address in `ports`.
fn dispatch_key(frontend: Frontend) -> Vec<u8> {
    let start = if frontend.is_node_port() { 4 } else { 0 };
    frontend_key(frontend)[start..].to_vec()
}

/// A backend's address and port. nf_tables pads each field of a concatenation to four bytes.
fn backend_bytes(backend: Backend) -> [u8; 8] {
    let [a, b, c, d] = backend.address.octets();
    let [high, low] = backend.port.to_be_bytes();
    [a, b, c, d, high, low, 0, 0]
}
