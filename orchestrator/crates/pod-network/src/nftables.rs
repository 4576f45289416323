//! Reads and changes the host's nf_tables over netlink.
//!
//! `iptables` of every current distribution is a front end of nf_tables, so the rules of Docker and
//! ufw show here. Rules are written as `iptables -i LINK -j ACCEPT` writes them, since it refuses to
//! work on a table that holds any other form. The constants are those of
//! `linux/netfilter/nf_tables.h`.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, setsockopt, socket,
    sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike as _};

use crate::expressions::{
    self as is, ACCEPT, Address, DROP, EQUAL, GOTO, JUMP, META_IN_NAME, META_MARK, META_OUT_NAME,
    NETWORK_HEADER, RETURN,
};
use crate::netlink::{attribute, attributes, find, message, messages, nested, string, text, word};
use crate::ruleset::{
    COMMENT, Chain, Condition, Hook, MARK, Missing, Rule, Scope, Side, Table, Verdict,
};

pub(crate) const FAMILY_INET: u8 = 1;
pub(crate) const FAMILY_IPV4: u8 = 2;

const SUBSYSTEM: u8 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NEW_TABLE: u8 = 0;
const GET_TABLE: u8 = 1;
const DEL_TABLE: u8 = 2;
const NEW_CHAIN: u8 = 3;
const GET_CHAIN: u8 = 4;
const NEW_RULE: u8 = 6;
const GET_RULE: u8 = 7;
const DEL_RULE: u8 = 8;
const NEW_SET: u8 = 9;
const NEW_ELEMENT: u8 = 12;
const DEL_ELEMENT: u8 = 14;

const ERROR: u16 = 2;
const DONE: u16 = 3;
const F_REQUEST: u16 = 0x1;
const F_ACK: u16 = 0x4;
const F_DUMP: u16 = 0x300;
const F_CREATE: u16 = 0x400;
const F_APPEND: u16 = 0x800;

/// The attribute that names the table, in messages of every kind.
pub(crate) const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const TABLE_DORMANT: u32 = 1;
const TABLE_OWNER: u32 = 2;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const CHAIN_TYPE: u16 = 7;
const RULE_CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
const RULE_EXPRESSIONS: u16 = 4;
const RULE_POSITION: u16 = 6;
const RULE_USER_DATA: u16 = 7;

const SET_NAME: u16 = 2;
const SET_KEY_TYPE: u16 = 4;
const SET_KEY_LENGTH: u16 = 5;
const SET_ID: u16 = 10;
const SET_ELEMENTS: u16 = 3;
/// `ipv4_addr`, by the numbers of `nft`.
const TYPE_ADDRESS: u32 = 7;
/// Elements in one message: an attribute counts its bytes in 16 bits.
const ELEMENTS_MAX: usize = 2000;

pub(crate) const HOOK_PREROUTING: u32 = 0;
pub(crate) const HOOK_INPUT: u32 = 1;
pub(crate) const HOOK_FORWARD: u32 = 2;
pub(crate) const HOOK_OUTPUT: u32 = 3;
pub(crate) const HOOK_POSTROUTING: u32 = 4;
pub(crate) const PRIORITY_SOURCE_NAT: i32 = 100;

const RESPONSE_TIMEOUT_S: i64 = 10;
const DATAGRAM_BYTES: usize = 64 << 10;

/// Whether a notification of this type tells of a table, a chain or a rule.
pub(crate) fn changes_rules(kind: u16) -> bool {
    matches!(kind.to_be_bytes(), [SUBSYSTEM, NEW_TABLE..=DEL_RULE])
}

/// Whether a notification of this type tells of elements that have left a set.
pub(crate) fn deletes_element(kind: u16) -> bool {
    kind.to_be_bytes() == [SUBSYSTEM, DEL_ELEMENT]
}

/// Whether there is a table whose name is `wanted`. False in a kernel without nf_tables.
pub(crate) fn has_table(wanted: impl Fn(&str) -> bool) -> bool {
    let mut found = false;
    let _ = dump(GET_TABLE, 0, &[], |_, table| found |= wanted(&text(table, TABLE_NAME)));
    found
}

