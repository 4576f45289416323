//! Turns the bytes from a client into the bytes for `h2`, with invalid authorities moved to `host`.
//!
//! Only header blocks are held back, and only until their last frame; a client may send nothing
//! else in between. All other frames pass as they arrive.
//!
//! A first block that is malformed or over a limit passes unchanged, and `h2` reacts to it. Once
//! blocks are re-encoded, `h2` no longer has the client's dynamic table and cannot be given an
//! original block, so a bad block ends the connection with `PROTOCOL_ERROR`.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::HeaderValue;
use http::uri::Authority;

use super::hpack::{Decoder, Field, TABLE_BYTES_MAX};

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;

/// `SETTINGS_MAX_FRAME_SIZE`. The server leaves it at the protocol's default.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

/// Frames of one header block: as many as `h2` accepts when header lists are limited to 64 KiB.
const BLOCK_FRAMES_MAX: usize = 7;

/// Fields of one header block. At 32 bytes of overhead each, `h2` ends the connection at this count
/// too: four times the limit on a header list.
const FIELDS_MAX: usize = 8192;

// Frame types.
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;

// Flags.
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// A CONTINUATION frame that continues nothing. `h2` answers it with GOAWAY and `PROTOCOL_ERROR`.
const PROTOCOL_VIOLATION: &[u8] = &[0, 0, 0, CONTINUATION, END_HEADERS, 0, 0, 0, 0];

/// The client-to-server half of one connection.
///
/// If [`Self::pull`] is called until it returns `None` before each [`Self::push`], the rewriter
/// holds at most one header block besides the bytes just pushed.
pub(super) struct Rewriter {
    state: State,
    input: BytesMut,
    /// Bytes of the preface or of the current frame that are still to pass unchanged.
    passing: usize,
}

enum State {
    /// The first header block is not complete yet.
    Undecided,
    /// All bytes pass unchanged.
    Transparent,
    /// Every header block is re-encoded.
    Rewriting(Decoder),
    /// A block could not be re-encoded; nothing passes any more.
    Failed,
}

impl Rewriter {
    pub(super) fn new() -> Self {
        Self { state: State::Undecided, input: BytesMut::new(), passing: PREFACE_BYTES }
    }

    /// Adds bytes from the client.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if !self.has_failed() {
            self.input.extend_from_slice(bytes);
        }
    }

    /// The next bytes for `h2`, never empty; `None` if more input is needed.
    pub(super) fn pull(&mut self) -> Option<Bytes> {
        if self.input.is_empty() {
            // An idle connection keeps no buffer.
            self.input = BytesMut::new();
            return None;
        }
        if self.is_transparent() {
            return Some(self.input.split().freeze());
        }
        if self.passing == 0 {
            let header = FrameHeader::parse(&self.input)?;
            if header.kind == HEADERS {
                return self.pull_block();
            }
            self.passing = FRAME_HEADER_BYTES + header.length;
        }
        let length = self.passing.min(self.input.len());
        self.passing -= length;
        Some(self.input.split_to(length).freeze())
    }

    /// Whether all further output equals the input, so that the rewriter can be bypassed.
    pub(super) fn is_transparent(&self) -> bool {
        matches!(self.state, State::Transparent)
    }

    /// Whether the output has ended with a frame that makes `h2` close the connection.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.state, State::Failed)
    }

    /// [`Self::pull`] when the input starts with a HEADERS frame.
    fn pull_block(&mut self) -> Option<Bytes> {
        let block = match Block::parse(&self.input) {
            Ok(block) => Some(block),
            Err(ParseError::Incomplete) => return None,
            Err(ParseError::Invalid) => None,
        };
        if matches!(self.state, State::Undecided) {
            self.state = match block.as_ref().and_then(|block| first_authority(&block.fields)) {
                Some(authority) if must_move(&authority) => State::Rewriting(Decoder::default()),
                _ => State::Transparent,
            };
        }
        let State::Rewriting(decoder) = &mut self.state else {
            return Some(self.input.split().freeze());
        };
        if let Some(block) = block
            && let Some(fields) = decode(decoder, &block.fields)
        {
            self.input.advance(block.wire_bytes);
            return Some(block.reframe(&move_authority(fields)));
        }
        (self.state, self.input) = (State::Failed, BytesMut::new());
        Some(Bytes::from_static(PROTOCOL_VIOLATION))
    }
}

/// The `:authority` of a connection's first block. No field behind it is decoded.
fn first_authority(block: &[u8]) -> Option<Field> {
    /// A request has each of `:method`, `:scheme`, `:authority`, `:path`, `:protocol` at most once.
    const PSEUDO_FIELDS_MAX: usize = 5;
    let mut decoder = Decoder::default();
    let mut rest = decoder.start_block(block)?;
    let fields = std::iter::from_fn(|| decoder.take_field(&mut rest));
    fields.take(PSEUDO_FIELDS_MAX).take_while(Field::is_pseudo).find(is_authority)
}

fn is_authority(field: &Field) -> bool {
    field.name == b":authority"
}

/// Whether `h2` refuses the value as `:authority` and accepts it as `host`.
fn must_move(authority: &Field) -> bool {
    let value = authority.value.as_slice();
    Authority::try_from(value).is_err() && HeaderValue::from_bytes(value).is_ok()
}

