//! Rules and elements as nf_tables messages. As `nft` would print them:
//!
//! ```text
//! table ip policy-orchestrator-… {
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
//!   chain egress-input { hook input; iif lo accept; goto egress }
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
//! A packet must pass both directions, after a Service's address has been translated. Every
//! node knows the rules of all pods, and checks a connection where it enters the cluster, before the
//! client is masqueraded. So the pod's node can trust what another node sends straight to the pod.
//! It cannot trust what that node sends to a node port, which may come from a masqueraded pod.
//!
//! A node always reaches its own pods. A master reaches all, for its API server and ingress proxy.

use std::collections::{BTreeMap, BTreeSet};

use linux::nftables::Address::{self, Destination, Source};
use linux::nftables::DataType::{self, Ipv4};
use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::Verdict::{Accept, Drop, Goto, Jump};
use linux::nftables::{self, Batch, ChainType, Hook, Rule, SetKind, Side};

use api::Cidr;

use super::compile::{Diff, Direction, DirectionDiff, Group, Peer, Port, Rules, Set};
use super::members::{Changes, Element};
use crate::rules::{FRONTEND, KEY, frontend_in, frontend_key, rule};

const SET_PODS: &str = "pods";
const SET_REMOTE: &str = "remote";
const SET_NODES: &str = "nodes";
const SET_DNS_SERVER: &str = "dns";
/// After the rejects of Services without endpoints.
const PRIORITY: i32 = 10;
/// The chains of a group, in the order in which a packet passes them.
const STAGES: [&str; 2] = ["allow", "isolate"];

/// Replaces the table with one that has no policy.
pub(super) fn reset(batch: &mut Batch<'_>) {
    batch.reset_table();
    batch.add_set(SET_PODS, &[Ipv4, Ipv4], SetKind::Plain);
    batch.add_set(SET_REMOTE, &[Ipv4], SetKind::Plain);
    batch.add_set(SET_NODES, &[Ipv4], SetKind::Plain);
    batch.add_set(SET_DNS_SERVER, FRONTEND, SetKind::Plain);
}

/// Writes the changes of rules and elements. A hook stays in place while its direction is used.
pub(super) fn update(
    batch: &mut Batch<'_>,
    rules: &Rules,
    diff: &Diff,
    elements: &Changes,
    pods: Cidr,
    is_master: bool,
) {
    for number in diff.added_sets.clone() {
        let key: &[DataType] =
            if matches!(rules.sets[&number], Set::Port(_)) { FRONTEND } else { &[Ipv4] };
        batch.add_set(&set_name(number), key, SetKind::Plain);
    }
    change(batch, elements);
    update_direction(batch, "ingress", &rules.ingress, &diff.ingress, [Destination, Source], pods);
    match (diff.ingress.was_used, rules.ingress.is_used()) {
        (false, true) => ingress_hooks(batch, is_master),
        (true, false) => delete_direction(batch, "ingress", (!is_master).then_some("output")),
        _ => {}
    }
    update_direction(batch, "egress", &rules.egress, &diff.egress, [Source, Destination], pods);
    match (diff.egress.was_used, rules.egress.is_used()) {
        (false, true) => egress_hooks(batch),
        (true, false) => delete_direction(batch, "egress", Some("input")),
        _ => {}
    }
    for (number, _) in &diff.removed_sets {
        batch.delete_set(&set_name(*number));
    }
}

