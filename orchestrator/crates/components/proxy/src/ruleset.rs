//! The table as messages: its maps, chains and rules once, then elements.
//!
//! As `nft` would print it, for a cluster range 10.244.0.0/16 and a Service range 10.96.0.0/12:
//!
//! ```text
//! table inet orchestrator-… {
//!   map svc { type ipv4_addr . inet_proto . inet_service : verdict }
//!   map ports { type inet_proto . inet_service : verdict }
//!   map ep { type ipv4_addr . inet_proto . inet_service . mark : ipv4_addr . inet_service }
//!   map clients { type ipv4_addr . ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service }
//!   set sticky { type ipv4_addr . inet_proto . inet_service . ipv4_addr . inet_service }
//!   set closed { type ipv4_addr . inet_proto . inet_service }
//!   set hairpin { type ipv4_addr . ipv4_addr }
//!   set remote { type ipv4_addr }
//!   set pods { type ipv4_addr }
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
//!   chain unserved { for the Service range, and those that ServiceCIDRs add:
//!     ip daddr 10.96.0.0/12 fib daddr type local return
//!     ip daddr 10.96.0.0/12 meta l4proto tcp reject with tcp reset
//!     ip daddr 10.96.0.0/12 reject }
//!   chain forward { type filter hook forward priority filter
//!     jump unserved
//!     ip daddr . meta l4proto . th dport @closed, the same two rejects }
//!   chain local { type filter hook output priority filter
//!     the same three rules }
//!   chain input { type filter hook input priority filter
//!     to the DNS server at the node's address: drop, unless from a pod or a node
//!     the last two }
//! }
//! ```
//!
//! Each of the cluster's families has its own sets, dispatch chains and `sources` (for IPv6 `svc6`,
//! `c3-v6` and so on), and its own rules in the other chains.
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
//! With a CNI plugin, `pods` holds this node's pods outside the pod range, and they count as within
//! it. The exception is their traffic to the outside, which the plugin masquerades, as under
//! kube-proxy: only the plugin knows where its pool ends.
//!
//! The chain `clamp` keeps TCP working over a route that carries less than the pod's own link, as a
//! VPN does that came up after the pod, also where ICMP is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use linux::nftables::Address::{self, Destination, Source};
use linux::nftables::ChainType::{Filter, Nat};
use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::{
    self, Batch, Data, DataType, FAMILY_INET, Hook, Request, Rule, SetKind, Side, TCP, UDP,
    Verdict, address_registers, name_for, priority,
};

use api::ip::octets;
use api::{HasFamily as _, IpFamily, IpRange, IpRanges};

use super::plan::{Backend, Changes, Element, Frontend};
use super::rules::{
    KEY, addresses_in, frontend_fields, frontend_in, frontend_key, frontend_registers,
    load_frontend, port_key, rule,
};
use super::service_cidrs::AddedRanges;

/// A few unused dispatch chains are kept, so that a pod that comes and goes changes elements only.
pub(super) const UNUSED_CHAINS_MAX: usize = 8;

const CHAIN_PRIVATE: &str = "private";
const CHAIN_SOURCES: &str = "sources";
const CHAIN_UNSERVED: &str = "unserved";
const MAP_CLIENTS: &str = "clients";
const SET_CLOSED: &str = "closed";
const SET_RESTRICTED: &str = "restricted";
const SET_ADMITTED: &str = "admitted";
const SET_HAIRPIN: &str = "hairpin";
const SET_REMOTE: &str = "remote";
const SET_PODS: &str = "pods";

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
    pub(super) cluster: IpRanges,
    pub(super) service: IpRanges,
}

/// Builds transactions, and tracks which dispatch chains exist.
#[derive(Debug)]
pub(super) struct Writer {
    table: String,
    ranges: Ranges,
    added: AddedRanges,
    /// A socket of this node that only pods and nodes may reach.
    pub(super) private: Option<SocketAddr>,
    /// Pods may have addresses outside the pod range.
    pub(super) has_plugin: bool,
    /// Another proxy serves the Service ranges, so no packet to them is rejected.
    pub(super) has_other_proxy: bool,
    chains: Chains,
}

