//! How a version is written: as a *record* of the history, and as a *head*, the row of the key index
//! that names a key's newest version. `docs/format.md` draws the bytes. Pure.
//!
//! Both begin with a byte of flags that says which fields follow, because most versions need few: a
//! key written once has no chain and no lease, and its creation is its modification. Revisions are
//! written as their distance from the version's own.

use bytes::Bytes;

use crate::{
    command::{LeaseId, Revision},
    fault::Fault,
    machine::{
        rows::{Links, Meta, Version},
        size,
    },
    varint,
};

const TOMBSTONE: u8 = 0x01;
/// The first version of its generation: created here, version 1.
const FIRST: u8 = 0x02;
const LEASE: u8 = 0x04;
/// Has a predecessor.
const CHAINED: u8 = 0x08;
/// Jumps elsewhere than to the predecessor.
const JUMP: u8 = 0x10;
/// Of a head: the value follows.
const WITH_VALUE: u8 = 0x20;

/// A value of up to this many bytes is also kept in its head, so that a range reads only the index.
pub(super) const HEAD_VALUE_BYTES_MAX: usize = 64;

/// The row that takes a key out of an index: a tombstone older than every revision.
pub(super) const REMOVED: [u8; 4] = [TOMBSTONE | WITH_VALUE, 0, 0, 0];

/// A version with all that the history keeps of it.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub(super) meta: Meta,
    /// The store's total of dead bytes after this version; see `machine::size`.
    pub(super) dead: u64,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> Record<'a> {
    pub(super) fn value(&self) -> Bytes {
        Bytes::copy_from_slice(self.value)
    }

    pub(super) fn cost(&self) -> u64 {
        size::cost(self.key, self.value)
    }

    /// Appends everything but the value, and the revision and sub-revision, which the block has.
    pub(super) fn write_without_value(&self, out: &mut Vec<u8>) {
        out.push(flags(&self.meta));
        write_fields(out, &self.meta);
        varint::put(out, self.dead);
        varint::put_bytes(out, self.key);
    }

    pub(super) fn read(at: Version, mut bytes: &'a [u8]) -> Option<Self> {
        let flags = *bytes.split_off_first()?;
        let meta = read_fields(&mut bytes, flags, at)?;
        let dead = varint::take(&mut bytes)?;
        let key = varint::take_bytes(&mut bytes)?;
        Some(Self { meta, dead, key, value: bytes })
    }
}

/// The newest version of a key.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub(super) meta: Meta,
    pub(super) value_bytes: usize,
    /// `None` if only the history has it.
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> Head<'a> {
    pub(super) fn new(meta: Meta, value: &'a [u8]) -> Self {
        let is_short = value.len() <= HEAD_VALUE_BYTES_MAX;
        Self { meta, value_bytes: value.len(), value: is_short.then_some(value) }
    }

    /// Replaces the contents of `out`.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.clear();
        out.push(flags(&self.meta) | if self.value.is_some() { WITH_VALUE } else { 0 });
        varint::put(out, self.meta.at.main.0.cast_unsigned());
        varint::put(out, self.meta.at.sub.into());
        write_fields(out, &self.meta);
        varint::put(out, self.value_bytes as u64);
        out.extend_from_slice(self.value.unwrap_or_default());
    }

    pub(super) fn read(row: &'a [u8]) -> Result<Self, Fault> {
        Self::parse(row).ok_or_else(|| Fault::Damaged("a row of the key index is malformed".into()))
    }

    fn parse(mut row: &'a [u8]) -> Option<Self> {
        let flags = *row.split_off_first()?;
        let main = Revision(varint::take(&mut row)?.try_into().ok()?);
        let at = Version { main, sub: varint::take(&mut row)?.try_into().ok()? };
        let meta = read_fields(&mut row, flags, at)?;
        let value_bytes = varint::take(&mut row)?.try_into().ok()?;
        Some(Self { meta, value_bytes, value: (flags & WITH_VALUE != 0).then_some(row) })
    }
}

/// The revision of a row of an index, if the row is a tombstone.
pub(super) fn deleted_at(row: &[u8]) -> Option<Revision> {
    let (_, mut rest) = row.split_first().filter(|(flags, _)| *flags & TOMBSTONE != 0)?;
    Some(Revision(varint::take(&mut rest)?.cast_signed()))
}

