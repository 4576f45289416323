//! The protobuf messages in etcd's database and log, with the fields that are needed here.
//!
//! They are declared here because several are internal to etcd, and so missing from its API.
//! Unknown fields are skipped, so that a file of a newer etcd can be read.

use bytes::Bytes;
use prost::DecodeError;
pub(crate) use prost::Message;
use prost::encoding::{
    DecodeContext, WireType, decode_key, encode_key, encode_varint, int64, skip_field,
};

/// Bytes that are no protobuf message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored value is not the protobuf message it should be")]
pub(crate) struct Malformed;

impl From<DecodeError> for Malformed {
    fn from(_: DecodeError) -> Self {
        Self
    }
}

pub(crate) fn encode(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

pub(crate) fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Malformed> {
    Ok(M::decode(bytes)?)
}

/// `leasepb.Lease`
#[derive(Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(crate) remaining: i64,
}

/// `etcdserverpb.AlarmMember`
#[derive(Message)]
pub(crate) struct Alarm {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) kind: u64,
}

/// `authpb.User`
#[derive(Message)]
pub(crate) struct User {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) password: Bytes,
    #[prost(string, repeated, tag = "3")]
    pub(crate) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(crate) options: Option<UserOptions>,
}

/// `authpb.UserAddOptions`
#[derive(Message)]
pub(crate) struct UserOptions {
    #[prost(bool, tag = "1")]
    pub(crate) no_password: bool,
}

/// `authpb.Role`
#[derive(Message)]
pub(crate) struct Role {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) permissions: Vec<Permission>,
}

/// `authpb.Permission`
#[derive(Message)]
pub(crate) struct Permission {
    #[prost(uint64, tag = "1")]
    pub(crate) kind: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) range_end: Bytes,
}

/// `walpb.Record`
#[derive(Message)]
pub(crate) struct Record {
    #[prost(uint64, tag = "1")]
    pub(crate) kind: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) crc: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) data: Bytes,
}

/// `etcdserverpb.Metadata`
#[derive(Message)]
pub(crate) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster: u64,
}

/// `raftpb.HardState`
#[derive(Message)]
pub(crate) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) commit: u64,
}

/// `raftpb.Entry`
#[derive(Message)]
pub(crate) struct Entry {
    #[prost(uint64, tag = "1")]
    pub(crate) kind: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

/// `raftpb.ConfChange`
#[derive(Message)]
pub(crate) struct ConfChange {
    #[prost(uint64, tag = "2")]
    pub(crate) kind: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) member: u64,
    /// The member as JSON.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) context: Bytes,
}

/// `raftpb.ConfState`
#[derive(Clone, Message)]
pub(crate) struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) learners: Vec<u64>,
}

/// `walpb.Snapshot`
#[derive(Message)]
pub(crate) struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// Since etcd 3.5.
    #[prost(message, optional, tag = "3")]
    pub(crate) conf_state: Option<ConfState>,
}

/// `snappb.Snapshot`
#[derive(Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(crate) crc: u32,
    /// A [`RaftSnapshot`].
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) data: Bytes,
}

/// `raftpb.Snapshot`
#[derive(Message)]
pub(crate) struct RaftSnapshot {
    #[prost(message, optional, tag = "2")]
    pub(crate) metadata: Option<SnapshotMetadata>,
}

/// `raftpb.SnapshotMetadata`
#[derive(Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub(crate) conf_state: Option<ConfState>,
}

/// `mvccpb.KeyValue`: one version of one key. Nearly all of a database is such messages, so this
/// one borrows its bytes, which a derived message cannot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) create: i64,
    pub(crate) modified: i64,
    pub(crate) version: i64,
    pub(crate) value: &'a [u8],
    pub(crate) lease: i64,
}

impl Stored<'_> {
    /// Replaces the content of `out`. Empty and zero fields are left out, as in proto3.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        put_bytes(out, 1, self.key);
        put_number(out, 2, self.create);
        put_number(out, 3, self.modified);
        put_number(out, 4, self.version);
        put_bytes(out, 5, self.value);
        put_number(out, 6, self.lease);
    }
}

fn put_bytes(out: &mut Vec<u8>, tag: u32, bytes: &[u8]) {
    if !bytes.is_empty() {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

fn put_number(out: &mut Vec<u8>, tag: u32, number: i64) {
    if number != 0 {
        int64::encode(tag, &number, out);
    }
}

/// Reads a value of the bucket `key`.
pub(crate) fn read_stored(mut rest: &[u8]) -> Result<Stored<'_>, Malformed> {
    let mut stored = Stored::default();
    while !rest.is_empty() {
        let (tag, wire_type) = decode_key(&mut rest)?;
        let context = DecodeContext::default();
        match tag {
            1 => stored.key = take_bytes(wire_type, &mut rest)?,
            2 => int64::merge(wire_type, &mut stored.create, &mut rest, context)?,
            3 => int64::merge(wire_type, &mut stored.modified, &mut rest, context)?,
            4 => int64::merge(wire_type, &mut stored.version, &mut rest, context)?,
            5 => stored.value = take_bytes(wire_type, &mut rest)?,
            6 => int64::merge(wire_type, &mut stored.lease, &mut rest, context)?,
            _ => skip_field(wire_type, tag, &mut rest, context)?,
        }
    }
    Ok(stored)
}

fn take_bytes<'a>(wire_type: WireType, rest: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    if wire_type != WireType::LengthDelimited {
        return Err(Malformed);
    }
    let length = prost::decode_length_delimiter(&mut *rest)?;
    rest.split_off(..length).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENCODED: &[u8] = b"\x0a\x03key\x18\xac\x02";

    #[test]
    fn empty_fields_are_left_out_and_unknown_ones_skipped() {
        let stored = Stored { key: b"key", modified: 300, ..Stored::default() };
        let mut out = Vec::new();
        stored.encode(&mut out);
        assert_eq!(out, ENCODED);

        // Field 7, of four bytes.
        out.extend_from_slice(&[0x3d, 1, 2, 3, 4]);
        assert_eq!(read_stored(&out), Ok(stored));
    }

    #[test]
    fn a_field_that_is_cut_or_has_another_type_is_refused() {
        for length in [1, 2, 3, 4, 6, 7] {
            assert_eq!(read_stored(&ENCODED[..length]), Err(Malformed), "{length}");
        }
        assert_eq!(read_stored(&[0x08, 0]), Err(Malformed));
    }
}
