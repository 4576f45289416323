//! Statistics per peer: traffic, failures, round-trip times and versions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use store_config::Versions;
use store_engine::histogram::Histogram;
use tokio::time::Instant;
use tonic::body::Body;

use crate::rpc::router::BoxError;

/// The statistics of one peer since this member started.
pub(crate) struct PeerStats {
    /// The last call to the peer succeeded.
    pub(crate) active: AtomicBool,
    pub(crate) disconnects: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_failures: AtomicU64,
    pub(crate) round_trips: Histogram,
    pub(crate) snapshots_sent: SnapshotStats,
    pub(crate) snapshots_received: SnapshotStats,
    versions: Mutex<Option<Versions>>,
}

impl Default for PeerStats {
    fn default() -> Self {
        Self {
            active: false.into(),
            disconnects: 0.into(),
            sent_bytes: 0.into(),
            received_bytes: 0.into(),
            sent_failures: 0.into(),
            round_trips: Histogram::doubling(100_000, 16),
            snapshots_sent: SnapshotStats::default(),
            snapshots_received: SnapshotStats::default(),
            versions: Mutex::default(),
        }
    }
}

impl PeerStats {
    /// The last call to it has failed.
    pub(super) fn is_lost(&self) -> bool {
        !self.active.load(Relaxed) && self.sent_failures.load(Relaxed) > 0
    }

    /// The versions that the peer last reported.
    pub(crate) fn versions(&self) -> Option<Versions> {
        *self.versions.lock()
    }

    pub(super) fn set_versions(&self, versions: Versions) {
        *self.versions.lock() = Some(versions);
    }

    /// Adds the bytes of a body to a counter, as they pass.
    pub(in crate::rpc) fn count<B>(
        self: Arc<Self>,
        body: B,
        counter: fn(&Self) -> &AtomicU64,
    ) -> Body
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Body::new(body.map_frame(move |frame| {
            counter(&self).fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Relaxed);
            frame
        }))
    }
}

/// Snapshots in one direction.
pub(crate) struct SnapshotStats {
    pub(crate) in_flight: AtomicU64,
    pub(crate) failures: AtomicU64,
    /// Durations of the successful transfers.
    pub(crate) durations: Histogram,
}

impl Default for SnapshotStats {
    fn default() -> Self {
        Self {
            in_flight: 0.into(),
            failures: 0.into(),
            durations: Histogram::doubling(100_000_000, 10),
        }
    }
}

impl SnapshotStats {
    /// Counts a transfer. One that is cancelled has failed.
    pub(super) async fn track<T, E>(
        &self,
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.in_flight.fetch_add(1, Relaxed);
        let began = Instant::now();
        let mut guard = InFlight { stats: self, failed: true };
        let done = transfer.await?;
        guard.failed = false;
        drop(guard);
        self.durations.observe_time(began.elapsed());
        Ok(done)
    }
}

struct InFlight<'a> {
    stats: &'a SnapshotStats,
    failed: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.stats.in_flight.fetch_sub(1, Relaxed);
        self.stats.failures.fetch_add(self.failed.into(), Relaxed);
    }
}
