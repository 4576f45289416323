//! Deduplicates, aggregates and rate-limits events. Pure, with client-go's numbers, so that users
//! see the same events as in Kubernetes.
//!
//! An identical report raises the `count` of its event. Reports about one object that differ only
//! in their message are combined into one event from the tenth message within ten minutes on. A
//! spam filter protects the store: one source may write 25 times about an object, then once in five
//! minutes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

use jiff::Timestamp;

use api::Key;

/// The number of distinct messages within [`SIMILAR_SECONDS`] at which aggregation begins.
const SIMILAR_MAX: usize = 10;
const SIMILAR_SECONDS: i64 = 600;
/// The spam filter's token bucket: its size, and the time to refill one token.
const BURST: f64 = 25.0;
const REFILL_SECONDS: f64 = 300.0;
/// Entries in each of the correlator's maps. Full, they take about 1 MB together.
const CACHE_ENTRIES_MAX: usize = 4096;
/// The longest valid object name.
const NAME_BYTES: usize = 253;

/// Source, object, type and reason: reports with the same key may be combined.
#[derive(Debug, Hash)]
pub(super) struct AggregateKey {
    pub(super) component: &'static str,
    pub(super) host: String,
    pub(super) kind: String,
    pub(super) about: Key,
    pub(super) uid: String,
    pub(super) severity: &'static str,
    pub(super) reason: String,
}

/// An event as it should be stored now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CorrelatedEvent {
    /// Names sort by time.
    pub(super) name: String,
    pub(super) message: String,
    pub(super) count: i64,
    pub(super) first: Timestamp,
}

/// The reports that have become one event.
#[derive(Debug)]
struct Series {
    /// The time in the event's name; never the same twice.
    nanos: i128,
    count: i64,
    first: Timestamp,
}

/// Remembers what was reported. Entries outlive their objects, so they hold hashes and no text.
#[derive(Debug, Default)]
pub(super) struct Correlator {
    hasher: RandomState,
    /// The series, by [`AggregateKey`] and, unless reports are combined, field path and message.
    events: BTreeMap<u64, Series>,
    /// The distinct messages of each [`AggregateKey`], oldest first.
    similar: BTreeMap<u64, (Vec<u64>, Timestamp)>,
    buckets: BTreeMap<u64, (f64, Timestamp)>,
    last_nanos: i128,
}

impl Correlator {
    /// The event to write for a report; `None` if the spam filter drops it.
    pub(super) fn correlate(
        &mut self,
        group: &AggregateKey,
        field: &str,
        message: &str,
        now: Timestamp,
    ) -> Option<CorrelatedEvent> {
        self.clear_if_full();
        let combined = self.is_combined(group, message, now);
        let key = self.hasher.hash_one((group, (!combined).then_some((field, message))));
        let prefix = if combined { "(combined from similar events): " } else { "" };
        self.last_nanos = now.as_nanosecond().max(self.last_nanos + 1);
        let new = Series { nanos: self.last_nanos, count: 0, first: now };
        let series = self.events.entry(key).or_insert(new);
        series.count += 1;
        let entry = CorrelatedEvent {
            name: event_name(&group.about.name, series.nanos),
            message: format!("{prefix}{message}"),
            count: series.count,
            first: series.first,
        };
        self.take_token(group, now).then_some(entry)
    }

    fn is_combined(&mut self, group: &AggregateKey, message: &str, now: Timestamp) -> bool {
        let (messages, last) =
            self.similar.entry(self.hasher.hash_one(group)).or_insert_with(|| (Vec::new(), now));
        if now.as_second() - last.as_second() > SIMILAR_SECONDS {
            messages.clear();
        }
        *last = now;
        let message = self.hasher.hash_one(message);
        if !messages.contains(&message) {
            messages.push(message);
        }
        if messages.len() < SIMILAR_MAX {
            return false;
        }
        messages.remove(0);
        true
    }