/// Rewrites the chains of the changed groups, and the direction's chain if a group comes or goes.
fn update_direction(
    batch: &mut Batch<'_>,
    name: &str,
    rules: &Direction,
    diff: &DirectionDiff,
    addresses: [Address; 2],
    pods: Cidr,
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
        fill_group(batch, &prefix, group, addresses);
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

fn egress_hooks(batch: &mut Batch<'_>) {
    let check = || rule().verdict(Goto("egress".into()));
    base_chain(batch, "egress-forward", Hook::Forward, vec![check()]);
    let from_node = rule().loopback(Side::In, Is).verdict(Accept);
    base_chain(batch, "egress-input", Hook::Input, vec![from_node, check()]);
}

fn ingress_hooks(batch: &mut Batch<'_>, is_master: bool) {
    let check = || Goto("ingress".into());
    let forwarded = vec![
        // A CNI plugin may give a pod an address that would otherwise be a node's.
        rule().in_set(&[Source, Source], SET_PODS).verdict(check()),
        rule().translated(IsNot).in_set(&[Source], SET_NODES).verdict(Accept),
        rule().verdict(check()),
    ];
    base_chain(batch, "ingress-forward", Hook::Forward, forwarded);
    if !is_master {
        let to_remote = rule().in_set(&[Destination], SET_REMOTE).verdict(check());
        base_chain(batch, "ingress-output", Hook::Output, vec![to_remote]);
    }
}

fn base_chain(batch: &mut Batch<'_>, name: &str, hook: Hook, rules: Vec<Rule>) {
    batch.add_base_chain(name, ChainType::Filter, hook, PRIORITY);
    for rule in rules {
        batch.add_rule(name, rule);
    }
}

fn change(batch: &mut Batch<'_>, changes: &Changes) {
    let mut keys: BTreeMap<(bool, String), Vec<Vec<u8>>> = BTreeMap::new();
    for (element, present) in changes {
        let (set, key) = match *element {
            Element::Pod(address) => (SET_PODS.to_owned(), address.octets().repeat(2)),
            Element::Remote(address) => (SET_REMOTE.to_owned(), address.octets().to_vec()),
            Element::Node(address) => (SET_NODES.to_owned(), address.octets().to_vec()),
            Element::Address(set, address) => (set_name(set), address.octets().to_vec()),
            Element::Port(set, socket) => (set_name(set), frontend_key(socket).to_vec()),
            Element::DnsServer(socket) => {
                (SET_DNS_SERVER.to_owned(), frontend_key(socket).to_vec())
            }
        };
        keys.entry((*present, set)).or_default().push(key);
    }
    for ((present, set), keys) in keys {
        let elements = keys.into_iter().map(|key| nftables::Element { key, data: None });
        match present {
            true => batch.add_elements(&set, elements),
            false => batch.delete_elements(&set, elements),
        }
    }
}

fn fill_group(batch: &mut Batch<'_>, prefix: &str, group: &Group, [subject, other]: [Address; 2]) {
    let [allowing, isolating] = STAGES.map(|stage| format!("{prefix}-{stage}"));
    let allowed = group
        .values()
        .flat_map(|policy| policy.allowed.iter().map(|allow| (policy.subjects, allow)));
    for (nth, (subjects, allow)) in allowed.enumerate() {
        let ports = format!("{prefix}-{nth}");
        batch.add_chain(&ports);
        for port in &allow.ports {
            batch.add_rule(&ports, match_port(port).verdict(Accept));
        }
        for peer in &allow.peers {
            let pair = rule().in_set(&[subject], &set_name(subjects)).and(&match_peer(other, peer));
            batch.add_rule(&allowing, pair.verdict(Jump(ports.clone())));
        }
    }
    for set in BTreeSet::from_iter(group.values().map(|policy| policy.subjects)) {
        batch.add_rule(&isolating, rule().in_set(&[subject], &set_name(set)).verdict(Drop));
    }
}

fn fill_direction(
    batch: &mut Batch<'_>,
    name: &str,
    rules: &Direction,
    [subject, other]: [Address; 2],
    pods: Cidr,
) {
    batch.add_rule(name, rule().established().verdict(Accept));
    batch.add_rule(name, rule().in_set(&[subject, other], SET_PODS).verdict(Accept));
    for stage in STAGES {
        for (nth, _) in rules.groups.iter().enumerate().filter(|(_, group)| !group.is_empty()) {
            batch.add_rule(name, rule().verdict(Jump(format!("{name}-{nth}-{stage}"))));
        }
    }
    batch.add_rule(name, rule().in_set(&[subject, subject], SET_PODS).verdict(Accept));
    batch.add_rule(name, rule().in_set(&[subject], SET_NODES).verdict(Accept));
    // A new pod runs a moment before its address is reported. TCP tries again after a second; a lost
    // DNS query would cost five.
    batch.add_rule(name, frontend_in(SET_DNS_SERVER).verdict(Accept));
    batch.add_rule(name, rule().range(subject, Is, pods).verdict(Drop));
}

fn match_peer(address: Address, peer: &Peer) -> Rule {
    match peer {
        Peer::Any => rule(),
        Peer::Set(set) => rule().in_set(&[address], &set_name(*set)),
        Peer::Addresses(range) => {
            let first = range.start().to_be_bytes();
            let last = range.end().to_be_bytes();
            rule().load_address(address, KEY).between(KEY, &first, &last)
        }
    }
}

fn match_port(port: &Port) -> Rule {
    let (protocol, ports) = match port {
        Port::Any => return rule(),
        Port::Numbers(protocol, range) => {
            let first = range.start().to_be_bytes();
            let last = range.end().to_be_bytes();
            (protocol, rule().between(KEY + 1, &first, &last))
        }
        Port::Named(protocol, set) => (protocol, frontend_in(&set_name(*set))),
        Port::DnsServer(protocol) => (protocol, frontend_in(SET_DNS_SERVER)),
    };
    rule().load_protocol_and_port(KEY).compare(KEY, Is, &[protocol.number()]).and(&ports)
}

fn set_name(nth: usize) -> String {
    format!("s{nth}")
}