/// The parameters of a chain that picks an endpoint: `cN` or `nN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DispatchChain {
    family: IpFamily,
    node_port: bool,
    internal: bool,
    count: u32,
    /// The time-out of session affinity, in seconds.
    affinity: Option<u32>,
}

impl DispatchChain {
    fn new(frontend: Frontend, count: u32, affinity: Option<u32>) -> Self {
        Self {
            family: frontend.family(),
            node_port: frontend.is_node_port(),
            internal: frontend.internal,
            count,
            affinity,
        }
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
        name_for(self.family, &format!("{kind}{}{affinity}{internal}", self.count))
    }
}

impl Writer {
    pub(super) fn new(table: &str, ranges: Ranges) -> Self {
        Self {
            table: table.to_owned(),
            ranges,
            added: AddedRanges::new(),
            private: None,
            has_plugin: false,
            has_other_proxy: false,
            chains: Chains::default(),
        }
    }

    /// Replaces the table, elements and all, in one step: nothing is ever missing in between.
    pub(super) fn replace(&mut self, elements: &[Element]) -> Batch<'_> {
        let mut batch = Batch::new(FAMILY_INET, &self.table);
        batch.reset_table();
        declare_shared_chains(&mut batch);
        self.reject_unserved(&mut batch);
        for range in self.ranges.cluster.iter() {
            declare_sets(&mut batch, range.family());
        }
        self.guard_private_socket(&mut batch);
        for range in self.ranges.cluster.iter() {
            declare_family(&mut batch, Pods { range, has_set: self.has_plugin });
        }

        self.chains = Chains::default();
        self.chains.acquire(&mut batch, elements);
        add_elements(&mut batch, elements);
        batch
    }

    /// A request that fails if the table does not exist.
    pub(super) fn query_table(&self) -> Request {
        Request::get_table(FAMILY_INET, &self.table)
    }

    /// The transaction that applies `changes`.
    pub(super) fn change(&mut self, changes: &Changes) -> Request {
        let mut batch = Batch::new(FAMILY_INET, &self.table);
        for (set, elements) in by_set(&changes.remove) {
            batch.delete_elements(&set, elements.into_iter().map(encode));
        }

        // A chain must exist before an element leads to it, and can go only when none does.
        self.chains.acquire(&mut batch, &changes.add);
        add_elements(&mut batch, &changes.add);
        self.chains.release(&mut batch, &changes.remove);
        batch.finish()
    }

    /// The transaction that changes the ranges which ServiceCIDRs add.
    pub(super) fn set_added_ranges(&mut self, added: AddedRanges) -> Request {
        self.added = added;
        let mut batch = Batch::new(FAMILY_INET, &self.table);
        batch.flush_chain(CHAIN_UNSERVED);
        self.reject_unserved(&mut batch);
        batch.finish()
    }

    fn reject_unserved(&self, batch: &mut Batch<'_>) {
        if self.has_other_proxy {
            return;
        }
        for range in self.ranges.service.iter().chain(self.added.iter().copied()) {
            let packets = rule().range(Destination, Is, range);
            // node-local-dns gives the node the address of `kube-dns`, and keeps it from translation.
            let to_node = packets.clone().local_destination();
            batch.add_rule(CHAIN_UNSERVED, to_node.verdict(Verdict::Return));
            reject(batch, CHAIN_UNSERVED, packets);
        }
    }

    fn guard_private_socket(&self, batch: &mut Batch<'_>) {
        let Some(socket) = self.private else { return };
        let mut allowed = vec![rule().loopback(Side::In, Is), rule().marked(FROM_NODE_MARK)];
        if let Some(range) = self.ranges.cluster.get(socket.ip().family()) {
            allowed.extend(Pods { range, has_set: self.has_plugin }.at(Source));
        }

        // A pod asks before its address is reported, and a lost query costs it five seconds. So the
        // links that plugins make are trusted, unless the node's own address is on one. A bridge may
        // also lead to a second network of the host, so its clients must come through the Service.
        let by_link = |kind| rule().input_link_kind(kind).destination_off_input_link();
        allowed.extend([by_link("veth"), by_link("netkit"), by_link("bridge").translated(Is)]);

        batch.add_chain(CHAIN_PRIVATE);
        for clients in allowed {
            batch.add_rule(CHAIN_PRIVATE, clients.verdict(Verdict::Return));
        }
        batch.add_rule(CHAIN_PRIVATE, rule().verdict(Verdict::Drop));

        for protocol in [TCP, UDP] {
            let packets =
                rule().address(Destination, socket.ip()).destination_port(protocol, socket.port());
            batch.add_rule("input", packets.verdict(Verdict::Jump(CHAIN_PRIVATE.into())));
        }
    }
}

