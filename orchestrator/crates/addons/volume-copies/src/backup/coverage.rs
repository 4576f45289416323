//! Answers "what would I lose now?" for the objects, each volume and the images. Pure.
//!
//! What is unsaved for a good reason is a warning. What fails or is overdue is a problem.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use api::schedule::Schedule;
use api::time::{age, seconds};
use backup_state::catalog::{self, Entry, Files, Heartbeat, Origin, Snapshot};

use crate::backup::volume::{ENABLED, Volume};
use crate::backup::{Facts, Policy, Report};

/// How long new data may stay without a first version.
pub(crate) const UNSAVED_MAX: Duration = Duration::from_mins(10);
/// A scheduled backup may take as long as its interval, within these bounds.
const LATENESS_MIN: SignedDuration = SignedDuration::from_mins(1);
const LATENESS_MAX: SignedDuration = SignedDuration::from_hours(1);

/// The severity of a finding. The worst sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Problem,
    Warning,
    Ok,
}

/// The part of the cluster's data that a finding is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The objects, and the place as a whole.
    Objects,
    Volumes,
    Images,
}

impl Subject {
    /// The value of the metric's label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Objects => "objects",
            Self::Volumes => "volumes",
            Self::Images => "images",
        }
    }
}

/// One line of `status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub subject: Subject,
    pub health: Health,
    pub text: String,
}

/// The inputs from which the findings about one backup place are computed.
pub struct Coverage<'a> {
    /// The path or URL of the place.
    pub place: &'a str,
    pub policy: &'a Policy,
    pub facts: &'a Facts,
    /// The report of each current master, by its name.
    pub reports: &'a BTreeMap<String, Report>,
    pub now: Timestamp,
}

