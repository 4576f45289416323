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

use super::message::{
    self, Attributes, Batch, DEL_CHAIN, DEL_ELEMENT, DEL_TABLE, EncodedBatch, F_CREATE,
    GET_ELEMENT, GET_TABLE, NEW_CHAIN, NEW_ELEMENT, NEW_SET, NEW_TABLE,
};
use super::plan::{Changes, Element, Frontend, Protocol};
use super::rules::{
    Address, CLIENT, DATA, DROP, EQUAL, GOTO, JUMP, KEY, NOT_EQUAL, NUMBER, RETURN, VERDICT,
    between, clamp_segment_size, compare_address, drop_from_outside, expression, load_address,
    load_frontend, load_protocol_and_port, load_source_range, lookup, loopback, masquerade_outside,
    new_connection, reject, rule, to_this_node, translate, translated, verdict,
};
use api::Cidr;

/// Elements per message: the attribute that holds them counts its bytes in 16 bits, and an element
/// takes less than 100.
pub(super) const CHUNK: usize = 400;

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

const MAP_FLAG: u32 = 0x8;
/// `NFT_SET_TIMEOUT | NFT_SET_EVAL`: rules add elements, and the elements expire.
const DYNAMIC_FLAGS: u32 = 0x10 | 0x20;
/// The most clients with session affinity at a time; further clients are balanced without it.
const CLIENTS_MAX: u32 = 1 << 16;
const VERDICT_TYPE: u32 = 0xffff_ff00;
pub(super) const TYPE_ADDRESS: u32 = 7;
pub(super) const TYPE_PROTOCOL: u32 = 12;
pub(super) const TYPE_PORT: u32 = 13;
const TYPE_MARK: u32 = 19;
/// The bits per component in the ID of a concatenated type.
const TYPE_BITS: u32 = 6;

const UPDATE: u32 = 1;
const DELETE: u32 = 2;

const HOOK_PREROUTING: u32 = 0;
pub(super) const HOOK_INPUT: u32 = 1;
pub(super) const HOOK_FORWARD: u32 = 2;
pub(super) const HOOK_OUTPUT: u32 = 3;
const HOOK_POSTROUTING: u32 = 4;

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
    /// A socket of this node that only pods and the node itself may reach.
    pub(super) private: Option<SocketAddrV4>,
    chains: Chains,
    sequence: u32,
}