/// How the rules of one family recognise pods.
#[derive(Clone, Copy)]
struct Pods {
    range: IpRange,
    /// Whether they also look into the set `pods`.
    has_set: bool,
}

impl Pods {
    /// The matches of which one holds if a pod is at this end of a packet.
    fn at(self, end: Address) -> Vec<Rule> {
        let mut matches = vec![rule().range(end, Is, self.range)];
        if self.has_set {
            matches.push(addresses_in(self.range.family(), &[end], SET_PODS));
        }
        matches
    }

    /// Matches if no pod is at this end of a packet.
    fn not_at(self, end: Address) -> Rule {
        let family = self.range.family();
        let outside = rule().range(end, IsNot, self.range);
        if self.has_set {
            outside.not_in_set(family, end, &name_for(family, SET_PODS))
        } else {
            outside
        }
    }
}

/// Adds the chains that hold rules of both families.
fn declare_shared_chains(batch: &mut Batch<'_>) {
    batch.add_base_chain("prerouting", Nat, Hook::Prerouting, priority::DESTINATION_NAT);
    batch.add_base_chain("output", Nat, Hook::Output, priority::DESTINATION_NAT);
    // Between these two chains, the pod network exempts a federation's pods from masquerading.
    batch.add_base_chain("hairpins", Nat, Hook::Postrouting, priority::SOURCE_NAT - 2);
    batch.add_base_chain("postrouting", Nat, Hook::Postrouting, priority::SOURCE_NAT);
    batch.add_base_chain("clamp", Filter, Hook::Forward, priority::MANGLE);
    batch.add_base_chain("input", Filter, Hook::Input, priority::FILTER);

    batch.add_chain(CHAIN_UNSERVED);
    for (name, hook) in [("forward", Hook::Forward), ("local", Hook::Output)] {
        batch.add_base_chain(name, Filter, hook, priority::FILTER);
        batch.add_rule(name, rule().verdict(Verdict::Jump(CHAIN_UNSERVED.into())));
    }
}

/// Adds the fixed rules for the family of these pods.
fn declare_family(batch: &mut Batch<'_>, pods: Pods) {
    let family = pods.range.family();
    declare_sources(batch, family);
    declare_loopback(batch, family);
    declare_dispatch(batch, family, "prerouting", &pods.at(Source));
    declare_dispatch(batch, family, "output", &[rule()]);
    declare_masquerade(batch, pods);

    for packets in [Source, Destination].into_iter().flat_map(|end| pods.at(end)) {
        batch.add_rule("clamp", packets.clamp_segment_size());
    }
    for name in ["forward", "local", "input"] {
        reject(batch, name, rule().new_connection().and(&frontend_in(family, SET_CLOSED)));
    }
}

/// Adds the rules around the loopback device, which the kernel treats differently in each family.
fn declare_loopback(batch: &mut Batch<'_>, family: IpFamily) {
    match family {
        IpFamily::V4 => {
            let leaving = rule().range(Source, Is, loopback()).loopback(Side::Out, IsNot);
            batch.add_rule("postrouting", leaving.masquerade());

            let entering = rule().range(Destination, Is, loopback()).loopback(Side::In, IsNot);
            batch.add_base_chain("loopback", Filter, Hook::Prerouting, priority::RAW);
            batch.add_rule("loopback", entering.verdict(Verdict::Drop));
        }
        IpFamily::V6 => {
            // IPv6 has no `route_localnet`, so no pod can answer `::1`. Without translation, a
            // client of `localhost` is refused at once, and tries 127.0.0.1.
            let from_loopback = rule().address(Source, family.loopback());
            batch.add_rule("output", from_loopback.verdict(Verdict::Accept));

            // An IPv6 route to the loopback device discards packets before the forward hook.
            let check = rule().family(family).verdict(Verdict::Jump(CHAIN_UNSERVED.into()));
            batch.add_base_chain("received", Filter, Hook::Prerouting, priority::FILTER);
            batch.add_rule("received", check);
        }
    }
}

