//! The protobuf messages in etcd's database and log, with the fields that are needed here.
//!
//! They are declared here because several are internal to etcd, and so missing from its API.
//! Unknown fields are skipped, so that a file of a newer etcd can be read.

use bytes::Bytes;
use prost::encoding::{
    DecodeContext, WireType, decode_key, encode_key, encode_varint, int64, skip_field,
};
use prost::{DecodeError, Message};

/// Bytes that are no protobuf message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored value is not the protobuf message it should be")]
pub(super) struct Malformed;

impl From<DecodeError> for Malformed {
    fn from(_: DecodeError) -> Self {
        Self
    }
}

pub(super) fn encode(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

pub(super) fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Malformed> {
    Ok(M::decode(bytes)?)
}

/// `leasepb.Lease`
#[derive(Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(super) remaining: i64,
}

/// `etcdserverpb.AlarmMember`
#[derive(Message)]
pub(super) struct Alarm {
    #[prost(uint64, tag = "1")]
    pub(super) member: u64,
    #[prost(uint64, tag = "2")]
    pub(super) kind: u64,
}

/// `authpb.User`
#[derive(Message)]
pub(super) struct User {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) password: Bytes,
    #[prost(string, repeated, tag = "3")]
    pub(super) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<UserOptions>,
}

/// `authpb.UserAddOptions`
#[derive(Message)]
pub(super) struct UserOptions {
    #[prost(bool, tag = "1")]
    pub(super) no_password: bool,
}

/// `authpb.Role`
#[derive(Message)]
pub(super) struct Role {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) permissions: Vec<Permission>,
}

/// `authpb.Permission`
#[derive(Message)]
pub(super) struct Permission {
    #[prost(uint64, tag = "1")]
    pub(super) kind: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) range_end: Bytes,
}

/// `walpb.Record`
#[derive(Message)]
pub(super) struct Record {
    #[prost(uint64, tag = "1")]
    pub(super) kind: u64,
    #[prost(uint64, tag = "2")]
    pub(super) crc: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

/// `etcdserverpb.Metadata`
#[derive(Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub(super) node: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster: u64,
}

/// `raftpb.HardState`
#[derive(Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "2")]
    pub(super) vote: u64,
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

/// `raftpb.Entry`
#[derive(Message)]
pub(super) struct Entry {
    #[prost(uint64, tag = "1")]
    pub(super) kind: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

/// `mvccpb.KeyValue`: one version of one key. Nearly all of a database is such messages, so this
/// one borrows its bytes, which a derived message cannot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored<'a> {
    pub(super) key: &'a [u8],
    pub(super) create: i64,
    pub(super) modified: i64,
    pub(super) version: i64,
    pub(super) value: &'a [u8],
    pub(super) lease: i64,
}

impl Stored<'_> {
    /// Replaces the content of `out`. Empty and zero fields are left out, as in proto3.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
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
pub(super) fn read_stored(mut rest: &[u8]) -> Result<Stored<'_>, Malformed> {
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
