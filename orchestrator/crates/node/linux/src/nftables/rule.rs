//! Rules as the kernel takes them: lists of expressions that load a packet's fields into registers,
//! compare them and look them up, and end in a verdict. A rule ends at the first expression that
//! does not match. No sockets.
//!
//! An `inet` table sees packets of both IP families, whose headers differ. So each method that
//! touches an address is given a family, and limits the whole rule to the packets of that family.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use Operator::{Is, IsNot};
use object_model::ip::octets;
use object_model::{HasFamily as _, IpFamily, IpRange};

use crate::nftables::family_number;
use crate::nftables::nested::*;
use crate::nftables::netlink::{Attributes, Fill};

pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const ICMPV6: u8 = 58;

pub(crate) const DROP: u32 = 0;
pub(crate) const ACCEPT: u32 = 1;
pub(crate) const JUMP: u32 = (-3_i32).cast_unsigned();
pub(crate) const GOTO: u32 = (-4_i32).cast_unsigned();
pub(crate) const RETURN: u32 = (-5_i32).cast_unsigned();

pub(crate) const META_MARK: u32 = 3;
const META_IN_INDEX: u32 = 4;
const META_OUT_INDEX: u32 = 5;
pub(crate) const META_IN_NAME: u32 = 6;
pub(crate) const META_OUT_NAME: u32 = 7;
const META_FAMILY: u32 = 15;
const META_PROTOCOL: u32 = 16;
const META_IN_KIND: u32 = 26;
pub(crate) const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const CONNECTION_STATE: u32 = 0;
const CONNECTION_STATUS: u32 = 2;
const CONNECTION_DESTINATION_V4: u32 = 20;
const CONNECTION_DESTINATION_V6: u32 = 22;
const DIRECTION_ORIGINAL: u8 = 0;
const STATE_ESTABLISHED: u32 = 2;
const STATE_RELATED: u32 = 4;
const STATE_NEW: u32 = 8;
const STATUS_DNAT: u32 = 32;
const LOOPBACK_INDEX: u32 = 1;
const TCP_SYN: u8 = 2;
const TCP_FLAGS_OFFSET: u32 = 13;
const TCP_OPTION_MSS: u8 = 2;
const DESTINATION_PORT_OFFSET: u32 = 2;
const ICMPX_PORT_UNREACHABLE: u8 = 1;
const HOP_LIMIT_OFFSET: u32 = 7;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// The type of a route to one of the host's own addresses.
const RTN_LOCAL: u32 = 2;

/// The number of a register. 1 to 4 have 16 bytes each. 8 to 23 are the same memory in units of four
/// bytes; the fields of a key lie in consecutive ones.
pub type Register = u32;
const VERDICT: Register = 0;

/// The number of four-byte registers that an address fills.
pub fn address_registers(family: IpFamily) -> Register {
    Register::from(family.bits()) / 32
}

/// An address of a packet.
#[derive(Debug, Clone, Copy)]
pub enum Address {
    Source,
    Destination,
}

impl Address {
    /// Where the address lies in the network header.
    pub(crate) fn offset(self, family: IpFamily) -> u32 {
        match (family, self) {
            (IpFamily::V4, Self::Source) => 12,
            (IpFamily::V4, Self::Destination) => 16,
            (IpFamily::V6, Self::Source) => 8,
            (IpFamily::V6, Self::Destination) => 24,
        }
    }
}

/// A packet's input or output link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    In,
    Out,
}

/// Whether a comparison must hold or fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    Is = 0,
    IsNot = 1,
}

/// What becomes of a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

impl Verdict {
    pub(crate) fn encode<'a, 'b>(&self, data: &'a mut Attributes<'b>) -> &'a mut Attributes<'b> {
        data.nest(NFTA_DATA_VERDICT, |verdict| match self {
            Self::Accept => verdict.u32(NFTA_VERDICT_CODE, ACCEPT),
            Self::Drop => verdict.u32(NFTA_VERDICT_CODE, DROP),
            Self::Return => verdict.u32(NFTA_VERDICT_CODE, RETURN),
            Self::Jump(chain) => {
                verdict.u32(NFTA_VERDICT_CODE, JUMP).text(NFTA_VERDICT_CHAIN, chain)
            }
            Self::Goto(chain) => {
                verdict.u32(NFTA_VERDICT_CODE, GOTO).text(NFTA_VERDICT_CHAIN, chain)
            }
        })
    }
}