/// The active tables that filter IPv4 at a [`Hook`], of those whose name is `wanted`.
pub(crate) fn tables(wanted: impl Fn(&str) -> bool) -> io::Result<Vec<Table>> {
    let mut tables = Vec::new();
    dump(GET_TABLE, 0, &[], |family, table| {
        let (name, flags) = (text(table, TABLE_NAME), number(table, TABLE_FLAGS).unwrap_or(0));
        let is_active = [FAMILY_INET, FAMILY_IPV4].contains(&family) && flags & TABLE_DORMANT == 0;
        if is_active && wanted(&name) {
            let owned = flags & TABLE_OWNER != 0;
            tables.push(Table { family, name, owned, chains: Vec::new() });
        }
    })?;
    dump(GET_CHAIN, 0, &[], |family, chain| {
        let name = text(chain, TABLE_NAME);
        if let Some(table) = tables.iter_mut().find(|one| one.family == family && one.name == name)
        {
            table.chains.push(read_chain(chain));
        }
    })?;
    tables.retain(|table| table.chains.iter().any(|chain| chain.hook.is_some()));
    for table in &mut tables {
        dump(GET_RULE, table.family, &string(TABLE_NAME, &table.name), |_, rule| {
            let name = text(rule, RULE_CHAIN);
            if let Some(chain) = table.chains.iter_mut().find(|chain| chain.name == name) {
                chain.rules.push(read_rule(rule));
            }
        })?;
    }
    Ok(tables)
}

fn read_chain(chain: &[u8]) -> Chain {
    let hook = match find(chain, CHAIN_HOOK).and_then(|hook| number(hook, 1)) {
        Some(HOOK_INPUT) => Some(Hook::Input),
        Some(HOOK_FORWARD) => Some(Hook::Forward),
        Some(HOOK_OUTPUT) => Some(Hook::Output),
        _ => None,
    };
    let drops = number(chain, CHAIN_POLICY) == Some(DROP);
    Chain { name: text(chain, CHAIN_NAME), hook, drops, rules: Vec::new() }
}

fn read_rule(bytes: &[u8]) -> Rule {
    let handle = find(bytes, RULE_HANDLE).and_then(|handle| handle.try_into().ok());
    let mut rule = Rule { handle: handle.map_or(0, u64::from_be_bytes), ..Rule::default() };
    rule.is_ours = find(bytes, RULE_USER_DATA) == Some(&comment()[..]);
    // The link name that the previous expression has loaded.
    let (mut loaded, mut reads_mark) = (None, false);
    for (_, expression) in attributes(find(bytes, RULE_EXPRESSIONS).unwrap_or_default()) {
        let data = find(expression, 2).unwrap_or_default();
        match (text(expression, 1).as_str(), loaded.take()) {
            ("meta", _) if number(data, 2) == Some(META_IN_NAME) => loaded = Some(Side::In),
            ("meta", _) if number(data, 2) == Some(META_OUT_NAME) => loaded = Some(Side::Out),
            ("meta", _) if number(data, 2) == Some(META_MARK) => {
                (reads_mark, rule.scope) = (true, rule.scope.max(Scope::Kind));
            }
            ("cmp", None) if reads_mark && number(data, 2) == Some(EQUAL) => {
                let value = find(data, 3).and_then(|value| find(value, 1));
                rule.is_for_mark = value == Some(&MARK.to_ne_bytes()[..]);
            }
            ("cmp", Some(side)) if number(data, 2) == Some(EQUAL) => {
                rule.links.push((side, text(find(data, 3).unwrap_or_default(), 1)));
            }
            ("payload", _)
                if number(data, 2) == Some(NETWORK_HEADER)
                    && number(data, 3) >= Some(Address::Source as u32) =>
            {
                rule.scope = Scope::Addresses;
            }
            ("counter" | "log", _) => {}
            ("match", _) => match text(data, 1).as_str() {
                // Our comment takes this form when `iptables-restore` loads a saved rule.
                "comment" => rule.is_ours = text(data, 3) == COMMENT,
                "set" | "iprange" => rule.scope = Scope::Addresses,
                "mark" => {
                    rule.is_for_mark =
                        find(data, 3).is_some_and(|it| it.starts_with(&is::mark_match()));
                    rule.scope = rule.scope.max(Scope::Kind);
                }
                _ => rule.scope = rule.scope.max(Scope::Kind),
            },
            ("reject", _) => rule.verdict = Verdict::Refuse,
            ("immediate", _) => rule.verdict = read_verdict(data).unwrap_or(Verdict::Other),
            ("target", _) => {
                rule.verdict = match text(data, 1).as_str() {
                    "REJECT" => Verdict::Refuse,
                    "LOG" | "NFLOG" => Verdict::Continue,
                    _ => Verdict::Other,
                };
            }
            // A verdict map, or a statement that does more than to match.
            ("lookup", _) if find(data, 3).is_some() => rule.verdict = Verdict::Other,
            ("queue" | "dynset" | "exthdr" | "flow_offload", _) => {
                (rule.scope, rule.verdict) = (rule.scope.max(Scope::Kind), Verdict::Other);
            }
            _ => rule.scope = rule.scope.max(Scope::Kind),
        }
    }
    rule
}

