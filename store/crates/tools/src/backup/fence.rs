//! Holds a writer's claim: sends its heartbeats, and stops it once another writer has taken over.
//!
//! A writer that may be of another cluster takes over only after [`SILENT_PERIODS`] without a
//! heartbeat. So a heartbeat is a lease, during which files are written without a further check.

use std::time::Duration;

use bucket::Location;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::claim::{self, Claim};
use super::{Error, now};

const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_USUAL: Duration = Duration::from_secs(5);
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// A writer counts as dead after so many periods without a heartbeat.
const SILENT_PERIODS: u32 = 3;
const LEASE_PERIODS: u32 = 2;
const POLLS_PER_PERIOD: u32 = 5;

/// The time between heartbeats. It grows with a long `--backup-interval`, which asks for few requests.
pub(super) fn period(interval: Duration) -> Duration {
    interval.saturating_mul(5).clamp(PERIOD_MIN, PERIOD_USUAL).max(interval.min(PERIOD_MAX))
}

/// Watches a claim until it is clear whether its writer still runs.
pub(super) async fn is_alive(timeline: &Location, first: &Claim) -> Result<bool, Error> {
    let period = first.period.min(PERIOD_MAX);
    let mut beat = first.beat;
    let mut silent_since = Instant::now();
    while silent_since.elapsed() < period * SILENT_PERIODS {
        sleep(period / POLLS_PER_PERIOD).await;
        match claim::read(timeline, first.epoch).await? {
            // A successor has deleted it, and the caller's own claim will fail.
            None => return Ok(false),
            Some(claim) if claim.is_released => return Ok(false),
            // One heartbeat of a deposed leader may have been on its way.
            Some(claim) if claim.beat > first.beat.saturating_add(1) => return Ok(true),
            Some(claim) if claim.beat > beat => {
                beat = claim.beat;
                silent_since = Instant::now();
            }
            Some(_) => {}
        }
    }
    Ok(false)
}

/// How a writer has lost its claim.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    TakenOver,
    /// The file is gone, probably with the whole backup.
    Deleted,
}

/// A claim that this process holds. A method that finds it lost wakes [`Fence::lost`], and never
/// returns.
pub(super) struct Fence {
    timeline: Location,
    epoch: u64,
    held: Mutex<Held>,
    loss: watch::Sender<Option<Loss>>,
}

struct Held {
    claim: Claim,
    /// When the last successful heartbeat began.
    renewed: Instant,
    /// The moment up to which the claim's ages are counted.
    aged: Instant,
}

impl Fence {
    /// Creates the claim, and fails if another writer has come first.
    pub(super) async fn acquire(timeline: Location, claim: Claim) -> Result<Self, Error> {
        // Claims may use the disk's reserve, since only their holder can delete old files.
        let timeline = timeline.leaving_free(0);
        let began = Instant::now();
        let epoch = claim.epoch;
        let taken = || Error::Location(format!("another writer has claimed {}", timeline.url("")));

        // Older claims are deleted, so a free name alone does not prove that the epoch is new.
        if claim::epochs(&timeline).await?.last() >= Some(&epoch) {
            return Err(taken());
        }
        if !timeline.create(&claim::path(epoch), claim.encode()).await.map_err(Error::location)? {
            return Err(taken());
        }

        let held = Mutex::new(Held { claim, renewed: began, aged: Instant::now() });
        Ok(Self { timeline, epoch, held, loss: watch::Sender::new(None) })
    }

    pub(super) async fn lost(&self) -> Loss {
        let mut receiver = self.loss.subscribe();
        let loss = receiver.wait_for(Option::is_some).await;
        loss.ok().and_then(|loss| *loss).expect("the sender is in `self`")
    }

    async fn lose(&self, loss: Loss) {
        self.loss.send_replace(Some(loss));
        std::future::pending().await
    }

    async fn check(&self) -> Result<(), Error> {
        let read_next = || claim::read(&self.timeline, self.epoch.saturating_add(1));
        let (stored, next) = tokio::join!(claim::read(&self.timeline, self.epoch), read_next());
        // A successor may have created its claim and deleted ours between the two reads.
        if next?.is_some() || stored == Ok(None) && read_next().await?.is_some() {
            self.lose(Loss::TakenOver).await;
        }

        // A machine that was cloned with its memory has our token, and shows by its heartbeats.
        let is_foreign = |stored: &Claim| {
            let held = self.held.lock();
            stored.token != held.claim.token || stored.beat > held.claim.beat
        };
        match stored {
            Ok(None) => self.lose(Loss::Deleted).await,
            Ok(Some(stored)) if is_foreign(&stored) => self.lose(Loss::TakenOver).await,
            // The next heartbeat replaces a damaged file.
            Ok(Some(_)) | Err(Error::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// To be called before each write or deletion. S3 gets requests only if the lease has run out.
    pub(super) async fn ensure_held(&self) -> Result<(), Error> {
        let is_leased = {
            let held = self.held.lock();
            held.renewed.elapsed() < held.claim.period * LEASE_PERIODS
        };
        if is_leased { self.ensure_mounted().await } else { self.check().await }
    }

    /// To be called after each write. No lease keeps a folder from being unmounted, and a file that
    /// has landed beneath its mount point is not saved.
    pub(super) async fn ensure_mounted(&self) -> Result<(), Error> {
        if matches!(self.timeline, Location::Folder(_)) { self.check().await } else { Ok(()) }
    }

    /// Makes sure that this claim is the newest, and deletes the older ones.
    pub(super) async fn sweep(&self) -> Result<(), Error> {
        let mut epochs = claim::epochs(&self.timeline).await?;
        match epochs.pop() {
            Some(newest) if newest == self.epoch => {}
            Some(_) => self.lose(Loss::TakenOver).await,
            None => self.lose(Loss::Deleted).await,
        }
        for epoch in epochs {
            self.timeline.delete(&claim::path(epoch)).await.map_err(Error::location)?;
        }
        Ok(())
    }

    /// Brings the ages up to now, and returns the first log entry that retention must keep.
    pub(super) fn advance_ages(&self, written: u64, retention: Duration) -> u64 {
        let mut held = self.held.lock();
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut held.aged, now);
        held.claim.ages.advance(elapsed, written, retention);
        held.claim.ages.first_retained(retention)
    }

    pub(super) async fn beat(&self) -> Result<(), Error> {
        let began = Instant::now();
        self.check().await?;

        let file = {
            let claim = &mut self.held.lock().claim;
            claim.beat += 1;
            claim.time = now().as_microsecond();
            claim.encode()
        };
        self.timeline.put(&claim::path(self.epoch), file).await.map_err(Error::location)?;
        self.held.lock().renewed = began;
        Ok(())
    }

    /// Sends a last heartbeat, which lets the next writer begin without a wait.
    pub(super) async fn release(&self) -> Result<(), Error> {
        self.held.lock().claim.is_released = true;
        self.beat().await
    }
}
