//! Transactions and single requests as bytes.
//!
//! The kernel takes a batch as one transaction: either every message in it holds, or none.

use std::io;

use object_model::IpFamily;

use crate::nftables::nested::*;
use crate::nftables::netlink::{self, Attributes, Fill, HEADER_BYTES, Message};
use crate::nftables::numbers::*;
use crate::nftables::rule::ACCEPT;
use crate::nftables::{FAMILY_INET, FAMILY_IPV4, Hook, Rule, Socket, Verdict};

const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const BATCH_HEADER: [u8; 4] = [0, 0, 0, SUBSYSTEM];

const F_REQUEST: u16 = 0x1;
const F_ACK: u16 = 0x4;
const F_DUMP: u16 = 0x300;
const F_CREATE: u16 = 0x400;
const F_APPEND: u16 = 0x800;

const CHAIN_TYPE: u16 = 7;
const RULE_POSITION: u16 = 6;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
/// The attribute for the length of keys has the next number. The same holds for values.
const SET_KEY_TYPE: u16 = 4;
const SET_DATA_TYPE: u16 = 6;
const SET_DESCRIPTION: u16 = 9;
const SET_ID: u16 = 10;
const IS_MAP: u32 = 0x8;
/// `NFT_SET_TIMEOUT | NFT_SET_EVAL`
const IS_DYNAMIC: u32 = 0x10 | 0x20;
const VERDICT_TYPE: u32 = 0xffff_ff00;
/// The bits for each field in the number of a concatenated type.
const TYPE_BITS: u32 = 6;
/// Elements in one message: the attribute that holds them counts its bytes in 16 bits, and an
/// element takes less than 100.
const ELEMENTS_MAX: usize = 400;

/// What the rules of a base chain may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChainType {
    Filter,
    Nat,
}

/// The type of a field of a key or a value, as `nft` numbers it. Each field is padded to four bytes.
#[derive(Debug, Clone, Copy)]
pub enum DataType {
    Ipv4 = 7,
    Ipv6 = 8,
    Protocol = 12,
    Port = 13,
    Mark = 19,
}

impl DataType {
    pub fn address(family: IpFamily) -> Self {
        match family {
            IpFamily::V4 => Self::Ipv4,
            IpFamily::V6 => Self::Ipv6,
        }
    }

    fn padded_length(self) -> u32 {
        if matches!(self, Self::Ipv6) { 16 } else { 4 }
    }
}

/// What a set holds beside its keys.
#[derive(Debug, Clone, Copy)]
pub enum SetKind<'a> {
    Plain,
    VerdictMap,
    Map(&'a [DataType]),
    /// Rules add its elements, at most `size`, and these expire.
    DynamicMap {
        value: &'a [DataType],
        size: u32,
    },
}

/// An element of a set or a map.
#[derive(Debug, Clone)]
pub struct Element {
    pub key: Vec<u8>,
    pub data: Option<Data>,
}

/// The value that a map has for a key.
#[derive(Debug, Clone)]
pub enum Data {
    Value(Vec<u8>),
    Verdict(Verdict),
}

impl Element {
    /// An element of a plain set.
    pub fn key(key: &[u8]) -> Self {
        Self { key: key.to_vec(), data: None }
    }

    fn encode<'a, 'b>(&self, list: &'a mut Attributes<'b>) -> &'a mut Attributes<'b> {
        list.nest(NFTA_LIST_ELEM, |element| {
            element.value(NFTA_SET_ELEM_KEY, &self.key);
            match &self.data {
                None => element,
                Some(Data::Value(value)) => element.value(NFTA_SET_ELEM_DATA, value),
                Some(Data::Verdict(verdict)) => {
                    element.nest(NFTA_SET_ELEM_DATA, |data| verdict.encode(data))
                }
            }
        })
    }
}

/// One transaction on one table.
#[derive(Debug)]
pub struct Batch<'a> {
    family: u8,
    table: &'a str,
    comment: Option<&'a str>,
    request: Request,
    /// Where the last message after the opening one begins.
    last_start: Option<usize>,
}

