//! The kernel's packet filter, nf_tables, over netlink.
//!
//! ```text
//! Rule ──▶ Batch ──▶ Request ── Socket ──▶ nf_tables ─┬─ dump: tables, chains, rules
//!                                                     └─ Listener: each Change
//! ```
//!
//! [`netlink`] is the framing, which conntrack and rtnetlink share. Constants and the numbers of
//! attributes are those of `linux/netfilter/nf_tables.h`. Every socket belongs to the network
//! namespace of the thread that opened it.

mod rule;
mod batch;
mod socket;
pub mod dump;
mod listener;
pub mod netlink;
mod nested;

use object_model::IpFamily;

pub use batch::{Batch, ChainType, Data, DataType, Element, Request, SetKind};
pub use listener::{Change, Listener, Notified};
pub use rule::{
    Address, ICMPV6, Operator, Register, Rule, Side, TCP, UDP, Verdict, address_registers,
    mark_match,
};
pub use socket::{Error, Socket};

/// The family of `table inet`.
pub const FAMILY_INET: u8 = 1;
/// The family of `table ip`.
pub const FAMILY_IPV4: u8 = 2;
/// The family of `table ip6`.
pub const FAMILY_IPV6: u8 = 10;

/// Netfilter's number for an IP family.
pub fn family_number(family: IpFamily) -> u8 {
    match family {
        IpFamily::V4 => FAMILY_IPV4,
        IpFamily::V6 => FAMILY_IPV6,
    }
}

/// The name of a set or a chain that an `inet` table has once for each family.
pub fn name_for(family: IpFamily, name: &str) -> String {
    match family {
        IpFamily::V4 => name.to_owned(),
        // The twin of `s1` must not be `s16`.
        IpFamily::V6 if name.ends_with(|last: char| last.is_ascii_digit()) => format!("{name}-v6"),
        IpFamily::V6 => format!("{name}6"),
    }
}

/// Where in a packet's path a base chain sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}

/// The customary priorities of base chains. At one hook, the lowest comes first.
pub mod priority {
    pub const RAW: i32 = -300;
    pub const MANGLE: i32 = -150;
    pub const DESTINATION_NAT: i32 = -100;
    pub const FILTER: i32 = 0;
    pub const SOURCE_NAT: i32 = 100;
}

/// The types of messages, whose high byte is the subsystem, and the attributes that are both
/// written and read.
mod numbers {
    pub(crate) const SUBSYSTEM: u8 = 0x0a;
    pub(crate) const NEW_TABLE: u16 = 0x0a00;
    pub(crate) const GET_TABLE: u16 = 0x0a01;
    pub(crate) const DEL_TABLE: u16 = 0x0a02;
    pub(crate) const NEW_CHAIN: u16 = 0x0a03;
    pub(crate) const GET_CHAIN: u16 = 0x0a04;
    pub(crate) const DEL_CHAIN: u16 = 0x0a05;
    pub(crate) const NEW_RULE: u16 = 0x0a06;
    pub(crate) const GET_RULE: u16 = 0x0a07;
    pub(crate) const DEL_RULE: u16 = 0x0a08;
    pub(crate) const NEW_SET: u16 = 0x0a09;
    pub(crate) const DEL_SET: u16 = 0x0a0b;
    pub(crate) const NEW_ELEMENT: u16 = 0x0a0c;
    pub(crate) const GET_ELEMENT: u16 = 0x0a0d;
    pub(crate) const DEL_ELEMENT: u16 = 0x0a0e;

    /// The table's name, which has this number in messages of every type.
    pub(crate) const TABLE_NAME: u16 = 1;
    pub(crate) const CHAIN_NAME: u16 = 3;
    pub(crate) const CHAIN_HOOK: u16 = 4;
    pub(crate) const CHAIN_POLICY: u16 = 5;
    pub(crate) const RULE_CHAIN: u16 = 2;
    pub(crate) const RULE_HANDLE: u16 = 3;
    pub(crate) const RULE_EXPRESSIONS: u16 = 4;
    pub(crate) const RULE_USER_DATA: u16 = 7;
    pub(crate) const SET_ELEMENTS: u16 = 3;
}
