//! A day of the usage of one node, its pods and their claims. Pure: the time is an argument, in
//! seconds since 1970.
//!
//! A series keeps the last hour as it was sampled, and the day as the mean and the peak of every five
//! minutes. The day's newest slot is computed anew from the hour with each sample, so there is no
//! other state. The types are protobuf messages, and are saved as they are.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use super::ring::{Range, Ring};
use api::Object;
use controller_runtime::view::Meta;
use pod_spec::owners::owners;

/// The memory for pods that have ended: some 450 that ran all day, or 2,000 short jobs.
const ENDED_BYTES_MAX: usize = 4 << 20;
/// An estimate of the memory that a record's names take.
const POD_BYTES: usize = 512;
/// A pod without a sample for so many seconds counts as ended.
const ENDED_AFTER: i64 = 60;

/// What is measured. The numbers are in the saved file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub(super) enum Metric {
    /// Cores.
    Cpu = 0,
    /// Bytes of the working set.
    Memory = 1,
    /// The share of the periods of a CPU limit in which it was reached.
    Throttling = 2,
    /// The container's `restartCount`.
    Restarts = 3,
    /// Bytes received per second.
    Receive = 4,
    /// Bytes sent per second.
    Transmit = 5,
    /// Bytes in use.
    Disk = 6,
    /// The bytes that a claim can use, if it has a limit of its own.
    Capacity = 7,
}

impl Metric {
    pub(super) fn has_peaks(self) -> bool {
        matches!(self, Self::Cpu | Self::Memory)
    }
}

/// The values of one metric.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Series {
    /// The container's name; empty for the node, a claim, and a pod as a whole.
    #[prost(string, tag = "1")]
    pub(super) container: String,
    #[prost(enumeration = "Metric", tag = "2")]
    pub(super) metric: i32,
    #[prost(message, required, tag = "3")]
    pub(super) hour: Ring,
    #[prost(message, required, tag = "4")]
    pub(super) day: Ring,
    /// The peak of each slot of the day, if the metric [has peaks](Metric::has_peaks).
    #[prost(message, required, tag = "5")]
    pub(super) peaks: Ring,
}

impl Series {
    fn record(&mut self, now: i64, value: f32) {
        self.hour.set(Range::HOUR, now, value);

        // Recompute the day's newest slot from the samples that fall into it.
        let since = Range::HOUR.slot(Range::DAY.slot(now) * Range::DAY.step);
        let recent = (since..=Range::HOUR.slot(now)).filter_map(|slot| self.hour.get(slot));
        let (count, sum, peak) = recent.fold((0.0, 0.0, value), |(count, sum, peak), sample| {
            (count + 1.0, sum + sample, peak.max(sample))
        });
        let is_count = self.metric() == Metric::Restarts;
        self.day.set(Range::DAY, now, if is_count { peak } else { sum / count });
        if self.metric().has_peaks() {
            self.peaks.set(Range::DAY, now, peak);
        }
    }

    fn rings(&mut self) -> [(&mut Ring, Range); 3] {
        [(&mut self.hour, Range::HOUR), (&mut self.day, Range::DAY), (&mut self.peaks, Range::DAY)]
    }
}

/// The series of the node, of a pod or of a claim. The node's has no names.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    /// The pod's owners, each as `Kind/name`.
    #[prost(string, repeated, tag = "3")]
    pub(super) owners: Vec<String>,
    /// The `creationTimestamp` of the pod or the claim.
    #[prost(sint64, tag = "4")]
    pub(super) created: i64,
    /// The time of the last sample.
    #[prost(sint64, tag = "5")]
    pub(super) updated: i64,
    #[prost(message, repeated, tag = "6")]
    pub(super) series: Vec<Series>,
}

impl Record {
    pub(super) fn record(&mut self, now: i64, container: &str, metric: Metric, value: f32) {
        let is_it = |series: &Series| series.metric() == metric && series.container == container;
        let index = self.series.iter().position(is_it).unwrap_or_else(|| {
            let container = container.to_owned();
            let metric = metric.into();
            self.series.reserve_exact(1);
            self.series.push(Series { container, metric, ..Series::default() });
            self.series.len() - 1
        });
        self.series[index].record(now, value);
        self.updated = now;
    }

    fn expire(&mut self, now: i64) {
        let rings = self.series.iter_mut().flat_map(Series::rings);
        rings.for_each(|(ring, range)| ring.expire(range, now));
        self.series.retain(|series| series.day.bytes() > 0);
    }

    fn bytes(&self) -> usize {
        let of = |series: &Series| {
            size_of_val(series) + series.hour.bytes() + series.day.bytes() + series.peaks.bytes()
        };
        POD_BYTES + self.series.iter().map(of).sum::<usize>()
    }
}

/// All that a node remembers.
#[derive(Clone, PartialEq, Message)]
pub(super) struct History {
    #[prost(message, required, tag = "1")]
    pub(super) node: Record,
    /// The records of pods, by uid.
    #[prost(btree_map = "string, message", tag = "2")]
    pub(super) pods: BTreeMap<String, Record>,
    /// The records of claims, by uid.
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) claims: BTreeMap<String, Record>,
}

