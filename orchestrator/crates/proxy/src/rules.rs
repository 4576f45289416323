//! Rules as the kernel takes them: lists of expressions that load a packet's parts into registers,
//! compare and look them up, and end in a verdict.

use super::message::{Attributes, Batch, F_APPEND, F_CREATE, FAMILY_IPV4, NEW_RULE};
use api::Cidr;

// Registers are 32 bits wide here. A key is built in consecutive registers (the client, the
// frontend, then an index or an endpoint), and the looked-up data lands in the next two.
pub(super) const VERDICT: u32 = 0;
pub(super) const CLIENT: u32 = 8;
pub(super) const KEY: u32 = 9;
pub(super) const NUMBER: u32 = KEY + 3;
pub(super) const DATA: u32 = NUMBER + 1;

pub(super) const RETURN: i32 = -5;
pub(super) const GOTO: i32 = -4;
pub(super) const JUMP: i32 = -3;
pub(super) const DROP: i32 = 0;
pub(super) const ACCEPT: i32 = 1;

const BASE_NETWORK: u32 = 1;
const BASE_TRANSPORT: u32 = 2;
const META_IN_INTERFACE: u32 = 4;
const META_OUT_INTERFACE: u32 = 5;
const META_PROTOCOL: u32 = 16;
pub(super) const EQUAL: u32 = 0;
pub(super) const NOT_EQUAL: u32 = 1;
const LOOPBACK_INDEX: u32 = 1;
const TCP_SYN: u8 = 2;
const STATE_ESTABLISHED: u32 = 2;
const STATE_RELATED: u32 = 4;
const STATE_NEW: u32 = 8;
const STATUS_DESTINATION_NAT: u32 = 32;

/// Where a packet's addresses are in the network header.
#[derive(Clone, Copy)]
pub(super) enum Address {
    Source = 12,
    Destination = 16,
}

/// DNAT to the address in register `endpoint` and the port in the next register.
pub(super) fn translate(rule: &mut Attributes<'_>, endpoint: u32) {
    expression(rule, "nat", |nat| {
        nat.u32(1, 1); // destination
        nat.u32(2, u32::from(FAMILY_IPV4));
        nat.u32(3, endpoint);
        nat.u32(5, endpoint + 1);
    });
}

/// Lowers the segment size that a SYN announces to what the routes in both directions carry.
pub(super) fn clamp_segment_size(rule: &mut Attributes<'_>) {
    load_meta(rule, META_PROTOCOL, KEY);
    compare(rule, EQUAL, &[6]);
    load_payload(rule, BASE_TRANSPORT, 13, 1, KEY); // the flags
    expression(rule, "bitwise", |bitwise| {
        bitwise.u32(1, KEY);
        bitwise.u32(2, KEY);
        bitwise.u32(3, 1);
        bitwise.nest(4, |mask| mask.bytes(1, &[TCP_SYN]));
        bitwise.nest(5, |xor| xor.bytes(1, &[0]));
    });
    compare(rule, EQUAL, &[TCP_SYN]);
    expression(rule, "rt", |route| {
        route.u32(1, KEY);
        route.u32(2, 3); // its segment size
    });
    expression(rule, "byteorder", |order| {
        order.u32(1, KEY);
        order.u32(2, KEY);
        order.u32(3, 1); // to the network's
        order.u32(4, 2);
        order.u32(5, 2);
    });
    expression(rule, "exthdr", |option| {
        option.u8(2, 2); // the maximum segment size
        option.u32(3, 2);
        option.u32(4, 2);
        option.u32(6, 1); // a TCP option
        option.u32(7, KEY);
    });
}

/// Masquerades packets that leave by any interface but loopback.
pub(super) fn masquerade_outside(rule: &mut Attributes<'_>) {
    load_meta(rule, META_OUT_INTERFACE, KEY);
    compare(rule, NOT_EQUAL, &LOOPBACK_INDEX.to_ne_bytes());
    expression(rule, "masq", |_| {});
}