fn flags(meta: &Meta) -> u8 {
    let links = &meta.links;
    let is_chained = links.prev != Version::NONE;
    [
        (TOMBSTONE, meta.is_tombstone()),
        (FIRST, meta.version == 1 && meta.create == meta.at.main),
        (LEASE, meta.lease != LeaseId::NONE),
        (CHAINED, is_chained),
        (JUMP, is_chained && links.jump != links.prev),
    ]
    .iter()
    .fold(0, |flags, (flag, is_set)| if *is_set { flags | flag } else { flags })
}

/// Writes the optional fields that the version's flags announce.
fn write_fields(out: &mut Vec<u8>, meta: &Meta) {
    let flags = flags(meta);
    let distance = |earlier: Revision| meta.at.main.0.wrapping_sub(earlier.0).cast_unsigned();
    let link = |out: &mut Vec<u8>, earlier: Version| {
        varint::put(out, distance(earlier.main));
        varint::put(out, earlier.sub.into());
    };

    if flags & (TOMBSTONE | FIRST) == 0 {
        varint::put(out, distance(meta.create));
        varint::put(out, meta.version.cast_unsigned());
    }
    if flags & LEASE != 0 {
        out.extend_from_slice(&meta.lease.0.to_le_bytes());
    }
    if flags & CHAINED != 0 {
        varint::put(out, meta.links.depth.into());
        link(out, meta.links.prev);
    }
    if flags & JUMP != 0 {
        link(out, meta.links.jump);
    }
}

fn read_fields(input: &mut &[u8], flags: u8, at: Version) -> Option<Meta> {
    let revision = |input: &mut &[u8]| {
        Some(Revision(at.main.0.wrapping_sub(varint::take(input)?.cast_signed())))
    };
    let link = |input: &mut &[u8]| {
        let link = Version { main: revision(input)?, sub: varint::take(input)?.try_into().ok()? };
        // One that does not lead backwards could make a reader loop forever.
        (link < at).then_some(link)
    };

    let (create, version) = match flags & (TOMBSTONE | FIRST) {
        0 => (revision(input)?, varint::take(input)?.cast_signed()),
        FIRST => (at.main, 1),
        _ => (Revision(0), 0),
    };
    let mut lease = LeaseId::NONE;
    if flags & LEASE != 0 {
        lease = LeaseId(i64::from_le_bytes(input.split_off(..8)?.try_into().ok()?));
    }

    let mut links = Links { depth: 1, prev: Version::NONE, jump: Version::NONE };
    if flags & CHAINED != 0 {
        links.depth = varint::take(input)?.try_into().ok()?;
        links.prev = link(input)?;
        links.jump = if flags & JUMP == 0 { links.prev } else { link(input)? };
    }
    Some(Meta { at, create, version, lease, links })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn meta() -> impl Strategy<Value = Meta> {
        let numbers = (3..i64::MAX, any::<u32>(), any::<i64>(), 0..3_i64, -1..2_i64, 0..3_i64);
        numbers.prop_map(|(main, sub, create, version, lease, chain)| {
            let earlier = |back: i64| Version { main: Revision(main - back), sub: sub / 2 };
            let links = match chain {
                0 => Links { depth: 1, ..Links::default() },
                _ => Links { depth: sub, prev: earlier(1), jump: earlier(chain) },
            };
            let create = Revision([0, main, create][usize::try_from(version).unwrap()]);
            let at = Version { main: Revision(main), sub };
            Meta { at, create, version, lease: LeaseId(lease), links }
        })
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(meta in meta(), dead: u64, key: Vec<u8>, value: Vec<u8>) {
            let mut bytes = Vec::new();
            Record { meta, dead, key: &key, value: &value }.write_without_value(&mut bytes);
            bytes.extend(&value);
            let read = Record::read(meta.at, &bytes).unwrap();
            assert_eq!((read.meta, read.dead, read.key, read.value), (meta, dead, &*key, &*value));

            let head = Head::new(meta, &value);
            head.write(&mut bytes);
            let read = Head::read(&bytes).unwrap();
            assert_eq!((read.meta, read.value_bytes, read.value), (meta, value.len(), head.value));
            assert_eq!(deleted_at(&bytes), meta.is_tombstone().then_some(meta.at.main));
        }
    }

    #[test]
    fn a_removed_key_reads_as_a_tombstone_without_a_past() {
        let meta = Head::read(&REMOVED).unwrap().meta;
        assert!(meta.is_tombstone());
        assert_eq!((meta.at, meta.links.prev), (Version::NONE, Version::NONE));
    }
}
