//! SPDY/3.1 frames, as far as Kubernetes' streams need them. *Pure.*
//!
//! ```text
//! control  1 | version:15 | type:16 | flags:8 | length:24 | payload
//! data     0 | stream id:31         | flags:8 | length:24 | payload
//! ```
//!
//! The header blocks of one direction are one zlib stream with a preset dictionary.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};

use object_model::limits::CONTROL_BYTES_MAX;

/// The preset dictionary that the protocol's specification lists.
const DICTIONARY: &[u8] = include_bytes!("dictionary.bin");

const CONTROL_V3: u32 = 0x8003_0000;
const ID_MASK: u32 = 0x7fff_ffff;
const FIN: u8 = 1;
const SYN_STREAM: u32 = 1;
const SYN_REPLY: u32 = 2;
const RST_STREAM: u32 = 3;
const PING: u32 = 6;
const HEADERS: u32 = 8;
/// The status of a reset.
const CANCEL: u32 = 5;

/// A stream's number within its connection.
pub type StreamId = u32;

/// A frame from the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// Header names are in lower case.
    Open {
        id: StreamId,
        headers: BTreeMap<String, String>,
    },
    /// A long frame comes in several pieces.
    Data {
        id: StreamId,
        bytes: Bytes,
        fin: bool,
    },
    Reset(StreamId),
    Ping(u32),
}

/// A frame from the server.
#[derive(Debug)]
pub enum Reply {
    Accept(StreamId),
    /// Less than 16 MiB.
    Data(StreamId, Bytes),
    Fin(StreamId),
    Reset(StreamId),
    Ping(u32),
}

/// A protocol error, which ends the connection.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed SPDY frame: {0}")]
pub struct Malformed(&'static str);

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self("truncated")
    }
}

/// Bytes in, frames out.
pub struct Decoder {
    buffer: BytesMut,
    zlib: Decompress,
    /// The data frame that has begun: its stream, the bytes still to come, its FIN flag.
    data: Option<(StreamId, usize, bool)>,
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder {
    /// A decoder for a new connection.
    pub fn new() -> Self {
        Self { buffer: BytesMut::new(), zlib: Decompress::new(true), data: None }
    }

    /// Appends bytes that were read from the connection.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next frame, or `None` until more bytes are pushed.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, Malformed> {
        loop {
            if let Some((id, left, fin)) = self.data {
                let taken = left.min(self.buffer.len());
                if taken == 0 && left > 0 {
                    return Ok(None);
                }
                self.data = (taken < left).then_some((id, left - taken, fin));
                let bytes = self.buffer.split_to(taken).freeze();
                return Ok(Some(Frame::Data { id, bytes, fin: fin && taken == left }));
            }
            let Some(mut head) = self.buffer.get(..8) else { return Ok(None) };
            let word = head.get_u32();
            let flags = head[0];
            let length = (head.get_u32() & 0xff_ffff) as usize;
            if word & !ID_MASK == 0 {
                self.buffer.advance(8);
                self.data = Some((word, length, flags & FIN != 0));
                continue;
            }
            if word & 0xffff_0000 != CONTROL_V3 {
                return Err(Malformed("not version 3"));
            }
            if length > CONTROL_BYTES_MAX {
                return Err(Malformed("control frame too long"));
            }
            if self.buffer.len() < 8 + length {
                return Ok(None);
            }
            let frame = self.buffer.split_to(8 + length);
            if let Some(frame) = self.control(word & 0xffff, flags, &frame[8..])? {
                return Ok(Some(frame));
            }
        }
    }

    fn control(
        &mut self,
        kind: u32,
        flags: u8,
        mut payload: &[u8],
    ) -> Result<Option<Frame>, Malformed> {
        Ok(match kind {
            SYN_STREAM | HEADERS => {
                let id = payload.try_get_u32()? & ID_MASK;
                if kind == SYN_STREAM {
                    // Associated stream, priority and slot.
                    payload.try_get_uint(6)?;
                }
                let headers = self.headers(payload)?;
                self.data = (flags & FIN != 0).then_some((id, 0, true));
                (kind == SYN_STREAM).then_some(Frame::Open { id, headers })
            }
            RST_STREAM => Some(Frame::Reset(payload.try_get_u32()? & ID_MASK)),
            PING => Some(Frame::Ping(payload.try_get_u32()?)),
            // Kubernetes' clients use neither settings nor windows, and close after a GOAWAY.
            _ => None,
        })
    }