/// A rule, or its beginning. Each method appends expressions.
#[derive(Debug, Clone)]
#[must_use]
pub struct Rule {
    expressions: Vec<u8>,
    /// A packet must be of each of these families, so a rule that mixes two matches nothing.
    families: BTreeSet<IpFamily>,
    /// The register that a method overwrites if it takes none as an argument.
    scratch: Register,
}

impl Rule {
    pub fn new(scratch: Register) -> Self {
        Self { expressions: Vec::new(), families: BTreeSet::new(), scratch }
    }

    /// Appends the expressions of another rule.
    pub fn and(mut self, other: &Self) -> Self {
        self.expressions.extend_from_slice(&other.expressions);
        self.families.extend(&other.families);
        self
    }

    /// `meta nfproto FAMILY`
    pub fn family(mut self, family: IpFamily) -> Self {
        self.families.insert(family);
        self
    }

    /// The list of expressions. The family is checked first, while no register is in use.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut checks = Self::new(self.scratch);
        for family in &self.families {
            checks = checks.meta(META_FAMILY, Is, &[family_number(*family)]);
        }
        checks.and(self).expressions
    }

    /// Appends an expression by the kernel's name for it.
    pub fn expression(mut self, name: &str, fill: impl Fill) -> Self {
        Attributes(&mut self.expressions).nest(NFTA_LIST_ELEM, |element| {
            element.text(NFTA_EXPR_NAME, name).nest(NFTA_EXPR_DATA, fill)
        });
        self
    }
}

/// Loads into registers, and matches of registers.
impl Rule {
    pub fn load_address(self, family: IpFamily, which: Address, into: Register) -> Self {
        let length = address_registers(family) * 4;
        self.family(family).load_payload(NETWORK_HEADER, which.offset(family), length, into)
    }

    /// `ct original ip daddr`: the address that the client has dialed, before any translation.
    pub fn load_original_destination(self, family: IpFamily, into: Register) -> Self {
        let key = match family {
            IpFamily::V4 => CONNECTION_DESTINATION_V4,
            IpFamily::V6 => CONNECTION_DESTINATION_V6,
        };
        self.family(family).expression("ct", |ct| {
            ct.u32(NFTA_CT_DREG, into)
                .u32(NFTA_CT_KEY, key)
                .bytes(NFTA_CT_DIRECTION, &[DIRECTION_ORIGINAL])
        })
    }

    /// Loads the first and the last address of the CIDR with this prefix length around the source.
    pub fn load_source_range(self, family: IpFamily, prefix_length: u8, into: Register) -> Self {
        let host_bits = family.bits().saturating_sub(prefix_length);
        let mask = u128::MAX.checked_shl(host_bits.into()).unwrap_or(0);
        let bytes = |number| octets(family.address(number));

        let last = into + address_registers(family);
        self.load_address(family, Address::Source, into)
            .bitwise(into, &bytes(mask), &bytes(0))
            .load_address(family, Address::Source, last)
            .bitwise(last, &bytes(mask), &bytes(!mask))
    }

    /// Loads `meta l4proto . th dport`.
    pub fn load_protocol_and_port(self, into: Register) -> Self {
        self.load_meta(META_PROTOCOL, into).load_payload(
            TRANSPORT_HEADER,
            DESTINATION_PORT_OFFSET,
            2,
            into + 1,
        )
    }

    pub fn load_constant(self, value: &[u8], into: Register) -> Self {
        self.expression("immediate", |immediate| {
            immediate.u32(NFTA_IMMEDIATE_DREG, into).value(NFTA_IMMEDIATE_DATA, value)
        })
    }

    /// Loads `numgen random mod MODULUS`.
    pub fn load_random(self, modulus: u32, into: Register) -> Self {
        self.expression("numgen", |numgen| {
            numgen
                .u32(NFTA_NG_DREG, into)
                .u32(NFTA_NG_MODULUS, modulus)
                .u32(NFTA_NG_TYPE, NFT_NG_RANDOM)
        })
    }