/// Drops packets that arrived on any interface but loopback.
pub(super) fn drop_from_outside(rule: &mut Attributes<'_>) {
    compare_with_loopback(rule, NOT_EQUAL);
    verdict(rule, DROP, None);
}

/// Compares the input interface with loopback.
pub(super) fn compare_with_loopback(rule: &mut Attributes<'_>, operator: u32) {
    load_meta(rule, META_IN_INTERFACE, KEY);
    compare(rule, operator, &LOOPBACK_INDEX.to_ne_bytes());
}

/// Ends a rule; a jump names its chain.
pub(super) fn verdict(rule: &mut Attributes<'_>, code: i32, chain: Option<&str>) {
    immediate(rule, VERDICT, |data| {
        data.nest(2, |verdict| {
            verdict.i32(1, code);
            chain.into_iter().for_each(|chain| verdict.text(2, chain));
        });
    });
}

/// Matches `ct state established,related`.
pub(super) fn established(rule: &mut Attributes<'_>) {
    connection_state(rule, STATE_ESTABLISHED | STATE_RELATED);
}

/// Matches `ct state new`.
pub(super) fn new_connection(rule: &mut Attributes<'_>) {
    connection_state(rule, STATE_NEW);
}

/// Matches `ct status dnat`, or its absence.
pub(super) fn translated(rule: &mut Attributes<'_>, is: bool) {
    expression(rule, "ct", |ct| {
        ct.u32(1, KEY);
        ct.u32(2, 2); // the status
    });
    bitwise(rule, KEY, STATUS_DESTINATION_NAT.to_ne_bytes(), [0; 4]);
    compare(rule, if is { NOT_EQUAL } else { EQUAL }, &[0; 4]);
}

fn connection_state(rule: &mut Attributes<'_>, any_of: u32) {
    expression(rule, "ct", |ct| {
        ct.u32(1, KEY);
        ct.u32(2, 0); // the state
    });
    bitwise(rule, KEY, any_of.to_ne_bytes(), [0; 4]);
    compare(rule, NOT_EQUAL, &[0; 4]);
}

/// Matches if the register's value is in `first..=last`.
pub(super) fn between(rule: &mut Attributes<'_>, register: u32, first: &[u8], last: &[u8]) {
    expression(rule, "range", |range| {
        range.u32(1, register);
        range.u32(2, EQUAL);
        range.nest(3, |data| data.bytes(1, first));
        range.nest(4, |data| data.bytes(1, last));
    });
}

/// Loads the first and last address of the source's range of this length.
pub(super) fn load_source_range(rule: &mut Attributes<'_>, prefix_length: u8, into: u32) {
    let mask = mask(prefix_length);
    for (register, rest) in [(into, [0; 4]), (into + 1, mask.map(|byte| !byte))] {
        load_address(rule, Address::Source, register);
        bitwise(rule, register, mask, rest);
    }
}

fn immediate(rule: &mut Attributes<'_>, into: u32, data: impl FnOnce(&mut Attributes<'_>)) {
    expression(rule, "immediate", |immediate| {
        immediate.u32(1, into);
        immediate.nest(2, data);
    });
}

pub(super) fn loopback() -> Cidr {
    "127.0.0.0/8".parse().expect("a range")
}

pub(super) fn rule(batch: &mut Batch<'_>, chain: &str, fill: impl FnOnce(&mut Attributes<'_>)) {
    batch.push(NEW_RULE, F_CREATE | F_APPEND, |rule| {
        rule.text(2, chain);
        rule.nest(4, fill);
    });
}