    fn headers(&mut self, deflated: &[u8]) -> Result<BTreeMap<String, String>, Malformed> {
        let mut block = Vec::with_capacity(CONTROL_BYTES_MAX);
        let before = self.zlib.total_in();
        let mut inflated = self.zlib.decompress_vec(deflated, &mut block, FlushDecompress::Sync);
        if inflated.as_ref().is_err_and(|error| error.needs_dictionary().is_some()) {
            self.zlib.set_dictionary(DICTIONARY).map_err(|_| Malformed("unknown dictionary"))?;
            let read = usize::try_from(self.zlib.total_in() - before).unwrap_or(usize::MAX);
            let rest = deflated.get(read..).unwrap_or_default();
            inflated = self.zlib.decompress_vec(rest, &mut block, FlushDecompress::Sync);
        }
        if inflated.is_err() || block.len() >= CONTROL_BYTES_MAX {
            return Err(Malformed("header block corrupt or too long"));
        }
        let mut block = block.as_slice();
        let count = block.try_get_u32()?;
        let mut text = || {
            let length = block.try_get_u32()? as usize;
            let text = block.split_off(..length).ok_or(Malformed("truncated"))?;
            Ok::<_, Malformed>(String::from_utf8_lossy(text).into_owned())
        };
        (0..count).map(|_| Ok((text()?.to_ascii_lowercase(), text()?))).collect()
    }
}

/// Replies in, bytes out.
pub(crate) struct Encoder(Compress);

impl Encoder {
    pub(crate) fn new() -> Self {
        let mut zlib = Compress::new(Compression::fast(), true);
        zlib.set_dictionary(DICTIONARY).expect("a new stream takes a dictionary");
        Self(zlib)
    }

    pub(crate) fn encode(&mut self, reply: &Reply) -> Bytes {
        match reply {
            Reply::Accept(id) => {
                let no_headers = self.deflate(&[0; 4]);
                frame(CONTROL_V3 | SYN_REPLY, 0, &[&id.to_be_bytes(), &no_headers])
            }
            Reply::Data(id, bytes) => frame(*id, 0, &[bytes]),
            Reply::Fin(id) => frame(*id, FIN, &[]),
            Reply::Reset(id) => {
                frame(CONTROL_V3 | RST_STREAM, 0, &[&id.to_be_bytes(), &CANCEL.to_be_bytes()])
            }
            Reply::Ping(number) => frame(CONTROL_V3 | PING, 0, &[&number.to_be_bytes()]),
        }
    }

    /// The frame by which a client opens a stream, with one header.
    pub(crate) fn open(&mut self, id: StreamId, name: &str, value: &str) -> Bytes {
        let mut block = vec![0_u8, 0, 0, 1];
        for text in [name, value] {
            block.put_uint(text.len() as u64, 4);
            block.put_slice(text.as_bytes());
        }
        frame(CONTROL_V3 | SYN_STREAM, 0, &[&id.to_be_bytes(), &[0; 6], &self.deflate(&block)])
    }

    fn deflate(&mut self, block: &[u8]) -> Vec<u8> {
        let mut deflated = Vec::with_capacity(2 * block.len() + 64);
        self.0.compress_vec(block, &mut deflated, FlushCompress::Sync).expect("there is room");
        deflated
    }
}

fn frame(word: u32, flags: u8, payload: &[&[u8]]) -> Bytes {
    let length: usize = payload.iter().map(|part| part.len()).sum();
    assert!(length < 1 << 24, "a frame's length has 24 bits");
    let mut frame = BytesMut::with_capacity(8 + length);
    frame.put_u32(word);
    frame.put_u8(flags);
    frame.put_uint(length as u64, 3);
    payload.iter().for_each(|part| frame.put_slice(part));
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn open(client: &mut Encoder, id: u8, block: &[u8]) -> Bytes {
        frame(CONTROL_V3 | SYN_STREAM, 0, &[&[0, 0, 0, id], &[0; 6], &client.deflate(block)])
    }

    fn session() -> Vec<u8> {
        let mut client = Encoder::new();
        let block = b"\0\0\0\x01\0\0\0\x04Port\0\0\0\x0280";
        let (first, second) = (open(&mut client, 1, block), open(&mut client, 3, block));
        [first, second, frame(3, FIN, &[b"hi"]), client.encode(&Reply::Reset(1))].concat()
    }

    fn decode(bytes: &[u8], step: usize) -> Result<Vec<Frame>, Malformed> {
        let (mut decoder, mut frames) = (Decoder::new(), Vec::new());
        for piece in bytes.chunks(step) {
            decoder.push(piece);
            while let Some(frame) = decoder.next_frame()? {
                frames.push(frame);
            }
        }
        Ok(frames)
    }

    #[test]
    fn frames_are_read_byte_by_byte() {
        let open = |id| Frame::Open { id, headers: [("port".into(), "80".into())].into() };
        let data = |text: &'static str, fin| Frame::Data { id: 3, bytes: text.into(), fin };
        let frames = vec![open(1), open(3), data("h", false), data("i", true), Frame::Reset(1)];
        assert_eq!(decode(&session(), 1), Ok(frames));
    }

    #[test]
    fn a_header_block_that_inflates_without_end_is_refused() {
        let bomb = open(&mut Encoder::new(), 1, &vec![0; 200_000]);
        assert_eq!(decode(&bomb, 100), Err(Malformed("header block corrupt or too long")));
    }

    proptest! {
        #[test]
        fn damage_never_panics(changes: Vec<(usize, u8)>, step in 1..200_usize) {
            let mut bytes = session();
            for (at, byte) in changes.into_iter().take(3) {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            let _ = decode(&bytes, step);
        }
    }
}
