//! Counts of matches over time, without knowing their range beforehand.
//!
//! Buckets begin at multiples of their step, and each step divides the next. So a histogram that
//! gets too wide, or meets a coarser one of another node, joins buckets and stays exact.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
/// The widths of buckets, in milliseconds. Beyond the last, each is twice the one before.
const STEPS: [i64; 16] = [
    1,
    10,
    50,
    100,
    500,
    SECOND,
    5 * SECOND,
    10 * SECOND,
    30 * SECOND,
    MINUTE,
    5 * MINUTE,
    10 * MINUTE,
    30 * MINUTE,
    HOUR,
    3 * HOUR,
    6 * HOUR,
];
/// The widest bucket: more than the 584 years that times can span.
const STEP_MAX: i64 = (6 * HOUR) << 20;

/// Matches and errors by time, in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Histogram {
    buckets_max: usize,
    step: i64,
    /// The counts of matches and errors, by the bucket's start. Empty buckets may be missing.
    buckets: BTreeMap<i64, [u64; 2]>,
}

impl Histogram {
    /// An empty histogram. It allows at least two buckets: a range may straddle the start of any.
    pub fn new(buckets_max: usize) -> Self {
        Self { buckets_max: buckets_max.max(2), step: STEPS[0], buckets: BTreeMap::new() }
    }

    /// Counts matches, and errors among them. Counting none extends the range to that time.
    pub fn add(&mut self, time: i64, [matches, errors]: [u64; 2]) {
        let time = time.clamp(-STEP_MAX / 2, STEP_MAX / 2);
        let bucket = self.buckets.entry(time - time.rem_euclid(self.step)).or_default();
        *bucket = [bucket[0].saturating_add(matches), bucket[1].saturating_add(errors)];
        while self.len() > self.buckets_max {
            self.coarsen();
        }
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        while self.step < other.step.min(STEP_MAX) {
            self.coarsen();
        }
        for (start, counts) in &other.buckets {
            self.add(*start, *counts);
        }
    }

    /// Where the first bucket starts.
    pub fn start(&self) -> i64 {
        self.buckets.first_key_value().map_or(0, |(start, _)| *start)
    }

    /// The width of a bucket.
    pub fn step(&self) -> i64 {
        self.step
    }

    /// The matches and the errors of each bucket, also of the empty ones.
    pub fn counts(&self) -> impl Iterator<Item = [u64; 2]> {
        let starts = (0..).map(|index| self.start() + index * self.step).take(self.len());
        starts.map(|start| self.buckets.get(&start).copied().unwrap_or_default())
    }

    fn len(&self) -> usize {
        let Some((last, _)) = self.buckets.last_key_value() else { return 0 };
        usize::try_from((last - self.start()) / self.step + 1).unwrap_or(usize::MAX)
    }

    /// Goes to the next wider step, and joins the buckets.
    fn coarsen(&mut self) {
        self.step = STEPS.into_iter().find(|step| *step > self.step).unwrap_or(2 * self.step);
        for (start, [matches, errors]) in std::mem::take(&mut self.buckets) {
            let bucket = self.buckets.entry(start - start.rem_euclid(self.step)).or_default();
            *bucket = [bucket[0].saturating_add(matches), bucket[1].saturating_add(errors)];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_gives_what_counting_together_gives() {
        assert!(STEPS.windows(2).all(|pair| pair[1] % pair[0] == 0));
        let [mut all, mut narrow, mut wide] = [(); 3].map(|()| Histogram::new(10));
        for (n, time) in (0..200).map(|n| (n, HOUR + if n < 100 { n } else { n * 9 * SECOND })) {
            let counts = [1, u64::from(n % 4 == 0)];
            all.add(time, counts);
            if n < 100 { &mut narrow } else { &mut wide }.add(time, counts);
        }
        assert_eq!((narrow.step(), all.step(), all.start()), (10, 5 * MINUTE, HOUR));
        narrow.merge(&wide);
        assert_eq!(narrow, all);
        let matches = Vec::from_iter(all.counts().map(|[matches, _]| matches));
        assert_eq!(matches, [100, 0, 0, 34, 33, 33]);
    }

    #[test]
    fn any_range_fits() {
        let mut histogram = Histogram::new(0);
        [i64::MIN, i64::MAX].into_iter().for_each(|time| histogram.add(time, [1, 0]));
        assert_eq!(Vec::from_iter(histogram.counts()), [[1, 0]; 2]);
    }
}
