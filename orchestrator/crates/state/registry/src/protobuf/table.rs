//! The messages of `table.txt`, prepared for lookups by field number and by JSON name.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use serde_json::Value;

use super::go;
use super::unset::Unset;
use api::Kind;

/// The generated table, and the form of any object that has only its metadata.
pub(super) static TABLE: LazyLock<Table> = LazyLock::new(|| {
    Table::parse(concat!(
        include_str!("table.txt"),
        ":meta/v1.PartialObjectMetadata meta.k8s.io/v1/PartialObjectMetadata\n",
        "1 metadata meta/v1.ObjectMeta omit\n",
    ))
});

/// The name of a field whose message is part of its parent.
pub(super) const INLINE: &str = "+";
/// The name of the fields of a union, such as "a schema or a boolean".
pub(super) const VARIANT: &str = "|";

/// The size of the hash tables, over twice the members of any message.
const SLOTS: usize = 128;
/// A slot that is the index of no member.
const FREE: u8 = u8::MAX;

pub(super) struct Table {
    messages: Vec<Message>,
    /// By [`slot_of`] their names.
    kinds: [Vec<KnownKind>; SLOTS],
    pub(super) list_meta: MessageId,
}

struct KnownKind {
    group: &'static str,
    /// `*` for a kind that every version of every group has.
    version: &'static str,
    name: &'static str,
    message: MessageId,
}

#[derive(Clone, Copy)]
pub(super) struct MessageId(usize);

#[derive(Default)]
pub(super) struct Message {
    name: &'static str,
    /// A named slice: one repeated field that JSON shows as the list itself.
    pub(super) is_list: bool,
    /// All its fields are a [`VARIANT`].
    pub(super) is_union: bool,
    /// Sorted by number.
    pub(super) fields: Vec<Field>,
    layout: OnceLock<Layout>,
}

#[derive(Clone)]
pub(super) struct Field {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) ty: Type,
    pub(super) rule: Rule,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Keep,
    Pointer,
    Nullable,
    Omit,
}

#[derive(Clone)]
pub(super) enum Type {
    String,
    Bool,
    Int,
    Double,
    Bytes,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    Json,
    Message(MessageId),
    List(Box<Self>),
    Map(Box<Self>),
}

/// A message as a JSON object: its fields and those of its inlined messages, sorted by name.
pub(super) struct Layout {
    pub(super) members: Vec<Member>,
    /// The fields that Go always writes.
    pub(super) unset: Vec<Unset>,
    /// Indexes of `members` by [`slot_of`] their names, with linear probing.
    slots: [u8; SLOTS],
}

/// It fills one cache line: transcoding mostly waits for the loads of members.
#[repr(align(64))]
pub(super) struct Member {
    /// The [`ends_of`] its name.
    ends: [u64; 2],
    /// A copy, so that a lookup follows no pointer.
    pub(super) field: Field,
    /// See [`Self::within`]. The first `depth` numbers count.
    within: [u16; 3],
    depth: u8,
    /// Its feature gate is off.
    pub(super) disabled: bool,
}

impl Table {
    fn parse(text: &'static str) -> Self {
        let names = text.lines().filter_map(|line| line.strip_prefix(':')?.split(' ').next());
        let ids: HashMap<_, _> = names.zip((0..).map(MessageId)).collect();
        let mut messages = Vec::new();
        let mut kinds = [const { Vec::<KnownKind>::new() }; SLOTS];
        for line in text.lines() {
            let mut columns = line.split(' ');
            let first = columns.next().expect("split yields at least one part");
            if let Some(name) = first.strip_prefix(':') {
                messages.push(Message { name, ..Message::default() });
                let message = ids[name];
                for (api_version, name) in columns.filter_map(|kind| kind.rsplit_once('/')) {
                    let (group, version) = group_and_version(api_version);
                    kinds[slot_of(name)].push(KnownKind { group, version, name, message });
                }
                continue;
            }
            let message = messages.last_mut().expect("a message line comes first");
            let number = first.parse().expect("field lines start with a number");
            let name = columns.next();
            let ty = columns.next();
            let (Some(name), Some(ty)) = (name, ty) else { panic!("short line: {line}") };
            if ty == "list" {
                message.is_list = true;
                continue;
            }
            let rule = match columns.next() {
                Some("keep") => Rule::Keep,
                Some("said") => Rule::Pointer,
                Some("null") => Rule::Nullable,
                Some("omit") => Rule::Omit,
                _ => panic!("no rule: {line}"),
            };
            message.is_union = name == VARIANT;
            message.fields.push(Field { number, name, ty: Type::parse(ty, &ids), rule });
        }
        messages.iter_mut().for_each(|message| message.fields.sort_by_key(|field| field.number));
        Self { messages, kinds, list_meta: ids["meta/v1.ListMeta"] }
    }