    /// Takes a token from the bucket that all reports of one source, object and type share.
    fn take_token(&mut self, group: &AggregateKey, now: Timestamp) -> bool {
        let AggregateKey { component, host, kind, about, uid, severity, .. } = group;
        let all = self.hasher.hash_one((component, host, kind, about, uid, severity));
        let (left, last) = self.buckets.entry(all).or_insert((BURST, now));
        let passed = now.duration_since(*last).as_secs_f64().max(0.0);
        *left = (*left + passed / REFILL_SECONDS).min(BURST);
        *last = now;
        let may = *left >= 1.0;
        if may {
            *left -= 1.0;
        }
        may
    }

    /// Bounds the memory. Starting over costs only a few duplicate events.
    fn clear_if_full(&mut self) {
        if self.events.len() >= CACHE_ENTRIES_MAX {
            self.events.clear();
        }
        if self.similar.len() >= CACHE_ENTRIES_MAX {
            self.similar.clear();
        }
        if self.buckets.len() >= CACHE_ENTRIES_MAX {
            self.buckets.clear();
        }
    }
}

/// The object's name and the time, as upstream has it.
fn event_name(about: &str, nanos: i128) -> String {
    let mut about = about.to_owned();
    let time = format!(".{nanos:x}");
    about.truncate(NAME_BYTES - time.len());
    format!("{}{time}", about.trim_end_matches(['-', '.']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(reason: &str) -> AggregateKey {
        AggregateKey {
            component: "kubelet",
            host: "n".into(),
            kind: "Pod".to_owned(),
            about: Key::namespaced("a", "p"),
            uid: "u".into(),
            severity: "Warning",
            reason: reason.into(),
        }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_000_000_000 + seconds).expect("a time")
    }

    #[test]
    fn equal_reports_are_counted() {
        let mut correlator = Correlator::default();
        let mut correlate = |message: &str, now| {
            correlator.correlate(&group("BackOff"), "", message, at(now)).expect("is written")
        };
        let (first, other, again) = (correlate("x", 0), correlate("y", 1), correlate("x", 2));
        assert_eq!((first.count, other.count, again.count), (1, 1, 2));
        assert_eq!((&again.name, again.first), (&first.name, at(0)));
        assert!(first.name < other.name, "names sort by time");
    }

    #[test]
    fn events_of_one_instant_keep_their_order() {
        let mut correlator = Correlator::default();
        let names: Vec<String> = ["c", "b", "a"]
            .iter()
            .map(|about| {
                correlator.correlate(&group(about), "", "m", at(0)).expect("is written").name
            })
            .collect();
        assert!(names.is_sorted(), "{names:?}");
        assert_eq!(names[0], "p.de0b6b3a7640000");
    }

    #[test]
    fn many_similar_reports_become_one_event() {
        let mut correlator = Correlator::default();
        let mut correlate = |nth: i64, now| {
            correlator
                .correlate(&group("Failed"), "", &format!("m{nth}"), at(now))
                .expect("is written")
        };
        let all: Vec<CorrelatedEvent> = (0..12).map(|nth| correlate(nth, nth)).collect();
        assert_eq!((all[8].message.as_str(), all[8].count), ("m8", 1));
        assert_eq!(all[9].message, "(combined from similar events): m9");
        assert_eq!((&all[11].name, all[11].count), (&all[9].name, 3));
        let later = correlate(99, 11 + SIMILAR_SECONDS + 1);
        assert_eq!((later.message.as_str(), later.count), ("m99", 1));
    }

    #[test]
    fn no_text_of_a_report_is_kept() {
        let mut correlator = Correlator::default();
        correlator.correlate(&group("text"), "text", "text", at(0)).expect("is written");
        let kept = format!("{correlator:?}");
        assert!(!kept.contains("text"), "{kept}");
    }

    #[test]
    fn one_object_does_not_fill_the_store() {
        let mut correlator = Correlator::default();
        let mut written =
            |now| correlator.correlate(&group("Unhealthy"), "", "m", at(now)).is_some();
        assert_eq!((0..100).filter(|_| written(0)).count(), 25);
        assert_eq!((written(299), written(300), written(301)), (false, true, false));
    }
}
