//! The leader's work: writes the changes, and decides when a snapshot is due.
//!
//! Four loops run side by side, so that changes and heartbeats go on while a snapshot is uploaded
//! or old files are deleted. A write that has failed may have arrived, so its repetition has the
//! same name and contents, and leaves a file alone that is there.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use base::backoff::Backoff;
use base::blocking::run_blocking;
use bucket::Location;
use bytes::Bytes;
use jiff::Timestamp;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::catalog::is_clock_step;
use super::fence::{self, Fence, Heartbeat, Loss};
use super::file::{Builder, Change};
use super::monitor::Activity;
use super::names::{FileName, SegmentName};
use super::records::Token;
use super::resume::Resumption;
use super::service::Service;
use super::takeover::{self, Claimed};
use super::{Error, Point, now, owner, retention, snapshot};
use store_engine::logging;

/// A segment ends after so many files of changes, which is one page of a listing in S3.
const SEGMENT_FILES: u32 = 1000;
/// What a file adds to the time of a restore, in bytes that could be read instead.
const FILE_WEIGHT: u64 = 32 << 10;
/// Changes that weigh less are replayed in seconds, and are not worth a snapshot.
const SNAPSHOT_WEIGHT_MIN: u64 = 128 << 20;
const STOP_POLL: Duration = Duration::from_millis(5);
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
    /// The changes after `at` that were read back from the log. They become the next file.
    pub(super) recovered: Vec<Change>,
}

impl Cursor {
    pub(super) fn new(segment: SegmentName) -> Self {
        let at = segment.base;
        Self {
            segment,
            files: 0,
            at,
            base: None,
            weight: 0,
            weight_before_upload: None,
            recovered: Vec::new(),
        }
    }

    /// A step of the clock also ends a segment, so that the times after it can be found by name.
    fn is_segment_over(&self) -> bool {
        self.files >= SEGMENT_FILES || is_clock_step(self.segment.base, self.at)
    }

    fn is_snapshot_due(&self, now: Timestamp, age_max: Duration) -> bool {
        self.base.is_none_or(|base| {
            let is_old = now.duration_since(base.time).unsigned_abs() >= age_max;
            self.weight > base.bytes.max(SNAPSHOT_WEIGHT_MIN) || self.weight > 0 && is_old
        })
    }
}

/// Whether a file may have been written before.
#[derive(Clone, Copy)]
pub(super) enum Attempt {
    First,
    Repeated,
}

/// What the loops share.
pub(super) struct Writer<'a> {
    pub(super) service: &'a Service<'a>,
    pub(super) timeline: Location,
    pub(super) fence: Fence,
    /// The last entry that was applied when this leadership began.
    pub(super) began: u64,
    /// The last entry that is written; retention leaves all alone from there on.
    pub(super) written: AtomicU64,
    /// Set by [`Self::start_again`].
    is_broken: AtomicBool,
    /// Notified when a snapshot is complete.
    pub(super) expire: Notify,
}

/// Writes the backup until the claim is lost, or `stop` is cancelled and all is saved.
pub(super) async fn run(service: &Service<'_>, stop: &CancellationToken) {
    let monitor = &service.member.monitor;
    let token =
        Token { id: u64::from_le_bytes(service.random.secret()), entry: monitor.buffer().next() };
    let mut backoff = RETRY;
    let Claimed { name, fence, resumption } = loop {
        match monitor.attempted(Activity::Changes, takeover::claim(service, token).await) {
            Some(Some(claimed)) => break claimed,
            Some(None) | None => sleep(backoff.next_exact()).await,
        }
    };
    let timeline = service.config.location.below(&name);
    let url = service.config.location.url(&name);
    logging::info!(url, "this member writes the backup");
    let has_written_here = monitor.url().as_ref() == Some(&url);
    monitor.claimed(name, url.clone(), token.id);

    let cursor = match resumption {
        Resumption::At(cursor) => Some(*cursor),
        Resumption::Empty => None,
        Resumption::Missing => {
            // A writer that loses its files has counted that gap already.
            if !has_written_here {
                monitor.gap();
            }
            logging::warn!(url, "the backup is missing, and is made anew: is the folder mounted?");
            None
        }
        Resumption::GapAfter(end) => {
            service.report_gap(end);
            None
        }
    };
    let began = token.entry.saturating_sub(1);
    let written = cursor.as_ref().map_or(began, |cursor| cursor.at.entry).into();
    let (is_broken, expire) = Default::default();
    let writer = Writer { service, timeline, fence, began, written, is_broken, expire };

    tokio::select! {
        () = writer.write_until(stop, cursor) => {}
        loss = writer.fence.lost() => if loss == Loss::Deleted && monitor.status().is_writer {
            monitor.gap();
            logging::warn!("the backup has lost files, and is claimed anew");
        }
    }
}

