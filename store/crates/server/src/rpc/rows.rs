//! Encodes range responses while the rows are read.
//!
//! A range of a thousand rows would be a thousand pairs of reference-counted slices, then as many
//! messages, then bytes. Here each row is written once, from where the engine found it into the
//! response's buffer, in the encoding of `RangeResponse`:
//!
//! ```text
//! header (1)   kvs (2) … kvs (2)   more (3)   count (4)
//! ```
//!
//! The header is known before the first row and the count after the last, which is the order of the
//! fields. As everywhere in proto3, fields that are zero or empty are left out. A test holds the
//! bytes against what prost makes of the same response.

use prost::Message as _;
use proto::etcdserverpb as pb;
use store_engine::machine::range::{RowSink, Summary};
use store_engine::machine::rows::{Meta, RowBytes};
use store_engine::varint;
use tonic::Status;

use super::unary::{Framed, PREFIX};

// A field's number and its kind: 0 is a number, 2 is bytes with their length in front.
const HEADER: u8 = (1 << 3) | 2;
const KVS: u8 = (2 << 3) | 2;
const MORE: u8 = 3 << 3;
const COUNT: u8 = 4 << 3;
const KEY: u8 = (1 << 3) | 2;
const CREATE_REVISION: u8 = 2 << 3;
const MOD_REVISION: u8 = 3 << 3;
const VERSION: u8 = 4 << 3;
const VALUE: u8 = (5 << 3) | 2;
const LEASE: u8 = 6 << 3;
const SUCCEEDED: u8 = 2 << 3;
const RESPONSES: u8 = (3 << 3) | 2;
const RESPONSE_RANGE: u8 = (1 << 3) | 2;
const REVISION: u8 = 3 << 3;

/// Room for a small row or two and what is around them; more is made by doubling.
const BYTES_AT_FIRST: usize = 512;
/// When the first row is here its siblings are taken to be alike, up to this much.
const BYTES_AHEAD_MAX: usize = 1 << 20;
/// What a sibling may be longer, by a digit here and there, before all that was written moves.
const ROW_SLACK: usize = 4;
/// What comes behind the rows.
const AFTER_ROWS: usize = 16;

/// A response under construction.
pub(super) struct RangeFrame {
    out: Vec<u8>,
    /// The expected number of rows, if the request gives one.
    rows: Option<usize>,
}

impl RangeFrame {
    pub(super) fn new(header: &pb::ResponseHeader, rows: Option<usize>) -> Self {
        let mut out = Vec::with_capacity(BYTES_AT_FIRST);
        out.resize(PREFIX, 0);
        out.push(HEADER);
        varint::put(&mut out, header.encoded_len() as u64);
        header.encode(&mut out).expect("a vector grows");
        Self { out, rows }
    }

    pub(super) fn finish(mut self, summary: Summary) -> Result<Framed, Status> {
        put_number(&mut self.out, MORE, summary.more.into());
        put_number(&mut self.out, COUNT, summary.count);
        Framed::finish(self.out)
    }

    /// Makes room for a row, and at the first one for its siblings too.
    fn reserve(&mut self, bytes: usize) {
        let rows = self.rows.take().unwrap_or(1);
        let alike = bytes.saturating_add(ROW_SLACK).saturating_mul(rows).saturating_add(AFTER_ROWS);
        self.out.reserve(bytes.max(alike.min(BYTES_AHEAD_MAX)));
    }
}

impl RowSink for RangeFrame {
    fn row(&mut self, key: RowBytes<'_>, meta: &Meta, value: RowBytes<'_>) {
        let length = row_length(key.as_slice(), meta, value.as_slice());
        self.reserve(field_length(length));
        put_length(&mut self.out, KVS, length);
        put_row(&mut self.out, key.as_slice(), meta, value.as_slice());
    }
}

/// A `TxnResponse` under construction, for a transaction that only reads single keys.
pub(super) struct GetsFrame {
    /// Both kinds of response begin with the same header.
    frame: RangeFrame,
    revision: i64,
    /// The current get has found a row, and its response is written.
    has_row: bool,
}

impl GetsFrame {
    pub(super) fn new(header: &pb::ResponseHeader, gets: usize) -> Self {
        let mut frame = RangeFrame::new(header, Some(gets));
        put_number(&mut frame.out, SUCCEEDED, 1);
        Self { frame, revision: header.revision, has_row: false }
    }

    /// Must follow each get.
    pub(super) fn end_get(&mut self, summary: Summary) {
        if !std::mem::take(&mut self.has_row) {
            self.begin_response(number_length(summary.count));
            put_number(&mut self.frame.out, COUNT, summary.count);
        }
    }

    pub(super) fn finish(self) -> Result<Framed, Status> {
        Framed::finish(self.frame.out)
    }

    /// Writes the response to one get up to the end of its header, which holds only the revision.
    fn begin_response(&mut self, bytes_after_header: usize) {
        let header_length = number_length(self.revision);
        let range_length = field_length(header_length) + bytes_after_header;
        let op_length = field_length(range_length);
        self.frame.reserve(field_length(op_length));

        let out = &mut self.frame.out;
        put_length(out, RESPONSES, op_length);
        put_length(out, RESPONSE_RANGE, range_length);
        put_length(out, HEADER, header_length);
        put_number(out, REVISION, self.revision);
    }
}