/// The parameters of a chain that picks an endpoint: `cN` or `nN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DispatchChain {
    node_port: bool,
    internal: bool,
    count: u32,
    /// In seconds.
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
        Self {
            table: table.to_owned(),
            ranges,
            private: None,
            chains: Chains::default(),
            sequence: 1,
        }
    }

    /// Replaces the table, elements and all, in one step: nothing is ever missing in between.
    pub(super) fn replace(&mut self, elements: &[Element]) -> EncodedBatch {
        let mut batch = Batch::new(&self.table, self.sequence);
        drop_table(&mut batch);
        batch.push(NEW_TABLE, F_CREATE, |_| {});
        declare_sets(&mut batch);
        self.declare_chains(&mut batch);
        self.chains = Chains::default();
        self.chains.acquire(&mut batch, elements);
        push_elements(&mut batch, NEW_ELEMENT, F_CREATE, elements);
        let finished = batch.finish();
        self.sequence = finished.next;
        finished
    }

    /// A request that fails if the table does not exist.
    pub(super) fn query_table(&mut self) -> EncodedBatch {
        let finished = message::query(&self.table, GET_TABLE, self.sequence, |_| {});
        self.sequence = finished.next;
        finished
    }

    /// Writes what changed.
    pub(super) fn change(&mut self, changes: &Changes) -> EncodedBatch {
        let mut batch = Batch::new(&self.table, self.sequence);
        push_elements(&mut batch, DEL_ELEMENT, 0, &changes.remove);
        self.chains.acquire(&mut batch, &changes.add);
        push_elements(&mut batch, NEW_ELEMENT, F_CREATE, &changes.add);
        self.chains.release(&mut batch, &changes.remove);
        let finished = batch.finish();
        self.sequence = finished.next;
        finished
    }

    fn declare_chains(&self, batch: &mut Batch<'_>) {
        declare_sources(batch);
        for (name, hook) in [("prerouting", HOOK_PREROUTING), ("output", HOOK_OUTPUT)] {
            base_chain(batch, name, "nat", hook, -100);
            rule(batch, name, |rule| {
                load_frontend(rule, false);
                lookup(rule, SET_RESTRICTED, KEY, None);
                verdict(rule, JUMP, Some("sources"));
            });
            self.declare_dispatch(batch, name, hook);
        }
        self.declare_masquerade(batch);
        base_chain(batch, "loopback", "filter", HOOK_PREROUTING, -300);
        rule(batch, "loopback", |rule| {
            compare_address(rule, Address::Destination, loopback(), EQUAL);
            drop_from_outside(rule);
        });
        base_chain(batch, "clamp", "filter", HOOK_FORWARD, -150);
        for pod in [Address::Source, Address::Destination] {
            rule(batch, "clamp", |rule| {
                compare_address(rule, pod, self.ranges.cluster, EQUAL);
                clamp_segment_size(rule);
            });
        }
        for (name, hook) in [("forward", HOOK_FORWARD), ("local", HOOK_OUTPUT)] {
            base_chain(batch, name, "filter", hook, 0);
            reject(batch, name, |rule| {
                compare_address(rule, Address::Destination, self.ranges.service, EQUAL);
            });
        }
        base_chain(batch, "input", "filter", HOOK_INPUT, 0);
        if let Some(socket) = self.private {
            let (address, port) = (socket.ip().octets(), socket.port().to_be_bytes());
            rule(batch, "input", |rule| {
                compare_address(rule, Address::Source, self.ranges.cluster, NOT_EQUAL);
                load_frontend(rule, false);
                between(rule, KEY, &address, &address);
                between(rule, KEY + 2, &port, &port);
                drop_from_outside(rule);
            });
        }
        for name in ["forward", "local", "input"] {
            reject(batch, name, |rule| {
                new_connection(rule);
                load_frontend(rule, false);
                lookup(rule, SET_CLOSED, KEY, None);
            });
        }
    }

    /// The lookups of a frontend: by its address before the node ports, and internal ones first.
    fn declare_dispatch(&self, batch: &mut Batch<'_>, chain: &str, hook: u32) {
        for (node_port, internal) in [(false, true), (false, false), (true, true), (true, false)] {
            let sets = Dispatch::of(internal);
            rule(batch, chain, |rule| {
                if internal && hook == HOOK_PREROUTING {
                    compare_address(rule, Address::Source, self.ranges.cluster, EQUAL);
                }
                if node_port {
                    to_this_node(rule);
                    load_protocol_and_port(rule, KEY);
                } else {
                    load_frontend(rule, false);
                }
                lookup(
                    rule,
                    if node_port { sets.ports } else { sets.services },
                    KEY,
                    Some(VERDICT),
                );
            });
        }
    }

    fn declare_masquerade(&self, batch: &mut Batch<'_>) {
        // Between the two chains, the pod network exempts a federation's pods from masquerading.
        base_chain(batch, "hairpins", "nat", HOOK_POSTROUTING, 98);
        base_chain(batch, "postrouting", "nat", HOOK_POSTROUTING, 100);
        rule(batch, "hairpins", |rule| {
            load_address(rule, Address::Source, KEY);
            load_address(rule, Address::Destination, KEY + 1);
            lookup(rule, SET_HAIRPIN, KEY, None);
            expression(rule, "masq", |_| {});
        });
        rule(batch, "postrouting", |rule| {
            compare_address(rule, Address::Source, loopback(), EQUAL);
            masquerade_outside(rule);
        });
        rule(batch, "postrouting", |rule| {
            compare_address(rule, Address::Source, self.ranges.cluster, EQUAL);
            compare_address(rule, Address::Destination, self.ranges.cluster, NOT_EQUAL);
            masquerade_outside(rule);
        });
        rule(batch, "postrouting", |rule| {
            translated(rule, true);
            compare_address(rule, Address::Source, self.ranges.cluster, NOT_EQUAL);
            load_address(rule, Address::Destination, KEY);
            lookup(rule, SET_REMOTE, KEY, None);
            masquerade_outside(rule);
        });
    }
}