impl<'a> Batch<'a> {
    pub fn new(family: u8, table: &'a str) -> Self {
        let mut request = Request::default();
        request.push(BATCH_BEGIN, 0, BATCH_HEADER, |none| none);
        Self { family, table, comment: None, request, last_start: None }
    }

    /// Gives every rule that is added this comment, which must be short.
    pub fn with_comment(self, comment: &'a str) -> Self {
        Self { comment: Some(comment), ..self }
    }

    /// Deletes the table. Creating it first makes the deletion succeed whether or not it exists.
    ///
    /// An `inet` table takes with it the `ip` table of the same name, which is what releases up to
    /// 0.2.0 wrote. So one transaction changes from that table to its successor.
    pub fn delete_table(&mut self) {
        if self.family == FAMILY_INET {
            self.push_in(FAMILY_IPV4, NEW_TABLE, F_CREATE, |table| table);
            self.push_in(FAMILY_IPV4, DEL_TABLE, 0, |table| table);
        }
        self.push(NEW_TABLE, F_CREATE, |table| table);
        self.push(DEL_TABLE, 0, |table| table);
    }

    /// Leaves an empty table, whether or not there was one.
    pub fn reset_table(&mut self) {
        self.delete_table();
        self.push(NEW_TABLE, F_CREATE, |table| table);
    }

    pub fn add_chain(&mut self, name: &str) {
        self.push(NEW_CHAIN, F_CREATE, |chain| chain.text(CHAIN_NAME, name));
    }

    /// Adds a chain at a hook. It accepts what no rule decides on.
    pub fn add_base_chain(&mut self, name: &str, kind: ChainType, hook: Hook, priority: i32) {
        self.push(NEW_CHAIN, F_CREATE, |chain| {
            chain
                .text(CHAIN_NAME, name)
                .nest(CHAIN_HOOK, |at| {
                    at.u32(NFTA_HOOK_HOOKNUM, hook as u32)
                        .u32(NFTA_HOOK_PRIORITY, priority.cast_unsigned())
                })
                .u32(CHAIN_POLICY, ACCEPT)
                .text(CHAIN_TYPE, if kind == ChainType::Nat { "nat" } else { "filter" })
        });
    }

    /// Deletes a chain with its rules.
    pub fn delete_chain(&mut self, name: &str) {
        self.push(DEL_CHAIN, 0, |chain| chain.text(CHAIN_NAME, name));
    }

    /// Deletes the rules of a chain.
    pub fn flush_chain(&mut self, name: &str) {
        self.push(DEL_RULE, 0, |rules| rules.text(RULE_CHAIN, name));
    }

    /// Adds a rule at the end of a chain.
    pub fn add_rule(&mut self, chain: &str, rule: Rule) {
        self.insert_rule(chain, None, rule);
    }

    /// Adds a rule before the one with this handle, or else at the end.
    pub fn insert_rule(&mut self, chain: &str, before: Option<u64>, rule: Rule) {
        let flags = if before.is_some() { F_CREATE } else { F_CREATE | F_APPEND };
        let comment = self.comment;
        self.push(NEW_RULE, flags, |message| {
            message.text(RULE_CHAIN, chain).nested(RULE_EXPRESSIONS, &rule.encode());
            if let Some(comment) = comment {
                message.bytes(RULE_USER_DATA, &user_data(comment));
            }
            if let Some(handle) = before {
                message.bytes(RULE_POSITION, &handle.to_be_bytes());
            }
            message
        });
    }

    pub fn delete_rule(&mut self, chain: &str, handle: u64) {
        let handle = handle.to_be_bytes();
        self.push(DEL_RULE, 0, |rule| rule.text(RULE_CHAIN, chain).bytes(RULE_HANDLE, &handle));
    }

    pub fn add_set(&mut self, name: &str, key: &[DataType], kind: SetKind<'_>) {
        // The kernel demands an id, but rules and elements refer to the set by its name.
        let id = self.request.count;
        self.push(NEW_SET, F_CREATE, |set| {
            set.text(SET_NAME, name).u32(SET_ID, id).fields(SET_KEY_TYPE, key);
            match kind {
                SetKind::Plain => set,
                SetKind::VerdictMap => set.u32(SET_FLAGS, IS_MAP).u32(SET_DATA_TYPE, VERDICT_TYPE),
                SetKind::Map(value) => set.u32(SET_FLAGS, IS_MAP).fields(SET_DATA_TYPE, value),
                SetKind::DynamicMap { value, size } => set
                    .u32(SET_FLAGS, IS_MAP | IS_DYNAMIC)
                    .fields(SET_DATA_TYPE, value)
                    .nest(SET_DESCRIPTION, |description| description.u32(NFTA_SET_DESC_SIZE, size)),
            }
        });
    }