/// The lookups of a frontend: by its address before the node ports, and internal ones first.
fn declare_dispatch(batch: &mut Batch<'_>, family: IpFamily, chain: &str, from_inside: &[Rule]) {
    let check_source = Verdict::Jump(name_for(family, CHAIN_SOURCES));
    batch.add_rule(chain, frontend_in(family, SET_RESTRICTED).verdict(check_source));

    let internal = Dispatch::of(true);
    let external = Dispatch::of(false);

    let by_address = |map| load_frontend(family, KEY).verdict_map(&name_for(family, map), KEY);
    for clients in from_inside {
        batch.add_rule(chain, clients.clone().and(&by_address(internal.services)));
    }
    batch.add_rule(chain, by_address(external.services));

    let local_port = rule().family(family).local_destination().load_protocol_and_port(KEY);
    let by_port = |map| local_port.clone().verdict_map(&name_for(family, map), KEY);
    for clients in from_inside {
        batch.add_rule(chain, clients.clone().and(&by_port(internal.ports)));
    }
    batch.add_rule(chain, by_port(external.ports));
}

fn declare_masquerade(batch: &mut Batch<'_>, pods: Pods) {
    let family = pods.range.family();
    let to_itself = addresses_in(family, &[Source, Destination], SET_HAIRPIN);
    batch.add_rule("hairpins", to_itself.masquerade());

    let to_remote = addresses_in(family, &[Destination], SET_REMOTE);
    for packets in [
        rule().range(Source, Is, pods.range).and(&pods.not_at(Destination)),
        rule().translated(Is).and(&pods.not_at(Source)).and(&to_remote),
    ] {
        batch.add_rule("postrouting", packets.loopback(Side::Out, IsNot).masquerade());
    }
}

fn loopback() -> IpRange {
    "127.0.0.0/8".parse().expect("a range")
}

/// Rejects TCP with a reset, and other packets with ICMP.
fn reject(batch: &mut Batch<'_>, chain: &str, packets: Rule) {
    batch.add_rule(chain, packets.clone().reject_tcp());
    batch.add_rule(chain, packets.reject());
}

/// Drops clients outside a load balancer's source ranges. A lookup for each prefix length lets a plain
/// hash set hold ranges that overlap.
fn declare_sources(batch: &mut Batch<'_>, family: IpFamily) {
    let chain = name_for(family, CHAIN_SOURCES);
    let admitted = name_for(family, SET_ADMITTED);
    let range = KEY + frontend_registers(family);

    batch.add_chain(&chain);
    for prefix_length in (0..=family.bits()).rev() {
        let key = load_frontend(family, KEY).load_source_range(family, prefix_length, range);
        batch.add_rule(&chain, key.lookup(&admitted, KEY).verdict(Verdict::Return));
    }
    batch.add_rule(&chain, rule().verdict(Verdict::Drop));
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
    let mut batch = Batch::new(FAMILY_INET, table);
    batch.delete_table();
    batch.finish()
}

/// A request for a node port's element, which fails if there is none.
pub(super) fn query_node_port(table: &nftables::dump::Table, node_port: Frontend) -> Request {
    let set = name_for(node_port.family(), Dispatch::of(false).ports);
    Request::get_element(table.family, &table.name, &set, &port_key(node_port))
}

fn declare_sets(batch: &mut Batch<'_>, family: IpFamily) {
    use DataType::{Mark, Port, Protocol};
    let mut add = |name, key: &[DataType], kind| batch.add_set(&name_for(family, name), key, kind);
    let address = DataType::address(family);
    let frontend = &frontend_fields(family);
    let endpoint = &[address, Port];

    for sets in [Dispatch::of(false), Dispatch::of(true)] {
        add(sets.services, frontend, SetKind::VerdictMap);
        add(sets.ports, &[Protocol, Port], SetKind::VerdictMap);
        add(sets.endpoints, &[address, Protocol, Port, Mark], SetKind::Map(endpoint));
        add(sets.sticky, &[address, Protocol, Port, address, Port], SetKind::Plain);
    }

    add(SET_REMOTE, &[address], SetKind::Plain);
    add(SET_PODS, &[address], SetKind::Plain);
    add(SET_HAIRPIN, &[address, address], SetKind::Plain);
    add(SET_CLOSED, frontend, SetKind::Plain);
    add(SET_RESTRICTED, frontend, SetKind::Plain);
    add(SET_ADMITTED, &[address, Protocol, Port, address, address], SetKind::Plain);
    let clients = SetKind::DynamicMap { value: endpoint, size: CLIENTS_MAX };
    add(MAP_CLIENTS, &[address, address, Protocol, Port], clients);
}

