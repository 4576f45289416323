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

use super::compile::{Diff, Direction, DirectionDiff, Group, Peer, Port, Rules, Set};
use super::members::{Changes, Element};
use crate::message::{
    Attributes, Batch, DEL_ELEMENT, DEL_RULE, DEL_SET, F_CREATE, NEW_ELEMENT, NEW_SET, NEW_TABLE,
};
use crate::rules::{
    ACCEPT, Address, DROP, EQUAL, GOTO, JUMP, KEY, between, compare, compare_address,
    compare_with_loopback, established, load_address, load_frontend, load_protocol_and_port,
    lookup, rule, translated, verdict,
};
use crate::ruleset::{
    CHUNK, HOOK_FORWARD, HOOK_INPUT, HOOK_OUTPUT, TYPE_ADDRESS, TYPE_PORT, TYPE_PROTOCOL,
    base_chain, chain, delete_chain, drop_table, frontend_key, set_head,
};
use api::Cidr;

const SET_PODS: &str = "pods";
const SET_REMOTE: &str = "remote";
const SET_NODES: &str = "nodes";
const SET_NAME_SERVER: &str = "dns";
/// After the rejects of Services without endpoints.
const PRIORITY: i32 = 10;
const SOCKET_KEY: &[u32] = &[TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT];
const ADDRESS_KEY: &[u32] = &[TYPE_ADDRESS];
const FIXED_SETS: [(&str, &[u32]); 4] = [
    (SET_PODS, &[TYPE_ADDRESS; 2]),
    (SET_REMOTE, ADDRESS_KEY),
    (SET_NODES, ADDRESS_KEY),
    (SET_NAME_SERVER, SOCKET_KEY),
];
/// The chains of a group, in the order in which a packet passes them.
const STAGES: [&str; 2] = ["allow", "isolate"];

/// Replaces the table with one that has no policy.
pub(super) fn reset(batch: &mut Batch<'_>) {
    drop_table(batch);
    batch.push(NEW_TABLE, F_CREATE, |_| {});
    for (id, (name, key)) in (1..).zip(FIXED_SETS) {
        batch.push(NEW_SET, F_CREATE, |set| set_head(set, name, id, 0, key));
    }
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
    for (id, number) in (1..).skip(FIXED_SETS.len()).zip(diff.added_sets.clone()) {
        let key =
            if matches!(rules.sets[&number], Set::Port(_)) { SOCKET_KEY } else { ADDRESS_KEY };
        batch.push(NEW_SET, F_CREATE, |set| set_head(set, &set_name(number), id, 0, key));
    }
    change(batch, elements);
    let (source, destination) = (Address::Source, Address::Destination);
    update_direction(batch, "ingress", &rules.ingress, &diff.ingress, [destination, source], pods);
    match (diff.ingress.was_used, rules.ingress.is_used()) {
        (false, true) => ingress_hooks(batch, is_master),
        (true, false) => delete_direction(batch, "ingress", (!is_master).then_some("output")),
        _ => {}
    }
    update_direction(batch, "egress", &rules.egress, &diff.egress, [source, destination], pods);
    match (diff.egress.was_used, rules.egress.is_used()) {
        (false, true) => egress_hooks(batch),
        (true, false) => delete_direction(batch, "egress", Some("input")),
        _ => {}
    }
    for (number, _) in &diff.removed_sets {
        batch.push(DEL_SET, 0, |set| set.text(2, &set_name(*number)));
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
        if diff.was_used { flush(batch, name) } else { chain(batch, name) }
    }
    for (&nth, &allows) in &diff.groups {
        let (prefix, group) = (format!("{name}-{nth}"), &rules.groups[nth]);
        for stage in STAGES.map(|stage| format!("{prefix}-{stage}")) {
            match (allows, group.is_empty()) {
                (None, true) => {}
                (None, false) => chain(batch, &stage),
                (Some(_), false) => flush(batch, &stage),
                (Some(_), true) => delete_chain(batch, &stage),
            }
        }
        // A chain can go only when no rule leads to it.
        for allow in 0..allows.unwrap_or(0) {
            delete_chain(batch, &format!("{prefix}-{allow}"));
        }
        fill_group(batch, &prefix, group, addresses);
    }
    if has_other_groups && rules.is_used() {
        fill_direction(batch, name, rules, addresses, pods);
    }
}

fn flush(batch: &mut Batch<'_>, chain: &str) {
    batch.push(DEL_RULE, 0, |rules| rules.text(2, chain));
}

fn delete_direction(batch: &mut Batch<'_>, name: &str, second_hook: Option<&str>) {
    for hook in second_hook.into_iter().chain(["forward"]) {
        delete_chain(batch, &format!("{name}-{hook}"));
    }
    delete_chain(batch, name);
}

fn egress_hooks(batch: &mut Batch<'_>) {
    base_chain(batch, "egress-forward", "filter", HOOK_FORWARD, PRIORITY);
    rule(batch, "egress-forward", |rule| verdict(rule, GOTO, Some("egress")));
    base_chain(batch, "egress-input", "filter", HOOK_INPUT, PRIORITY);
    verdict_rule(batch, "egress-input", ACCEPT, |rule| compare_with_loopback(rule, EQUAL));
    rule(batch, "egress-input", |rule| verdict(rule, GOTO, Some("egress")));
}

