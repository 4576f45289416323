//! Uploads snapshots: the chunks of [`store_engine::engine::transfer`], in parts, without a local copy.
//!
//! A view of the store pins memtables, runs and pages of the database. So a part that cannot be
//! written ends the attempt soon, and the next attempt takes a new view.

use std::time::Duration;

use base::backoff::Backoff;
use base::blocking::run_blocking;
use bytes::Bytes;
use store_engine::engine::ConsistentSnapshot;
use store_engine::engine::transfer::Position;
use store_engine::logging;
use store_engine::machine::digest::Hasher;
use store_engine::machine::rows::Version;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::file::Builder;
use super::monitor::Activity;
use super::names::{FileName, SegmentName};
use super::writer::{Attempt, Base, Writer};
use super::{Error, retention};

const PART_ATTEMPTS: [Attempt; 3] = [Attempt::First, Attempt::Repeated, Attempt::Repeated];
const PART_RETRY_PAUSE: Duration = Duration::from_millis(300);
/// For all attempts at one part. A folder, as on NFS, has no timeout of its own.
const PART_DEADLINE: Duration = Duration::from_secs(60);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

/// A snapshot to be uploaded.
pub(super) struct Job {
    pub(super) segment: SegmentName,
    pub(super) snapshot: ConsistentSnapshot,
    /// Dropped if the upload fails, once it is time for the next attempt.
    pub(super) done: oneshot::Sender<Base>,
}

pub(super) async fn run(writer: &Writer<'_>, mut jobs: mpsc::Receiver<Job>) -> ! {
    let monitor = &writer.service.member.monitor;
    let mut backoff = RETRY;
    while let Some(Job { segment, snapshot, done }) = jobs.recv().await {
        let began = Instant::now();
        if let Some(bytes) = upload(writer, segment, snapshot).await {
            let revision = segment.base.revision;
            let took = began.elapsed();
            logging::info!(revision, bytes, ?took, "saved a snapshot in the backup");
            monitor.update(|status| status.snapshots += 1);
            // The receiver lives as long as this loop.
            let _ = done.send(Base { time: segment.base.time, bytes });
            writer.expire.notify_one();
            backoff.reset();
        } else {
            // Parts that stay behind now expire with their segment.
            let _ = retention::delete_unfinished(writer, &segment).await;
            // A snapshot that never fits must not keep the machine busy.
            sleep(backoff.next_exact().max(began.elapsed())).await;
            drop(done);
        }
        monitor.wake.notify_one();
    }
    std::future::pending().await
}

/// Returns the bytes written, or records why it has failed.
async fn upload(
    writer: &Writer<'_>,
    segment: SegmentName,
    snapshot: ConsistentSnapshot,
) -> Option<u64> {
    let monitor = &writer.service.member.monitor;
    let (sender, mut files) = mpsc::channel(1);
    let produced = run_blocking(move || produce(&segment, &snapshot, &sender));
    let stored = async move {
        let mut bytes = 0;
        while let Some((name, file)) = files.recv().await {
            // The next leader deletes the parts that it finds without an end.
            monitor.status().is_writer.then_some(())?;
            bytes += file.len() as u64;
            put(writer, &segment.path(name), file).await?;
        }
        Some(bytes)
    };
    let (produced, bytes) = tokio::join!(produced, stored);
    monitor.attempted(Activity::Snapshot, produced.and(Ok(bytes?)))
}

async fn put(writer: &Writer<'_>, path: &str, file: Bytes) -> Option<()> {
    let attempts = async {
        for attempt in PART_ATTEMPTS {
            if writer.try_put(Activity::Snapshot, path, file.clone(), attempt).await.is_some() {
                return Some(());
            }
            sleep(PART_RETRY_PAUSE).await;
        }
        None
    };
    timeout(PART_DEADLINE, attempts).await.unwrap_or_else(|_| {
        let late = Error::Location(format!("writing {} has timed out", writer.timeline.url(path)));
        writer.service.member.monitor.attempted(Activity::Snapshot, Err(late))
    })
}

/// Makes all files of a snapshot, until nobody takes them. Blocks.
fn produce(
    segment: &SegmentName,
    snapshot: &ConsistentSnapshot,
    files: &mpsc::Sender<(FileName, Bytes)>,
) -> Result<(), Error> {
    let begin = |name| (name, Builder::new(&segment.path(name)));
    let send = |(name, file): (FileName, Builder)| {
        files.blocking_send((name, file.finish())).map_err(|_| abandoned())
    };
    let mut part = begin(FileName::Part(0));
    let mut parts = 1;
    part.1.record(&[&snapshot.head().to_bytes()]);
    snapshot.send(Position::START, &mut |chunk| {
        if part.1.is_full() {
            send(std::mem::replace(&mut part, begin(FileName::Part(parts))))?;
            parts += 1;
        }
        part.1.record(&[&chunk]);
        Ok::<(), Error>(())
    })?;
    send(part)?;
    let mut end = begin(FileName::SnapshotEnd { parts });
    end.1.record(&[&digest(snapshot, &|| files.is_closed())?.to_le_bytes()]);
    send(end)
}

fn abandoned() -> Error {
    Error::Local("the snapshot was abandoned".to_owned())
}

/// A digest of the history and the leases. Unlike HashKV it reads the history in one sequential
/// pass, with no look-up for each compacted version. Blocks.
pub(super) fn digest(
    snapshot: &ConsistentSnapshot,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<u32, Error> {
    let mut hasher = Hasher::default();
    snapshot.view.retained(Version::NONE, &mut |version| {
        let meta = version.meta;
        let length = version.key.len() as u64;
        let numbers = [meta.at.main.0, meta.create.0, meta.version, meta.lease.0];
        hasher.raw(numbers.map(i64::to_le_bytes).as_flattened(), &length.to_le_bytes());
        hasher.raw(version.key, version.value);
        if is_abandoned() { Err(abandoned()) } else { Ok(()) }
    })?;
    for (id, ttl, remaining) in &snapshot.leases {
        hasher.raw([id.0, *ttl, *remaining].map(i64::to_le_bytes).as_flattened(), &[]);
    }
    hasher.raw(&snapshot.view.compacted().0.to_le_bytes(), &snapshot.auth.revision().to_le_bytes());
    Ok(hasher.finish())
}