    /// All lists are alike but for their items.
    pub(super) fn list_of(&self, api_version: &str, kind: &str) -> Option<Message> {
        let item = kind.strip_suffix("List")?;
        let item = self.find(group_and_version(api_version), item)?;
        let field = |number, name, ty| Field { number, name, ty, rule: Rule::Keep };
        let items = field(2, "items", Type::List(Box::new(Type::Message(item))));
        let fields = vec![field(1, "metadata", Type::Message(self.list_meta)), items];
        Some(Message { fields, ..Message::default() })
    }

    pub(super) fn message_for(&self, object: &Value) -> Option<&'static Message> {
        self.message_of(object["apiVersion"].as_str()?, object["kind"].as_str()?)
    }

    pub(super) fn message_of_kind(&self, kind: &Kind) -> Option<&'static Message> {
        let message = self.message_in((kind.group.as_str(), kind.version.as_str()), &kind.kind)?;
        if kind.scheme().custom_resource().is_some() { None } else { Some(message) }
    }

    pub(super) fn message_of(&self, api_version: &str, kind: &str) -> Option<&'static Message> {
        self.message_in(group_and_version(api_version), kind)
    }

    fn message_in(&self, group_version: (&str, &str), kind: &str) -> Option<&'static Message> {
        Some(self.find(group_version, kind).or_else(|| self.find(("", "*"), kind))?.get())
    }

    fn find(&self, (group, version): (&str, &str), kind: &str) -> Option<MessageId> {
        // `memcmp` can be slow on the dangling pointer of an empty string, as the core group is.
        self.kinds[slot_of(kind)]
            .iter()
            .find(|known| {
                known.name == kind
                    && known.version == version
                    && known.group.bytes().eq(group.bytes())
            })
            .map(|known| known.message)
    }
}

fn group_and_version(api_version: &str) -> (&str, &str) {
    match api_version.bytes().rposition(|byte| byte == b'/') {
        Some(slash @ 1..) => (&api_version[..slash], &api_version[slash + 1..]),
        _ => ("", api_version),
    }
}

impl MessageId {
    pub(super) fn get(self) -> &'static Message {
        &TABLE.messages[self.0]
    }
}

impl Message {
    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        // Numbers start at 1 and have few gaps, so the first field tried is nearly always right.
        let candidates = self.fields.get(..number as usize).unwrap_or(&self.fields);
        candidates
            .iter()
            .rfind(|field| field.number <= number)
            .filter(|field| field.number == number)
    }

    /// Made at first use.
    pub(super) fn layout(&'static self) -> &'static Layout {
        self.layout.get_or_init(|| {
            let mut members = self.members(&[]);
            members.sort_by_key(|member| member.field.name);
            let unset = members.iter().filter_map(|member| Unset::of(&member.field)).collect();
            assert!(members.len() < SLOTS, "a lookup ends at a free slot");
            let mut slots = [FREE; SLOTS];
            for (index, member) in (0..FREE).zip(&members) {
                let mut slot = slot_of(member.field.name);
                while slots[slot] != FREE {
                    slot = (slot + 1) % SLOTS;
                }
                slots[slot] = index;
            }
            Layout { members, unset, slots }
        })
    }

    fn members(&'static self, within: &[u16]) -> Vec<Member> {
        let mut numbers = [0; 3];
        numbers[..within.len()].copy_from_slice(within);
        let depth = u8::try_from(within.len()).expect("the numbers fit");

        let of_field = |field: &'static Field| match (field.name, &field.ty) {
            (VARIANT, _) => Vec::new(),
            (INLINE, Type::Message(id)) => {
                let number = u16::try_from(field.number).expect("field numbers are small");
                id.get().members(&[within, &[number]].concat())
            }
            (name, _) => vec![Member {
                ends: ends_of(name),
                field: field.clone(),
                within: numbers,
                depth,
                disabled: go::disabled(self.name).contains(&name),
            }],
        };
        self.fields.iter().flat_map(of_field).collect()
    }
}