impl Coverage<'_> {
    /// The findings by subject. Among volumes of equal health, the longest unsaved comes first.
    pub fn findings(&self) -> Vec<Finding> {
        let groups = [
            (Subject::Objects, self.masters()),
            (Subject::Objects, self.objects()),
            (Subject::Objects, self.losses()),
            (Subject::Volumes, self.volumes()),
            (Subject::Images, Vec::from_iter(self.images())),
        ];
        let findings = groups.into_iter().flat_map(|(subject, lines)| {
            lines.into_iter().map(move |(health, text)| Finding { subject, health, text })
        });
        findings.collect()
    }

    /// The failures that masters report, and their disagreements about the place.
    fn masters(&self) -> Vec<(Health, String)> {
        let mut lines = Vec::new();
        for (master, report) in self.reports {
            for (activity, cause) in &report.failures {
                lines.push((Health::Problem, format!("{master} cannot {activity}: {cause}")));
            }
            if report.place != self.place && !report.place.is_empty() {
                lines.push((
                    Health::Warning,
                    format!("{master} saves to another place, {}", report.place),
                ));
            }
        }

        let here = self.reports.values().filter(|report| report.place == self.place);
        let mut ids = here.filter_map(|report| report.place_id.as_ref());
        if let Some(first) = ids.next()
            && ids.any(|other| other != first)
        {
            let text =
                format!("the masters do not share {}; each has backups of its own", self.place);
            let health =
                if self.policy.is_place_shared { Health::Problem } else { Health::Warning };
            lines.push((health, text));
        }
        lines
    }

    /// The state of the timeline and of its newest snapshot.
    fn objects(&self) -> Vec<(Health, String)> {
        let Some(heartbeat) = &self.facts.heartbeat else {
            return vec![(
                Health::Warning,
                format!("objects: not saved yet; opening {}", self.place),
            )];
        };

        let mut lines =
            vec![(Health::Ok, format!("timeline {} in {}", heartbeat.timeline, self.place))];
        if let Some(other) = &heartbeat.overtaken_by {
            let text = format!(
                "this cluster is an older copy, and {other} has newer data. To get them, run \
                 `{}`, move the data directory aside, and run `{}`; to go on without them, run \
                 `{}`",
                advice::command!("down"),
                advice::command!("snapshot restore {} --timeline {}", self.place, other),
                advice::command!("snapshot save --begin-anew")
            );
            lines.push((Health::Problem, text));
        }

        let snapshots = catalog::snapshots(&self.facts.entries);
        let newest = snapshots.into_iter().rfind(|(entry, _)| entry.timeline == heartbeat.timeline);
        let Some((entry, snapshot)) = newest else {
            let health = self.unsaved_health(Timestamp::MIN);
            lines.push((
                health,
                format!(
                    "objects: not saved yet; `{}` saves them",
                    advice::command!("snapshot save")
                ),
            ));
            return lines;
        };

        let saved = self.saved_as_of(entry, &format!("snapshot {}", snapshot.name));
        let is_overdue = self.is_overdue(entry, self.policy.snapshot_schedule.as_ref());
        match (is_overdue, self.policy.is_continuous) {
            (false, true) => {}
            (false, false) => lines.push((Health::Ok, format!("objects: {saved}"))),
            (true, false) => {
                lines.push((Health::Problem, format!("objects: {saved}; the next is overdue")))
            }
            (true, true) => {
                let text =
                    format!("a snapshot is overdue; the last is from {}", seconds(entry.time));
                lines.push((Health::Problem, text));
            }
        }
        lines
    }

    /// What the place has lost of the objects' past.
    fn losses(&self) -> Vec<(Health, String)> {
        let mut lines = Vec::new();
        if let Some(vanished) = self.facts.vanished
            && self.running_time(|_| vanished.age) <= self.policy.retention.grace()
        {
            let text = format!(
                "{} was found empty at {}, so no earlier moment can be restored",
                self.place,
                seconds(vanished.time())
            );
            lines.push((Health::Warning, text));
        }

        // A restore takes the newest snapshot, and does not fall back to another.
        let newest_sound = catalog::snapshots(&self.facts.entries).pop().map(|(it, _)| it.sequence);
        for entry in self.facts.entries.iter().filter(|entry| entry.missing_since.is_some()) {
            let Some(Snapshot { name, .. }) = entry.snapshot() else { continue };
            lines.push(if Some(entry.sequence) > newest_sound {
                let save = advice::command!("snapshot save");
                (Health::Problem, format!("snapshot {name} is damaged; `{save}` saves a new one"))
            } else {
                (Health::Warning, format!("the earlier snapshot {name} is damaged; delete it"))
            });
        }
        lines
    }

    /// How many versions of a volume cannot be restored.
    fn lost_versions(&self, volume: &str) -> usize {
        let versions = catalog::versions(&self.facts.entries);
        versions.filter(|(it, files)| it.missing_since.is_some() && files.volume == volume).count()
    }

    /// One line for each volume.
    fn volumes(&self) -> Vec<(Health, String)> {
        let newest = self.facts.newest();
        let version_of = |it: &Volume| it.backup_names().find_map(|name| newest.get(name)).copied();
        let lost = self.facts.volumes_with_lost_backup();
        let apart = self.facts.saved_apart();

        // The files of a volume that is excluded and has no claim are being deleted.
        let mut volumes =
            Vec::from_iter(self.facts.volumes.iter().filter(|it| it.is_bound || !it.is_excluded));
        volumes.sort_by_key(|it| (it.is_excluded, version_of(it).map(|(entry, _)| entry.sequence)));

        let last_snapshot = catalog::snapshots(&self.facts.entries).pop();
        let line = |volume: &Volume| {
            let version = version_of(volume);
            let (mut health, mut text) = self.volume(volume, version);
            if let Some((entry, _)) = version
                && !volume.is_excluded
                && let Some(caveat) = self.caveat(volume, entry, last_snapshot)
            {
                health = health.min(Health::Warning);
                text = format!("{text}; {caveat}");
            }
            if let Some(other) = apart.get(&*volume.name) {
                health = health.min(Health::Warning);
                text += &format!(
                    "; but not in one pause with {}, so the two may not fit together",
                    other.title()
                );
            }
            if lost.contains(&*volume.name) && !volume.is_excluded && self.policy.has_volumes {
                health = Health::Problem;
                text.push_str("; its newest backup is damaged or has vanished");
            } else if let count @ 1.. = self.lost_versions(&volume.name) {
                health = health.min(Health::Warning);
                text = format!("{text}; earlier versions are damaged or have vanished ({count})");
            }
            (health, format!("{}: {text}", volume.title()))
        };
        volumes.into_iter().map(line).collect()
    }

    /// What else a restore needs, besides this timeline, to bring back the volume's newest `version`.
    fn caveat(
        &self,
        volume: &Volume,
        version: &Entry,
        last_snapshot: Option<(&Entry, &Snapshot)>,
    ) -> Option<String> {
        if version.timeline != self.facts.heartbeat.as_ref()?.timeline {
            return Some(format!(
                "keep timeline {}, which alone has that version",
                version.timeline
            ));
        }

        let has_claim = last_snapshot.is_some_and(|(entry, snapshot)| {
            snapshot.volumes.contains_key(&volume.name) || self.time_of(entry) > volume.created
        });
        if self.policy.is_continuous || has_claim {
            return None;
        }
        Some(format!(
            "its claim is in no snapshot yet; `{}` saves it",
            advice::command!("snapshot save")
        ))
    }

    /// The health of one volume and its description, given its `newest` version.
    fn volume(&self, volume: &Volume, newest: Option<(&Entry, &Files)>) -> (Health, String) {
        if volume.is_excluded {
            return (Health::Ok, format!("left out by its annotation {ENABLED}"));
        }
        if !self.policy.has_volumes {
            return (Health::Warning, "left out, as --volume-backups is off".to_owned());
        }

        let state = match newest {
            Some((entry, files)) => self.saved_as_of(entry, &format!("version {:.8}", files.id)),
            None => "not saved yet".to_owned(),
        };

        let schedules = [&self.policy.volume_schedule, &self.policy.snapshot_schedule];
        let (health, remark) = match (newest, &volume.failure) {
            (Some(_), _) if volume.is_in_transfer => (
                Health::Warning,
                format!(
                    "it waits for a move or restore; see `{}`",
                    advice::command!("volume ls -A")
                ),
            ),
            (_, Some((time, cause))) => {
                (Health::Problem, format!("its backup failed at {}: {cause}", seconds(*time)))
            }
            (None, None) if volume.is_in_transfer => {
                let remark = format!(
                    "it waits for its files, so keep the source of the restore; see `{}`",
                    advice::command!("volume ls -A")
                );
                (self.unsaved_health(volume.created), remark)
            }
            (None, None) => {
                (self.unsaved_health(volume.created), "all its files would be lost".into())
            }
            (Some((_, files)), None) if files.volume != volume.name => (
                self.unsaved_health(volume.created),
                "it came back from the trash, and has not been saved since".into(),
            ),
            (Some((entry, _)), None)
                if schedules.iter().any(|it| self.is_overdue(entry, it.as_ref())) =>
            {
                (
                    Health::Problem,
                    "its next backup is overdue, as when a hook of its pod hangs".into(),
                )
            }
            (Some((_, files)), None)
                if !files.source.is_empty() && files.source != volume.directory =>
            {
                (Health::Warning, "it was moved or restored since".into())
            }
            (Some((entry, _)), None) if entry.origin == Origin::Restore => {
                (Health::Ok, "that is when the version was restored".into())
            }
            (Some(_), None) => return (Health::Ok, state),
        };
        (health, format!("{state}; {remark}"))
    }

    fn images(&self) -> Option<(Health, String)> {
        const UNSAVED: &str = "the latest pushes are not saved yet";
        if self.facts.blobs.is_empty() {
            return None;
        }

        let failure = self.reports.values().find_map(|report| report.images_failure.as_ref());
        Some(match failure {
            _ if self.facts.are_images_saved() => {
                (Health::Ok, "all pushed images are saved".into())
            }
            _ if !self.policy.has_volumes => {
                (Health::Warning, format!("{UNSAVED}, as --volume-backups is off"))
            }
            Some(cause) => (Health::Problem, format!("{UNSAVED}: {cause}")),
            None if self.facts.volumes_with_lost_backup().contains(catalog::IMAGES) => {
                (Health::Problem, "their newest backup is damaged or has vanished".into())
            }
            None => (Health::Warning, UNSAVED.to_owned()),
        })
    }

    fn saved_as_of(&self, entry: &Entry, name: &str) -> String {
        format!(
            "saved as of {} ({name}), {} ago",
            seconds(entry.time),
            age(self.time_of(entry), self.now)
        )
    }

    /// The health of data that exist since `created` and have never been saved.
    fn unsaved_health(&self, created: Timestamp) -> Health {
        let timeline_age = self.running_time(|heartbeat| heartbeat.began_at_age);
        let unsaved = self.now.duration_since(created).unsigned_abs().min(timeline_age);
        if unsaved > UNSAVED_MAX { Health::Problem } else { Health::Warning }
    }

    /// Whether the scheduled backup that follows `entry` should have finished by now.
    fn is_overdue(&self, entry: &Entry, schedule: Option<&Schedule>) -> bool {
        let deadline = || {
            let due = schedule?.next(self.time_of(entry))?;
            let interval = schedule?.next(due)?.duration_since(due);
            due.checked_add(interval.clamp(LATENESS_MIN, LATENESS_MAX)).ok()
        };
        deadline().is_some_and(|deadline| self.now > deadline)
    }

    /// The entry's time, unless more running time has passed than that allows: a wrong clock must not
    /// make a version look fresh.
    fn time_of(&self, entry: &Entry) -> Timestamp {
        // Ages advance in steps of a tick.
        let passed = self.running_time(|_| entry.age).saturating_sub(2 * catalog::TICK_INTERVAL);
        entry.time.min(self.now.checked_sub(passed).unwrap_or(Timestamp::MIN))
    }

    /// How long the cluster has run since its timeline had the age that `since` returns.
    fn running_time(&self, since: impl Fn(&Heartbeat) -> u64) -> Duration {
        self.facts.heartbeat.as_ref().map_or(Duration::ZERO, |now| now.since(since(now)))
    }
}
