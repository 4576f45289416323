//! Which [sets](crate::backup::sets) of volumes one master saves next. Pure.
//!
//! The catalog says what is saved, so the masters of a place share the work without a leader. Their
//! clocks may differ, so a version from the future counts from when this master first sees it.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use api::schedule::Schedule;
use backup_state::catalog::{self, IMAGES, Origin};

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
    /// The sorted names of a set's PersistentVolumes, or [`IMAGES`] alone.
    pub(crate) names: Vec<String>,
    pub(crate) origin: Origin,
    /// The sequence number of the last entry of any of them. If that changes, another master has done
    /// the job.
    pub(crate) after: Option<u64>,
}

impl Job {
    pub(crate) fn is_images(&self) -> bool {
        self.names == [IMAGES]
    }
}

/// How a [`Job`] has ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    /// Another master or a command has the lock of a volume.
    Busy,
    Failed(String),
}

/// What a master remembers of a volume, or of the images.
#[derive(Debug, Default)]
struct Tracked {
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

/// What is saved by one job.
#[derive(Debug)]
struct Set {
    names: Vec<String>,
    namespace: Option<String>,
    /// See [`Job::after`].
    last_entry: Option<u64>,
}

/// Tracks each volume's backups, and decides which sets are due: those with a volume that is.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    tracked: BTreeMap<String, Tracked>,
    sets: Vec<Set>,
    /// The namespace of each running job, by the first of its names.
    running: BTreeMap<String, Option<String>>,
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

        let last_entries: BTreeMap<_, _> = catalog::versions(&facts.entries)
            .map(|(entry, files)| (files.volume.as_str(), entry.sequence))
            .collect();
        let set_of = |names: Vec<String>, namespace: Option<&str>| Set {
            last_entry: names.iter().filter_map(|name| last_entries.get(&**name).copied()).max(),
            namespace: namespace.map(str::to_owned),
            names,
        };
        self.sets.clear();

        let lost = facts.volumes_with_lost_backup();
        let apart = facts.saved_apart();
        for set in facts.sets() {
            if set.iter().any(|volume| volume.is_in_transfer) {
                continue;
            }
            for volume in &set {
                let name = volume.name.as_str();
                // Versions without a set wait for their turn: their node may be unable to do better.
                let has_set = newest.get(name).is_some_and(|(_, files)| files.set.is_some());
                let mut tracked = track(name, &volume.directory, volume.created);
                tracked.is_outdated |= volume.failure.is_some() || lost.contains(name);
                tracked.is_outdated |= has_set && apart.contains_key(name);
                self.tracked.insert(name.to_owned(), tracked);
            }
            let names = set.iter().map(|volume| volume.name.clone()).collect();
            self.sets.push(set_of(names, set[0].namespace()));
        }

        if !facts.blobs.is_empty() {
            let tracked = track(IMAGES, &facts.blobs.digest(), Timestamp::UNIX_EPOCH);
            self.tracked.insert(IMAGES.to_owned(), tracked);
            self.sets.push(set_of(vec![IMAGES.to_owned()], None));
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
        let tracked = &mut self.tracked;
        self.sets.sort_by_key(|set| set.names.iter().map(|name| tracked[name].since).min());

        let mut jobs = Vec::new();
        for Set { names, namespace, last_entry } in &self.sets {
            // The images are saved when they change, and run no hook that could keep a slot.
            let is_images = *names == [IMAGES];
            let in_namespace = self.running.values().filter(|it| *it == namespace).count();
            let has_slot =
                self.running.len() < RUNNING_MAX && in_namespace < RUNNING_IN_NAMESPACE_MAX;
            let members = names.iter().map(|name| &tracked[name]);
            let is_waiting = self.running.contains_key(&names[0])
                || members.clone().any(|it| it.is_waiting(now));
            if is_waiting || !(has_slot || is_images) {
                continue;
            }

            let schedule = if is_images { None } else { schedule };
            let reasons = members.filter_map(|member| member.due(schedule, now));
            let Some(origin) = reasons.min_by_key(|it| *it == Origin::Automatic) else { continue };
            for name in names {
                tracked.get_mut(name).expect("each name of a set is tracked").is_running = true;
            }
            self.running.insert(names[0].clone(), namespace.clone());
            jobs.push(Job { names: names.clone(), origin, after: *last_entry });
        }
        jobs
    }

    /// Records the end of a job, and the pause before the next one of its volumes.
    pub(crate) fn finish(&mut self, job: &Job, outcome: &Outcome, now: Timestamp) {
        self.running.remove(&job.names[0]);
        for name in &job.names {
            let Some(tracked) = self.tracked.get_mut(name) else { continue };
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
}

impl Tracked {
    /// Whether its backup runs, or the pause after the last attempt does.
    fn is_waiting(&self, now: Timestamp) -> bool {
        self.is_running || self.retry.is_some_and(|(then, pause)| !has_passed(then, pause, now))
    }

    /// Why a backup is due now; `None` if none is.
    fn due(&self, schedule: Option<&Schedule>, now: Timestamp) -> Option<Origin> {
        if schedule.and_then(|it| it.next(self.since)).is_some_and(|next| next <= now) {
            Some(Origin::Schedule)
        } else if self.is_wanted_for_snapshot {
            Some(Origin::ScheduledSnapshot)
        } else {
            let needs_first =
                self.newest.is_none() && has_passed(self.since, FIRST_BACKUP_DELAY, now);
            (self.is_outdated || needs_first).then_some(Origin::Automatic)
        }
    }
}

/// A clock that was set back does not lengthen a pause.
fn has_passed(then: Timestamp, pause: Duration, now: Timestamp) -> bool {
    now.duration_since(then).unsigned_abs() >= pause
}