    pub fn delete_set(&mut self, name: &str) {
        self.push(DEL_SET, 0, |set| set.text(SET_NAME, name));
    }

    pub fn add_elements(&mut self, set: &str, elements: impl IntoIterator<Item = Element>) {
        self.push_elements(NEW_ELEMENT, F_CREATE, set, &mut elements.into_iter());
    }

    /// Deletes elements of a set. The transaction fails if one of them is not there.
    pub fn delete_elements(&mut self, set: &str, elements: impl IntoIterator<Item = Element>) {
        self.push_elements(DEL_ELEMENT, 0, set, &mut elements.into_iter());
    }

    fn push_elements(
        &mut self,
        kind: u16,
        flags: u16,
        set: &str,
        elements: &mut dyn Iterator<Item = Element>,
    ) {
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let chunk = elements.by_ref().take(ELEMENTS_MAX);
            self.push(kind, flags, |message| {
                message.text(SET_NAME, set);
                message.nest(SET_ELEMENTS, |list| chunk.fold(list, |list, next| next.encode(list)))
            });
        }
    }

    /// Adds a message about the batch's table.
    fn push(&mut self, kind: u16, flags: u16, fill: impl Fill) {
        self.push_in(self.family, kind, flags, fill);
    }

    fn push_in(&mut self, family: u8, kind: u16, flags: u16, fill: impl Fill) {
        self.last_start = Some(self.request.bytes.len());
        let header = [family, 0, 0, 0];
        self.request
            .push(kind, flags, header, |message| fill(message.text(TABLE_NAME, self.table)));
    }

    /// The transaction without its closing message: the kernel checks it, and then aborts it.
    pub fn dry_run(mut self) -> Request {
        let Some(start) = self.last_start else { return Request::default() };
        // Ask for an acknowledgement of the last message only: it comes after every error.
        let flags = &mut self.request.bytes[start + 6..start + 8];
        let with_ack = u16::from_ne_bytes([flags[0], flags[1]]) | F_ACK;
        flags.copy_from_slice(&with_ack.to_ne_bytes());
        self.request
    }

    /// The transaction, for [`Socket::commit`].
    pub fn finish(self) -> Request {
        let mut request = self.dry_run();
        if request.count > 0 {
            request.push(BATCH_END, 0, BATCH_HEADER, |none| none);
        }
        request
    }

    /// Commits the transaction on a socket of its own. Blocks.
    pub fn commit(self) -> io::Result<()> {
        if self.last_start.is_some() {
            Socket::with_default_buffer()?
                .commit(&self.finish())
                .map_err(crate::nftables::Error::into_io)?;
        }
        Ok(())
    }
}

impl Attributes<'_> {
    /// Writes the type and the length of a set's keys or values.
    fn fields(&mut self, kind: u16, fields: &[DataType]) -> &mut Self {
        let joined = fields.iter().fold(0, |joined, field| (joined << TYPE_BITS) | *field as u32);
        let length = fields.iter().map(|field| field.padded_length()).sum();
        self.u32(kind, joined).u32(kind + 1, length)
    }
}

/// A comment as a rule's user data: the type 0, a length, and the text.
pub(crate) fn user_data(comment: &str) -> Vec<u8> {
    let length = u8::try_from(comment.len() + 1).expect("a comment is short");
    [&[0, length], comment.as_bytes(), &[0]].concat()
}

/// Messages to netfilter that are sent as one datagram. They are numbered from 0.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub(crate) bytes: Vec<u8>,
    count: u32,
}

impl Request {
    /// One message, which is answered by an acknowledgement or an error.
    pub fn single(kind: u16, family: u8, fill: impl Fill) -> Self {
        let mut request = Self::default();
        request.push(kind, F_ACK, [family, 0, 0, 0], fill);
        request
    }

