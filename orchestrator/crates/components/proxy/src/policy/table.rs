//! Rules and elements as nf_tables messages. As `nft` would print them:
//!
//! ```text
//! table inet policy-orchestrator-… {
//!   set pods { type ipv4_addr . ipv4_addr }                    each pod's address, twice
//!   set remote { type ipv4_addr }                              the pods of other nodes
//!   set nodes { type ipv4_addr }
//!   set dns { type ipv4_addr . inet_proto . inet_service }
//!   set s0 { type ipv4_addr }                                  one for each selector or port name
//!   chain ingress-forward { hook forward
//!     ip saddr . ip saddr @pods goto ingress
//!     ct status ! dnat ip saddr @nodes accept                  that node has checked it
//!     goto ingress }
//!   chain ingress-output { hook output; ip daddr @remote goto ingress }     not on masters
//!   chain egress-forward { hook forward; goto egress }
//!   chain egress-input { hook input; iif lo accept; iifname orch-…-w accept; goto egress }
//!   chain ingress {
//!     ct state established,related accept
//!     ip saddr . ip daddr @pods accept                         a pod reaches itself
//!     jump ingress-0-allow                                     for each group of policies
//!     jump ingress-0-isolate                                   then again for each group
//!     ip daddr . ip daddr @pods accept
//!     ip daddr @nodes accept
//!     ip daddr 10.244.0.0/16 drop }                            a pod that is not known yet
//!   chain ingress-0-allow {
//!     ip daddr @s0 ip saddr @s1 jump ingress-0-0 }             for each peer of each rule
//!   chain ingress-0-isolate { ip daddr @s0 drop }              for each isolated set
//!   chain ingress-0-0 { tcp dport 8000-8080 accept }
//!   chain egress { the same, with the addresses exchanged }
//! }
//! ```
//!
//! Each of the cluster's families has its own sets (for IPv6 `pods6`, `s0-v6` and so on), and its own
//! rules in the same chains.
//!
//! A packet must pass both directions, after a Service's address has been translated. Every
//! node knows the rules of all pods, and checks a connection where it enters the cluster, before the
//! client is masqueraded. So the pod's node can trust what another node sends straight to the pod.
//! It cannot trust what that node sends to a node port, which may come from a masqueraded pod.
//!
//! A node always reaches its own pods. A master reaches all, for its API server and ingress proxy.

use std::collections::{BTreeMap, BTreeSet};

use linux::nftables::Address::{self, Destination, Source};
use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::Verdict::{Accept, Drop, Goto, Jump};
use linux::nftables::{self, Batch, ChainType, DataType, Hook, Rule, SetKind, Side, name_for};

use api::ip::octets;
use api::{HasFamily as _, IpFamily, IpRanges};

use super::compile::{Diff, Direction, DirectionDiff, Group, Peer, Port, Rules, Set};
use super::members::{Changes, Element};
use crate::Families;
use crate::rules::{KEY, addresses_in, frontend_fields, frontend_in, frontend_key, rule};

const SET_PODS: &str = "pods";
const SET_REMOTE: &str = "remote";
const SET_NODES: &str = "nodes";
const SET_DNS_SERVER: &str = "dns";
/// Begins the names of the pod network's links.
const LINK_PREFIX: &str = "orch";
/// After the rejects of Services without endpoints.
const PRIORITY: i32 = 10;
/// The chains of a group, in the order in which a packet passes them.
const STAGES: [&str; 2] = ["allow", "isolate"];

/// What this node does for others.
pub(super) struct Role {
    pub(super) is_master: bool,
    pub(super) wireguard_link: Option<String>,
}

impl Role {
    /// Accepts what a master relays by WireGuard between two other nodes. Those check it, while the
    /// master may take over in the middle of a connection, and mistake its server for the client.
    fn accept_relayed(&self) -> Option<Rule> {
        let link = self.wireguard_link.as_deref()?;
        let relayed = rule().link(Side::In, Is, link).link(Side::Out, Is, link).translated(IsNot);
        self.is_master.then(|| relayed.verdict(Accept))
    }
}