/// All fields of a block. `None` if it is malformed or a decompression bomb.
fn decode(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<Field>> {
    // Huffman coding saves less than half, and a real request refers to a table entry about once.
    // The limit on the size of a header list is left to `h2`, which answers 431.
    let mut allowance = 2 * (block.len() + TABLE_BYTES_MAX);
    let mut rest = decoder.start_block(block)?;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let field = decoder.take_field(&mut rest)?;
        allowance = allowance.checked_sub(field.name.len() + field.value.len())?;
        fields.push(field);
        if fields.len() > FIELDS_MAX {
            return None;
        }
    }
    Some(fields)
}

/// Replaces an invalid `:authority` by `host`, which overrides a `host` from the client. Trailers
/// and requests with repeated or misplaced pseudo-headers are left for `h2` to judge.
fn move_authority(mut fields: Vec<Field>) -> Vec<Field> {
    let is_request = fields.iter().any(|field| field.name == b":method")
        && fields.is_sorted_by_key(|field| !field.is_pseudo())
        && fields.iter().filter(|field| is_authority(field)).count() == 1;
    if is_request
        && let Some(at) = fields.iter().position(|field| is_authority(field) && must_move(field))
    {
        let Field { value, .. } = fields.remove(at);
        fields.retain(|field| field.name != b"host");
        fields.push(Field { name: b"host".to_vec(), value });
    }
    fields
}

#[derive(Clone, Copy)]
struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl FrameHeader {
    fn parse(input: &[u8]) -> Option<Self> {
        let [l0, l1, l2, kind, flags, stream @ ..] = *input.first_chunk::<FRAME_HEADER_BYTES>()?;
        let length = usize::from(l0) << 16 | usize::from(l1) << 8 | usize::from(l2);
        // The highest bit is reserved.
        Some(Self { length, kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) })
    }

    fn encode(self, output: &mut Vec<u8>) {
        output.put_uint(self.length as u64, 3);
        output.put_slice(&[self.kind, self.flags]);
        output.put_u32(self.stream);
    }
}

/// A HEADERS frame joined with its CONTINUATION frames, without padding.
struct Block {
    first: FrameHeader,
    /// Stream dependency and weight; empty without the PRIORITY flag.
    priority: Vec<u8>,
    /// The fields, in HPACK.
    fields: Vec<u8>,
    /// The size of all its frames in the input.
    wire_bytes: usize,
}

enum ParseError {
    Incomplete,
    Invalid,
}

impl Block {
    /// Parses the block at the start of `input`. Copies nothing until the block is complete, so it
    /// is cheap to try again after each byte.
    fn parse(input: &[u8]) -> Result<Self, ParseError> {
        let first = FrameHeader::parse(input).ok_or(ParseError::Incomplete)?;
        let mut payloads: [&[u8]; BLOCK_FRAMES_MAX] = Default::default();
        let mut rest = input;
        for nth in 0..BLOCK_FRAMES_MAX {
            let header = FrameHeader::parse(rest).ok_or(ParseError::Incomplete)?;
            let continues = header.kind == CONTINUATION && header.stream == first.stream;
            if header.length > PAYLOAD_BYTES_MAX || (nth > 0 && !continues) {
                return Err(ParseError::Invalid);
            }
            let frame = rest.split_off(..FRAME_HEADER_BYTES + header.length);
            payloads[nth] = &frame.ok_or(ParseError::Incomplete)?[FRAME_HEADER_BYTES..];
            if header.flags & END_HEADERS != 0 {
                let (priority, fragment) =
                    split_headers_payload(first.flags, payloads[0]).ok_or(ParseError::Invalid)?;
                payloads[0] = fragment;
                let priority = priority.to_vec();
                let fields = payloads.concat();
                return Ok(Self { first, priority, fields, wire_bytes: input.len() - rest.len() });
            }
        }
        Err(ParseError::Invalid)
    }

    /// The frames of this block with other fields in it.
    fn reframe(self, fields: &[Field]) -> Bytes {
        let mut payload = self.priority;
        for field in fields {
            field.encode(&mut payload);
        }
        let flags = self.first.flags & (END_STREAM | PRIORITY);
        let mut header = FrameHeader { flags, ..self.first };
        let mut output = Vec::with_capacity(FRAME_HEADER_BYTES + payload.len());
        let mut rest = payload.as_slice();
        loop {
            let fragment;
            (fragment, rest) = rest.split_at(rest.len().min(PAYLOAD_BYTES_MAX));
            header.length = fragment.len();
            if rest.is_empty() {
                header.flags |= END_HEADERS;
            }
            header.encode(&mut output);
            output.extend_from_slice(fragment);
            if rest.is_empty() {
                return output.into();
            }
            (header.kind, header.flags) = (CONTINUATION, 0);
        }
    }
}

/// The priority and the block fragment of a HEADERS frame. `None` if the payload is too short.
fn split_headers_payload(flags: u8, mut payload: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let padding = usize::from(*payload.split_off_first()?);
        payload = &payload[..payload.len().checked_sub(padding)?];
    }
    payload.split_at_checked(if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES })
}