    /// Loads what a map has for the key. The rule ends here if it has nothing.
    pub fn load_mapped(self, map: &str, key: Register, into: Register) -> Self {
        self.expression("lookup", |lookup| {
            lookup.text(NFTA_LOOKUP_SET, map).u32(NFTA_LOOKUP_SREG, key).u32(NFTA_LOOKUP_DREG, into)
        })
    }

    /// Matches if the key is in the set.
    pub fn lookup(self, set: &str, key: Register) -> Self {
        self.expression("lookup", |lookup| {
            lookup.text(NFTA_LOOKUP_SET, set).u32(NFTA_LOOKUP_SREG, key)
        })
    }

    pub fn compare(self, register: Register, operator: Operator, value: &[u8]) -> Self {
        self.expression("cmp", |cmp| {
            cmp.u32(NFTA_CMP_SREG, register)
                .u32(NFTA_CMP_OP, operator as u32)
                .value(NFTA_CMP_DATA, value)
        })
    }

    /// Matches if the register's value is in `first..=last`.
    pub fn between(self, register: Register, first: &[u8], last: &[u8]) -> Self {
        self.expression("range", |range| {
            range
                .u32(NFTA_RANGE_SREG, register)
                .u32(NFTA_RANGE_OP, Is as u32)
                .value(NFTA_RANGE_FROM_DATA, first)
                .value(NFTA_RANGE_TO_DATA, last)
        })
    }

    fn load_meta(self, key: u32, into: Register) -> Self {
        self.expression("meta", |meta| meta.u32(NFTA_META_DREG, into).u32(NFTA_META_KEY, key))
    }

    fn load_payload(self, header: u32, offset: u32, length: u32, into: Register) -> Self {
        self.expression("payload", |payload| {
            payload
                .u32(NFTA_PAYLOAD_DREG, into)
                .u32(NFTA_PAYLOAD_BASE, header)
                .u32(NFTA_PAYLOAD_OFFSET, offset)
                .u32(NFTA_PAYLOAD_LEN, length)
        })
    }

    fn bitwise(self, register: Register, and: &[u8], xor: &[u8]) -> Self {
        self.expression("bitwise", |bitwise| {
            bitwise
                .u32(NFTA_BITWISE_SREG, register)
                .u32(NFTA_BITWISE_DREG, register)
                .u32(NFTA_BITWISE_LEN, length(and));
            bitwise.value(NFTA_BITWISE_MASK, and).value(NFTA_BITWISE_XOR, xor)
        })
    }

    /// Compares those bits of the scratch register that are in the mask.
    fn masked(self, mask: &[u8], operator: Operator, value: &[u8]) -> Self {
        let scratch = self.scratch;
        self.bitwise(scratch, mask, &vec![0; mask.len()]).compare(scratch, operator, value)
    }
}

/// Matches of packets.
impl Rule {
    /// `iifname NAME` or `oifname NAME`
    pub fn link(self, side: Side, operator: Operator, name: &str) -> Self {
        let key = if side == Side::In { META_IN_NAME } else { META_OUT_NAME };
        self.meta(key, operator, &[name.as_bytes(), &[0]].concat())
    }

    /// `iifname "PREFIX*"`
    pub fn input_link_prefix(self, prefix: &str) -> Self {
        self.meta(META_IN_NAME, Is, prefix.as_bytes())
    }

    /// `meta iifkind KIND`. A physical link has no kind.
    pub fn input_link_kind(self, kind: &str) -> Self {
        self.meta(META_IN_KIND, Is, &[kind.as_bytes(), &[0]].concat())
    }

    /// `iif lo` or `oif lo`
    pub fn loopback(self, side: Side, operator: Operator) -> Self {
        let key = if side == Side::In { META_IN_INDEX } else { META_OUT_INDEX };
        self.meta(key, operator, &LOOPBACK_INDEX.to_ne_bytes())
    }

    /// `ip saddr ADDRESS` or `ip daddr ADDRESS`, or the same with `ip6`.
    pub fn address(self, which: Address, address: IpAddr) -> Self {
        let family = address.family();
        self.family(family).payload(NETWORK_HEADER, which.offset(family), &octets(address))
    }