/// Drops clients outside a load balancer's source ranges. A lookup for each prefix length lets a plain
/// hash set hold ranges that overlap.
fn declare_sources(batch: &mut Batch<'_>) {
    chain(batch, "sources");
    for prefix_length in (0..=32).rev() {
        rule(batch, "sources", |rule| {
            load_frontend(rule, false);
            load_source_range(rule, prefix_length, NUMBER);
            lookup(rule, SET_ADMITTED, KEY, None);
            verdict(rule, RETURN, None);
        });
    }
    rule(batch, "sources", |rule| verdict(rule, DROP, None));
}

/// The dispatch chains in the table.
#[derive(Debug, Default)]
struct Chains {
    /// With the number of elements that lead to each.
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
                delete_chain(batch, &chain.name());
            }
        }
    }
}

/// Removes the table, if it is there.
pub(super) fn remove(table: &str, sequence: u32) -> EncodedBatch {
    let mut batch = Batch::new(table, sequence);
    drop_table(&mut batch);
    batch.finish()
}

/// A request for a node port's element, which fails if there is none.
pub(super) fn query_node_port(table: &str, protocol: Protocol, port: u16) -> EncodedBatch {
    let frontend = Frontend::new(Ipv4Addr::UNSPECIFIED, protocol, port);
    message::query(table, GET_ELEMENT, 1, |list| {
        list.text(2, Dispatch::of(false).ports);
        list.nest(3, |elements| {
            elements.nest(1, |out| out.nest(1, |out| out.bytes(1, &frontend_key(frontend)[4..])));
        });
    })
}

/// Creating it first makes the removal hold whether or not the table exists.
pub(super) fn drop_table(batch: &mut Batch<'_>) {
    batch.push(NEW_TABLE, F_CREATE, |_| {});
    batch.push(DEL_TABLE, 0, |_| {});
}

fn declare_sets(batch: &mut Batch<'_>) {
    let frontend = [TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT];
    let drawn = [TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT, TYPE_MARK];
    let sticky = [TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT, TYPE_ADDRESS, TYPE_PORT];
    for (id, sets) in [(10, Dispatch::of(false)), (20, Dispatch::of(true))] {
        for (id, name, key) in
            [(id, sets.services, &frontend[..]), (id + 1, sets.ports, &frontend[1..])]
        {
            batch.push(NEW_SET, F_CREATE, |set| {
                set_head(set, name, id, MAP_FLAG, key);
                set.u32(6, VERDICT_TYPE);
                set.u32(7, 0);
            });
        }
        batch.push(NEW_SET, F_CREATE, |set| {
            set_head(set, sets.endpoints, id + 2, MAP_FLAG, &drawn);
            set.u32(6, joined(&[TYPE_ADDRESS, TYPE_PORT]));
            set.u32(7, 8);
        });
        batch.push(NEW_SET, F_CREATE, |set| set_head(set, sets.sticky, id + 3, 0, &sticky));
    }
    batch.push(NEW_SET, F_CREATE, |set| set_head(set, SET_REMOTE, 1, 0, &[TYPE_ADDRESS]));
    batch.push(NEW_SET, F_CREATE, |set| {
        set_head(set, SET_HAIRPIN, 3, 0, &[TYPE_ADDRESS, TYPE_ADDRESS]);
    });
    batch.push(NEW_SET, F_CREATE, |set| set_head(set, SET_CLOSED, 7, 0, &frontend));
    batch.push(NEW_SET, F_CREATE, |set| set_head(set, SET_RESTRICTED, 8, 0, &frontend));
    let admitted = [TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT, TYPE_ADDRESS, TYPE_ADDRESS];
    batch.push(NEW_SET, F_CREATE, |set| set_head(set, SET_ADMITTED, 9, 0, &admitted));
    let client = [TYPE_ADDRESS, TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT];
    batch.push(NEW_SET, F_CREATE, |set| {
        set_head(set, MAP_CLIENTS, 5, MAP_FLAG | DYNAMIC_FLAGS, &client);
        set.u32(6, joined(&[TYPE_ADDRESS, TYPE_PORT]));
        set.u32(7, 8);
        set.nest(9, |description| description.u32(1, CLIENTS_MAX));
    });
}