/// Replaces the table with one that has no policy.
pub(super) fn reset(batch: &mut Batch<'_>, families: Families) {
    batch.reset_table();
    for family in families.iter() {
        let address = DataType::address(family);
        batch.add_set(&name_for(family, SET_PODS), &[address, address], SetKind::Plain);
        batch.add_set(&name_for(family, SET_REMOTE), &[address], SetKind::Plain);
        batch.add_set(&name_for(family, SET_NODES), &[address], SetKind::Plain);
        batch.add_set(&name_for(family, SET_DNS_SERVER), &frontend_fields(family), SetKind::Plain);
    }
}

/// Writes the changes of rules and elements. A hook stays in place while its direction is used.
pub(super) fn update(
    batch: &mut Batch<'_>,
    rules: &Rules,
    diff: &Diff,
    elements: &Changes,
    pods: IpRanges,
    role: &Role,
) {
    let families = pods.families();
    for family in families.iter() {
        for number in diff.added_sets.clone() {
            let key: &[DataType] = match rules.sets[&number] {
                Set::Port(_) => &frontend_fields(family),
                _ => &[DataType::address(family)],
            };
            batch.add_set(&name_for(family, &set_name(number)), key, SetKind::Plain);
        }
    }
    change(batch, families, elements);

    update_direction(batch, "ingress", &rules.ingress, &diff.ingress, [Destination, Source], pods);
    match (diff.ingress.was_used, rules.ingress.is_used()) {
        (false, true) => ingress_hooks(batch, families, role),
        (true, false) => delete_direction(batch, "ingress", (!role.is_master).then_some("output")),
        _ => {}
    }
    update_direction(batch, "egress", &rules.egress, &diff.egress, [Source, Destination], pods);
    match (diff.egress.was_used, rules.egress.is_used()) {
        (false, true) => egress_hooks(batch, role),
        (true, false) => delete_direction(batch, "egress", Some("input")),
        _ => {}
    }

    for (number, _) in &diff.removed_sets {
        for family in families.iter() {
            batch.delete_set(&name_for(family, &set_name(*number)));
        }
    }
}

/// Rewrites the chains of the changed groups, and the direction's chain if a group comes or goes.
fn update_direction(
    batch: &mut Batch<'_>,
    name: &str,
    rules: &Direction,
    diff: &DirectionDiff,
    addresses: [Address; 2],
    pods: IpRanges,
) {
    let has_other_groups =
        diff.groups.iter().any(|(&nth, old)| old.is_none() != rules.groups[nth].is_empty());
    if has_other_groups {
        if diff.was_used { batch.flush_chain(name) } else { batch.add_chain(name) }
    }
    for (&nth, &allows) in &diff.groups {
        let prefix = format!("{name}-{nth}");
        let group = &rules.groups[nth];
        for stage in STAGES.map(|stage| format!("{prefix}-{stage}")) {
            match (allows, group.is_empty()) {
                (None, true) => {}
                (None, false) => batch.add_chain(&stage),
                (Some(_), false) => batch.flush_chain(&stage),
                (Some(_), true) => batch.delete_chain(&stage),
            }
        }
        // A chain can go only when no rule leads to it.
        for allow in 0..allows.unwrap_or(0) {
            batch.delete_chain(&format!("{prefix}-{allow}"));
        }
        fill_group(batch, pods.families(), &prefix, group, addresses);
    }
    if has_other_groups && rules.is_used() {
        fill_direction(batch, name, rules, addresses, pods);
    }
}

fn delete_direction(batch: &mut Batch<'_>, name: &str, second_hook: Option<&str>) {
    for hook in second_hook.into_iter().chain(["forward"]) {
        batch.delete_chain(&format!("{name}-{hook}"));
    }
    batch.delete_chain(name);
}

