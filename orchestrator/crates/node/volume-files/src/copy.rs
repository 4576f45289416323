//! The two ends of a copy, and the rounds between them.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::limits::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX};
use crate::{ChunkId, Digest, Error, Listing, Result, State, blocking};

/// More rounds than any source of ours needs.
const ROUNDS_MAX: u32 = 16;
const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(10);

/// The content of a chunk.
#[derive(Debug, Clone)]
pub struct Chunk {
    /// Its place in the round's listing.
    pub id: ChunkId,
    /// Its bytes.
    pub data: Bytes,
    /// The file of this machine and the offset from which they were read, for a reflink.
    pub(crate) origin: Option<(Arc<File>, u64)>,
}

impl Chunk {
    /// A chunk with these bytes.
    pub fn new(id: ChunkId, data: Bytes) -> Self {
        Self { id, data, origin: None }
    }
}

/// Where files come from. After an error, or a call that was dropped, it is not used again.
#[async_trait]
pub trait Source: Send {
    /// Begins a round. The last one has a [`Listing::state`]; it may be the first.
    async fn list(&mut self) -> Result<Arc<Listing>>;

    /// Reads a batch of chunks of the round, in the order given. It leaves out those that have
    /// changed since they were listed, which fails the copy only in the last round.
    async fn read(&mut self, chunks: &[ChunkId]) -> Result<Vec<Chunk>>;

    /// Called every few seconds while the sink works.
    async fn keep_alive(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Where files go. After an error, or a call that was dropped, it is not used again.
#[async_trait]
pub trait Sink: Send {
    /// Begins a round, and names the chunks that it lacks, in order. It must keep what it has of the
    /// previous round: a live source cannot give an unchanged file again after its pause.
    async fn begin(&mut self, listing: Arc<Listing>) -> Result<Vec<ChunkId>>;

    /// Takes some of the chunks that it has named. [`copy`] has checked their digests.
    async fn write(&mut self, chunks: Vec<Chunk>) -> Result<()>;

    /// Makes the last listing its content, durably. It has been given all chunks that it named.
    async fn commit(&mut self) -> Result<()>;

    /// Called in place of a commit, when a later copy is to go on from here.
    async fn suspend(&mut self) -> Result<()> {
        Ok(())
    }

    /// Called every few seconds while the source works.
    async fn keep_alive(&mut self) -> Result<()> {
        Ok(())
    }
}

/// How far a copy is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// From 1.
    pub round: u32,
    /// Whether no round follows.
    pub is_last_round: bool,
    /// The bytes that the sink lacked when the round began.
    pub bytes_total: u64,
    /// The part of `bytes_total` that is dealt with.
    pub bytes_done: u64,
}

/// A copy that is committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Files, directories and links, with the root.
    pub entries: u64,
    /// The sum of the files' sizes.
    pub bytes: u64,
    /// What the sink was given, in all rounds.
    pub bytes_sent: u64,
    /// The number of rounds.
    pub rounds: u32,
    /// When the copied state existed, and the pause for it.
    pub state: State,
}

/// Is called when a round has begun, and after each batch.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Send + Sync);

/// Makes `sink` hold what `source` has. Dropping the future ends the copy; a new one to the same
/// place sends only what is still missing.
#[tasks::boxed]
pub async fn copy(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    on_progress: &(dyn Fn(Progress) + Send + Sync),
) -> Result<Summary> {
    let mut bytes_sent = 0;
    for round in 1..=ROUNDS_MAX {
        let (listing, bytes) = run_round(source, sink, round, on_progress).await?;
        bytes_sent += bytes;
        if let Some(state) = listing.state {
            sink.commit().await?;
            let entries = listing.entries().len() as u64;
            let bytes = listing.bytes();
            return Ok(Summary { entries, bytes, bytes_sent, rounds: round, state });
        }
    }
    Err(no_last_round())
}

/// As [`copy`], from a source of several directories, which lists them in turn in each round.
/// `sinks` are in the same order, and must need no keep-alive. None is committed before all have
/// their chunks.
#[tasks::boxed]
pub async fn copy_set<S: Sink>(source: &mut dyn Source, sinks: &mut [S]) -> Result<State> {
    for round in 1..=ROUNDS_MAX {
        let mut states = Vec::new();
        for sink in &mut *sinks {
            let (listing, _) = run_round(source, sink, round, &|_| ()).await?;
            states.push(listing.state);
        }
        if states.windows(2).any(|pair| pair[0] != pair[1]) {
            return Err(Error::invalid(
                "the source has taken its directories at different moments",
            ));
        }

        if let Some(state) = states.pop().flatten() {
            for sink in sinks {
                sink.commit().await?;
            }
            return Ok(state);
        }
    }
    Err(no_last_round())
}

fn no_last_round() -> Error {
    Error::invalid(format!("the source has given no last round among {ROUNDS_MAX}"))
}

