//! The state of a timeline, which its owner writes with each change and while it is idle. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Entry;
use crate::settings::Values;

/// The running time between the heartbeats of an idle cluster, whatever the number of its masters.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(5);
/// The time between two [ticks](super::Catalog::tick), and so the step of [`Heartbeat::age`].
pub const TICK_INTERVAL: Duration = Duration::from_secs(10);
/// The running time by which two copies of a cluster differ when one merely starts after the other.
pub const HEAD_START_MAX: Duration = Duration::from_mins(1);
/// The format of heartbeats and entries that this version reads and writes.
pub(super) const FORMAT: u32 = 1;

/// How far each timeline of a place has come, by name: the sequence number of a catalog's last
/// heartbeat, or the last log entry in a timeline of the store's changes.
pub type Positions = BTreeMap<String, u64>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Heartbeat {
    pub format: u32,
    pub timeline: String,
    pub sequence: u64,
    /// Random. It tells this heartbeat from a clone's with the same sequence number.
    pub token: String,
    #[serde(with = "super::rfc3339")]
    pub time: Timestamp,
    /// The seconds for which this timeline and its ancestors have been running. Retention counts
    /// these, so neither a jump of the clock nor an outage makes anything expire.
    pub age: u64,
    /// The age at which this timeline began.
    pub began_at_age: u64,
    /// When the cluster was created. An older snapshot is another cluster's.
    #[serde(with = "super::rfc3339")]
    pub founded: Timestamp,
    /// The timeline that this one was restored or cloned from.
    pub parent: Option<String>,
    /// The timeline that held newer data of this cluster than its store, as after a rollback of its
    /// disk. It is set until the operator accepts that, or restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overtaken_by: Option<String>,
    /// The positions of all timelines when a restore began this one. One that has advanced since
    /// belongs to a cluster that has lived on.
    pub supersedes: Positions,
    /// The timelines to which this cluster's store has written its changes, the present one last.
    pub changes: Vec<String>,
    /// Whether this timeline has saved a snapshot in the place.
    pub has_snapshot: bool,
    /// The cluster's backup settings. A restore to an earlier moment does not take them back.
    pub settings: Values,
}

impl Heartbeat {
    /// The heartbeat after this one.
    pub(super) fn next(&self, token: String, time: Timestamp) -> Self {
        Self { sequence: self.sequence + 1, token, time, ..self.clone() }
    }

    /// The first heartbeat of a child timeline. That of the default value has no parent.
    pub fn child(&self, token: String, time: Timestamp) -> Self {
        Self {
            format: FORMAT,
            timeline: format!("{}-{token:.8}", time.strftime("%Y%m%dT%H%M%SZ")),
            began_at_age: self.age,
            parent: Some(self.timeline.clone()).filter(|name| !name.is_empty()),
            overtaken_by: None,
            supersedes: Positions::new(),
            changes: Vec::new(),
            has_snapshot: false,
            ..self.next(token, time)
        }
    }

    /// When the timeline began, by its name, and rounded up to a second.
    pub fn began(&self) -> Option<Timestamp> {
        let time =
            jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", self.timeline.split_once('-')?.0);
        let time = jiff::tz::TimeZone::UTC.to_timestamp(time.ok()?).ok()?;
        time.checked_add(Duration::from_secs(1)).ok()
    }

    /// Whether the two differ in more than the passing of time.
    pub(super) fn has_news_for(&self, earlier: &Self) -> bool {
        let Self { sequence, time, age, .. } = *self;
        *self != Self { sequence, time, age, token: self.token.clone(), ..earlier.clone() }
    }

    /// Stands in for the lost heartbeats of `timeline`, from its last milestone and its entries.
    /// Returns `None` if the timeline has never begun: inherited entries are written before that.
    pub(super) fn rebuild(
        timeline: &str,
        milestone: Option<Self>,
        entries: &[Entry],
    ) -> Option<Self> {
        let is_own = |entry: &&Entry| entry.timeline == timeline;
        let mut heartbeat = match milestone {
            Some(milestone) => milestone,
            // Version 0.3.0 has written no milestones.
            None => Self {
                format: FORMAT,
                timeline: timeline.to_owned(),
                began_at_age: entries.iter().find(is_own)?.age,
                founded: entries.iter().map(|entry| entry.time).min()?,
                parent: entries.iter().rfind(|it| !is_own(it)).map(|it| it.timeline.clone()),
                ..Self::default()
            },
        };

        if let Some(last) = entries.last().filter(|last| last.sequence > heartbeat.sequence) {
            heartbeat.sequence = last.sequence;
            heartbeat.time = last.time;
            heartbeat.age = heartbeat.age.max(last.age);
        }
        heartbeat.has_snapshot = super::snapshots(entries).iter().any(|(it, _)| is_own(it));
        Some(heartbeat)
    }

    /// The running time that has passed since the timeline had this age.
    pub fn since(&self, age: u64) -> Duration {
        Duration::from_secs(self.age.saturating_sub(age))
    }

    /// Whether a timeline at `position` is this one, or has stood still since this one replaced it.
    pub fn covers(&self, timeline: &str, position: u64) -> bool {
        self.timeline == timeline
            || self.changes.iter().any(|own| own == timeline)
            || self.supersedes.get(timeline).is_some_and(|then| position <= *then)
    }
}
