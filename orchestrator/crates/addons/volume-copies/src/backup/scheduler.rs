//! Runs the backups that the [`plan`](crate::backup::plan) finds due, side by side.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use backup_state::catalog::Catalog;
use backup_state::restored::Restored;

use crate::backup::coverage::UNSAVED_MAX;
use crate::backup::lock::{Lock, Subject};
use crate::backup::plan::{Job, Outcome, Planner};
use crate::backup::{Backups, Facts, volume};

/// The time between two passes while nothing happens.
const PASS_INTERVAL: Duration = Duration::from_secs(5);
/// The least pause after a pass, as a multiple of its duration. It bounds the cost of many volumes.
const PAUSE_PER_PASS: u32 = 10;

/// The backups of volumes and images inside `up`.
#[derive(Default)]
pub struct Scheduler {
    planner: Mutex<Planner>,
    wake: Notify,
    /// A snapshot that asks for versions from this time on, and waits for them.
    snapshot: Mutex<Option<(Timestamp, oneshot::Sender<()>)>>,
    images: Mutex<ImagesState>,
}

#[derive(Default)]
struct ImagesState {
    unsaved_since: Option<Instant>,
    failure: Option<String>,
}

impl Scheduler {
    /// Saves what is due into `catalog`, for as long as it is polled.
    #[tasks::boxed]
    pub async fn run(&self, backups: &Backups, catalog: &Catalog) -> ! {
        *self.planner.lock() = Planner::default();
        let (sender, mut receiver) = mpsc::channel(1);
        let work = async {
            let mut running = FuturesUnordered::new();
            loop {
                tokio::select! {
                    Some(job) = receiver.recv() => running.push(self.work(backups, catalog, job)),
                    Some(()) = running.next() => self.wake.notify_one(),
                }
            }
        };
        tokio::select! {
            never = self.plan(backups, catalog, &sender) => never,
            never = work => never,
        }
    }

    /// Has every volume saved whose newest version is from before `since`. Returns when all are
    /// saved or have failed. They go on if the caller stops waiting.
    pub async fn refresh(&self, since: Timestamp) {
        let (sender, receiver) = oneshot::channel();
        *self.snapshot.lock() = Some((since, sender));
        self.wake.notify_one();
        let _ = receiver.await;
    }

    /// Why the pushed images are not saved in time.
    pub fn images_failure(&self) -> Option<String> {
        let images = self.images.lock();
        let is_overdue = images.unsaved_since?.elapsed() > UNSAVED_MAX;
        images.failure.clone().or_else(|| is_overdue.then(|| "their backup is overdue".to_owned()))
    }

    /// Sends the due jobs to `jobs`, pass after pass.
    async fn plan(&self, backups: &Backups, catalog: &Catalog, jobs: &mpsc::Sender<Job>) -> ! {
        let schedule = backups.policy.volume_schedule.as_ref();
        let mut waiting_snapshot = None;
        loop {
            let began = Instant::now();
            match self.observe(backups, catalog).await {
                Ok(()) => {
                    if let Some((since, sender)) = self.snapshot.lock().take() {
                        self.planner.lock().want_for_snapshot(since);
                        waiting_snapshot = Some(sender);
                    }
                    if let Some(snapshots) = &backups.policy.snapshot_schedule {
                        self.planner.lock().want_for_missed_turns(snapshots, Timestamp::now());
                    }
                    let due = self.planner.lock().start(schedule, Timestamp::now());
                    for job in due {
                        let _ = jobs.send(job).await;
                    }
                }
                // `status` names a store that is away, and the backups that become overdue.
                Err(error) => logging::debug!("cannot plan the backups of volumes: {error:#}"),
            }

            // Dropping the sender lets `refresh` return.
            if !self.planner.lock().is_snapshot_waiting() {
                waiting_snapshot = None;
            }

            sleep((began.elapsed() * PAUSE_PER_PASS).min(PASS_INTERVAL * 4)).await;
            let now = Timestamp::now();
            let next = schedule.and_then(|schedule| schedule.next(now));
            let mut pause =
                next.map_or(PASS_INTERVAL, |next| now.duration_until(next).unsigned_abs());
            // Another master may be saving what the snapshot waits for.
            if waiting_snapshot.as_ref().is_some_and(|sender| !sender.is_closed()) {
                pause = Duration::from_millis(500);
            }
            let _ = timeout(pause.min(PASS_INTERVAL), self.wake.notified()).await;
        }
    }

    /// Updates the planner and the state of the images from the store.
    async fn observe(&self, backups: &Backups, catalog: &Catalog) -> anyhow::Result<()> {
        // Until the mover has made its requests, a volume without files looks like any other.
        if Restored::read(backups.registry.store()).await?.is_some() {
            return Ok(());
        }

        let facts = Facts::read(&backups.registry, Some(&catalog.stored.place_id)).await?;
        for volume in facts.volumes.iter().filter(|it| it.is_excluded && it.failure.is_some()) {
            backups.annotate(volume, &volume::clear_failure).await;
        }
        for (volume, actual) in facts.wrong_last_backups() {
            let shown = volume.last_backup.as_deref();
            let actual = actual.as_deref();
            backups.annotate(volume, &|it| volume::correct_last_backup(it, shown, actual)).await;
        }
        self.planner.lock().observe(&facts, &catalog.timeline, Timestamp::now());

        let mut images = self.images.lock();
        if facts.are_images_saved() {
            *images = ImagesState::default();
        } else {
            images.unsaved_since.get_or_insert_with(Instant::now);
        }
        Ok(())
    }

    /// Runs one job, and tells the planner its outcome.
    async fn work(&self, backups: &Backups, catalog: &Catalog, job: Job) {
        let outcome = attempt(backups, catalog, &job).await;
        let outcome = outcome.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")));
        match &outcome {
            Outcome::Failed(cause) if job.is_images() => {
                logging::warn!("cannot back up the pushed images: {cause}");
                self.images.lock().failure = Some(cause.clone());
            }
            // Pushes may follow each other for longer than one may stay unsaved.
            Outcome::Done if job.is_images() => *self.images.lock() = ImagesState::default(),
            _ => {}
        }
        self.planner.lock().finish(&job, &outcome, Timestamp::now());
    }
}

/// Saves the job's set, unless another master is saving it or has done so since the plan.
#[tasks::boxed]
async fn attempt(backups: &Backups, catalog: &Catalog, job: &Job) -> anyhow::Result<Outcome> {
    let store = backups.registry.store();
    let mut locks = Vec::new();
    let save = async {
        let mut last_entry = None;
        for name in &job.names {
            let lock = Lock::try_acquire(store, &catalog.stored.place_id, Subject::Volume(name));
            let Some(lock) = lock.await? else { return Ok(Outcome::Busy) };
            locks.push(lock);
            let entries = catalog.stored.entries_of(name).await?;
            last_entry = last_entry.max(entries.last().map(|entry| entry.sequence));
        }

        if last_entry == job.after {
            backups.save_locked(catalog, &job.names, job.origin).await?;
        }
        Ok(Outcome::Done)
    };
    let outcome = save.await;

    for lock in locks {
        lock.release().await;
    }
    outcome
}
