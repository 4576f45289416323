//! Which volumes one master saves next. Pure.
//!
//! The catalog says what is saved, so the masters of a place share the work without a leader. Their
//! clocks may differ, so a version from the future counts from when this master first sees it.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use api::schedule::Schedule;
use backup_state::catalog::{IMAGES, Origin};

use crate::backup::Facts;

/// The delay of a new volume's first backup, in which its pod can fill it.
pub(crate) const FIRST_BACKUP_DELAY: Duration = Duration::from_mins(1);
/// Backups that one master runs at once, and the share of one namespace, whose hooks may hang.
const RUNNING_MAX: usize = 12;
const RUNNING_IN_NAMESPACE_MAX: usize = 4;
/// The time that a scheduled snapshot has to ask for a version, before `status` would miss it.
const TURN_MISSED_AFTER: Duration = Duration::from_secs(30);
const RETRY_MIN: Duration = Duration::from_secs(5);
/// The longest pause between retries. It is long because each attempt may freeze the volume's pods.
const RETRY_MAX: Duration = Duration::from_mins(10);

/// A backup to start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Job {
    /// The name of a PersistentVolume, or [`IMAGES`].
    pub(crate) name: String,
    pub(crate) origin: Origin,
    /// The sequence number of the volume's newest version. If that changes, another master has done
    /// the job.
    pub(crate) after: Option<u64>,
}

/// How a [`Job`] has ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    /// Another master or a command has the volume's lock.
    Busy,
    Failed(String),
}

/// What a master remembers of a volume, or of the images.
#[derive(Debug, Default)]
struct Tracked {
    namespace: Option<String>,
    /// The sequence number of the volume's newest version.
    newest: Option<u64>,
    /// When that version was made or, without one, the volume. It is never in the future.
    since: Timestamp,
    /// Whether the newest version fails to stand for the volume's present files in this timeline.
    is_outdated: bool,
    is_wanted_for_snapshot: bool,
    is_running: bool,
    failures: u32,
    /// When its last attempt ended without a version, and the pause until the next.
    retry: Option<(Timestamp, Duration)>,
}

/// Tracks each volume's backups, and decides which are due.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    tracked: BTreeMap<String, Tracked>,
}

impl Planner {
    /// Takes in the present facts of `timeline`.
    pub(crate) fn observe(&mut self, facts: &Facts, timeline: &str, now: Timestamp) {
        let newest = facts.newest();
        let mut before = std::mem::take(&mut self.tracked);
        let mut track = |name: &str, source: &str, created: Timestamp| {
            let version = newest.get(name);
            let sequence = version.map(|(entry, _)| entry.sequence);
            // `status` judges by this time too, so whatever it calls overdue is due here.
            let since = version.map_or(created, |(entry, _)| entry.time);

            let mut tracked = before.remove(name).unwrap_or_else(|| Tracked {
                newest: sequence,
                since,
                ..Tracked::default()
            });
            if sequence > tracked.newest {
                tracked = Tracked { since, is_running: tracked.is_running, ..Tracked::default() };
            }

            tracked.newest = sequence;
            tracked.since = tracked.since.min(now);
            tracked.is_outdated = version
                .is_some_and(|(entry, files)| entry.timeline != timeline || files.source != source);
            tracked
        };

        let lost = facts.volumes_with_lost_backup();
        for volume in facts.volumes.iter().filter(|it| !it.is_excluded && !it.is_in_transfer) {
            let mut tracked = track(&volume.name, &volume.directory, volume.created);
            tracked.namespace = volume.claim.as_ref().and_then(|claim| claim.namespace.clone());
            tracked.is_outdated |= volume.failure.is_some() || lost.contains(&*volume.name);
            self.tracked.insert(volume.name.clone(), tracked);
        }

        if !facts.blobs.is_empty() {
            let tracked = track(IMAGES, &facts.blobs.digest(), Timestamp::UNIX_EPOCH);
            self.tracked.insert(IMAGES.to_owned(), tracked);
        }
    }

