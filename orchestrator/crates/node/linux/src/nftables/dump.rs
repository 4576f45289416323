//! Reads the kernel's tables, chains and rules, whoever has written them. All calls block.

use std::io;

use object_model::IpFamily;

use crate::nftables::batch::user_data;
use crate::nftables::nested::*;
use crate::nftables::netlink::{attributes, find, number, text};
use crate::nftables::numbers::*;
use crate::nftables::rule::{
    ACCEPT, DROP, GOTO, JUMP, META_IN_NAME, META_MARK, META_OUT_NAME, NETWORK_HEADER, RETURN,
};
use crate::nftables::{Address, Hook, Operator, Request, Side, Socket, Verdict};

const ALL_FAMILIES: u8 = 0;
const TABLE_FLAGS: u16 = 2;
const TABLE_DORMANT: u32 = 1;
const TABLE_OWNER: u32 = 2;

/// A table, without its contents.
#[derive(Debug)]
pub struct Table {
    pub family: u8,
    pub name: String,
    /// Whether the table is switched off, so that its chains see no packets.
    pub is_dormant: bool,
    /// Whether only the process that made the table may change it.
    pub is_owned: bool,
}

/// A chain, without its rules.
#[derive(Debug)]
pub struct Chain {
    pub family: u8,
    pub table: String,
    pub name: String,
    pub hook: Option<Hook>,
    /// Whether the chain's policy is `drop`.
    pub drops: bool,
}

/// The attributes of a rule.
#[derive(Debug, Clone, Copy)]
pub struct Rule<'a>(pub &'a [u8]);

/// An expression of a rule, as far as it tells which packets the rule is about.
#[derive(Debug)]
pub enum Expression<'a> {
    LinkName(Side),
    Mark,
    /// Loads from the addresses in the network header, or from behind them.
    Address,
    Equals(&'a [u8]),
    /// A verdict, or another constant.
    Immediate(Option<Verdict>),
    MapLookup,
    /// A match of iptables.
    Match {
        name: String,
        info: &'a [u8],
    },
    /// A target of iptables.
    Target(String),
    /// Any other expression, by the kernel's name for it.
    Other(String),
}

/// The tables of all families.
pub fn tables() -> io::Result<Vec<Table>> {
    let mut tables = Vec::new();
    let request = Request::dump(GET_TABLE, ALL_FAMILIES, |all| all);
    Socket::with_default_buffer()?.dump(&request, |family, table| {
        let flags = number(table, TABLE_FLAGS).unwrap_or(0);
        tables.push(Table {
            family,
            name: text(table, TABLE_NAME),
            is_dormant: flags & TABLE_DORMANT != 0,
            is_owned: flags & TABLE_OWNER != 0,
        });
    })?;
    Ok(tables)
}

/// Whether `wanted` accepts the name of any table. False in a kernel without nf_tables.
pub fn has_table(wanted: impl Fn(&str) -> bool) -> bool {
    tables().is_ok_and(|tables| tables.iter().any(|table| wanted(&table.name)))
}

/// Calls `each` with the chains of all tables.
pub fn chains(each: &mut dyn FnMut(Chain)) -> io::Result<()> {
    let hooks = [Hook::Prerouting, Hook::Input, Hook::Forward, Hook::Output, Hook::Postrouting];
    let request = Request::dump(GET_CHAIN, ALL_FAMILIES, |all| all);
    Socket::with_default_buffer()?.dump(&request, |family, chain| {
        let hook_number = find(chain, CHAIN_HOOK).and_then(|hook| number(hook, NFTA_HOOK_HOOKNUM));
        each(Chain {
            family,
            table: text(chain, TABLE_NAME),
            name: text(chain, CHAIN_NAME),
            hook: hooks.into_iter().find(|hook| Some(*hook as u32) == hook_number),
            drops: number(chain, CHAIN_POLICY) == Some(DROP),
        });
    })
}

/// Calls `each` with the rules of one table, those of a chain in their order.
pub fn rules(family: u8, table: &str, each: &mut dyn FnMut(Rule<'_>)) -> io::Result<()> {
    let request = Request::dump(GET_RULE, family, |filter| filter.text(TABLE_NAME, table));
    Socket::with_default_buffer()?.dump(&request, |_, rule| each(Rule(rule)))
}

impl<'a> Rule<'a> {
    pub fn chain(self) -> String {
        text(self.0, RULE_CHAIN)
    }

    pub fn handle(self) -> u64 {
        let handle = find(self.0, RULE_HANDLE).and_then(|handle| handle.try_into().ok());
        handle.map_or(0, u64::from_be_bytes)
    }

    pub fn has_comment(self, comment: &str) -> bool {
        find(self.0, RULE_USER_DATA) == Some(&user_data(comment)[..])
    }

    pub fn expressions(self) -> impl Iterator<Item = Expression<'a>> {
        let list = find(self.0, RULE_EXPRESSIONS).unwrap_or_default();
        attributes(list).map(|(_, expression)| read_expression(expression))
    }
}

fn read_expression(expression: &[u8]) -> Expression<'_> {
    let name = text(expression, NFTA_EXPR_NAME);
    let data = find(expression, NFTA_EXPR_DATA).unwrap_or_default();
    // The second attribute is the key of `meta`, the header of `payload`, the operator of `cmp`.
    match (name.as_str(), number(data, 2)) {
        ("meta", Some(META_IN_NAME)) => Expression::LinkName(Side::In),
        ("meta", Some(META_OUT_NAME)) => Expression::LinkName(Side::Out),
        ("meta", Some(META_MARK)) => Expression::Mark,
        ("payload", Some(NETWORK_HEADER)) if loads_address(data) => Expression::Address,
        ("cmp", Some(operator)) if operator == Operator::Is as u32 => Expression::Equals(
            find(data, NFTA_CMP_DATA)
                .and_then(|value| find(value, NFTA_DATA_VALUE))
                .unwrap_or_default(),
        ),
        ("immediate", _) => Expression::Immediate(read_verdict(data)),
        ("lookup", _) if find(data, NFTA_LOOKUP_DREG).is_some() => Expression::MapLookup,
        ("match", _) => Expression::Match {
            name: text(data, NFTA_MATCH_NAME),
            info: find(data, NFTA_MATCH_INFO).unwrap_or_default(),
        },
        ("target", _) => Expression::Target(text(data, NFTA_TARGET_NAME)),
        _ => Expression::Other(name),
    }
}

fn loads_address(payload: &[u8]) -> bool {
    let offset = number(payload, NFTA_PAYLOAD_OFFSET).unwrap_or(0);
    let length = number(payload, NFTA_PAYLOAD_LEN).unwrap_or(0);
    // IPv6's source begins where IPv4 has its time to live, which is one byte.
    let is_ipv6_source = offset == Address::Source.offset(IpFamily::V6) && length > 1;
    is_ipv6_source || offset >= Address::Source.offset(IpFamily::V4)
}

fn read_verdict(immediate: &[u8]) -> Option<Verdict> {
    let verdict = find(find(immediate, NFTA_IMMEDIATE_DATA)?, NFTA_DATA_VERDICT)?;
    match number(verdict, NFTA_VERDICT_CODE)? {
        ACCEPT => Some(Verdict::Accept),
        DROP => Some(Verdict::Drop),
        RETURN => Some(Verdict::Return),
        JUMP => Some(Verdict::Jump(text(verdict, NFTA_VERDICT_CHAIN))),
        GOTO => Some(Verdict::Goto(text(verdict, NFTA_VERDICT_CHAIN))),
        _ => None,
    }
}
