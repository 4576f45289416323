//! The leader's work: writes the changes, and decides when a snapshot is due.
//!
//! Three loops run side by side, so that changes are saved while a snapshot is uploaded or old
//! files are deleted. A file whose write fails is written again with the same name and contents,
//! since the failed attempt may have arrived.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use base::backoff::Backoff;
use bucket::Location;
use bytes::Bytes;
use jiff::Timestamp;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

use super::file::Builder;
use super::monitor::Activity;
use super::names::{FileName, SegmentName};
use super::{Error, Point, Service, blocking, now, owner, resume, retention, snapshot};

/// A segment ends after so many files of changes, which is one page of a listing in S3.
const SEGMENT_FILES: u32 = 1000;
/// What a file adds to the time of a restore, in bytes that could be read instead.
const FILE_WEIGHT: u64 = 32 << 10;
/// Changes that weigh less are replayed in seconds, and are not worth a snapshot.
const SNAPSHOT_WEIGHT_MIN: u64 = 128 << 20;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// What so many files of changes cost a restore.
pub(super) fn weight(files: u32, bytes: u64) -> u64 {
    u64::from(files) * FILE_WEIGHT + bytes
}

/// The snapshot from which the newest changes are restored.
#[derive(Clone, Copy)]
pub(super) struct Base {
    pub(super) time: Timestamp,
    pub(super) bytes: u64,
}

/// The end of an unbroken chain of changes.
pub(super) struct Cursor {
    pub(super) segment: SegmentName,
    /// The files of changes in that segment, and the point after them.
    pub(super) files: u32,
    pub(super) at: Point,
    /// `None` until the chain has a complete snapshot.
    pub(super) base: Option<Base>,
    /// The weight of the changes since `base`.
    pub(super) weight: u64,
    /// The weight of the changes before the snapshot being uploaded, if that is of this chain.
    pub(super) weight_before_upload: Option<u64>,
}

impl Cursor {
    pub(super) fn new(segment: SegmentName) -> Self {
        let at = segment.base;
        Self { segment, files: 0, at, base: None, weight: 0, weight_before_upload: None }
    }

    fn is_snapshot_due(&self, now: Timestamp, age_max: Duration) -> bool {
        self.base.is_none_or(|base| {
            let is_old = now.duration_since(base.time).unsigned_abs() >= age_max;
            self.weight > base.bytes.max(SNAPSHOT_WEIGHT_MIN) || self.weight > 0 && is_old
        })
    }
}

/// What the three loops share.
pub(super) struct Writer<'a> {
    pub(super) service: &'a Service,
    pub(super) timeline: Location,
    /// The last entry that was applied when this leadership began.
    pub(super) began: u64,
    /// The last entry that is written; retention leaves all alone from there on.
    pub(super) written: AtomicU64,
    /// Set by retention if the newest changes cannot be restored although they were saved.
    pub(super) is_broken: AtomicBool,
    /// Notified when a snapshot is complete.
    pub(super) expire: Notify,
}

/// Writes the backup for as long as it is polled.
pub(super) async fn run(service: &Service) -> Infallible {
    let began = service.monitor.buffer().next().saturating_sub(1);
    let mut backoff = RETRY;
    let (name, cursor) = loop {
        match service.monitor.attempted(Activity::Changes, resume::find(service).await) {
            Some(found) => break found,
            None => sleep(backoff.next_exact()).await,
        }
    };
    let timeline = service.config.location.below(&name);
    tracing::info!(url = service.config.location.url(&name), "this member writes the backup");
    service.monitor.update(|status| status.timeline = Some(name));
    let written = cursor.as_ref().map_or(began, |cursor| cursor.at.entry).into();
    let (is_broken, expire) = Default::default();
    let writer = Writer { service, timeline, began, written, is_broken, expire };
    let (jobs, queue) = mpsc::channel(1);
    tokio::select! {
        never = writer.write_changes(cursor, jobs) => never,
        never = snapshot::run(&writer, queue) => never,
        never = retention::run(&writer) => never,
    }
}