pub(super) fn set_head(set: &mut Attributes<'_>, name: &str, id: u32, flags: u32, key: &[u32]) {
    set.text(2, name);
    set.u32(3, flags);
    set.u32(4, joined(key));
    set.u32(5, u32::try_from(key.len() * 4).expect("a key has five parts at most"));
    set.u32(10, id);
}

fn joined(types: &[u32]) -> u32 {
    types.iter().fold(0, |joined, part| (joined << TYPE_BITS) | part)
}

/// Adds a chain that picks a random endpoint, or with session affinity the client's previous one.
fn declare_dispatch_chain(batch: &mut Batch<'_>, dispatch: DispatchChain) {
    let name = dispatch.name();
    chain(batch, &name);
    if let Some(seconds) = dispatch.affinity {
        rule(batch, &name, |rule| {
            load_address(rule, Address::Source, CLIENT);
            load_frontend(rule, dispatch.node_port);
            lookup(rule, MAP_CLIENTS, CLIENT, Some(NUMBER));
            lookup(rule, Dispatch::of(dispatch.internal).sticky, KEY, None);
            update_affinity(rule, UPDATE, NUMBER, seconds);
            translate(rule, NUMBER);
        });
        rule(batch, &name, |rule| {
            load_address(rule, Address::Source, CLIENT);
            load_frontend(rule, dispatch.node_port);
            pick_random_endpoint(rule, dispatch);
            // Delete first: an update alone would keep the client's old endpoint.
            update_affinity(rule, DELETE, DATA, seconds);
            update_affinity(rule, UPDATE, DATA, seconds);
            translate(rule, DATA);
        });
    }
    rule(batch, &name, |rule| {
        load_frontend(rule, dispatch.node_port);
        pick_random_endpoint(rule, dispatch);
        translate(rule, DATA);
    });
}

/// Draws a number below the count of endpoints, and finds the endpoint with that number.
fn pick_random_endpoint(rule: &mut Attributes<'_>, dispatch: DispatchChain) {
    expression(rule, "numgen", |numgen| {
        numgen.u32(1, NUMBER);
        numgen.u32(2, dispatch.count);
        numgen.u32(3, 1); // random
    });
    lookup(rule, Dispatch::of(dispatch.internal).endpoints, KEY, Some(DATA));
}

/// Records the client's endpoint for `seconds`, or deletes the record. The rule ends here if the
/// map is full.
fn update_affinity(rule: &mut Attributes<'_>, operation: u32, endpoint: u32, seconds: u32) {
    expression(rule, "dynset", |update| {
        update.text(1, MAP_CLIENTS);
        update.u32(3, operation);
        update.u32(4, CLIENT);
        update.u32(5, endpoint);
        update.bytes(6, &(u64::from(seconds) * 1000).to_be_bytes());
    });
}

pub(super) fn chain(batch: &mut Batch<'_>, name: &str) {
    batch.push(NEW_CHAIN, F_CREATE, |chain| chain.text(3, name));
}

