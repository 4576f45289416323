//! When a scheduled snapshot is due, and which ones retention removes. The time is an argument. Pure.
//!
//! The [`Ledger`] outlives the process. It has the time of the last snapshot, so that times missed
//! while the machine was off or asleep are made up for, by one snapshot. It also names the
//! snapshots that the schedule made, in the order of making. Those in the backup place stay in it only
//! until the [catalog](crate::catalog) lists them. Of those in the master's own folder, the oldest
//! are removed: never a manual snapshot, and never the newest because a clock was wrong.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use object_model::schedule::Schedule;

/// What the schedule has done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// When it last saved, or first ran, in seconds since 1970.
    last: i64,
    /// Since when the clock is behind `last`. Not stored, so that a clock which is wrong at every
    /// boot does not cause a snapshot each time that it is corrected.
    #[serde(skip)]
    behind_since: Option<Timestamp>,
    /// Its snapshots in the folder, oldest first.
    pub local: Vec<String>,
    /// Its snapshots in S3, oldest first.
    pub s3: Vec<String>,
    /// The last snapshot that has reached S3.
    pub uploaded: Option<String>,
}

impl Ledger {
    /// The ledger of a schedule that begins now.
    pub fn new(now: Timestamp) -> Self {
        Self { last: now.as_second(), ..Self::default() }
    }

    /// When the next snapshot is due; not after `now` if one is due already.
    pub fn next(&mut self, schedule: &Schedule, now: Timestamp) -> Option<Timestamp> {
        let last = Timestamp::from_second(self.last).unwrap_or(Timestamp::MAX);
        self.behind_since = (now < last).then(|| self.behind_since.map_or(now, |at| at.min(now)));
        schedule.next(self.behind_since.unwrap_or(last))
    }

    /// How long it is until then.
    pub fn until_due(&mut self, schedule: &Schedule, now: Timestamp) -> Duration {
        let Some(next) = self.next(schedule, now) else { return Duration::MAX };
        now.duration_until(next).try_into().unwrap_or(Duration::ZERO)
    }

    /// Since when another master's backup counts as one of the turn that is due now: half the way
    /// back to the last turn, or as far as half the way to the next.
    pub fn reuse_since(&self, schedule: &Schedule, now: Timestamp) -> Timestamp {
        let until_next = schedule.next(now).map_or(0, |next| next.as_second() - now.as_second());
        let seconds = now.as_second().saturating_sub(self.last).min(until_next).max(0) / 2;
        Timestamp::from_second(now.as_second() - seconds).unwrap_or(now)
    }

    /// Records a snapshot in the folder.
    pub fn saved(&mut self, name: String, retention: usize, now: Timestamp) {
        self.last = now.as_second();
        self.behind_since = None;
        record(&mut self.local, name, retention);
    }

    /// The newest snapshot, unless it is in S3.
    pub fn to_upload(&self) -> Option<&String> {
        self.local.last().filter(|name| self.uploaded.as_ref() != Some(name))
    }
}

/// Appends a name. Without retention no earlier one is needed again, and the list stays short.
pub fn record(names: &mut Vec<String>, name: String, retention: usize) {
    if retention == 0 {
        names.clear();
    }
    names.push(name);
}

/// The names beyond the newest `retention`; 0 retains all.
pub fn expired(names: &[String], retention: usize) -> &[String] {
    if retention == 0 { &[] } else { &names[..names.len().saturating_sub(retention)] }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows the ledger these times of a clock, and returns those at which it saves.
    fn saves<'a>(times: &[&'a str]) -> Vec<&'a str> {
        let schedule = Schedule::parse("0 */12 * * *", jiff::tz::TimeZone::UTC).expect("valid");
        let at = |time: &str| format!("{time}:00Z").parse::<Timestamp>().expect("valid");
        let mut ledger = Ledger::new(at("2030-01-01T09:00"));
        let due = times.iter().copied().filter(|time| {
            let due = ledger.next(&schedule, at(time)).is_some_and(|next| next <= at(time));
            if due {
                ledger.saved((*time).to_owned(), 5, at(time));
            }
            due
        });
        due.collect()
    }

    #[test]
    fn missed_times_are_made_up_for_once() {
        let times = ["2030-01-01T11:59", "2030-01-01T12:00", "2030-01-01T12:01"];
        assert_eq!(saves(&times), ["2030-01-01T12:00"]);
        assert_eq!(saves(&["2030-03-01T08:00", "2030-03-01T08:01"]), ["2030-03-01T08:00"]);
    }

    #[test]
    fn a_clock_that_goes_back_neither_stops_nor_repeats_the_schedule() {
        let was_ahead = ["2040-01-01T01:00", "2030-01-01T10:00", "2030-01-01T12:00"];
        assert_eq!(saves(&was_ahead), ["2040-01-01T01:00", "2030-01-01T12:00"]);
        let behind_at_boot = ["1970-01-01T00:01", "2030-01-01T10:00"];
        assert_eq!(saves(&behind_at_boot), [""; 0]);
        let stepped = ["2030-01-01T12:00", "2030-01-01T11:59", "2030-01-01T12:00"];
        assert_eq!(saves(&stepped), ["2030-01-01T12:00"]);
    }

    #[test]
    fn a_backup_of_the_previous_turn_is_not_reused() {
        let schedule = Schedule::parse("0 9,10 * * *", jiff::tz::TimeZone::UTC).expect("valid");
        let at = |time: &str| format!("2030-01-{time}:00Z").parse::<Timestamp>().expect("valid");
        let since = |last, now| Ledger::new(at(last)).reuse_since(&schedule, at(now));
        assert_eq!(since("01T09:00", "01T10:00"), at("01T09:30"));
        assert_eq!(since("01T10:00", "02T09:00"), at("02T08:30"));
        assert_eq!(since("09T10:00", "02T09:00"), at("02T09:00"));
    }

    #[test]
    fn retention_goes_by_the_order_of_making() {
        let names = ["2040", "2030", "2031"].map(str::to_owned);
        assert_eq!(expired(&names, 2), ["2040"]);
        assert!(expired(&names, 4).is_empty() && expired(&names, 0).is_empty());
    }
}