    /// Asks for a new version of each volume that has none from `since` on.
    pub(crate) fn want_for_snapshot(&mut self, since: Timestamp) {
        for (_, tracked) in self.tracked.iter_mut().filter(|(name, _)| *name != IMAGES) {
            tracked.is_wanted_for_snapshot = tracked.newest.is_none() || tracked.since < since;
        }
    }

    /// Asks for a new version of each volume that a turn of the snapshots has passed by: backups were
    /// off, the master restarted, or the snapshot took a slightly earlier version.
    pub(crate) fn want_for_missed_turns(&mut self, snapshots: &Schedule, now: Timestamp) {
        for (_, tracked) in self.tracked.iter_mut().filter(|(name, _)| *name != IMAGES) {
            let turn = snapshots.next(tracked.since);
            let deadline = turn.and_then(|turn| turn.checked_add(TURN_MISSED_AFTER).ok());
            tracked.is_wanted_for_snapshot |= deadline.is_some_and(|deadline| deadline < now);
        }
    }

    /// Whether a snapshot would gain by waiting. It does not wait for a volume that fails.
    pub(crate) fn is_snapshot_waiting(&self) -> bool {
        self.tracked.values().any(|it| it.is_wanted_for_snapshot && it.failures == 0)
    }

    /// The jobs to start now, which then count as running. The longest unsaved come first.
    pub(crate) fn start(&mut self, schedule: Option<&Schedule>, now: Timestamp) -> Vec<Job> {
        let running = self.tracked.values().filter(|tracked| tracked.is_running);
        let mut running = Vec::from_iter(running.map(|tracked| tracked.namespace.clone()));
        let mut idle = Vec::from_iter(self.tracked.iter_mut().filter(|(_, it)| !it.is_running));
        idle.sort_by_key(|(_, tracked)| tracked.since);

        let mut jobs = Vec::new();
        for (name, tracked) in idle {
            // The images are saved when they change, and run no hook that could keep a slot.
            let is_images = name == IMAGES;
            let in_namespace = running.iter().filter(|it| **it == tracked.namespace).count();
            let has_slot = running.len() < RUNNING_MAX && in_namespace < RUNNING_IN_NAMESPACE_MAX;
            if (has_slot || is_images)
                && let Some(origin) = tracked.due(if is_images { None } else { schedule }, now)
            {
                tracked.is_running = true;
                running.push(tracked.namespace.clone());
                jobs.push(Job { name: name.clone(), origin, after: tracked.newest });
            }
        }
        jobs
    }

    /// Records the end of a job, and the pause before the volume's next one.
    pub(crate) fn finish(&mut self, name: &str, outcome: &Outcome, now: Timestamp) {
        let Some(tracked) = self.tracked.get_mut(name) else { return };
        tracked.is_running = false;
        let pause = match outcome {
            Outcome::Done | Outcome::Busy => Duration::from_secs(1),
            Outcome::Failed(_) => {
                tracked.failures += 1;
                base::backoff::delay(RETRY_MIN, RETRY_MAX, tracked.failures - 1)
            }
        };
        tracked.retry = Some((now, pause));
    }
}

impl Tracked {
    /// Why a backup is due now; `None` if none is.
    fn due(&self, schedule: Option<&Schedule>, now: Timestamp) -> Option<Origin> {
        // A clock that was set back must not lengthen a pause.
        let has_passed = |(then, pause)| now.duration_since(then).unsigned_abs() >= pause;
        if !self.retry.is_none_or(has_passed) {
            return None;
        }

        if schedule.and_then(|it| it.next(self.since)).is_some_and(|next| next <= now) {
            Some(Origin::Schedule)
        } else if self.is_wanted_for_snapshot {
            Some(Origin::ScheduledSnapshot)
        } else {
            let needs_first = self.newest.is_none() && has_passed((self.since, FIRST_BACKUP_DELAY));
            (self.is_outdated || needs_first).then_some(Origin::Automatic)
        }
    }
}
