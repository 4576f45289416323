//! Which reports become one event. Pure, with client-go's numbers, so that a cluster reads the same.
//!
//! An equal report raises the `count` of its event. Reports about one object that differ only in
//! their message are combined into one event from the tenth message within ten minutes on. And
//! nobody fills the store: one source may write 25 times about an object, then once in five minutes.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::Severity;
use api::Key;

/// Messages within [`SIMILAR_SECONDS`] from which on they are combined.
const SIMILAR_MAX: usize = 10;
const SIMILAR_SECONDS: i64 = 600;
/// Writes about one object at once, and how long until one more may follow.
const BURST: f64 = 25.0;
const REFILL_SECONDS: f64 = 300.0;
/// What is remembered, of each sort.
const REMEMBERED_MAX: usize = 4096;
/// A longer name is none.
const NAME_BYTES: usize = 253;

/// Who reports about what: reports of one group may be combined.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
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
pub(super) struct Entry {
    /// Names sort by time.
    pub(super) name: String,
    pub(super) message: String,
    pub(super) count: i64,
    pub(super) first: Timestamp,
}

/// A field of the object and the message; none for combined reports.
type Told = Option<(String, String)>;

/// Remembers what was reported.
#[derive(Debug, Default)]
pub(super) struct Correlator {
    events: BTreeMap<(Group, Told), Entry>,
    similar: BTreeMap<Group, (BTreeSet<String>, Timestamp)>,
    budgets: BTreeMap<Group, (f64, Timestamp)>,
    last_nanos: i128,
}

impl Correlator {
    /// Takes a report; nothing is to be written if there are too many.
    pub(super) fn take(
        &mut self,
        group: &Group,
        field: &str,
        message: &str,
        now: Timestamp,
    ) -> Option<Entry> {
        self.forget();
        let combined = self.is_combined(group, message, now);
        let told = (!combined).then(|| (field.to_owned(), message.to_owned()));
        let prefix = if combined { "(combined from similar events): " } else { "" };
        let name = self.name(&group.about.name, now);
        let entry = self.events.entry((group.clone(), told)).or_insert(Entry {
            name,
            message: String::new(),
            count: 0,
            first: now,
        });
        entry.count += 1;
        entry.message = format!("{prefix}{message}");
        let entry = entry.clone();
        self.spend(group, now).then_some(entry)
    }

    fn is_combined(&mut self, group: &Group, message: &str, now: Timestamp) -> bool {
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

    /// One budget for everything that a source says in one tone about one object.
    fn spend(&mut self, group: &Group, now: Timestamp) -> bool {
        let all = Group { reason: String::new(), ..group.clone() };
        let (left, last) = self.budgets.entry(all).or_insert((BURST, now));
        let passed = now.duration_since(*last).as_secs_f64().max(0.0);
        *left = (*left + passed / REFILL_SECONDS).min(BURST);
        *last = now;
        let may = *left >= 1.0;
        if may {
            *left -= 1.0;
        }
        may
    }

    /// To begin anew costs a few doubled events; to remember all would cost ever more memory.
    fn forget(&mut self) {
        if self.events.len() >= REMEMBERED_MAX {
            self.events.clear();
        }
        if self.similar.len() >= REMEMBERED_MAX {
            self.similar.clear();
        }
        if self.budgets.len() >= REMEMBERED_MAX {
            self.budgets.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(reason: &str) -> Group {
        Group {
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
        let mut take = |message: &str, now| {
            correlator.take(&group("BackOff"), "", message, at(now)).expect("is written")
        };
        let (first, other, again) = (take("x", 0), take("y", 1), take("x", 2));
        assert_eq!((first.count, other.count, again.count), (1, 1, 2));
        assert_eq!((&again.name, again.first), (&first.name, at(0)));
        assert!(first.name < other.name, "names sort by time");
    }

    #[test]
    fn events_of_one_instant_keep_their_order() {
        let mut correlator = Correlator::default();
        let names: Vec<String> = ["c", "b", "a"]
            .iter()
            .map(|one| correlator.take(&group(one), "", "m", at(0)).expect("is written").name)
            .collect();
        assert!(names.is_sorted(), "{names:?}");
        assert_eq!(names[0], "p.de0b6b3a7640000");
    }

    #[test]
    fn many_similar_reports_become_one_event() {
        let mut correlator = Correlator::default();
        let mut take = |nth: i64, now| {
            correlator.take(&group("Failed"), "", &format!("m{nth}"), at(now)).expect("is written")
        };
        let all: Vec<Entry> = (0..12).map(|nth| take(nth, nth)).collect();
        assert_eq!((all[8].message.as_str(), all[8].count), ("m8", 1));
        assert_eq!(all[9].message, "(combined from similar events): m9");
        assert_eq!((&all[11].name, all[11].count), (&all[9].name, 3));
        let later = take(99, 11 + SIMILAR_SECONDS + 1);
        assert_eq!((later.message.as_str(), later.count), ("m99", 1));
    }

    #[test]
    fn one_object_does_not_fill_the_store() {
        let mut correlator = Correlator::default();
        let mut written = |now| correlator.take(&group("Unhealthy"), "", "m", at(now)).is_some();
        assert_eq!((0..100).filter(|_| written(0)).count(), 25);
        assert_eq!((written(299), written(300), written(301)), (false, true, false));
    }
}
