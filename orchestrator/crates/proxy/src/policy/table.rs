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
//!     ip daddr @s0 ip saddr @s1 jump ingress-0                 for each peer of each rule
//!     ip daddr @s0 drop                                        for each isolated set
//!     ip daddr . ip daddr @pods accept
//!     ip daddr @nodes accept
//!     ip daddr 10.244.0.0/16 drop }                            a pod that is not known yet
//!   chain ingress-0 { tcp dport 8000-8080 accept }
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

use std::collections::BTreeMap;

use super::compile::{Direction, Peer, Port, Rules, Set};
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

/// Replaces the rules, and changes the elements. The sets that `old` has too stay as they are;
/// without `old`, the whole table is replaced.
pub(super) fn replace(
    batch: &mut Batch<'_>,
    old: Option<&Rules>,
    rules: &Rules,
    elements: &Changes,
    pods: Cidr,
    is_master: bool,
) {
    let (socket, none) = (&[TYPE_ADDRESS, TYPE_PROTOCOL, TYPE_PORT][..], Rules::default());
    let key = |set: &Set| if matches!(set, Set::Port(_)) { socket } else { &socket[..1] };
    let added = rules.sets_not_in(old.unwrap_or(&none));
    let mut sets = Vec::from_iter(added.map(|(number, set)| (set_name(*number), key(set))));
    if let Some(old) = old {
        delete_chains(batch, old, is_master);
    } else {
        drop_table(batch);
        batch.push(NEW_TABLE, F_CREATE, |_| {});
        sets.extend([
            (SET_PODS.into(), &[TYPE_ADDRESS; 2][..]),
            (SET_REMOTE.into(), &socket[..1]),
            (SET_NODES.into(), &socket[..1]),
            (SET_NAME_SERVER.into(), socket),
        ]);
    }
    for (id, (name, key)) in (1..).zip(sets) {
        batch.push(NEW_SET, F_CREATE, |set| set_head(set, &name, id, 0, key));
    }
    change(batch, elements);
    for (number, _) in old.unwrap_or(&none).sets_not_in(rules) {
        batch.push(DEL_SET, 0, |set| set.text(2, &set_name(*number)));
    }
    declare_chains(batch, rules, pods, is_master);
}

/// Deletes what [`declare_chains`] has added.
fn delete_chains(batch: &mut Batch<'_>, rules: &Rules, is_master: bool) {
    // All rules of the table go first, so that none leads to a chain.
    batch.push(DEL_RULE, 0, |_| {});
    for (name, direction, second_hook) in [
        ("ingress", &rules.ingress, (!is_master).then_some("output")),
        ("egress", &rules.egress, Some("input")),
    ] {
        if direction.isolated.is_empty() {
            continue;
        }
        delete_chain(batch, name);
        let hooks = second_hook.into_iter().chain(["forward"]).map(str::to_owned);
        for suffix in hooks.chain((0..direction.allowed.len()).map(|nth| nth.to_string())) {
            delete_chain(batch, &format!("{name}-{suffix}"));
        }
    }
}

fn declare_chains(batch: &mut Batch<'_>, rules: &Rules, pods: Cidr, is_master: bool) {
    if !rules.ingress.isolated.is_empty() {
        direction(batch, "ingress", &rules.ingress, [Address::Destination, Address::Source], pods);
        ingress_hooks(batch, is_master);
    }
    if !rules.egress.isolated.is_empty() {
        direction(batch, "egress", &rules.egress, [Address::Source, Address::Destination], pods);
        base_chain(batch, "egress-forward", "filter", HOOK_FORWARD, PRIORITY);
        rule(batch, "egress-forward", |rule| verdict(rule, GOTO, Some("egress")));
        base_chain(batch, "egress-input", "filter", HOOK_INPUT, PRIORITY);
        verdict_rule(batch, "egress-input", ACCEPT, |rule| compare_with_loopback(rule, EQUAL));
        rule(batch, "egress-input", |rule| verdict(rule, GOTO, Some("egress")));
    }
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

pub(super) fn change(batch: &mut Batch<'_>, changes: &Changes) {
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

fn direction(
    batch: &mut Batch<'_>,
    name: &str,
    rules: &Direction,
    [subject, other]: [Address; 2],
    pods: Cidr,
) {
    chain(batch, name);
    verdict_rule(batch, name, ACCEPT, established);
    verdict_rule(batch, name, ACCEPT, |rule| in_set(rule, &[subject, other], SET_PODS));
    for (nth, allow) in rules.allowed.iter().enumerate() {
        let ports = format!("{name}-{nth}");
        chain(batch, &ports);
        for port in &allow.ports {
            verdict_rule(batch, &ports, ACCEPT, |rule| match_port(rule, port));
        }
        for peer in &allow.peers {
            rule(batch, name, |rule| {
                in_set(rule, &[subject], &set_name(allow.subjects));
                match_peer(rule, other, peer);
                verdict(rule, JUMP, Some(&ports));
            });
        }
    }
    for set in &rules.isolated {
        verdict_rule(batch, name, DROP, |rule| in_set(rule, &[subject], &set_name(*set)));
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