impl Writer<'_> {
    async fn write_until(&self, stop: &CancellationToken, cursor: Option<Cursor>) {
        let monitor = &self.service.member.monitor;
        let drained = async {
            stop.cancelled().await;
            monitor.hurry();
            while monitor.is_behind() {
                monitor.wake.notify_one();
                sleep(STOP_POLL).await;
            }
        };
        let (jobs, queue) = mpsc::channel(1);
        tokio::select! {
            never = self.write_changes(cursor, jobs) => match never {},
            never = snapshot::run(self, queue) => match never {},
            never = retention::run(self) => match never {},
            never = self.send_heartbeats() => match never {},
            () = drained => {}
        }

        let last = Heartbeat { is_released: true, ..self.heartbeat() };
        monitor.attempted(Activity::Heartbeat, self.fence.beat(last).await);
    }

    async fn send_heartbeats(&self) -> ! {
        let Service { member, config, .. } = self.service;
        // The time that a slow bucket takes must not add to the period, or answers would be late.
        let period = fence::period(config.interval);
        let mut next_poll = sleep(period / 2);
        let mut snapshot_asked_in = None;
        loop {
            next_poll.await;
            next_poll = sleep(period);
            member.monitor.attempted(Activity::Heartbeat, self.beat_if_due().await);

            // While nothing counts as saved, a snapshot is on its way already.
            let earlier = std::mem::replace(&mut snapshot_asked_in, self.fence.snapshot_asked_in());
            if snapshot_asked_in != earlier && member.monitor.status().saved.is_some() {
                self.start_again("a verification has found damage");
            }
        }
    }

    /// Ends a chain whose newest changes cannot be restored, although they were saved.
    pub(super) fn start_again(&self, problems: &str) {
        logging::warn!(problems, "the backup has lost files, and starts again from a snapshot");
        self.is_broken.store(true, Relaxed);
        self.service.member.monitor.wake.notify_one();
    }

    async fn beat_if_due(&self) -> Result<(), Error> {
        let member = self.service.member;
        // A successor would take a deposed leader that beats on for another cluster.
        if self.fence.poll(&(member.owner)()).await? && member.is_confirmed_leader().await {
            self.fence.beat(self.heartbeat()).await?;
        }
        Ok(())
    }

    fn heartbeat(&self) -> Heartbeat {
        let member = self.service.member;
        self.advance_ages();
        let last_urgent = member.monitor.last_urgent();
        Heartbeat { owner: (member.owner)(), last_urgent, is_released: false }
    }

    /// Returns the first log entry that retention must keep.
    pub(super) fn advance_ages(&self) -> u64 {
        self.fence.advance_ages(self.written.load(Relaxed), self.service.config.retention)
    }

    async fn write_changes(
        &self,
        mut cursor: Option<Cursor>,
        jobs: mpsc::Sender<snapshot::Job>,
    ) -> ! {
        let config = &self.service.config;
        let monitor = &self.service.member.monitor;
        let mut has_owner = false;
        let mut upload = None;
        loop {
            let next_round = sleep(config.interval);
            if self.is_broken.swap(false, Relaxed) {
                monitor.update(|status| status.saved = None);
                monitor.gap();
                cursor = None;
                has_owner = false;
            }
            if !has_owner {
                let owner = (self.service.member.owner)();
                self.put(owner::FILE, owner.encode(), Attempt::Repeated).await;
                has_owner = true;
            }
            finish_upload(&mut upload, cursor.as_mut());
            self.flush(&mut cursor, monitor.last_due()).await;
            if let Some(full) = cursor.as_mut().filter(|cursor| cursor.is_segment_over()) {
                full.segment = self.service.new_segment(full.at, Some(full.segment.id));
                full.files = 0;
            }
            let is_due = |cursor: &Cursor| cursor.is_snapshot_due(now(), config.snapshot_interval);
            if upload.is_none() && monitor.status().is_writer {
                if cursor.as_ref().is_none_or(is_due) {
                    upload = self.begin_snapshot(&mut cursor, &jobs).await;
                } else {
                    // A failed snapshot that only a wrong clock had made due is not tried again.
                    monitor.attempted(Activity::Snapshot, Ok(()));
                }
            }
            tokio::select! {
                () = next_round => {}
                () = monitor.wake.notified() => {}
            }
        }
    }

    /// Writes the changes up to the entry `last`. If some have been dropped, the chain ends.
    async fn flush(&self, chain: &mut Option<Cursor>, last: u64) {
        let monitor = &self.service.member.monitor;
        let Some(cursor) = chain else {
            // The next snapshot has them.
            return monitor.buffer().drop_while(|change| change.entry <= last);
        };
        loop {
            let batch = if cursor.recovered.is_empty() {
                monitor.buffer().batch(cursor.at.entry + 1, last)
            } else {
                Some(std::mem::take(&mut cursor.recovered))
            };
            let Some(batch) = batch else { break };
            self.written.store(cursor.at.entry, Relaxed);
            monitor.written(cursor.at, cursor.base.is_some());
            let Some(end) = batch.last().map(|last| last.at) else { return };
            let path = cursor.segment.path(FileName::Changes { number: cursor.files, end });
            let mut file = Builder::new(&path);
            let file = run_blocking(move || {
                batch.iter().for_each(|change| file.change(change));
                file.finish()
            });
            let file = file.await;
            cursor.weight += weight(1, file.len() as u64);
            self.put(&path, file, Attempt::First).await;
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
        let monitor = &self.service.member.monitor;
        let reader = self.service.member.reader.clone();
        let snapshot = run_blocking(move || reader.consistent_snapshot()).await;
        let entry = snapshot.applied?;
        let revision = snapshot.view.revision().0;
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
    async fn put(&self, path: &str, file: Bytes, mut attempt: Attempt) {
        let mut backoff = RETRY;
        while self.try_put(Activity::Changes, path, file.clone(), attempt).await.is_none() {
            attempt = Attempt::Repeated;
            sleep(backoff.next_exact()).await;
        }
    }

    pub(super) async fn try_put(
        &self,
        activity: Activity,
        path: &str,
        file: Bytes,
        attempt: Attempt,
    ) -> Option<()> {
        let monitor = &self.service.member.monitor;
        let bytes = file.len() as u64;
        let put = async {
            if self.fence.is_too_silent_to_write() && monitor.status().is_writer {
                self.fence.beat(self.heartbeat()).await?;
            }
            self.fence.ensure_held().await?;

            let written = match attempt {
                Attempt::First => self.timeline.put(path, file).await,
                Attempt::Repeated => self.timeline.create(path, file).await.map(drop),
            };
            written.map_err(Error::location)?;
            self.fence.ensure_mounted().await
        };
        monitor.attempted(activity, put.await)?;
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

impl Service<'_> {
    pub(super) fn new_segment(&self, base: Point, parent: Option<u64>) -> SegmentName {
        SegmentName { base, id: u64::from_le_bytes(self.random.secret()).max(1), parent }
    }

    pub(super) fn report_gap(&self, after: Point) {
        self.member.monitor.gap();
        logging::warn!(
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