    /// `ip saddr CIDR` or `ip daddr CIDR`, or the same with `ip6`. With either operator, no packet
    /// of the other family matches.
    pub fn range(self, which: Address, operator: Operator, range: IpRange) -> Self {
        let family = range.family();
        self.family(family).payload_range(NETWORK_HEADER, which.offset(family), operator, range)
    }

    /// Matches if the concatenation of these addresses is in the set. For more than one, the
    /// scratch register must be one of four bytes.
    pub fn in_set(mut self, family: IpFamily, key: &[Address], set: &str) -> Self {
        let scratch = self.scratch;
        for (nth, which) in (0..).zip(key) {
            self = self.load_address(family, *which, scratch + nth * address_registers(family));
        }
        self.lookup(set, scratch)
    }

    pub fn not_in_set(self, family: IpFamily, which: Address, set: &str) -> Self {
        let scratch = self.scratch;
        self.load_address(family, which, scratch).expression("lookup", |lookup| {
            lookup
                .text(NFTA_LOOKUP_SET, set)
                .u32(NFTA_LOOKUP_SREG, scratch)
                .u32(NFTA_LOOKUP_FLAGS, NFT_LOOKUP_F_INV)
        })
    }

    /// `fib daddr type local`
    pub fn local_destination(self) -> Self {
        self.local_address(NFTA_FIB_F_DADDR, Is)
    }

    /// `fib daddr . iif type != local`: the destination is no address of the input link.
    pub fn destination_off_input_link(self) -> Self {
        self.local_address(NFTA_FIB_F_DADDR | NFTA_FIB_F_IIF, IsNot)
    }

    fn local_address(self, flags: u32, operator: Operator) -> Self {
        let scratch = self.scratch;
        self.expression("fib", |fib| {
            fib.u32(NFTA_FIB_DREG, scratch)
                .u32(NFTA_FIB_RESULT, NFT_FIB_RESULT_ADDRTYPE)
                .u32(NFTA_FIB_FLAGS, flags)
        })
        .compare(scratch, operator, &RTN_LOCAL.to_ne_bytes())
    }

    /// `meta l4proto PROTOCOL`
    pub fn protocol(self, protocol: u8) -> Self {
        self.meta(META_PROTOCOL, Is, &[protocol])
    }

    /// `icmpv6 type FIRST-LAST`
    pub fn icmpv6(self, types: RangeInclusive<u8>) -> Self {
        let scratch = self.scratch;
        let icmp = self.family(IpFamily::V6).protocol(ICMPV6);
        let loaded = icmp.load_payload(TRANSPORT_HEADER, 0, 1, scratch);
        loaded.between(scratch, &[*types.start()], &[*types.end()])
    }

    /// Matches the messages that do for IPv6 what ARP does. Those of routers are not among them.
    pub fn neighbour_discovery(self) -> Self {
        // The full hop limit shows that the packet has not been routed (RFC 4861, section 7.1).
        let messages = self.icmpv6(NEIGHBOUR_SOLICITATION..=NEIGHBOUR_ADVERTISEMENT);
        messages.payload(NETWORK_HEADER, HOP_LIMIT_OFFSET, &[u8::MAX])
    }

    pub fn destination_port(self, protocol: u8, port: u16) -> Self {
        self.protocol(protocol).transport_bytes(DESTINATION_PORT_OFFSET, &port.to_be_bytes())
    }

    /// Matches these bytes at an offset from the start of the transport header.
    pub fn transport_bytes(self, offset: u32, bytes: &[u8]) -> Self {
        self.payload(TRANSPORT_HEADER, offset, bytes)
    }

    /// Matches an address in `range` at an offset from the start of the transport header.
    pub fn transport_range(self, offset: u32, range: IpRange) -> Self {
        self.payload_range(TRANSPORT_HEADER, offset, Is, range)
    }

    /// `ct state established,related`
    pub fn established(self) -> Self {
        self.connection(CONNECTION_STATE, Is, STATE_ESTABLISHED | STATE_RELATED)
    }

    /// `ct state new`
    pub fn new_connection(self) -> Self {
        self.connection(CONNECTION_STATE, Is, STATE_NEW)
    }