/// Runs only the first round, which pauses no pod, and returns the bytes sent. Nothing is committed,
/// but a later [`copy`] to the same directory sends only what has changed since.
#[tasks::boxed]
pub async fn precopy(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    on_progress: &(dyn Fn(Progress) + Send + Sync),
) -> Result<u64> {
    let (_, bytes_sent) = run_round(source, sink, 1, on_progress).await?;
    sink.suspend().await?;
    Ok(bytes_sent)
}

/// Returns its listing, and the bytes sent.
async fn run_round(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    round: u32,
    on_progress: OnProgress<'_>,
) -> Result<(Arc<Listing>, u64)> {
    let listing = beside(source.list(), Idle::Sink(sink)).await?;
    let missing = beside(sink.begin(Arc::clone(&listing)), Idle::Source(source)).await?;
    let bytes_sent = send(source, sink, &listing, &missing, round, on_progress).await?;
    Ok((listing, bytes_sent))
}

/// The end that waits for the other.
enum Idle<'a> {
    Source(&'a mut dyn Source),
    Sink(&'a mut dyn Sink),
}

/// Awaits `work`, and keeps the other end alive meanwhile.
async fn beside<T>(work: impl Future<Output = Result<T>>, mut idle: Idle<'_>) -> Result<T> {
    let done = CancellationToken::new();
    let working = async {
        let _done = done.drop_guard_ref();
        work.await
    };
    // A call that has begun is awaited to its end.
    let waiting = async {
        while tokio::time::timeout(KEEP_ALIVE_PERIOD, done.cancelled()).await.is_err() {
            match &mut idle {
                Idle::Source(source) => source.keep_alive().await?,
                Idle::Sink(sink) => sink.keep_alive().await?,
            }
        }
        Ok(())
    };
    Ok(tokio::try_join!(working, waiting)?.0)
}

/// Sends the missing chunks of a round, and returns their bytes. A batch is read while the one
/// before it is written.
async fn send(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    listing: &Arc<Listing>,
    missing: &[ChunkId],
    round: u32,
    on_progress: OnProgress<'_>,
) -> Result<u64> {
    let batches = batches(listing, missing)?;
    let bytes_total = batches.iter().map(|(_, bytes)| bytes).sum();
    let is_last_round = listing.state.is_some();
    let mut progress = Progress { round, is_last_round, bytes_total, bytes_done: 0 };
    on_progress(progress);
    let mut ready = Vec::new();
    let mut bytes_sent = 0;
    for (ids, bytes) in batches {
        let writing = async { if ready.is_empty() { Ok(()) } else { sink.write(ready).await } };
        (ready, ()) = tokio::try_join!(read_checked(source, listing, ids), writing)?;
        bytes_sent += ready.iter().map(|chunk| chunk.data.len() as u64).sum::<u64>();
        progress.bytes_done += bytes;
        on_progress(progress);
    }
    if !ready.is_empty() {
        sink.write(ready).await?;
    }
    Ok(bytes_sent)
}

/// Divides chunks into batches, each with its bytes.
fn batches<'a>(listing: &Listing, chunks: &'a [ChunkId]) -> Result<Vec<(&'a [ChunkId], u64)>> {
    let mut all = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (position, id) in chunks.iter().enumerate() {
        let (_, length) = listing.chunk(*id)?;
        if position - start == BATCH_CHUNKS_MAX || bytes + length > BATCH_BYTES_MAX {
            all.push((&chunks[start..position], bytes as u64));
            (start, bytes) = (position, 0);
        }
        bytes += length;
    }
    all.extend((start < chunks.len()).then_some((&chunks[start..], bytes as u64)));
    Ok(all)
}

/// Reads a batch, and trusts nothing of the answer.
async fn read_checked(
    source: &mut dyn Source,
    listing: &Arc<Listing>,
    ids: &[ChunkId],
) -> Result<Vec<Chunk>> {
    let read = source.read(ids).await?;
    let listing = Arc::clone(listing);
    let ids = ids.to_vec();
    blocking(move |_| {
        let mut chunks = read.iter().peekable();
        for id in ids {
            let (digest, length) = listing.chunk(id)?;
            let why = match chunks.next_if(|chunk| chunk.id == id) {
                Some(Chunk { data, .. }) if data.len() == length && Digest::of(data) == digest => {
                    continue;
                }
                Some(_) => "do not match their checksum",
                None if listing.state.is_none() => continue,
                None => "are no longer at the source",
            };
            let error = Error::invalid(format!("the bytes from offset {} {why}", id.offset()));
            return Err(error.at(&listing.entries()[id.entry as usize].path));
        }
        if chunks.next().is_some() {
            return Err(Error::invalid("the source has sent a chunk that was not asked for"));
        }
        Ok(read)
    })
    .await
}