fn egress_hooks(batch: &mut Batch<'_>, role: &Role) {
    let check = || rule().verdict(Goto("egress".into()));
    let forwarded = role.accept_relayed().into_iter().chain([check()]).collect();
    base_chain(batch, "egress-forward", Hook::Forward, forwarded);

    let mut delivered = vec![rule().loopback(Side::In, Is).verdict(Accept)];
    // The client's node has checked what comes by WireGuard. Only that node knows whether it has
    // translated the connection, which `Peer::Links` and `Peer::Entrances` depend on.
    if let Some(link) = role.wireguard_link.as_deref() {
        delivered.push(rule().link(Side::In, Is, link).verdict(Accept));
    }
    delivered.push(check());
    base_chain(batch, "egress-input", Hook::Input, delivered);
}

fn ingress_hooks(batch: &mut Batch<'_>, families: Families, role: &Role) {
    let check = || Goto("ingress".into());
    let mut forwarded = Vec::from_iter(role.accept_relayed());
    let mut sent = Vec::new();
    for family in families.iter() {
        // A CNI plugin may give a pod an address that would otherwise be a node's.
        forwarded.push(addresses_in(family, &[Source, Source], SET_PODS).verdict(check()));
        let from_node = addresses_in(family, &[Source], SET_NODES);
        forwarded.push(rule().translated(IsNot).and(&from_node).verdict(Accept));
        sent.push(addresses_in(family, &[Destination], SET_REMOTE).verdict(check()));
    }
    forwarded.push(rule().verdict(check()));

    base_chain(batch, "ingress-forward", Hook::Forward, forwarded);
    if !role.is_master {
        base_chain(batch, "ingress-output", Hook::Output, sent);
    }
}

fn base_chain(batch: &mut Batch<'_>, name: &str, hook: Hook, rules: Vec<Rule>) {
    batch.add_base_chain(name, ChainType::Filter, hook, PRIORITY);
    for rule in rules {
        batch.add_rule(name, rule);
    }
}

fn change(batch: &mut Batch<'_>, families: Families, changes: &Changes) {
    let mut keys: BTreeMap<(bool, String), Vec<Vec<u8>>> = BTreeMap::new();
    for (element, present) in changes {
        let (set, address, key) = match *element {
            Element::Pod(address) => (SET_PODS.to_owned(), address, octets(address).repeat(2)),
            Element::Remote(address) => (SET_REMOTE.to_owned(), address, octets(address)),
            Element::Node(address) => (SET_NODES.to_owned(), address, octets(address)),
            Element::Address(set, address) => (set_name(set), address, octets(address)),
            Element::Port(set, socket) => (set_name(set), socket.address, frontend_key(socket)),
            Element::DnsServer(socket) => {
                (SET_DNS_SERVER.to_owned(), socket.address, frontend_key(socket))
            }
        };
        // While dual stack is turned on, other nodes may have a family before this one.
        if let Some(family) = families.get(address.family()) {
            keys.entry((*present, name_for(family, &set))).or_default().push(key);
        }
    }

    for ((present, set), keys) in keys {
        let elements = keys.into_iter().map(|key| nftables::Element { key, data: None });
        match present {
            true => batch.add_elements(&set, elements),
            false => batch.delete_elements(&set, elements),
        }
    }
}

fn fill_group(
    batch: &mut Batch<'_>,
    families: Families,
    prefix: &str,
    group: &Group,
    [subject, other]: [Address; 2],
) {
    let [allowing, isolating] = STAGES.map(|stage| format!("{prefix}-{stage}"));
    let allowed = group
        .values()
        .flat_map(|policy| policy.allowed.iter().map(|allow| (policy.subjects, allow)));
    for (nth, (subjects, allow)) in allowed.enumerate() {
        let ports = format!("{prefix}-{nth}");
        batch.add_chain(&ports);
        for family in families.iter() {
            for port in &allow.ports {
                batch.add_rule(&ports, match_port(family, port).family(family).verdict(Accept));
            }
            for peer in allow.peers.iter().filter_map(|peer| match_peer(family, other, peer)) {
                let pair = addresses_in(family, &[subject], &set_name(subjects)).and(&peer);
                batch.add_rule(&allowing, pair.verdict(Jump(ports.clone())));
            }
        }
    }

    for set in BTreeSet::from_iter(group.values().map(|policy| policy.subjects)) {
        for family in families.iter() {
            let isolated = addresses_in(family, &[subject], &set_name(set));
            batch.add_rule(&isolating, isolated.verdict(Drop));
        }
    }
}

