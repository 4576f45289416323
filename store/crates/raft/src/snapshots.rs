//! InstallSnapshot: sends the whole store to a follower that needs purged entries.
//!
//! ```text
//!  leader   full_snapshot ─▶ head ─▶ │ ─▶ where to resume         here: Connection, send
//!                            chunks ─▶ │ ─▶ complete ─▶ openraft ─▶ installed  there: SnapshotReceiver
//! ```
//!
//! The snapshot is read while writes continue, with pauses that leave the disk to clients. Received
//! chunks survive a broken connection or a leader change: the next attempt resumes after them.
//! Meanwhile the leader retains the entries that follow the snapshot ([`SnapshotsInFlight`]).

use super::machine::{Checkpoint, Failure};
use super::peers::{PeerAddress, Peers, SnapshotChunk, SnapshotSession, Unreachable};
use base::blocking::try_blocking;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use store_engine::logging;
use store_engine::wal::Vote;

/// A snapshot for another member.
pub trait Outgoing: Send + 'static {
    /// The snapshot's metadata, which is sent first.
    fn head(&self) -> Bytes;

    /// Gives all chunks from a position on to `take`, until that refuses one. Reads the disk.
    fn send(&self, from: Bytes, take: &mut dyn FnMut(Bytes) -> bool) -> Result<(), Failure>;
}

/// A partially received snapshot.
pub trait Incoming: Sized + Send + 'static {
    /// The completely received snapshot.
    type Whole: Send + 'static;

    /// Where the next chunk has to begin.
    fn next(&self) -> Bytes;

    /// Takes a chunk. One that is refused changes nothing.
    fn take(&mut self, chunk: Bytes) -> Result<(), Failure>;

    fn is_complete(&self) -> bool;

    /// Makes the snapshot durable. It has no effect until it is installed.
    fn finish(self) -> Result<(Checkpoint, Self::Whole), Failure>;
}

/// Chunks that are read ahead of the transport, and that the receiver takes from it at once.
const CHUNKS_WAITING_MAX: usize = 4;

/// The longest pause between two chunks: a slow read may have waited for the disk rather than used
/// it.
const THROTTLE_MAX: Duration = Duration::from_millis(20);

/// Reading a chunk takes up to this long without using the disk.
const CACHED_READ: Duration = Duration::from_millis(1);

/// Sends a snapshot to a member, and returns the member's vote afterwards.
pub(crate) async fn send(
    peers: &impl Peers,
    to: &PeerAddress,
    vote: Vote,
    snapshot: impl Outgoing,
) -> Result<Vote, Unreachable> {
    let SnapshotSession { number, next } = peers.offer_snapshot(to, snapshot.head()).await?;
    let (chunks, sending) = mpsc::channel(CHUNKS_WAITING_MAX);
    tokio::task::spawn_blocking(move || {
        let mut began = Instant::now();
        let sent = snapshot.send(next, &mut |chunk| {
            // Pause as long as the read used the disk, to leave half of its time to clients.
            std::thread::sleep(began.elapsed().saturating_sub(CACHED_READ).min(THROTTLE_MAX));
            let taken = chunks.blocking_send(SnapshotChunk { vote, number, chunk }).is_ok();
            began = Instant::now();
            taken
        });
        if let Err(error) = sent {
            logging::error!(%error, "a snapshot for another member cannot be read");
        }
    });
    peers.send_snapshot(to, sending).await
}

/// The log indexes of the snapshots being sent. Their receivers will need the entries after them.
#[derive(Default)]
pub(crate) struct SnapshotsInFlight(Mutex<Vec<u64>>);

impl SnapshotsInFlight {
    fn lock(&self) -> MutexGuard<'_, Vec<u64>> {
        self.0.lock()
    }

    /// The lowest index.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.lock().iter().min().copied()
    }

    /// Registers a snapshot until the returned guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>, index: u64) -> InFlightGuard {
        self.lock().push(index);
        InFlightGuard { sending: Arc::clone(self), index }
    }
}

/// Unregisters a snapshot from [`SnapshotsInFlight`] when dropped.
pub(crate) struct InFlightGuard {
    sending: Arc<SnapshotsInFlight>,
    index: u64,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut sending = self.sending.lock();
        let at = sending.iter().position(|index| *index == self.index);
        sending.swap_remove(at.expect("it was added and is removed once"));
    }
}

/// How long a partial snapshot is kept after its last chunk.
const PARTIAL_SNAPSHOT_TTL: Duration = Duration::from_secs(600);

/// Receives snapshots from other members, one at a time.
pub(crate) struct SnapshotReceiver<I>(Mutex<ReceiverState<I>>);

struct ReceiverState<I> {
    /// Distinguishes the chunks of the current attempt from late chunks of an earlier one.
    number: u64,
    /// The partial snapshot, and the time of its last chunk.
    incoming: Option<(I, Instant)>,
}

impl<I> Default for SnapshotReceiver<I> {
    fn default() -> Self {
        Self(Mutex::new(ReceiverState { number: 0, incoming: None }))
    }
}

/// Runs disk work on a blocking thread. A panic becomes a [`Failure`].
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    try_blocking(move || Ok(work())).await?
}