/// Deletes a chain with its rules.
pub(super) fn delete_chain(batch: &mut Batch<'_>, name: &str) {
    batch.push(DEL_CHAIN, 0, |chain| chain.text(3, name));
}

pub(super) fn base_chain(batch: &mut Batch<'_>, name: &str, kind: &str, hook: u32, priority: i32) {
    batch.push(NEW_CHAIN, F_CREATE, |chain| {
        chain.text(3, name);
        chain.nest(4, |hook_spec| {
            hook_spec.u32(1, hook);
            hook_spec.i32(2, priority);
        });
        chain.u32(5, 1); // accept what no rule takes
        chain.text(7, kind);
    });
}

fn push_elements(batch: &mut Batch<'_>, message: u16, flags: u16, elements: &[Element]) {
    let mut sets: BTreeMap<&str, Vec<&Element>> = BTreeMap::new();
    for element in elements {
        sets.entry(set_of(element)).or_default().push(element);
    }
    for (set, of_set) in sets {
        for chunk in of_set.chunks(CHUNK) {
            batch.push(message, flags, |list| {
                list.text(2, set);
                list.nest(3, |elements| {
                    chunk
                        .iter()
                        .for_each(|element| elements.nest(1, |out| push_element(out, element)));
                });
            });
        }
    }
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

fn push_element(out: &mut Attributes<'_>, element: &Element) {
    match *element {
        Element::Service { frontend, count, affinity } => {
            let dispatch = DispatchChain::new(frontend, count, affinity);
            push_verdict(out, frontend, |verdict| {
                verdict.i32(1, GOTO);
                verdict.text(2, &dispatch.name());
            });
        }
        Element::Dropped(frontend) => push_verdict(out, frontend, |verdict| verdict.i32(1, DROP)),
        Element::Endpoint { frontend, index, backend } => {
            let mut key = frontend_key(frontend).to_vec();
            key.extend_from_slice(&index.to_ne_bytes());
            out.nest(1, |out| out.bytes(1, &key));
            out.nest(2, |out| out.bytes(1, &address_and_port(backend.address, backend.port)));
        }
        Element::Sticky { frontend, backend } => {
            let key =
                [&frontend_key(frontend)[..], &address_and_port(backend.address, backend.port)]
                    .concat();
            out.nest(1, |out| out.bytes(1, &key));
        }
        Element::Admitted { frontend, sources } => {
            let (first, last) = (sources.network().octets(), sources.last().octets());
            out.nest(1, |out| out.bytes(1, &[&frontend_key(frontend)[..], &first, &last].concat()));
        }
        Element::Closed(frontend) | Element::Restricted(frontend) => {
            out.nest(1, |out| out.bytes(1, &frontend_key(frontend)))
        }
        Element::Remote(address) => out.nest(1, |out| out.bytes(1, &address.octets())),
        Element::Hairpin(address) => {
            let key = [address.octets(), address.octets()].concat();
            out.nest(1, |out| out.bytes(1, &key));
        }
    }
}

fn push_verdict(
    out: &mut Attributes<'_>,
    frontend: Frontend,
    verdict: impl FnOnce(&mut Attributes<'_>),
) {
    let key = frontend_key(frontend);
    let key = if frontend.is_node_port() { &key[4..] } else { &key };
    out.nest(1, |out| out.bytes(1, key));
    out.nest(2, |data| data.nest(2, verdict));
}

/// Each part of a key is padded to four bytes, as it lies in the registers.
pub(super) fn frontend_key(frontend: Frontend) -> [u8; 12] {
    let [a, b, c, d] = frontend.address.octets();
    let [high, low] = frontend.port.to_be_bytes();
    [a, b, c, d, frontend.protocol.number(), 0, 0, 0, high, low, 0, 0]
}

fn address_and_port(address: Ipv4Addr, port: u16) -> [u8; 8] {
    let [a, b, c, d] = address.octets();
    let [high, low] = port.to_be_bytes();
    [a, b, c, d, high, low, 0, 0]
}