fn fill_direction(
    batch: &mut Batch<'_>,
    name: &str,
    rules: &Direction,
    [subject, other]: [Address; 2],
    pods: IpRanges,
) {
    batch.add_rule(name, rule().established().verdict(Accept));
    if pods.get(IpFamily::V6).is_some() {
        add_link_local_rules(batch, name);
    }
    for family in pods.families().iter() {
        batch.add_rule(name, addresses_in(family, &[subject, other], SET_PODS).verdict(Accept));
    }

    for stage in STAGES {
        for (nth, _) in rules.groups.iter().enumerate().filter(|(_, group)| !group.is_empty()) {
            batch.add_rule(name, rule().verdict(Jump(format!("{name}-{nth}-{stage}"))));
        }
    }

    for range in pods.iter() {
        let family = range.family();
        batch.add_rule(name, addresses_in(family, &[subject, subject], SET_PODS).verdict(Accept));
        batch.add_rule(name, addresses_in(family, &[subject], SET_NODES).verdict(Accept));
        // A new pod runs a moment before its address is reported. TCP tries again after a second; a
        // lost DNS query would cost five.
        batch.add_rule(name, frontend_in(family, SET_DNS_SERVER).verdict(Accept));
        batch.add_rule(name, rule().range(subject, Is, range).verdict(Drop));
    }
}

/// Lets IPv6's neighbour discovery pass, which unlike ARP meets these chains. Pods may use their
/// link-local addresses for nothing else: no set has those, so they would evade every policy.
fn add_link_local_rules(batch: &mut Batch<'_>, chain: &str) {
    batch.add_rule(chain, rule().neighbour_discovery().verdict(Accept));

    let link_local = "fe80::/10".parse().expect("a range");
    for address in [Source, Destination] {
        let packets = rule().range(address, Is, link_local).input_link_prefix(LINK_PREFIX);
        batch.add_rule(chain, packets.verdict(Drop));
    }
}

/// `None` for an `ipBlock` of the other family.
fn match_peer(family: IpFamily, address: Address, peer: &Peer) -> Option<Rule> {
    match peer {
        Peer::Any => Some(rule()),
        Peer::Set(set) => Some(addresses_in(family, &[address], &set_name(*set))),
        Peer::Links(set) => {
            Some(rule().translated(Is).and(&addresses_in(family, &[address], &set_name(*set))))
        }
        Peer::Entrances(set) => {
            let dialed = rule().translated(Is).load_original_destination(family, KEY);
            let dialed = dialed.lookup(&name_for(family, &set_name(*set)), KEY);
            Some(dialed.and(&addresses_in(family, &[address], SET_NODES)))
        }
        Peer::Addresses(range) if range.start().family() == family => {
            let first = octets(*range.start());
            let last = octets(*range.end());
            Some(rule().load_address(family, address, KEY).between(KEY, &first, &last))
        }
        Peer::Addresses(_) => None,
    }
}

fn match_port(family: IpFamily, port: &Port) -> Rule {
    let (protocol, ports) = match port {
        Port::Any => return rule(),
        Port::Numbers(protocol, range) => {
            let first = range.start().to_be_bytes();
            let last = range.end().to_be_bytes();
            (protocol, rule().between(KEY + 1, &first, &last))
        }
        Port::Named(protocol, set) => (protocol, frontend_in(family, &set_name(*set))),
        Port::DnsServer(protocol) => (protocol, frontend_in(family, SET_DNS_SERVER)),
    };
    rule().load_protocol_and_port(KEY).compare(KEY, Is, &[protocol.number()]).and(&ports)
}

fn set_name(nth: usize) -> String {
    format!("s{nth}")
}