impl Member {
    /// The numbers of the inlined messages around it, from the outside in.
    pub(super) fn within(&self) -> &[u16] {
        &self.within[..usize::from(self.depth)]
    }
}

impl Layout {
    pub(super) const fn empty() -> Self {
        Self { members: Vec::new(), unset: Vec::new(), slots: [FREE; SLOTS] }
    }

    #[inline]
    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        let ends = ends_of(name);
        let mut slot = slot_of(name);
        loop {
            let member = self.members.get(usize::from(self.slots[slot]))?;
            let is_alike = member.ends == ends && member.field.name.len() == name.len();
            if is_alike && (name.len() <= size_of_val(&ends) || member.field.name == name) {
                return Some(member);
            }
            slot = (slot + 1) % SLOTS;
        }
    }
}

#[inline]
fn slot_of(name: &str) -> usize {
    let [first, .., last] = name.as_bytes() else { return 0 };
    (usize::from(*first) * 31 + usize::from(*last) * 7 + name.len() * 11) % SLOTS
}

/// The first and the last bytes of a name. They hold all of a name of up to 16 bytes.
#[inline]
fn ends_of(name: &str) -> [u64; 2] {
    let bytes = name.as_bytes();
    if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        [u64::from_le_bytes(*first), u64::from_le_bytes(*last)]
    } else if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        [u32::from_le_bytes(*first).into(), u32::from_le_bytes(*last).into()]
    } else {
        [bytes.iter().fold(0, |word: u64, byte| (word << 8) | u64::from(*byte)), 0]
    }
}

impl Type {
    fn parse(text: &str, ids: &HashMap<&str, MessageId>) -> Self {
        if let Some(element) = text.strip_prefix("[]") {
            return Self::List(Box::new(Self::parse(element, ids)));
        }
        if let Some(element) = text.strip_prefix("map:") {
            return Self::Map(Box::new(Self::parse(element, ids)));
        }
        match text {
            "string" => Self::String,
            "bool" => Self::Bool,
            "int" => Self::Int,
            "double" => Self::Double,
            "bytes" => Self::Bytes,
            "quantity" => Self::Quantity,
            "intorstring" => Self::IntOrString,
            "time" => Self::Time,
            "microtime" => Self::MicroTime,
            "json" => Self::Json,
            message => Self::Message(ids[message]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_is_found_by_its_number() {
        for message in &TABLE.messages {
            for number in (0..64).chain([u32::MAX]) {
                let exists = message.fields.iter().any(|field| field.number == number);
                assert_eq!(
                    message.field(number).map(|field| field.number),
                    exists.then_some(number)
                );
            }
        }
    }

    #[test]
    fn every_member_is_found_by_its_name() {
        for layout in TABLE.messages.iter().map(Message::layout) {
            for name in layout.members.iter().map(|member| member.field.name) {
                assert_eq!(layout.member(name).map(|member| member.field.name), Some(name));
                assert!(layout.member(&format!("{name}?")).is_none());
                for at in 0..name.len() {
                    assert!(layout.member(&[&name[..at], &name[at + 1..]].join("?")).is_none());
                }
            }
            assert!(layout.member("").is_none());
        }
    }
}
