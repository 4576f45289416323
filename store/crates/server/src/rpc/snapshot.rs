//! Maintenance.Snapshot: the whole store as an etcd database file, in blobs.
//!
//! A thread of its own reads a consistent snapshot and fills a short queue; the client's demand
//! empties it. So a client that is slow holds back its own thread and nobody else: writes go on
//! beside the snapshot, which never changes. But the index's pages that they replace are not used again
//! meanwhile, so the call ends before a client that hangs has filled the disk.
//!
//! Every blob says how many bytes are still to come; after the last one a message with the SHA-256 of
//! all of them follows.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use proto::etcdserverpb::SnapshotResponse;
use store_engine::engine::{Reader, StoreSizes};
use store_engine::limits::{SNAPSHOT_BLOB_BYTES, SNAPSHOT_BLOBS_WAITING_MAX, SNAPSHOTS_MAX};
use store_engine::logging;
use store_etcd_files::{Export, STORAGE_VERSION, Sink, Stop};
use store_raft::Unavailable;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Member, status};

/// What the call answers with.
pub(super) type Blobs = BoxStream<'static, Result<SnapshotResponse, Status>>;

/// However small the database is, it may grow by this much while a client holds a snapshot.
const GROWTH_BYTES_MIN: u64 = 256 << 20;

/// How often the growth is checked while a client takes nothing.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The permits for concurrent snapshots.
pub fn turns() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(SNAPSHOTS_MAX))
}

/// Begins a snapshot of this instant.
pub(super) fn stream(member: &Member) -> Result<Blobs, Status> {
    let turn = Arc::clone(&member.snapshots)
        .try_acquire_owned()
        .map_err(|_| status::unavailable(Unavailable::Overloaded))?;
    let (blobs, received) = mpsc::channel(SNAPSHOT_BLOBS_WAITING_MAX);
    let reader = member.reader.clone();
    let thread = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        produce(&reader, &blobs);
    });
    // Detached: the thread ends when the queue's receiver is dropped.
    drop(thread);
    Ok(ReceiverStream::new(received).boxed())
}

fn produce(reader: &Reader, blobs: &mpsc::Sender<Result<SnapshotResponse, Status>>) {
    let before = reader.view().sizes();
    let costs_too_much = || has_outgrown(before, reader.view().sizes());
    let done = catch_unwind(AssertUnwindSafe(|| send_all(reader, blobs, &costs_too_much)));
    let error = match done {
        Ok(Err(Stop::Gone)) if !blobs.is_closed() => {
            logging::warn!("ended a snapshot whose client is too slow, before it fills the disk");
            status::snapshot_too_slow()
        }
        Ok(Ok(()) | Err(Stop::Gone)) => return,
        Ok(Err(error)) => status::fault(&error),
        Err(_) => status::handler_panicked(),
    };
    // Fails only if the client is gone.
    drop(blobs.blocking_send(Err(error)));
}

/// Whether the file has grown by more than a copy of itself, beyond what new data account for.
fn has_outgrown(before: StoreSizes, now: StoreSizes) -> bool {
    let new_data = 2 * now.retained.saturating_sub(before.retained);
    now.file.saturating_sub(before.file) > before.file.max(GROWTH_BYTES_MIN) + new_data
}

fn send_all(
    reader: &Reader,
    blobs: &mpsc::Sender<Result<SnapshotResponse, Status>>,
    costs_too_much: &dyn Fn() -> bool,
) -> Result<(), Stop> {
    let export = Export::measure(reader.consistent_snapshot())?;
    logging::info!(
        bytes = export.bytes(),
        revision = export.revision().0,
        "sending a database snapshot to a client"
    );
    let mut writer =
        BlobWriter { blobs, costs_too_much, remaining: export.bytes(), blob: Vec::new() };
    let digest = export.write(&mut writer)?;
    writer.finish()?;
    writer.send(digest.to_vec())?;
    logging::info!(revision = export.revision().0, "sent the database snapshot");
    Ok(())
}

/// Cuts the file into blobs.
struct BlobWriter<'a> {
    blobs: &'a mpsc::Sender<Result<SnapshotResponse, Status>>,
    costs_too_much: &'a dyn Fn() -> bool,
    remaining: u64,
    blob: Vec<u8>,
}

impl BlobWriter<'_> {
    fn send(&mut self, blob: Vec<u8>) -> Result<(), Stop> {
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining,
            blob: blob.into(),
            version: STORAGE_VERSION.to_owned(),
        };
        self.wait_for_room()?.send(Ok(response));
        Ok(())
    }

    /// Fails if the client is gone, or if waiting for it costs too much space.
    fn wait_for_room(&self) -> Result<mpsc::Permit<'_, Result<SnapshotResponse, Status>>, Stop> {
        if let Ok(room) = self.blobs.try_reserve() {
            return Ok(room);
        }
        while !(self.costs_too_much)() {
            let room = timeout(GROWTH_CHECK_INTERVAL, self.blobs.reserve());
            if let Ok(room) = Handle::current().block_on(room) {
                return room.map_err(|_| Stop::Gone);
            }
        }
        Err(Stop::Gone)
    }

    fn finish(&mut self) -> Result<(), Stop> {
        if self.blob.is_empty() {
            return Ok(());
        }
        let blob = std::mem::take(&mut self.blob);
        self.remaining -= blob.len() as u64;
        self.send(blob)
    }
}

impl Sink for BlobWriter<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), Stop> {
        while !bytes.is_empty() {
            let room = SNAPSHOT_BLOB_BYTES - self.blob.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.blob.extend_from_slice(now);
            bytes = later;
            if self.blob.len() == SNAPSHOT_BLOB_BYTES {
                self.finish()?;
            }
        }
        Ok(())
    }
}
