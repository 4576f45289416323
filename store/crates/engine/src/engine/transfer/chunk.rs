//! A piece of a snapshot: rows of one table, between two positions.
//!
//! ```text
//! chunk = crc32 of the rest u32 · protobuf message: 1 where it begins, 2 where the next one does, 3 rows
//! rows  = (bytes of the key u32 · bytes of the row u32 · key · row)…
//! ```
//!
//! Integers outside the message are little-endian. Keys and rows are those of the tables `hist` and
//! `cur`; a piece of the facts is a row without a key.

use bytes::{Bytes, BytesMut};
use prost::Message;

use super::{Position, receive::ReceiveError};
use crate::{command::Revision, limits::TRANSFER_CHUNK_BYTES, machine::rows::Version};

#[derive(Message)]
struct ChunkMessage {
    #[prost(message, required, tag = "1")]
    from: PositionMessage,
    #[prost(message, required, tag = "2")]
    next: PositionMessage,
    #[prost(bytes = "bytes", tag = "3")]
    rows: Bytes,
}

/// A [`Position`]. Exactly one of the parts is there, or none at the end.
#[derive(Clone, Message)]
pub(super) struct PositionMessage {
    #[prost(message, optional, tag = "1")]
    history: Option<VersionMessage>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    newest: Option<Bytes>,
    #[prost(uint64, optional, tag = "3")]
    facts: Option<u64>,
}

#[derive(Clone, Copy, Message)]
struct VersionMessage {
    #[prost(int64, tag = "1")]
    main: i64,
    #[prost(uint32, tag = "2")]
    sub: u32,
}

impl From<Position> for PositionMessage {
    fn from(position: Position) -> Self {
        let mut message = Self::default();
        match position {
            Position::History(Version { main: Revision(main), sub }) => {
                message.history = Some(VersionMessage { main, sub });
            }
            Position::Newest(key) => message.newest = Some(key),
            Position::Facts(at) => message.facts = Some(at),
            Position::End => {}
        }
        message
    }
}

impl From<PositionMessage> for Position {
    fn from(message: PositionMessage) -> Self {
        match message {
            PositionMessage { history: Some(VersionMessage { main, sub }), .. } => {
                Self::History(Version { main: Revision(main), sub })
            }
            PositionMessage { newest: Some(key), .. } => Self::Newest(key),
            PositionMessage { facts: Some(at), .. } => Self::Facts(at),
            _ => Self::End,
        }
    }
}

impl Position {
    /// For a message to the sender.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        PositionMessage::from(self.clone()).encode_to_vec().into()
    }

    /// Reads what [`Self::encode`] has written.
    pub fn decode(bytes: Bytes) -> Result<Self, ReceiveError> {
        let message = PositionMessage::decode(bytes);
        message.map(Self::from).map_err(|_| ReceiveError::Damaged("a position"))
    }
}

/// Makes chunks, and hands on each that is full.
pub(super) struct Writer<'a, E> {
    from: Position,
    rows: BytesMut,
    take: &'a mut dyn FnMut(Bytes) -> Result<(), E>,
}

impl<'a, E> Writer<'a, E> {
    pub(super) fn new(from: Position, take: &'a mut dyn FnMut(Bytes) -> Result<(), E>) -> Self {
        Self { from, rows: BytesMut::new(), take }
    }

    /// Adds a row; `next` is where the one after it begins.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        row: &[u8],
        next: impl FnOnce() -> Position,
    ) -> Result<(), E> {
        for part in [key, row] {
            let length = u32::try_from(part.len()).expect("a request is far smaller than 4 GiB");
            self.rows.extend_from_slice(&length.to_le_bytes());
        }
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(row);
        if self.rows.len() >= TRANSFER_CHUNK_BYTES { self.finish(next()) } else { Ok(()) }
    }

    /// Hands on what there is; what follows begins at `next`.
    pub(super) fn finish(&mut self, next: Position) -> Result<(), E> {
        let from = std::mem::replace(&mut self.from, next.clone());
        let rows = self.rows.split().freeze();
        let message = ChunkMessage { from: from.into(), next: next.into(), rows };
        let mut chunk = BytesMut::zeroed(CHECKSUM_BYTES);
        message.encode(&mut chunk).expect("the buffer grows");
        let checksum = crc32fast::hash(&chunk[CHECKSUM_BYTES..]);
        chunk[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
        (self.take)(chunk.freeze())
    }
}

const CHECKSUM_BYTES: usize = 4;

/// A chunk that has arrived whole.
pub(super) struct Chunk {
    pub(super) from: Position,
    pub(super) next: Position,
    rows: Bytes,
}

impl Chunk {
    pub(super) fn decode(mut bytes: Bytes) -> Result<Self, ReceiveError> {
        let damaged = ReceiveError::Damaged("a chunk");
        if bytes.len() < CHECKSUM_BYTES {
            return Err(damaged);
        }
        let checksum = bytes.split_to(CHECKSUM_BYTES);
        if checksum[..] != crc32fast::hash(&bytes).to_le_bytes() {
            return Err(damaged);
        }
        let ChunkMessage { from, next, rows } = ChunkMessage::decode(bytes).map_err(|_| damaged)?;
        Ok(Self { from: from.into(), next: next.into(), rows })
    }

    /// The rows with their keys.
    pub(super) fn rows(&self) -> impl Iterator<Item = Result<(&[u8], &[u8]), ReceiveError>> {
        let mut rest = &self.rows[..];
        std::iter::from_fn(move || (!rest.is_empty()).then(|| row(&mut rest)))
    }
}

fn row<'a>(rest: &mut &'a [u8]) -> Result<(&'a [u8], &'a [u8]), ReceiveError> {
    let key = length(rest)?;
    let row = length(rest)?;
    Ok((part(rest, key)?, part(rest, row)?))
}

fn length(rest: &mut &[u8]) -> Result<usize, ReceiveError> {
    let length = part(rest, size_of::<u32>())?.try_into().expect("as long as was asked for");
    Ok(usize::try_from(u32::from_le_bytes(length)).expect("32 bits fit"))
}

fn part<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], ReceiveError> {
    rest.split_off(..length).ok_or(ReceiveError::Damaged("a row"))
}
