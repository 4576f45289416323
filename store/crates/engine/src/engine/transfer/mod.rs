//! Transfers the whole store to a member that needs purged log entries.
//!
//! The sender walks one [`ConsistentSnapshot`](super::ConsistentSnapshot) while writes go on beside
//! it; the receiver writes a new store beside the one in use, which then takes its place in one
//! step ([`Engine::install`](super::Engine::install)).
//!
//! ```text
//!  snapshot ─▶ history by revision ─▶ newest versions by key ─▶ facts      (send)
//!                      │ chunks, each with a checksum
//!                      ▼
//!  new history files, and one run of the index in state.redb.snapshot      (receive)
//!                      │ rename, once complete and synced
//!                      ▼
//!  state.redb
//! ```
//!
//! Both parts come in the order in which the receiver appends them, and neither side holds more than a
//! chunk. The rows are those of format 3, which every release reads. What follows from them (counts,
//! keys of leases) is not sent.
//!
//! **Any sender will do.** What compaction has forgotten is left out, so what is sent depends on
//! the log entry and the compacted revision alone. A transfer that was interrupted goes on where it
//! stopped, with the same snapshot from any member that has it; with a later one what was received
//! of the history still counts, unless there was a compaction in between ([`Reader::receive`]).
//!
//! Nothing is lost unnoticed: each [`chunk`] says where it begins and where the next one does, and
//! the receiver takes no other.
//!
//! [`Reader::receive`]: super::Reader::receive

mod chunk;
mod receive;
mod send;

use bytes::Bytes;
use prost::Message;

pub use self::receive::{ReceiveError, Received, Receiving};
use crate::{command::Revision, machine::rows::Version};

/// The form of heads, chunks and rows that this version writes and reads.
const FORMAT: u32 = 1;

/// The metadata of a snapshot, which is sent first.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Head {
    #[prost(uint32, tag = "1")]
    format: u32,
    /// The last log entry in it.
    #[prost(uint64, optional, tag = "2")]
    entry: Option<u64>,
    #[prost(int64, tag = "3")]
    revision: i64,
    #[prost(int64, tag = "4")]
    compacted: i64,
    /// Live keys.
    #[prost(uint64, tag = "5")]
    keys: u64,
    /// What its versions count, which is about the room they take.
    #[prost(uint64, tag = "6")]
    retained: u64,
}

impl Head {
    /// Encodes the head for the receiver.
    #[doc(hidden)]
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Decodes the output of [`Self::to_bytes`].
    #[doc(hidden)]
    pub fn from_bytes(bytes: Bytes) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Self::decode(bytes)?)
    }

    /// The last log entry in the snapshot.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        self.entry
    }

    #[must_use]
    pub fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// About how many bytes are to be sent.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.retained
    }
}

/// Where in a snapshot something begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// At the first version from here on.
    History(Version),
    /// After the history, at the newest version of the first key from here on.
    Newest(Bytes),
    /// After the keys, at this byte of the facts.
    Facts(u64),
    /// Nothing follows.
    End,
}

impl Position {
    /// Where every snapshot begins.
    pub const START: Self = Self::History(Version::NONE);
}