fn ingress_hooks(batch: &mut Batch<'_>, is_master: bool) {
    let check = |batch: &mut Batch<'_>, chain: &str, key: &[Address], set: &str| {
        rule(batch, chain, |rule| {
            in_set(rule, key, set);
            verdict(rule, GOTO, Some("ingress"));
        });
    };
    base_chain(batch, "ingress-forward", "filter", HOOK_FORWARD, PRIORITY);
    // A CNI plugin may give a pod an address that would otherwise be a node's.
    check(batch, "ingress-forward", &[Address::Source; 2], SET_PODS);
    verdict_rule(batch, "ingress-forward", ACCEPT, |rule| {
        translated(rule, false);
        in_set(rule, &[Address::Source], SET_NODES);
    });
    rule(batch, "ingress-forward", |rule| verdict(rule, GOTO, Some("ingress")));
    if !is_master {
        base_chain(batch, "ingress-output", "filter", HOOK_OUTPUT, PRIORITY);
        check(batch, "ingress-output", &[Address::Destination], SET_REMOTE);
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
            Element::NameServer(socket) => {
                (SET_NAME_SERVER.to_owned(), frontend_key(socket).to_vec())
            }
        };
        keys.entry((*present, set)).or_default().push(key);
    }
    for ((present, set), keys) in keys {
        let (message, flags) = if present { (NEW_ELEMENT, F_CREATE) } else { (DEL_ELEMENT, 0) };
        for chunk in keys.chunks(CHUNK) {
            batch.push(message, flags, |list| {
                list.text(2, &set);
                list.nest(3, |elements| {
                    for key in chunk {
                        elements.nest(1, |element| element.nest(1, |out| out.bytes(1, key)));
                    }
                });
            });
        }
    }
}

fn fill_group(batch: &mut Batch<'_>, prefix: &str, group: &Group, [subject, other]: [Address; 2]) {
    let [allowing, isolating] = STAGES.map(|stage| format!("{prefix}-{stage}"));
    let allowed =
        group.values().flat_map(|one| one.allowed.iter().map(|allow| (one.subjects, allow)));
    for (nth, (subjects, allow)) in allowed.enumerate() {
        let ports = format!("{prefix}-{nth}");
        chain(batch, &ports);
        for port in &allow.ports {
            verdict_rule(batch, &ports, ACCEPT, |rule| match_port(rule, port));
        }
        for peer in &allow.peers {
            rule(batch, &allowing, |rule| {
                in_set(rule, &[subject], &set_name(subjects));
                match_peer(rule, other, peer);
                verdict(rule, JUMP, Some(&ports));
            });
        }
    }
    for set in BTreeSet::from_iter(group.values().map(|one| one.subjects)) {
        verdict_rule(batch, &isolating, DROP, |rule| in_set(rule, &[subject], &set_name(set)));
    }
}

fn fill_direction(
    batch: &mut Batch<'_>,
    name: &str,
    rules: &Direction,
    [subject, other]: [Address; 2],
    pods: Cidr,
) {
    verdict_rule(batch, name, ACCEPT, established);
    verdict_rule(batch, name, ACCEPT, |rule| in_set(rule, &[subject, other], SET_PODS));
    for stage in STAGES {
        for (nth, _) in rules.groups.iter().enumerate().filter(|(_, group)| !group.is_empty()) {
            rule(batch, name, |rule| verdict(rule, JUMP, Some(&format!("{name}-{nth}-{stage}"))));
        }
    }
    verdict_rule(batch, name, ACCEPT, |rule| in_set(rule, &[subject, subject], SET_PODS));
    verdict_rule(batch, name, ACCEPT, |rule| in_set(rule, &[subject], SET_NODES));
    // A new pod runs a moment before its address is reported. TCP tries again after a second; a lost
    // DNS query would cost five.
    verdict_rule(batch, name, ACCEPT, |rule| to_socket(rule, SET_NAME_SERVER));
    verdict_rule(batch, name, DROP, |rule| compare_address(rule, subject, pods, EQUAL));
}

fn match_peer(rule: &mut Attributes<'_>, address: Address, peer: &Peer) {
    match peer {
        Peer::Any => {}
        Peer::Set(set) => in_set(rule, &[address], &set_name(*set)),
        Peer::Addresses(range) => {
            load_address(rule, address, KEY);
            between(rule, KEY, &range.start().to_be_bytes(), &range.end().to_be_bytes());
        }
    }
}

fn match_port(rule: &mut Attributes<'_>, port: &Port) {
    if let Port::Numbers(protocol, _) | Port::Named(protocol, _) | Port::NameServer(protocol) = port
    {
        load_protocol_and_port(rule, KEY);
        compare(rule, EQUAL, &[protocol.number()]);
    }
    match port {
        Port::Any => {}
        Port::Numbers(_, range) => {
            between(rule, KEY + 1, &range.start().to_be_bytes(), &range.end().to_be_bytes());
        }
        Port::Named(_, set) => to_socket(rule, &set_name(*set)),
        Port::NameServer(_) => to_socket(rule, SET_NAME_SERVER),
    }
}

fn verdict_rule(
    batch: &mut Batch<'_>,
    chain: &str,
    code: i32,
    which: impl FnOnce(&mut Attributes<'_>),
) {
    rule(batch, chain, |rule| {
        which(rule);
        verdict(rule, code, None);
    });
}

fn in_set(rule: &mut Attributes<'_>, key: &[Address], set: &str) {
    (KEY..).zip(key).for_each(|(register, address)| load_address(rule, *address, register));
    lookup(rule, set, KEY, None);
}

fn to_socket(rule: &mut Attributes<'_>, set: &str) {
    load_frontend(rule, false);
    lookup(rule, set, KEY, None);
}

fn set_name(nth: usize) -> String {
    format!("s{nth}")
}