impl History {
    /// A pod's record, which is begun if there is none.
    pub(super) fn pod(&mut self, pod: &Object) -> &mut Record {
        let record = self.pods.entry(pod.uid().to_owned()).or_insert_with(|| Record {
            namespace: pod.namespace().unwrap_or_default().to_owned(),
            name: pod.name().to_owned(),
            created: pod.creation_timestamp().map_or(0, |time| time.as_second()),
            ..Record::default()
        });
        // A pod may be adopted at any time.
        record.owners = owners(pod);
        record
    }

    /// A claim's record, which is begun if there is none.
    pub(super) fn claim(&mut self, claim: &Meta) -> &mut Record {
        self.claims.entry(claim.uid.clone()).or_insert_with(|| Record {
            namespace: claim.namespace.clone(),
            name: claim.name.clone(),
            created: claim.created.map_or(0, |time| time.as_second()),
            ..Record::default()
        })
    }

    /// Forgets what is older than a day, and the pods and claims that ended first if too many have.
    pub(super) fn expire(&mut self, now: i64) {
        self.records().for_each(|record| record.expire(now));
        forget_ended(&mut self.pods, now);
        forget_ended(&mut self.claims, now);
    }

    /// Follows a clock that was set, so that every value keeps its age.
    pub(super) fn shift(&mut self, seconds: i64) {
        for record in self.records() {
            record.updated += seconds;
            let rings = record.series.iter_mut().flat_map(Series::rings);
            rings.for_each(|(ring, range)| ring.shift(range, seconds));
        }
    }

    fn records(&mut self) -> impl Iterator<Item = &mut Record> {
        self.pods.values_mut().chain(self.claims.values_mut()).chain([&mut self.node])
    }
}

/// Removes empty records, and the oldest ended ones beyond [`ENDED_BYTES_MAX`].
fn forget_ended(records: &mut BTreeMap<String, Record>, now: i64) {
    records.retain(|_, record| !record.series.is_empty());

    let mut ended: Vec<_> = (records.iter())
        .filter(|(_, record)| record.updated < now - ENDED_AFTER)
        .map(|(uid, record)| (record.updated, record.bytes(), uid))
        .collect();
    ended.sort_unstable();

    let mut bytes = 0;
    let excess = ended.into_iter().rev().skip_while(|(_, own, _)| {
        bytes += own;
        bytes <= ENDED_BYTES_MAX
    });
    for uid in Vec::from_iter(excess.map(|(_, _, uid)| uid.clone())) {
        records.remove(&uid);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use serde_json::json;

    /// The beginning of a slot of the day.
    pub(in crate::usage) const NOON: i64 = 1_800_000_000;
    const DAY: i64 = 86_400;

    pub(in crate::usage) fn pod(name: &str) -> Object {
        let meta = json!({"namespace": "shop", "name": name, "uid": format!("{name}-uid")});
        Object::from_value(json!({"metadata": meta})).expect("an object")
    }

    #[test]
    fn the_day_has_the_mean_and_the_peak_of_what_was_sampled() {
        let mut record = Record::default();
        for (second, value) in [(-15, 90.0), (0, 1.0), (15, 5.0), (285, 3.0), (300, 7.0)] {
            record.record(NOON + second, "app", Metric::Cpu, value);
            record.record(NOON + second, "app", Metric::Restarts, value);
        }
        let [cpu, restarts] = &record.series[..] else { panic!("{record:?}") };
        let at_noon = [&cpu.day, &cpu.peaks, &restarts.day, &restarts.peaks]
            .map(|ring| ring.get(Range::DAY.slot(NOON)));
        assert_eq!(at_noon, [Some(3.0), Some(5.0), Some(5.0), None]);
    }

    #[test]
    fn an_ended_pod_is_kept_for_a_day() {
        let mut history = History::default();
        history.pod(&pod("a")).record(NOON, "app", Metric::Cpu, 1.0);
        history.expire(NOON + DAY - 1);
        assert_eq!(history.pods["a-uid"].series[0].hour.bytes(), 0);
        history.expire(NOON + DAY);
        assert!(history.pods.is_empty());
    }

    #[test]
    fn of_too_many_ended_pods_the_oldest_go_and_none_that_runs() {
        let mut history = History::default();
        let count = 10_000;
        for nth in 0..count {
            history.pod(&pod(&format!("job{nth}"))).record(NOON + nth, "c", Metric::Cpu, 1.0);
        }
        let mut at_once = history.clone();
        history.expire(NOON + 2 * count);
        assert!(history.pods.values().map(Record::bytes).sum::<usize>() <= ENDED_BYTES_MAX);
        let oldest = history.pods.values().map(|pod| pod.updated - NOON).min();
        assert_eq!(oldest.map(|nth| count - nth), history.pods.len().try_into().ok());
        at_once.expire(NOON);
        assert_eq!(at_once.pods.len(), 10_000);
    }

    #[test]
    fn values_keep_their_age_when_the_clock_is_set() {
        for jump in [-30 * 365 * DAY, -3600, 2 * DAY] {
            let mut history = History::default();
            history.node.record(NOON, "", Metric::Cpu, 1.0);
            history.shift(jump);
            let now = NOON + jump + 15;
            history.node.record(now, "", Metric::Cpu, 3.0);
            history.expire(now);
            let series = &history.node.series[0];
            let hour = [-1, 0].map(|back| series.hour.get(Range::HOUR.slot(now) + back));
            assert_eq!(hour, [Some(1.0), Some(3.0)], "{jump}");
            assert_eq!(series.day.get(Range::DAY.slot(now)), Some(2.0), "{jump}");
        }
    }
}
