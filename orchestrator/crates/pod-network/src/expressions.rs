//! The expressions of nf_tables that our rules are made of, as bytes. No sockets.
//!
//! Each function returns one or more expressions, and a rule is their concatenation. The constants
//! are those of `linux/netfilter/nf_tables.h`.

use std::net::Ipv4Addr;

use crate::netlink::{attribute, nested, string, word};
use crate::nftables::FAMILY_IPV4;
use crate::ruleset::{MARK, Side};
use object_model::Cidr;

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

pub(crate) const META_MARK: u32 = 3;
pub(crate) const META_IN_NAME: u32 = 6;
pub(crate) const META_OUT_NAME: u32 = 7;
const META_PROTOCOL: u32 = 16;
pub(crate) const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
/// After the headers of UDP, vxlan and Ethernet, which ends with the type.
const INNER_PACKET_OFFSET: u32 = 8 + 8 + 14;
const ETHER_TYPE_IPV4: [u8; 2] = [8, 0];
const SOURCE_NAT: u32 = 0;
const CONNECTION_STATUS: u32 = 2;
const STATUS_DNAT: u32 = 1 << 5;
const REGISTER: u32 = 1;
pub(crate) const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
pub(crate) const DROP: u32 = 0;
pub(crate) const ACCEPT: u32 = 1;
pub(crate) const JUMP: u32 = (-3_i32).cast_unsigned();
pub(crate) const GOTO: u32 = (-4_i32).cast_unsigned();
pub(crate) const RETURN: u32 = (-5_i32).cast_unsigned();

/// An address of a packet, by its offset in the IPv4 header.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Address {
    Source = 12,
    Destination = 16,
}

/// Whether the packet's link has this name, or another.
pub(crate) fn link(side: Side, name: &str, holds: bool) -> Vec<u8> {
    let key = if side == Side::In { META_IN_NAME } else { META_OUT_NAME };
    [meta(key), compare(&[name.as_bytes(), &[0]].concat(), holds)].concat()
}

pub(crate) fn address(which: Address, address: Ipv4Addr) -> Vec<u8> {
    [load_address(which), compare(&address.octets(), true)].concat()
}

pub(crate) fn in_range(which: Address, range: Cidr) -> Vec<u8> {
    [load_address(which), compare_range(range)].concat()
}

/// Whether a vxlan packet carries an IPv4 packet with an address in the range.
pub(crate) fn carries(which: Address, range: Cidr) -> Vec<u8> {
    let is_ipv4 = transport_bytes(INNER_PACKET_OFFSET - 2, &ETHER_TYPE_IPV4);
    let address = payload(TRANSPORT_HEADER, INNER_PACKET_OFFSET + which as u32, 4);
    [is_ipv4, address, compare_range(range)].concat()
}

fn compare_range(range: Cidr) -> Vec<u8> {
    let mask = !(u32::from(range.network()) ^ u32::from(range.last()));
    let masked = bitwise(mask.to_be_bytes(), [0; 4]);
    [masked, compare(&range.network().octets(), true)].concat()
}

/// Whether the address is in a set of the table, or is not.
pub(crate) fn in_set(which: Address, set: &str, holds: bool) -> Vec<u8> {
    let lookup = [string(1, set), word(2, REGISTER), word(5, (!holds).into())];
    [load_address(which), expression("lookup", &lookup)].concat()
}

pub(crate) fn to_port(protocol: u8, port: u16) -> Vec<u8> {
    let port = transport_bytes(2, &port.to_be_bytes());
    [meta(META_PROTOCOL), compare(&[protocol], true), port].concat()
}

/// Whether these bytes are at an offset from the start of the transport header.
pub(crate) fn transport_bytes(offset: u32, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("a few bytes");
    [payload(TRANSPORT_HEADER, offset, length), compare(bytes, true)].concat()
}

/// `ct status dnat`, which holds in both directions.
pub(crate) fn translated() -> Vec<u8> {
    let status = expression("ct", &[word(1, REGISTER), word(2, CONNECTION_STATUS)]);
    [status, bitwise(STATUS_DNAT.to_ne_bytes(), [0; 4]), compare(&[0; 4], false)].concat()
}

/// Whether the packet has our [`MARK`].
pub(crate) fn marked() -> Vec<u8> {
    let mark = MARK.to_ne_bytes();
    [meta(META_MARK), bitwise(mark, [0; 4]), compare(&mark, true)].concat()
}

/// [`marked`] as `iptables -m mark` writes it. Before version 1.8.8 it reads no other form.
pub(crate) fn marked_for_iptables() -> Vec<u8> {
    let info = [mark_match(), vec![0; 3]].concat();
    expression("match", &[string(1, "mark"), word(2, 1), attribute(3, &info)])
}

/// The `xt_mark_mtinfo1` for our mark: value, mask, and the flag that would invert it.
pub(crate) fn mark_match() -> Vec<u8> {
    [&MARK.to_ne_bytes()[..], &MARK.to_ne_bytes(), &[0]].concat()
}

/// Sets our [`MARK`], and keeps the other bits.
pub(crate) fn set_mark() -> Vec<u8> {
    let store = expression("meta", &[word(2, META_MARK), word(3, REGISTER)]);
    [meta(META_MARK), bitwise((!MARK).to_ne_bytes(), MARK.to_ne_bytes()), store].concat()
}

pub(crate) fn masquerade() -> Vec<u8> {
    expression("masq", &[])
}

/// `snat to ip saddr`
pub(crate) fn keep_source() -> Vec<u8> {
    let nat = [word(1, SOURCE_NAT), word(2, FAMILY_IPV4.into()), word(3, REGISTER)];
    [load_address(Address::Source), expression("nat", &nat)].concat()
}

pub(crate) fn notrack() -> Vec<u8> {
    expression("notrack", &[])
}

pub(crate) fn accept() -> Vec<u8> {
    verdict(ACCEPT, None)
}

pub(crate) fn drop() -> Vec<u8> {
    verdict(DROP, None)
}

pub(crate) fn goto(chain: &str) -> Vec<u8> {
    verdict(GOTO, Some(chain))
}

/// Counts a packet and decides on it.
fn verdict(code: u32, chain: Option<&str>) -> Vec<u8> {
    let verdict = [word(1, code), chain.map(|chain| string(2, chain)).unwrap_or_default()];
    let immediate = [word(1, 0), nested(2, &[nested(2, &verdict)])];
    [expression("counter", &[]), expression("immediate", &immediate)].concat()
}

fn meta(key: u32) -> Vec<u8> {
    expression("meta", &[word(1, REGISTER), word(2, key)])
}

fn load_address(which: Address) -> Vec<u8> {
    payload(NETWORK_HEADER, which as u32, 4)
}

fn payload(header: u32, offset: u32, length: u32) -> Vec<u8> {
    expression("payload", &[word(1, REGISTER), word(2, header), word(3, offset), word(4, length)])
}

fn bitwise(mask: [u8; 4], xor: [u8; 4]) -> Vec<u8> {
    let (mask, xor) = (nested(4, &[attribute(1, &mask)]), nested(5, &[attribute(1, &xor)]));
    expression("bitwise", &[word(1, REGISTER), word(2, REGISTER), word(3, 4), mask, xor])
}

fn compare(value: &[u8], holds: bool) -> Vec<u8> {
    let operator = word(2, if holds { EQUAL } else { NOT_EQUAL });
    expression("cmp", &[word(1, REGISTER), operator, nested(3, &[attribute(1, value)])])
}

fn expression(name: &str, data: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[string(1, name), nested(2, data)])
}