fn read_verdict(immediate: &[u8]) -> Option<Verdict> {
    let verdict = find(find(immediate, 2)?, 2)?;
    match number(verdict, 1)? {
        ACCEPT => Some(Verdict::Accept),
        DROP => Some(Verdict::Refuse),
        RETURN => Some(Verdict::Return),
        JUMP | GOTO => Some(Verdict::Jump(text(verdict, 2))),
        _ => None,
    }
}

/// Our comment as a rule's user data: the type 0, a length, and the text.
fn comment() -> Vec<u8> {
    let length = u8::try_from(COMMENT.len() + 1).expect("the comment is one word");
    [&[0, length], COMMENT.as_bytes(), &[0]].concat()
}

/// One transaction on one table.
pub(crate) struct Batch<'a> {
    family: u8,
    table: &'a str,
    /// The type, flags and attributes of each message.
    messages: Vec<(u8, u16, Vec<u8>)>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(family: u8, table: &'a str) -> Self {
        Self { family, table, messages: Vec::new() }
    }

    /// Adds an accept rule; `for_iptables` in the form that every `iptables` can read.
    pub(crate) fn accept(&mut self, missing: Missing<'_>, for_iptables: bool) {
        let condition = match missing.condition {
            Condition::Link(side, link) => is::link(side, link, true),
            Condition::Mark if for_iptables => is::marked_for_iptables(),
            Condition::Mark => is::marked(),
        };
        self.add_rule(missing.chain, missing.before, &[condition, is::accept()].concat());
    }

    pub(crate) fn delete_rule(&mut self, chain: &str, handle: u64) {
        let rule = [string(RULE_CHAIN, chain), attribute(RULE_HANDLE, &handle.to_be_bytes())];
        self.push(DEL_RULE, 0, &rule);
    }

    /// Creating the table first makes the deletion succeed whether or not it exists.
    pub(crate) fn delete_table(&mut self) {
        self.push(NEW_TABLE, F_CREATE, &[]);
        self.push(DEL_TABLE, 0, &[]);
    }

    pub(crate) fn add_table(&mut self) {
        self.push(NEW_TABLE, F_CREATE, &[]);
    }

    pub(crate) fn add_chain(&mut self, name: &str) {
        self.push(NEW_CHAIN, F_CREATE, &[string(CHAIN_NAME, name)]);
    }

    /// A chain that accepts by default: of the type `nat` after routing, else of the type `filter`.
    pub(crate) fn add_base_chain(&mut self, name: &str, hook: u32, priority: i32) {
        let kind = if hook == HOOK_POSTROUTING { "nat" } else { "filter" };
        let hook = nested(CHAIN_HOOK, &[word(1, hook), word(2, priority.cast_unsigned())]);
        let chain = [string(CHAIN_NAME, name), hook, string(CHAIN_TYPE, kind)];
        self.push(NEW_CHAIN, F_CREATE, &chain);
    }

    /// The kernel demands an id, but rules and elements refer to the set by its name.
    pub(crate) fn add_address_set(&mut self, name: &str) {
        let key = [word(SET_KEY_TYPE, TYPE_ADDRESS), word(SET_KEY_LENGTH, 4)].concat();
        self.push(NEW_SET, F_CREATE, &[string(SET_NAME, name), key, word(SET_ID, 1)]);
    }

    pub(crate) fn add_addresses(&mut self, set: &str, addresses: &BTreeSet<Ipv4Addr>) {
        self.push_addresses(NEW_ELEMENT, F_CREATE, set, addresses);
    }

    /// Adding them first makes the deletion succeed whether or not they are in the set.
    pub(crate) fn delete_addresses(&mut self, set: &str, addresses: &BTreeSet<Ipv4Addr>) {
        self.add_addresses(set, addresses);
        self.push_addresses(DEL_ELEMENT, 0, set, addresses);
    }

    fn push_addresses(&mut self, kind: u8, flags: u16, set: &str, addresses: &BTreeSet<Ipv4Addr>) {
        let element = |ip: &Ipv4Addr| nested(1, &[nested(1, &[attribute(1, &ip.octets())])]);
        for elements in Vec::from_iter(addresses.iter().map(element)).chunks(ELEMENTS_MAX) {
            self.push(kind, flags, &[string(SET_NAME, set), nested(SET_ELEMENTS, elements)]);
        }
    }

    /// Creates the table of [`masquerade`](crate::masquerade).
    pub(crate) fn masquerade(&mut self, bridge: &str) {
        let (arrives, loopback) = (is::link(Side::In, bridge, true), "127.0.0.0/8".parse());
        let loopback = loopback.expect("a range");
        self.add_table();
        self.add_base_chain("arriving", HOOK_INPUT, 0);
        for which in [Address::Source, Address::Destination] {
            let rule = [arrives.clone(), is::in_range(which, loopback), is::drop()];
            self.add_rule("arriving", None, &rule.concat());
        }
        self.add_base_chain("leaving", HOOK_POSTROUTING, PRIORITY_SOURCE_NAT);
        let rule = [arrives, is::link(Side::Out, bridge, false), is::masquerade()];
        self.add_rule("leaving", None, &rule.concat());
    }

    /// Creates the table, with two chains that drop what is routed from one of the `sources` to
    /// another link among the `targets`, unless it has our mark.
    pub(crate) fn isolate(&mut self, [from, to]: [&str; 2], [sources, targets]: [&[&str]; 2]) {
        self.add_table();
        self.add_chain(to);
        self.add_base_chain(from, HOOK_FORWARD, 0);
        for link in sources {
            // Bridged packets pass this hook too, with the bridge on both sides.
            let (arrives, leaves) =
                (is::link(Side::In, link, true), is::link(Side::Out, link, false));
            self.add_rule(from, None, &[arrives, leaves, is::goto(to)].concat());
        }
        self.add_rule(to, None, &[is::marked(), is::accept()].concat());
        for link in targets {
            self.add_rule(to, None, &[is::link(Side::Out, link, true), is::drop()].concat());
        }
    }

    pub(crate) fn add_rule(&mut self, chain: &str, before: Option<u64>, expressions: &[u8]) {
        let expressions = nested(RULE_EXPRESSIONS, &[expressions.to_vec()]);
        let mut rule = vec![string(RULE_CHAIN, chain), expressions];
        rule.push(attribute(RULE_USER_DATA, &comment()));
        rule.extend(before.map(|handle| attribute(RULE_POSITION, &handle.to_be_bytes())));
        self.push(NEW_RULE, if before.is_some() { F_CREATE } else { F_CREATE | F_APPEND }, &rule);
    }

    fn push(&mut self, kind: u8, flags: u16, attributes: &[Vec<u8>]) {
        let attributes = [string(TABLE_NAME, self.table), attributes.concat()].concat();
        self.messages.push((kind, flags, attributes));
    }

    /// Commits all of it, or returns the first error and changes nothing.
    pub(crate) fn commit(mut self) -> io::Result<()> {
        // Errors are reported in order, before the acknowledgement of the last message.
        let Some((_, flags, _)) = self.messages.last_mut() else { return Ok(()) };
        *flags |= F_ACK;
        let mut bytes = message(BATCH_BEGIN, F_REQUEST, &[0, 0, 0, SUBSYSTEM]);
        for (kind, flags, attributes) in &self.messages {
            bytes.extend(request(*kind, *flags, self.family, attributes));
        }
        bytes.extend(message(BATCH_END, F_REQUEST, &[0, 0, 0, SUBSYSTEM]));
        exchange(&bytes, |_, _| {})
    }
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(find(attributes, kind)?.try_into().ok()?))
}

