//! Deduplicates, aggregates and rate-limits events. Pure, with client-go's numbers, so that users
//! see the same events as in Kubernetes.
//!
//! An identical report raises the `count` of its event. Reports about one object that differ only
//! in their message are combined into one event from the tenth message within ten minutes on. A
//! spam filter protects the store: one source may write 25 times about an object, then once in five
//! minutes.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::Severity;
use api::Key;

/// The number of distinct messages within [`SIMILAR_SECONDS`] at which aggregation begins.
const SIMILAR_MAX: usize = 10;
const SIMILAR_SECONDS: i64 = 600;
/// The spam filter's token bucket: its size, and the time to refill one token.
const BURST: f64 = 25.0;
const REFILL_SECONDS: f64 = 300.0;
/// Entries in each of the correlator's maps.
const CACHE_ENTRIES_MAX: usize = 4096;
/// The longest valid object name.
const NAME_BYTES: usize = 253;

/// Source, object, type and reason: reports with the same key may be combined.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AggregateKey {
    pub(super) component: &'static str,
    pub(super) host: String,
    pub(super) kind: String,
    pub(super) about: Key,
    pub(super) uid: String,
    pub(super) severity: Severity,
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

/// The field path and the message; `None` for combined reports.
type MessageKey = Option<(String, String)>;

/// Remembers what was reported.
#[derive(Debug, Default)]
pub(super) struct Correlator {
    events: BTreeMap<(AggregateKey, MessageKey), CorrelatedEvent>,
    similar: BTreeMap<AggregateKey, (BTreeSet<String>, Timestamp)>,
    buckets: BTreeMap<AggregateKey, (f64, Timestamp)>,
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
        let message_key = (!combined).then(|| (field.to_owned(), message.to_owned()));
        let prefix = if combined { "(combined from similar events): " } else { "" };
        let name = self.name(&group.about.name, now);
        let entry = self.events.entry((group.clone(), message_key)).or_insert(CorrelatedEvent {
            name,
            message: String::new(),
            count: 0,
            first: now,
        });
        entry.count += 1;
        entry.message = format!("{prefix}{message}");
        let entry = entry.clone();
        self.take_token(group, now).then_some(entry)
    }

    fn is_combined(&mut self, group: &AggregateKey, message: &str, now: Timestamp) -> bool {
        let (messages, last) =
            self.similar.entry(group.clone()).or_insert_with(|| (BTreeSet::new(), now));
        if now.as_second() - last.as_second() > SIMILAR_SECONDS {
            messages.clear();
        }
        *last = now;
        messages.insert(message.to_owned());
        if messages.len() < SIMILAR_MAX {
            return false;
        }
        messages.pop_first();
        true
    }

    /// The object's name and the time, as upstream has it; never the same twice.
    fn name(&mut self, about: &str, now: Timestamp) -> String {
        self.last_nanos = now.as_nanosecond().max(self.last_nanos + 1);
        let mut about = about.to_owned();
        let time = format!(".{:x}", self.last_nanos);
        about.truncate(NAME_BYTES - time.len());
        format!("{}{time}", about.trim_end_matches(['-', '.']))
    }

    /// Takes a token from the bucket that all reports of one source, object and type share.
    fn take_token(&mut self, group: &AggregateKey, now: Timestamp) -> bool {
        let all = AggregateKey { reason: String::new(), ..group.clone() };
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
            severity: Severity::Warning,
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
    fn one_object_does_not_fill_the_store() {
        let mut correlator = Correlator::default();
        let mut written =
            |now| correlator.correlate(&group("Unhealthy"), "", "m", at(now)).is_some();
        assert_eq!((0..100).filter(|_| written(0)).count(), 25);
        assert_eq!((written(299), written(300), written(301)), (false, true, false));
    }
}