impl RowSink for GetsFrame {
    fn row(&mut self, key: RowBytes<'_>, meta: &Meta, value: RowBytes<'_>) {
        let length = row_length(key.as_slice(), meta, value.as_slice());
        self.begin_response(field_length(length) + number_length(1));
        self.has_row = true;

        let out = &mut self.frame.out;
        put_length(out, KVS, length);
        put_row(out, key.as_slice(), meta, value.as_slice());
        put_number(out, COUNT, 1);
    }
}

#[inline]
fn put_row(out: &mut Vec<u8>, key: &[u8], meta: &Meta, value: &[u8]) {
    put_bytes(out, KEY, key);
    put_number(out, CREATE_REVISION, meta.create.0);
    put_number(out, MOD_REVISION, meta.at.main.0);
    put_number(out, VERSION, meta.version);
    put_bytes(out, VALUE, value);
    put_number(out, LEASE, meta.lease.0);
}

#[inline]
fn row_length(key: &[u8], meta: &Meta, value: &[u8]) -> usize {
    bytes_length(key)
        + number_length(meta.create.0)
        + number_length(meta.at.main.0)
        + number_length(meta.version)
        + bytes_length(value)
        + number_length(meta.lease.0)
}

fn put_length(out: &mut Vec<u8>, field: u8, length: usize) {
    out.push(field);
    varint::put(out, length as u64);
}

/// The size of a field whose content has this length.
fn field_length(length: usize) -> usize {
    1 + varint::length(length as u64) + length
}

fn put_bytes(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_length(out, field, bytes.len());
        out.extend_from_slice(bytes);
    }
}

fn bytes_length(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { field_length(bytes.len()) }
}

fn put_number(out: &mut Vec<u8>, field: u8, number: i64) {
    if number != 0 {
        out.push(field);
        varint::put(out, number.cast_unsigned());
    }
}

fn number_length(number: i64) -> usize {
    if number == 0 { 0 } else { 1 + varint::length(number.cast_unsigned()) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::mvccpb;

    use super::*;
    use store_engine::command::{LeaseId, Revision};
    use store_engine::machine::rows::{Links, Version};

    fn row(key: &'static [u8], numbers: [i64; 4], value: Vec<u8>) -> mvccpb::KeyValue {
        let [create_revision, mod_revision, version, lease] = numbers;
        let (key, value) = (Bytes::from_static(key), Bytes::from(value));
        mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }
    }

    fn encode(response: &pb::RangeResponse, rows: Option<usize>) -> Framed {
        let header = response.header.as_ref().expect("every answer has one");
        let mut frame = RangeFrame::new(header, rows);
        let summary = write_rows(response, &mut frame);
        frame.finish(summary).expect("small")
    }

    fn write_rows(response: &pb::RangeResponse, frame: &mut impl RowSink) -> Summary {
        for kv in &response.kvs {
            let meta = Meta {
                at: Version { main: Revision(kv.mod_revision), sub: 0 },
                create: Revision(kv.create_revision),
                version: kv.version,
                lease: LeaseId(kv.lease),
                links: Links::default(),
            };
            frame.row(RowBytes::Shared(&kv.key), &meta, RowBytes::Borrowed(&kv.value));
        }
        Summary { more: response.more, count: response.count }
    }

    fn prost_writes(response: &pb::RangeResponse) -> Framed {
        Framed::of(response).expect("small")
    }

    #[test]
    fn gets_are_written_as_prost_writes_them() {
        let header = pb::ResponseHeader { revision: 300, ..Default::default() };
        let mut frame = GetsFrame::new(&header, 3);
        let header = Some(header);
        let mut expected = pb::TxnResponse { header, succeeded: true, responses: Vec::new() };

        for length in (0..150).chain([20_000]) {
            let found = vec![row(b"key", [1, 200, 3, 4], vec![b'v'; length])];
            for (kvs, count) in [(found, 1), (Vec::new(), 0), (Vec::new(), 1)] {
                let range = pb::RangeResponse { header, kvs, more: false, count };
                let summary = write_rows(&range, &mut frame);
                frame.end_get(summary);
                let response = Some(pb::response_op::Response::ResponseRange(range));
                expected.responses.push(pb::ResponseOp { response });
            }
        }
        assert_eq!(frame.finish().expect("small"), Framed::of(&expected).expect("small"));
    }

    /// Goal: the bytes are those of prost, at every length of every number and string.
    #[test]
    fn rows_are_written_as_prost_writes_them() {
        let header =
            pb::ResponseHeader { cluster_id: u64::MAX, member_id: 7, revision: 300, raft_term: 2 };
        let mut response = pb::RangeResponse { header: Some(header), ..Default::default() };
        assert_eq!(encode(&response, None), prost_writes(&response), "nothing found");
        for shift in 0..63 {
            let number = 1 << shift;
            response.count = number;
            response.more = shift % 2 == 0;
            let value = vec![b'v'; usize::try_from(shift * shift).expect("small")];
            response.kvs.push(row(b"key", [number, number - 1, number + 1, -number], value));
            response.kvs.push(row(b"", [0; 4], Vec::new()));
            assert_eq!(encode(&response, None), prost_writes(&response), "{shift}");
        }
        response.kvs.push(row(b"large", [1, 2, 3, i64::MIN], vec![0; 100_000]));
        for rows in [None, Some(0), Some(1), Some(1_000), Some(usize::MAX)] {
            assert_eq!(encode(&response, rows), prost_writes(&response), "{rows:?} expected");
        }
    }
}