impl<I: Incoming> SnapshotReceiver<I> {
    fn lock(&self) -> MutexGuard<'_, ReceiverState<I>> {
        self.0.lock()
    }

    /// Starts or resumes receiving a snapshot; `begin` decides whether the partial one can be
    /// reused.
    pub(crate) async fn offered(
        self: &Arc<Self>,
        begin: impl FnOnce(Option<I>) -> Result<I, Failure> + Send + 'static,
    ) -> Result<SnapshotSession, Failure> {
        let this = Arc::clone(self);
        let offered = run_blocking(move || {
            let mut state = this.lock();
            state.number += 1;
            let before = state.incoming.take();
            let incoming = begin(before.map(|(before, _)| before))?;
            let next = incoming.next();
            state.incoming = Some((incoming, Instant::now()));
            Ok(SnapshotSession { number: state.number, next })
        });
        offered.await
    }

    /// Receives chunks until the snapshot is complete. Also returns the vote of the sending leader.
    pub(crate) async fn take(
        self: &Arc<Self>,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> Result<(Vote, Checkpoint, I::Whole), Failure> {
        let mut batches = chunks.ready_chunks(CHUNKS_WAITING_MAX);
        while let Some(batch) = batches.next().await {
            let this = Arc::clone(self);
            if let Some(complete) = run_blocking(move || this.take_batch(batch)).await? {
                return Ok(complete);
            }
        }
        Err("the snapshot stream ended early".into())
    }

    /// Writes chunks to the disk, and returns the snapshot if they complete it.
    fn take_batch(
        &self,
        batch: Vec<SnapshotChunk>,
    ) -> Result<Option<(Vote, Checkpoint, I::Whole)>, Failure> {
        for SnapshotChunk { vote, number, chunk } in batch {
            let mut state = self.lock();
            let is_last = state.number == number;
            let current = state.incoming.take_if(|_| is_last);
            let (mut incoming, _) =
                current.ok_or("a newer snapshot transfer has replaced this one")?;
            let taken = incoming.take(chunk);
            if taken.is_ok() && incoming.is_complete() {
                drop(state);
                let (checkpoint, whole) = incoming.finish()?;
                return Ok(Some((vote, checkpoint, whole)));
            }
            state.incoming = Some((incoming, Instant::now()));
            taken?;
        }
        Ok(None)
    }

    /// Discards partial snapshots after [`PARTIAL_SNAPSHOT_TTL`]. Runs until dropped.
    pub(crate) async fn expire_partial(self: Arc<Self>) {
        loop {
            tokio::time::sleep(PARTIAL_SNAPSHOT_TTL / 10).await;
            let this = Arc::clone(&self);
            let forgotten = run_blocking(move || {
                let mut state = this.lock();
                drop(state.incoming.take_if(|(_, last)| last.elapsed() > PARTIAL_SNAPSHOT_TTL));
                Ok(())
            });
            drop(forgotten.await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts up to ten.
    struct Numbers(u8);

    impl Incoming for Numbers {
        type Whole = u8;

        fn next(&self) -> Bytes {
            vec![self.0].into()
        }

        fn take(&mut self, chunk: Bytes) -> Result<(), Failure> {
            if chunk[..] != [self.0] {
                return Err("not the next one".into());
            }
            self.0 += 1;
            Ok(())
        }

        fn is_complete(&self) -> bool {
            self.0 == 10
        }

        fn finish(self) -> Result<(Checkpoint, u8), Failure> {
            Ok((Checkpoint { index: 1, raft_state: Bytes::new() }, self.0))
        }
    }

    const VOTE: Vote = Vote { term: 1, node: 1, committed: true };

    fn chunks(number: u64, numbers: std::ops::Range<u8>) -> BoxStream<'static, SnapshotChunk> {
        let snapshot_chunk =
            move |at: u8| SnapshotChunk { vote: VOTE, number, chunk: vec![at].into() };
        futures_util::stream::iter(numbers.map(snapshot_chunk)).boxed()
    }

    /// Goal: what has arrived counts for the next attempt, and pieces of an older one do not.
    #[tokio::test]
    async fn a_snapshot_goes_on_where_it_was_broken_off() {
        let snapshot_receiver = Arc::new(SnapshotReceiver::default());
        let offer = || {
            let begin = |before: Option<Numbers>| Ok(before.unwrap_or(Numbers(0)));
            snapshot_receiver.offered(begin)
        };
        assert!(snapshot_receiver.take(chunks(1, 0..1)).await.is_err(), "nothing was offered");
        let first = offer().await.expect("it begins");
        assert_eq!(first.next[..], [0]);
        assert!(
            snapshot_receiver.take(chunks(first.number, 0..4)).await.is_err(),
            "it is not complete"
        );
        let second = offer().await.expect("it goes on");
        assert_eq!(second.next[..], [4]);
        assert!(snapshot_receiver.take(chunks(first.number, 4..10)).await.is_err(), "late pieces");
        let whole =
            snapshot_receiver.take(chunks(second.number, 4..10)).await.expect("it is complete");
        assert_eq!((whole.0, whole.2), (VOTE, 10));
        assert_eq!(offer().await.expect("another one").next[..], [0]);
    }

    #[test]
    fn the_oldest_snapshot_on_its_way_counts() {
        let sending = Arc::new(SnapshotsInFlight::default());
        let (old, new) = (sending.begin(3), sending.begin(8));
        assert_eq!(sending.oldest(), Some(3));
        drop(old);
        assert_eq!(sending.oldest(), Some(8));
        drop(new);
        assert_eq!(sending.oldest(), None);
    }
}