    /// `ct status dnat`, which holds in both directions.
    pub fn translated(self, operator: Operator) -> Self {
        self.connection(CONNECTION_STATUS, operator, STATUS_DNAT)
    }

    /// Matches if the packet's mark has these bits.
    pub fn marked(self, bits: u32) -> Self {
        let scratch = self.scratch;
        self.load_meta(META_MARK, scratch).masked(&bits.to_ne_bytes(), Is, &bits.to_ne_bytes())
    }

    /// [`Self::marked`] as `iptables -m mark` writes it. Before version 1.8.8 it reads no other form.
    pub fn marked_for_iptables(self, bits: u32) -> Self {
        let info = [mark_match(bits), vec![0; 3]].concat();
        self.expression("match", |xtables| {
            xtables
                .text(NFTA_MATCH_NAME, "mark")
                .u32(NFTA_MATCH_REV, 1)
                .bytes(NFTA_MATCH_INFO, &info)
        })
    }

    fn meta(self, key: u32, operator: Operator, value: &[u8]) -> Self {
        let scratch = self.scratch;
        self.load_meta(key, scratch).compare(scratch, operator, value)
    }

    fn payload(self, header: u32, offset: u32, value: &[u8]) -> Self {
        let scratch = self.scratch;
        self.load_payload(header, offset, length(value), scratch).compare(scratch, Is, value)
    }

    fn payload_range(self, header: u32, offset: u32, operator: Operator, range: IpRange) -> Self {
        let scratch = self.scratch;
        let network = octets(range.network());
        let loaded = self.load_payload(header, offset, length(&network), scratch);
        loaded.masked(&octets(range.netmask()), operator, &network)
    }

    /// Matches on whether a field of the packet's conntrack entry has any of these bits.
    fn connection(self, key: u32, operator: Operator, any_of: u32) -> Self {
        let scratch = self.scratch;
        // Some bit is set exactly if the masked field is not zero.
        let with_zero = if operator == Is { IsNot } else { Is };
        let loaded =
            self.expression("ct", |ct| ct.u32(NFTA_CT_DREG, scratch).u32(NFTA_CT_KEY, key));
        loaded.masked(&any_of.to_ne_bytes(), with_zero, &[0; 4])
    }
}

/// Statements.
impl Rule {
    pub fn verdict(self, verdict: Verdict) -> Self {
        self.expression("immediate", |immediate| {
            immediate
                .u32(NFTA_IMMEDIATE_DREG, VERDICT)
                .nest(NFTA_IMMEDIATE_DATA, |data| verdict.encode(data))
        })
    }

    /// A counter and a verdict, as `iptables` ends its rules.
    pub fn counted(self, verdict: Verdict) -> Self {
        self.expression("counter", |none| none).verdict(verdict)
    }

    /// `KEY vmap @MAP`
    pub fn verdict_map(self, map: &str, key: Register) -> Self {
        self.load_mapped(map, key, VERDICT)
    }

    /// `meta l4proto tcp reject with tcp reset`
    pub fn reject_tcp(self) -> Self {
        self.protocol(TCP).expression("reject", |reject| {
            reject.u32(NFTA_REJECT_TYPE, NFT_REJECT_TCP_RST).bytes(NFTA_REJECT_ICMP_CODE, &[0])
        })
    }

    /// `reject with icmpx port-unreachable`, which is for `inet` tables only.
    pub fn reject(self) -> Self {
        self.expression("reject", |reject| {
            reject
                .u32(NFTA_REJECT_TYPE, NFT_REJECT_ICMPX_UNREACH)
                .bytes(NFTA_REJECT_ICMP_CODE, &[ICMPX_PORT_UNREACHABLE])
        })
    }

    /// Sets these bits of the packet's mark, and keeps the others.
    pub fn set_mark(self, bits: u32) -> Self {
        let scratch = self.scratch;
        self.load_meta(META_MARK, scratch)
            .bitwise(scratch, &(!bits).to_ne_bytes(), &bits.to_ne_bytes())
            .expression("meta", |meta| {
                meta.u32(NFTA_META_KEY, META_MARK).u32(NFTA_META_SREG, scratch)
            })
    }