    /// Asks for all objects of a type, for [`Socket::dump`]. The family 0 stands for all.
    pub fn dump(kind: u16, family: u8, filter: impl Fill) -> Self {
        let mut request = Self::default();
        request.push(kind, F_DUMP, [family, 0, 0, 0], filter);
        request
    }

    /// A request that fails unless the table exists.
    pub fn get_table(family: u8, table: &str) -> Self {
        Self::single(GET_TABLE, family, |message| message.text(TABLE_NAME, table))
    }

    /// A request that fails unless the key is in the set.
    pub fn get_element(family: u8, table: &str, set: &str, key: &[u8]) -> Self {
        Self::single(GET_ELEMENT, family, |message| {
            message.text(TABLE_NAME, table).text(SET_NAME, set);
            message.nest(SET_ELEMENTS, |list| Element::key(key).encode(list))
        })
    }

    pub fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        netlink::messages(&self.bytes)
    }

    /// Adds a message: netlink's header, netfilter's, and attributes.
    fn push(&mut self, kind: u16, flags: u16, header: [u8; 4], fill: impl Fill) {
        let start = self.bytes.len();
        self.bytes.resize(start + HEADER_BYTES, 0);
        self.bytes.extend_from_slice(&header);
        fill(&mut Attributes(&mut self.bytes));
        self.write_header(start, kind, flags);
    }

    /// Fills in the `nlmsghdr` of the message at `start`. Its port stays 0: the kernel knows that.
    fn write_header(&mut self, start: usize, kind: u16, flags: u16) {
        let message = &mut self.bytes[start..];
        let length = u32::try_from(message.len()).expect("a message is far below 4 GiB");
        message[..4].copy_from_slice(&length.to_ne_bytes());
        message[4..6].copy_from_slice(&kind.to_ne_bytes());
        message[6..8].copy_from_slice(&(F_REQUEST | flags).to_ne_bytes());
        message[8..12].copy_from_slice(&self.count.to_ne_bytes());
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nftables::Change;

    #[test]
    fn a_batch_reads_back_as_it_was_written() {
        let keys = Vec::from_iter((0..=ELEMENTS_MAX).map(usize::to_be_bytes));
        let mut batch = Batch::new(FAMILY_IPV4, "abc");
        batch.delete_elements("set", keys.iter().map(|key| Element::key(key)));
        let request = batch.finish();

        let read = Vec::from_iter(request.messages());
        let kinds = Vec::from_iter(read.iter().map(|message| (message.kind, message.sequence)));
        assert_eq!(kinds, [(0x10, 0), (0x0a0e, 1), (0x0a0e, 2), (0x11, 3)]);
        assert_eq!(read[0].body, [0, 0, 0, 10], "the subsystem, big-endian");
        assert_eq!(read[1].body[..4], [FAMILY_IPV4, 0, 0, 0]);
        let changes = [read[1], read[2]].map(Change);
        assert_eq!(changes.map(Change::table), ["abc", "abc"]);
        assert_eq!(Vec::from_iter(changes.into_iter().flat_map(Change::keys)), keys);
    }

    #[test]
    fn an_inet_table_replaces_the_ip_table_of_its_name() {
        let mut batch = Batch::new(FAMILY_INET, "t");
        batch.reset_table();
        let request = batch.finish();
        let deletions = request.messages().filter(|message| message.kind == DEL_TABLE);
        let families = Vec::from_iter(deletions.map(|message| message.body[0]));
        assert_eq!(families, [FAMILY_IPV4, FAMILY_INET]);
    }

    #[test]
    fn only_the_last_message_asks_for_an_acknowledgement() {
        let mut batch = Batch::new(FAMILY_IPV4, "t");
        batch.delete_table();
        let flags = Vec::from_iter(batch.finish().messages().map(|message| message.flags));
        assert_eq!(flags, [F_REQUEST, F_REQUEST | F_CREATE, F_REQUEST | F_ACK, F_REQUEST]);
        assert_eq!(Batch::new(FAMILY_IPV4, "t").finish().messages().count(), 0);
    }
}