fn request(kind: u8, flags: u16, family: u8, attributes: &[u8]) -> Vec<u8> {
    let body = [&[family, 0, 0, 0], attributes].concat();
    message(u16::from_be_bytes([SUBSYSTEM, kind]), F_REQUEST | flags, &body)
}

fn dump(kind: u8, family: u8, filter: &[u8], each: impl FnMut(u8, &[u8])) -> io::Result<()> {
    exchange(&request(kind, F_DUMP, family, filter), each)
}

/// Sends a request, and calls `each` with the family and the attributes of each object in the
/// response. Blocks until the end of a dump, an acknowledgement or an error.
fn exchange(request: &[u8], mut each: impl FnMut(u8, &[u8])) -> io::Result<()> {
    let fd = open()?;
    if request.len() > DATAGRAM_BYTES {
        // A transaction is one datagram. If the buffer cannot grow, `send` reports it.
        let _ = setsockopt(&fd, sockopt::SndBufForce, &request.len());
    }
    send(fd.as_raw_fd(), request, MsgFlags::empty())?;
    let mut buffer = vec![0; DATAGRAM_BYTES];
    loop {
        let length = recv(fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        for (kind, body) in messages(&buffer[..length]) {
            let Some((head, attributes)) = body.split_first_chunk() else { continue };
            match (kind, i32::from_ne_bytes(*head)) {
                (DONE | ERROR, 0..) => return Ok(()),
                (DONE | ERROR, errno) => return Err(io::Error::from_raw_os_error(-errno)),
                _ => each(head[0], attributes),
            }
        }
    }
}

fn open() -> io::Result<OwnedFd> {
    let protocol = SockProtocol::NetlinkNetFilter;
    let fd = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::seconds(RESPONSE_TIMEOUT_S))?;
    Ok(fd)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_reads_back_as_it_was_written() {
        let mut batch = Batch::new(FAMILY_IPV4, "t");
        batch.isolate(["from", "to"], [&["eth0"], &["eth1"]]);
        let rules = batch.messages.iter().filter(|(kind, ..)| *kind == NEW_RULE);
        let read = rules.map(|(.., rule)| read_rule(rule)).filter(|rule| rule.is_ours);
        let read: Vec<_> = read.map(|rule| (rule.links, rule.scope, rule.verdict)).collect();
        let expected = [
            (vec![(Side::In, "eth0".to_owned())], Scope::Kind, Verdict::Jump("to".to_owned())),
            (vec![], Scope::Kind, Verdict::Accept),
            (vec![(Side::Out, "eth1".to_owned())], Scope::All, Verdict::Refuse),
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn the_rule_for_our_mark_is_known_in_both_forms() {
        for for_iptables in [false, true] {
            let mut batch = Batch::new(FAMILY_IPV4, "t");
            let (hook, condition) = (Hook::Input, Condition::Mark);
            batch.accept(Missing { chain: "c", hook, condition, before: None }, for_iptables);
            assert!(read_rule(&batch.messages[0].2).accepts(condition));
        }
    }
}