impl Writer<'_> {
    async fn write_changes(
        &self,
        mut cursor: Option<Cursor>,
        jobs: mpsc::Sender<snapshot::Job>,
    ) -> Infallible {
        let Service { config, monitor, .. } = self.service;
        let (mut owner, mut upload) = (None, None);
        loop {
            let next_round = sleep(config.interval);
            if self.is_broken.swap(false, Relaxed) {
                monitor.update(|status| status.saved = None);
                monitor.gap();
                (cursor, owner) = (None, None);
            }
            let known = (self.service.owner)();
            if owner.as_ref() != Some(&known) {
                self.put(owner::FILE, known.encode()).await;
                owner = Some(known);
            }
            finish_upload(&mut upload, cursor.as_mut());
            let newest = monitor.buffer().next().saturating_sub(1);
            self.flush(&mut cursor, newest).await;
            if let Some(full) = cursor.as_mut().filter(|cursor| cursor.files >= SEGMENT_FILES) {
                full.segment = self.service.new_segment(full.at, Some(full.segment.id));
                full.files = 0;
            }
            let is_due = |cursor: &Cursor| cursor.is_snapshot_due(now(), config.snapshot_interval);
            if upload.is_none() && cursor.as_ref().is_none_or(is_due) && monitor.status().is_writer
            {
                upload = self.begin_snapshot(&mut cursor, &jobs).await;
            }
            tokio::select! {
                () = next_round => {}
                () = monitor.wake.notified() => {}
            }
        }
    }

    /// Writes the changes up to the entry `last`. If some have been dropped, the chain ends.
    async fn flush(&self, chain: &mut Option<Cursor>, last: u64) {
        let monitor = &self.service.monitor;
        let Some(cursor) = chain else {
            // The next snapshot has them.
            return monitor.buffer().drop_while(|change| change.entry <= last);
        };
        loop {
            let Some(batch) = monitor.buffer().batch(cursor.at.entry + 1, last) else { break };
            self.written.store(cursor.at.entry, Relaxed);
            monitor.written(cursor.at, cursor.base.is_some());
            let Some(end) = batch.last().map(|last| last.at) else { return };
            let path = cursor.segment.path(FileName::Changes { number: cursor.files, end });
            let mut file = Builder::new(&path);
            let file = blocking(move || {
                batch.iter().for_each(|change| file.change(change));
                file.finish()
            });
            let file = file.await;
            cursor.weight += weight(1, file.len() as u64);
            self.put(&path, file).await;
            (cursor.files, cursor.at) = (cursor.files + 1, end);
        }
        self.service.report_gap(cursor.at);
        *chain = None;
    }

    /// Begins a segment with a snapshot of the present, and returns where its upload will report.
    async fn begin_snapshot(
        &self,
        chain: &mut Option<Cursor>,
        jobs: &mpsc::Sender<snapshot::Job>,
    ) -> Option<oneshot::Receiver<Base>> {
        let (monitor, reader) = (&self.service.monitor, self.service.reader.clone());
        let snapshot = blocking(move || reader.consistent_snapshot()).await;
        let (entry, revision) = (snapshot.applied?, snapshot.view.revision().0);
        // The Raft thread hands over an entry right after it has applied it.
        let handed_over = async {
            while monitor.buffer().next() <= entry {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(10), handed_over).await.ok()?;
        let applied = monitor.buffer().get(entry).map(|change| change.at.time);
        let (time, parent) = match chain {
            None => (now(), None),
            // A segment without files may have no folder.
            Some(it) if it.at.entry == entry && it.files == 0 => (it.at.time, it.segment.parent),
            Some(it) if it.at.entry == entry => (it.at.time, Some(it.segment.id)),
            Some(it) => (applied.unwrap_or_else(now), Some(it.segment.id)),
        };
        let segment = self.service.new_segment(Point { entry, revision, time }, parent);
        let (done, upload) = oneshot::channel();
        jobs.send(snapshot::Job { segment, snapshot, done }).await.ok()?;
        self.flush(chain, entry).await;
        let (base, weight) = chain.as_ref().map_or((None, 0), |it| (it.base, it.weight));
        let weight_before_upload = Some(weight);
        *chain = Some(Cursor { base, weight, weight_before_upload, ..Cursor::new(segment) });
        Some(upload)
    }

    /// Tries until the file is written.
    async fn put(&self, path: &str, file: Bytes) {
        let mut backoff = RETRY;
        while self.try_put(Activity::Changes, path, file.clone()).await.is_none() {
            sleep(backoff.next_exact()).await;
        }
    }

    pub(super) async fn try_put(&self, activity: Activity, path: &str, file: Bytes) -> Option<()> {
        let (monitor, bytes) = (&self.service.monitor, file.len() as u64);
        monitor
            .attempted(activity, self.timeline.put(path, file).await.map_err(Error::location))?;
        monitor.update(|status| status.written_bytes += bytes);
        Some(())
    }
}

/// If the upload has ended, forgets it, and makes a complete snapshot the base of its chain.
fn finish_upload(upload: &mut Option<oneshot::Receiver<Base>>, cursor: Option<&mut Cursor>) {
    let base = match upload.as_mut().map(oneshot::Receiver::try_recv) {
        None | Some(Err(TryRecvError::Empty)) => return,
        Some(result) => result.ok(),
    };
    *upload = None;
    if let Some(cursor) = cursor
        && let Some((before, base)) = cursor.weight_before_upload.take().zip(base)
    {
        (cursor.base, cursor.weight) = (Some(base), cursor.weight - before);
    }
}

impl Service {
    pub(super) fn new_segment(&self, base: Point, parent: Option<u64>) -> SegmentName {
        SegmentName { base, id: u64::from_le_bytes(self.random.secret()).max(1), parent }
    }

    pub(super) fn report_gap(&self, after: Point) {
        self.monitor.gap();
        tracing::warn!(
            "after-revision" = after.revision,
            "after-time" = %after.time,
            "the backup has a gap, and starts again from a snapshot"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_without_one_by_weight_and_by_age() {
        let at = |seconds| Timestamp::from_second(seconds).expect("a time");
        let base = Point { entry: 1, revision: 1, time: at(0) };
        let is_due = |bytes: Option<u64>, weight, now| {
            let new = Cursor::new(SegmentName { base, id: 1, parent: None });
            let base = bytes.map(|bytes| Base { time: at(0), bytes });
            Cursor { base, weight, ..new }.is_snapshot_due(at(now), Duration::from_secs(60))
        };
        assert!(is_due(None, 0, 0));
        assert!(is_due(Some(1), 1, 60) && !is_due(Some(1), 1, 59) && !is_due(Some(1), 0, 600));
        assert!(is_due(Some(1), weight(5000, 0), 0) && !is_due(Some(1), weight(4000, 0), 0));
        assert!(is_due(Some(1 << 30), 2 << 30, 0) && !is_due(Some(1 << 30), 1 << 29, 0));
    }
}