pub(super) fn expression(
    rule: &mut Attributes<'_>,
    name: &str,
    fill: impl FnOnce(&mut Attributes<'_>),
) {
    rule.nest(1, |element| {
        element.text(1, name);
        element.nest(2, fill);
    });
}

/// Loads a frontend's key: destination address, protocol and destination port. For a node port the
/// address is 0.0.0.0.
pub(super) fn load_frontend(rule: &mut Attributes<'_>, node_port: bool) {
    if node_port {
        immediate(rule, KEY, |data| data.bytes(1, &[0; 4]));
    } else {
        load_address(rule, Address::Destination, KEY);
    }
    load_protocol_and_port(rule, KEY + 1);
}

/// Loads the protocol and the destination port into two consecutive registers.
pub(super) fn load_protocol_and_port(rule: &mut Attributes<'_>, into: u32) {
    load_meta(rule, META_PROTOCOL, into);
    load_payload(rule, BASE_TRANSPORT, 2, 2, into + 1);
}

pub(super) fn load_address(rule: &mut Attributes<'_>, which: Address, register: u32) {
    load_payload(rule, BASE_NETWORK, which as u32, 4, register);
}

fn load_payload(rule: &mut Attributes<'_>, base: u32, offset: u32, length: u32, register: u32) {
    expression(rule, "payload", |payload| {
        payload.u32(1, register);
        payload.u32(2, base);
        payload.u32(3, offset);
        payload.u32(4, length);
    });
}

fn load_meta(rule: &mut Attributes<'_>, key: u32, register: u32) {
    expression(rule, "meta", |meta| {
        meta.u32(1, register);
        meta.u32(2, key);
    });
}

/// Looks the key up; the rule ends there when it is not found.
pub(super) fn lookup(rule: &mut Attributes<'_>, set: &str, key: u32, into: Option<u32>) {
    expression(rule, "lookup", |lookup| {
        lookup.text(1, set);
        lookup.u32(2, key);
        if let Some(register) = into {
            lookup.u32(3, register);
        }
    });
}

/// Matches packets to a local address (`fib daddr type local`).
pub(super) fn to_this_node(rule: &mut Attributes<'_>) {
    expression(rule, "fib", |fib| {
        fib.u32(1, KEY);
        fib.u32(2, 3); // the kind of address
        fib.u32(3, 2); // of the destination
    });
    compare(rule, EQUAL, &2u32.to_ne_bytes()); // local
}

pub(super) fn compare(rule: &mut Attributes<'_>, operator: u32, value: &[u8]) {
    expression(rule, "cmp", |cmp| {
        cmp.u32(1, KEY);
        cmp.u32(2, operator);
        cmp.nest(3, |data| data.bytes(1, value));
    });
}

pub(super) fn compare_address(
    rule: &mut Attributes<'_>,
    which: Address,
    range: Cidr,
    operator: u32,
) {
    load_address(rule, which, KEY);
    bitwise(rule, KEY, mask(range.prefix_length()), [0; 4]);
    compare(rule, operator, &range.network().octets());
}

fn bitwise(rule: &mut Attributes<'_>, register: u32, and: [u8; 4], xor: [u8; 4]) {
    expression(rule, "bitwise", |bitwise| {
        bitwise.u32(1, register);
        bitwise.u32(2, register);
        bitwise.u32(3, 4);
        bitwise.nest(4, |data| data.bytes(1, &and));
        bitwise.nest(5, |data| data.bytes(1, &xor));
    });
}

fn mask(prefix_length: u8) -> [u8; 4] {
    u32::MAX.checked_shl(32 - u32::from(prefix_length)).unwrap_or(0).to_be_bytes()
}

/// Rejects the packets that `which` matches: TCP with a reset, others with ICMP port unreachable.
pub(super) fn reject(batch: &mut Batch<'_>, chain: &str, which: impl Fn(&mut Attributes<'_>)) {
    let reject_with = |rule: &mut Attributes<'_>, kind, code| {
        expression(rule, "reject", |reject| {
            reject.u32(1, kind);
            reject.u8(2, code);
        });
    };
    rule(batch, chain, |rule| {
        which(rule);
        load_meta(rule, META_PROTOCOL, KEY);
        compare(rule, EQUAL, &[6]);
        reject_with(rule, 1, 0);
    });
    rule(batch, chain, |rule| {
        which(rule);
        reject_with(rule, 0, 3);
    });
}
