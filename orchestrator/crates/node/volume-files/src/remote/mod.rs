//! A source or sink over a connection from a master to a node.
//!
//! The master upgrades `POST` [`PATH`] to [`PROTOCOL`]. Then it sends requests, one at a time, and
//! the node answers each. A message is the lengths of its head and payload (32 bits each,
//! big-endian), the head in JSON, and the payload. The first request tells what the connection is
//! for. All that the node holds for it ends with the connection.
//!
//! A node that works sends `Working` every second, and a master that waits sends `Ping`, so each
//! notices when the other is gone.

mod client;
mod server;

use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::limits::LISTING_BYTES_MAX;
use crate::{Error, ErrorKind, Listing, Progress, Result, State, Summary, blocking, codec};

pub use client::Connection;
pub use server::{Directories, serve};

/// The kubelet's route.
pub const PATH: &str = "/volumeFiles";
/// The value of `Upgrade`.
pub const PROTOCOL: &str = "volume-files/1";

/// What every release answers to a request of a later one.
const UNKNOWN_MESSAGE: &str = "an unknown message";
const HEAD_BYTES_MAX: u64 = 64 << 10;
/// A write of so many bytes must not take longer than a peer may be silent.
const PIECE_BYTES: usize = 64 << 10;

/// A directory that is to be filled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its name in the node's storage directory.
    pub directory: String,
    /// Its size in bytes, for the class that enforces one.
    pub size: Option<u64>,
}

/// What a node knows of a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryStatus {
    /// Whether it is there, complete or not.
    pub exists: bool,
    /// The pods that have begun to start a container on it, and have not ended: `NAMESPACE/NAME`, or
    /// the uid of one that the node no longer knows by name.
    pub pods: Vec<String>,
}

/// What a connection can do.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Status {
        directory: String,
        /// The uid of the directory's claim, if the node is to take it back from its trash first.
        /// An older node ignores it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        undelete: Option<String>,
    },
    /// This request and the next two are unknown to a node of version 0.3.0.
    Size {
        directory: String,
    },
    Room {
        wanted: u64,
    },
    Rename {
        directory: String,
        to: String,
    },
    OpenSource {
        directory: String,
        pause_max: Duration,
    },
    /// Opens a source of several directories. A node of release 0.3.0 does not know it.
    OpenSet {
        directories: Vec<String>,
        pause_max: Duration,
    },
    OpenSink(Target),
    CopyWithin {
        directory: String,
        target: Target,
        pause_max: Duration,
    },
    List,
    /// With the ids of chunks.
    Read,
    /// With entries.
    Begin(ListingHead),
    /// With chunks.
    Write,
    Commit,
    Suspend,
    Ping,
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    /// The answer is still to come.
    Working(Option<Progress>),
    /// With the chunks of a `Read`, or the ids that a `Begin` lacks.
    Done,
    Status(DirectoryStatus),
    Bytes(u64),
    /// With entries.
    Listing(ListingHead),
    Copied(Summary),
    Failed(Error),
}

/// A listing without its entries.
#[derive(Debug, Serialize, Deserialize)]
struct ListingHead {
    state: Option<State>,
    disk_bytes: u64,
}

impl ListingHead {
    async fn split(listing: std::sync::Arc<Listing>) -> Result<(Self, Vec<u8>)> {
        let head = Self { state: listing.state, disk_bytes: listing.disk_bytes };
        Ok((head, blocking(move |_| Ok(codec::encode_entries(listing.entries()))).await?))
    }

    async fn join(self, entries: Bytes) -> Result<Listing> {
        let decode = move |_: &_| Listing::new(codec::decode_entries(&entries)?, self.state);
        let mut listing = blocking(decode).await?;
        listing.disk_bytes = self.disk_bytes;
        Ok(listing)
    }
}

/// Messages over a stream.
struct Channel {
    stream: Box<dyn Stream>,
    /// How long the peer may neither send nor take a byte.
    silence_max: Duration,
}

impl Channel {
    async fn send(&mut self, head: &(impl Serialize + Sync), payload: &[u8]) -> Result<()> {
        let json = serde_json::to_vec(head).map_err(Error::other)?;
        let mut start = Vec::new();
        codec::put_length(&mut start, json.len());
        codec::put_length(&mut start, payload.len());
        start.extend(json);
        for piece in [&start[..]].into_iter().chain(payload.chunks(PIECE_BYTES)) {
            in_time(self.silence_max, self.stream.write_all(piece)).await?;
        }
        in_time(self.silence_max, self.stream.flush()).await
    }

    async fn receive<T: DeserializeOwned>(&mut self) -> Result<(T, Bytes)> {
        let mut lengths = self.read(8).await?;
        let head = u64::from(lengths.get_u32());
        let payload = u64::from(lengths.get_u32());
        if head > HEAD_BYTES_MAX || payload > LISTING_BYTES_MAX {
            return Err(Error::invalid("a message is too large"));
        }
        let head = self.read(head).await?;
        let payload = self.read(payload).await?;
        let head = serde_json::from_slice(&head);
        Ok((head.map_err(|why| Error::invalid(format!("{UNKNOWN_MESSAGE}: {why}")))?, payload))
    }

    async fn read(&mut self, length: u64) -> Result<Bytes> {
        let mut bytes = Vec::with_capacity(length.try_into().map_err(Error::other)?);
        let mut rest = (&mut self.stream).take(length);
        while rest.limit() > 0 {
            if in_time(self.silence_max, rest.read_buf(&mut bytes)).await? == 0 {
                return Err(broken(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Ok(bytes.into())
    }
}

async fn in_time<T>(limit: Duration, io: impl Future<Output = io::Result<T>>) -> Result<T> {
    timeout(limit, io).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(broken)
}

fn broken(error: io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, format!("the connection was lost: {error}"))
}