    pub fn notrack(self) -> Self {
        self.expression("notrack", |none| none)
    }

    pub fn masquerade(self) -> Self {
        self.expression("masq", |none| none)
    }

    /// `snat to ip saddr`
    pub fn keep_source(self, family: IpFamily) -> Self {
        let scratch = self.scratch;
        self.load_address(family, Address::Source, scratch).expression("nat", |nat| {
            nat.u32(NFTA_NAT_TYPE, NFT_NAT_SNAT)
                .u32(NFTA_NAT_FAMILY, family_number(family).into())
                .u32(NFTA_NAT_REG_ADDR_MIN, scratch)
        })
    }

    /// `dnat` to the address that begins in this register, and the port after it.
    pub fn dnat(self, family: IpFamily, to: Register) -> Self {
        self.family(family).expression("nat", |nat| {
            nat.u32(NFTA_NAT_TYPE, NFT_NAT_DNAT)
                .u32(NFTA_NAT_FAMILY, family_number(family).into())
                .u32(NFTA_NAT_REG_ADDR_MIN, to)
                .u32(NFTA_NAT_REG_PROTO_MIN, to + address_registers(family))
        })
    }

    /// Adds an element to a dynamic map for `seconds`, or renews it with its old value. The rule
    /// ends here if the map is full.
    pub fn update_element(self, map: &str, key: Register, value: Register, seconds: u32) -> Self {
        self.dynset(NFT_DYNSET_OP_UPDATE, map, key, value, seconds)
    }

    /// Deletes what [`Self::update_element`] has added.
    pub fn delete_element(self, map: &str, key: Register, value: Register, seconds: u32) -> Self {
        self.dynset(NFT_DYNSET_OP_DELETE, map, key, value, seconds)
    }

    fn dynset(self, action: u32, map: &str, key: Register, value: Register, seconds: u32) -> Self {
        let milliseconds = (u64::from(seconds) * 1000).to_be_bytes();
        self.expression("dynset", |dynset| {
            dynset
                .text(NFTA_DYNSET_SET_NAME, map)
                .u32(NFTA_DYNSET_OP, action)
                .u32(NFTA_DYNSET_SREG_KEY, key)
                .u32(NFTA_DYNSET_SREG_DATA, value)
                .bytes(NFTA_DYNSET_TIMEOUT, &milliseconds)
        })
    }

    /// Lowers the segment size that a SYN announces to what the routes in both directions carry.
    pub fn clamp_segment_size(self) -> Self {
        let scratch = self.scratch;
        self.protocol(TCP)
            .load_payload(TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1, scratch)
            .masked(&[TCP_SYN], Is, &[TCP_SYN])
            // The route's segment size, as two bytes in the network's order.
            .expression("rt", |route| {
                route.u32(NFTA_RT_DREG, scratch).u32(NFTA_RT_KEY, NFT_RT_TCPMSS)
            })
            .expression("byteorder", |order| {
                order
                    .u32(NFTA_BYTEORDER_SREG, scratch)
                    .u32(NFTA_BYTEORDER_DREG, scratch)
                    .u32(NFTA_BYTEORDER_OP, NFT_BYTEORDER_HTON)
                    .u32(NFTA_BYTEORDER_LEN, 2)
                    .u32(NFTA_BYTEORDER_SIZE, 2)
            })
            // They go into the option, after the bytes for its type and its length.
            .expression("exthdr", |option| {
                option
                    .bytes(NFTA_EXTHDR_TYPE, &[TCP_OPTION_MSS])
                    .u32(NFTA_EXTHDR_OFFSET, 2)
                    .u32(NFTA_EXTHDR_LEN, 2)
                    .u32(NFTA_EXTHDR_OP, NFT_EXTHDR_OP_TCPOPT)
                    .u32(NFTA_EXTHDR_SREG, scratch)
            })
    }
}

/// The `xt_mark_mtinfo1` for these bits of a mark: value, mask, and the flag that would invert it.
pub fn mark_match(bits: u32) -> Vec<u8> {
    [&bits.to_ne_bytes()[..], &bits.to_ne_bytes(), &[0]].concat()
}

fn length(value: &[u8]) -> u32 {
    u32::try_from(value.len()).expect("a few bytes")
}