/// Adds a chain that picks a random endpoint, or with session affinity the client's previous one.
fn declare_dispatch_chain(batch: &mut Batch<'_>, dispatch: DispatchChain) {
    let name = dispatch.name();
    let family = dispatch.family;
    let sets = Dispatch::of(dispatch.internal);
    let [endpoints, sticky, clients] =
        [sets.endpoints, sets.sticky, MAP_CLIENTS].map(|set| name_for(family, set));

    // The keys overlap in the registers: the client, the frontend, then an index or an endpoint.
    // With the endpoint that an index leads to, IPv6 fills all 16.
    let client = KEY;
    let key = client + address_registers(family);
    let number = key + frontend_registers(family);
    let data = number + 1;

    let frontend = match dispatch.node_port {
        true => rule()
            .load_constant(&octets(family.unspecified()), key)
            .load_protocol_and_port(key + address_registers(family)),
        false => load_frontend(family, key),
    };
    let pick = rule().load_random(dispatch.count, number).load_mapped(&endpoints, key, data);
    batch.add_chain(&name);

    if let Some(seconds) = dispatch.affinity {
        let load_client = || rule().load_address(family, Source, client).and(&frontend);
        let known = load_client()
            .load_mapped(&clients, client, number)
            .lookup(&sticky, key)
            .update_element(&clients, client, number, seconds);
        batch.add_rule(&name, known.dnat(family, number));

        // Delete first: an update alone would keep the client's old endpoint.
        let new = load_client()
            .and(&pick)
            .delete_element(&clients, client, data, seconds)
            .update_element(&clients, client, data, seconds);
        batch.add_rule(&name, new.dnat(family, data));
    }

    // With affinity, this rule is for the clients that do not fit into the map.
    batch.add_rule(&name, frontend.and(&pick).dnat(family, data));
}

fn add_elements(batch: &mut Batch<'_>, elements: &[Element]) {
    for (set, elements) in by_set(elements) {
        batch.add_elements(&set, elements.into_iter().map(encode));
    }
}

fn by_set(elements: &[Element]) -> impl Iterator<Item = (String, Vec<&Element>)> {
    let mut sets: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for element in elements {
        sets.entry((element.family(), set_of(element))).or_default().push(element);
    }
    sets.into_iter().map(|((family, set), elements)| (name_for(family, set), elements))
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
        Element::Pod(_) => SET_PODS,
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
            (key(frontend, &index.to_ne_bytes()), Some(Data::Value(backend_bytes(backend))))
        }
        Element::Sticky { frontend, backend } => (key(frontend, &backend_bytes(backend)), None),
        Element::Admitted { frontend, sources } => {
            let ends = [sources.network(), sources.last()].map(octets);
            (key(frontend, &ends.concat()), None)
        }
        Element::Closed(frontend) | Element::Restricted(frontend) => (key(frontend, &[]), None),
        Element::Remote(address) | Element::Pod(address) => (octets(address), None),
        Element::Hairpin(address) => (octets(address).repeat(2), None),
    };
    nftables::Element { key, data }
}

/// The key in `svc`, or without the address in `ports`.
fn dispatch_key(frontend: Frontend) -> Vec<u8> {
    if frontend.is_node_port() { port_key(frontend).into() } else { frontend_key(frontend) }
}

/// A backend's address and port. nf_tables pads each field of a concatenation to four bytes.
fn backend_bytes(backend: Backend) -> Vec<u8> {
    [&octets(backend.address)[..], &backend.port.to_be_bytes(), &[0, 0]].concat()
}
