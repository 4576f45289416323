//! The count index: counts the live keys of a range without scanning it.
//!
//! etcd's responses count all keys of a range, however few rows were asked for, and a client that
//! lists page by page asks for that with every page. So the key space is cut by *fences* into
//! buckets of some hundred live keys, and each bucket's number is kept. A range is then the buckets
//! that lie whole inside it, plus a walk of the pieces at its two ends.
//!
//! ```text
//! fences   ""        "/pods/a"     "/pods/k"     "/svc/b"
//!          │   311   │     498     │     270     │   402  …
//! range          [~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~)
//!                walk      498           270      walk
//! ```
//!
//! Only creating and deleting keys changes a number; overwriting does not. The numbers belong to
//! the newest revision and are published with it: applying copies them when readers still hold the
//! ones before (4 bytes for each bucket), so a reader's numbers never move. Fences are not part of
//! the agreed state; members may have different ones and count alike.
//!
//! To split a bucket its first keys are walked. Deleted keys are in the way until compaction has
//! removed them, perhaps hundreds of thousands, as where a queue was. So a walk may end early: what
//! it has passed is cut off, the rest stays too full and is split gradually.
//!
//! Checkpoints store the buckets, so that opening reads a few thousand numbers instead of all keys.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    command::{KeyRange, RevisionEvents},
    fault::Fault,
    limits::{BUCKET_KEYS_MAX, BUCKETS_PER_STORE},
};

/// Counts the keys of a part of a bucket.
pub(super) type Walk<'a> = &'a dyn Fn(&KeyRange) -> Result<u64, Fault>;

/// Finds the key of a bucket that the given number of live keys precede, or an earlier key if very
/// many are deleted. Also returns how many precede it.
pub(super) type Median<'a> = &'a dyn Fn(&KeyRange, u32) -> Result<Option<(Bytes, u32)>, Fault>;

#[derive(Clone, Debug)]
pub(super) struct Counts {
    /// Where buckets begin, ascending; the first is the empty key.
    fences: Arc<Vec<Bytes>>,
    /// The number of live keys in each bucket.
    live: Arc<Vec<u32>>,
    total: u64,
    /// A bucket fuller than this is split.
    bucket_keys: u64,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            fences: Arc::new(vec![Bytes::new()]),
            live: Arc::new(vec![0]),
            total: 0,
            bucket_keys: BUCKET_KEYS_MAX,
        }
    }
}

impl Counts {
    /// These counts with another bucket size.
    pub(super) fn in_buckets_of(self, keys_max: u64) -> Self {
        Self { bucket_keys: keys_max.max(1), ..self }
    }

    /// The number of live keys.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// The bucket of a key.
    pub(super) fn bucket(&self, key: &[u8]) -> usize {
        self.fences.partition_point(|fence| fence <= key) - 1
    }

    fn range_of(&self, bucket: usize) -> KeyRange {
        let start = self.fences[bucket].clone();
        match self.fences.get(bucket + 1) {
            Some(end) => KeyRange::Span(start, end.clone()),
            None => KeyRange::From(start),
        }
    }

    /// The most keys that a bucket should hold. It grows with the store, so that the number of
    /// buckets, which publishing copies, stays bounded.
    fn bucket_max(&self) -> u64 {
        self.bucket_keys.max(self.total / BUCKETS_PER_STORE)
    }

    /// Counts the live keys of a range; `walk` counts those of a part of a bucket.
    pub(super) fn count(&self, range: &KeyRange, walk: Walk<'_>) -> Result<u64, Fault> {
        let start = match range {
            _ if range.is_empty() => return Ok(0),
            KeyRange::Key(_) => return walk(range),
            KeyRange::Span(start, _) | KeyRange::From(start) => start,
        };

        // Whole buckets are first..last.
        let first = self.fences.partition_point(|fence| fence < start);
        let last = match range {
            KeyRange::Span(_, end) => self.bucket(end),
            _ => self.fences.len(),
        };
        if first > last {
            return walk(range);
        }

        let head = match self.fences.get(first) {
            Some(fence) if start < fence => walk(&KeyRange::Span(start.clone(), fence.clone()))?,
            Some(_) => 0,
            None => return walk(range),
        };
        let whole: u64 = self.live[first..last].iter().copied().map(u64::from).sum();
        let tail = match range {
            KeyRange::Span(_, end) => {
                walk(&KeyRange::Span(self.fences[last].clone(), end.clone()))?
            }
            _ => 0,
        };
        Ok(head + whole + tail)
    }

    /// An upper bound of a range's live keys, found without a walk.
    pub(super) fn at_most(&self, range: &KeyRange) -> u64 {
        let first = self.bucket(range.start());
        let last = match range {
            KeyRange::Key(_) => return 1,
            KeyRange::Span(_, end) => self.bucket(end).max(first),
            KeyRange::From(_) => self.fences.len() - 1,
        };
        self.live[first..=last].iter().copied().map(u64::from).sum()
    }

    /// Notes the changes of a revision. `median` finds the middle key of a bucket, given its range
    /// and half its keys, in the state after that revision.
    pub(super) fn note(
        &mut self,
        revised: &RevisionEvents,
        median: Median<'_>,
    ) -> Result<(), Fault> {
        let mut overfull = Vec::new();
        for event in &revised.events {
            match event.growth() {
                0 => {}
                1 => {
                    let bucket = self.bucket(&event.kv.key);
                    self.total += 1;
                    let live = &mut Arc::make_mut(&mut self.live)[bucket];
                    *live += 1;
                    let live = u64::from(*live);
                    let max = self.bucket_max();

                    // A bucket that stayed too full is tried again after every `max / 8` new keys.
                    if live > max && (live - max - 1).is_multiple_of((max / 8).max(1)) {
                        overfull.push(event.kv.key.clone());
                    }
                }
                _ => self.remove(&event.kv.key),
            }
        }

        for key in overfull {
            self.split(&key, median)?;
        }
        Ok(())
    }

    /// Notes that a live key is deleted.
    pub(super) fn remove(&mut self, key: &[u8]) {
        let bucket = self.bucket(key);
        self.total -= 1;
        let live = Arc::make_mut(&mut self.live);
        live[bucket] = live[bucket].checked_sub(1).expect("only live keys are deleted");
        for joint in [bucket + 1, bucket] {
            self.join(joint);
        }
    }

    /// Notes that the next of many ascending keys is deleted; `bucket` is that of the previous one, or
    /// 0. [`Self::join_emptied`] must follow the last.
    pub(super) fn remove_ascending(&mut self, bucket: &mut usize, key: &[u8]) {
        if self.fences.get(*bucket + 1).is_some_and(|fence| fence <= key) {
            *bucket = self.bucket(key);
        }
        self.total -= 1;
        let live = &mut Arc::make_mut(&mut self.live)[*bucket];
        *live = live.checked_sub(1).expect("only live keys are deleted");
    }

    /// Joins all neighbours that are nearly empty.
    pub(super) fn join_emptied(&mut self) {
        (1..self.live.len()).rev().for_each(|joint| self.join(joint));
    }

    /// Notes that all keys of a range are deleted; `walk` counts those that a part of a bucket had.
    pub(super) fn remove_range(&mut self, range: &KeyRange, walk: Walk<'_>) -> Result<(), Fault> {
        let first = self.bucket(range.start());
        let inner_fences =
            self.fences[first + 1..].iter().take_while(|fence| range.contains(fence));
        let last = first + inner_fences.count();

        for bucket in first..=last {
            let start = std::cmp::max(range.start(), &self.fences[bucket]).clone();
            let part = match range {
                _ if bucket < last => KeyRange::Span(start, self.fences[bucket + 1].clone()),
                KeyRange::Key(_) => KeyRange::Key(start),
                KeyRange::Span(_, end) => KeyRange::Span(start, end.clone()),
                KeyRange::From(_) => KeyRange::From(start),
            };
            let deleted = self.count(&part, walk)?;

            let live = &mut Arc::make_mut(&mut self.live)[bucket];
            let left = u32::try_from(deleted).ok().and_then(|deleted| live.checked_sub(deleted));
            *live = left.expect("only live keys are deleted");
            self.total -= deleted;
        }

        (first..=last + 1).rev().for_each(|joint| self.join(joint));
        Ok(())
    }

    /// Joins a bucket to the one before if both are nearly empty: far below what is split, so that
    /// a key coming and going does not split and join.
    fn join(&mut self, bucket: usize) {
        if bucket == 0 || bucket >= self.live.len() {
            return;
        }
        let both = u64::from(self.live[bucket - 1]) + u64::from(self.live[bucket]);
        if both < self.bucket_max() / 4 {
            Arc::make_mut(&mut self.fences).remove(bucket);
            let live = Arc::make_mut(&mut self.live);
            live[bucket - 1] += live.remove(bucket);
        }
    }

    /// Cuts half-full buckets off the bucket of `key`, until it is small enough or a walk ends
    /// early.
    fn split(&mut self, key: &[u8], median: Median<'_>) -> Result<(), Fault> {
        loop {
            let bucket = self.bucket(key);
            let keys = self.live[bucket];
            if u64::from(keys) <= self.bucket_max() {
                return Ok(());
            }

            let half = u32::try_from(self.bucket_max() / 2).expect("it is less than half").max(1);
            let Some((fence, passed)) = median(&self.range_of(bucket), half)? else {
                return Err(Fault::Damaged("the key count index exceeds the stored keys".into()));
            };
            Arc::make_mut(&mut self.fences).insert(bucket + 1, fence);
            let live = Arc::make_mut(&mut self.live);
            live[bucket] = passed;
            live.insert(bucket + 1, keys - passed);

            if passed < half {
                self.join(bucket);
                return Ok(());
            }
        }
    }

    /// Adds a live key that sorts after all others, to build the index from a scan.
    pub(super) fn push(&mut self, key: &[u8]) {
        self.total += 1;
        let half = self.bucket_max() / 2;
        let live = Arc::make_mut(&mut self.live);
        let last = live.last_mut().expect("there is always a bucket");
        if u64::from(*last) < half {
            *last += 1;
            return;
        }

        live.push(1);
        Arc::make_mut(&mut self.fences).push(Bytes::copy_from_slice(key));
        if self.live.len() as u64 > 2 * BUCKETS_PER_STORE {
            self.join_small();
        }
    }

    /// Joins neighbours that fit into one bucket: the first were made when it was not known how many
    /// keys follow.
    fn join_small(&mut self) {
        let max = self.bucket_max();
        let mut fences = Vec::new();
        let mut live = Vec::<u32>::new();
        for (fence, keys) in self.fences.iter().zip(&*self.live) {
            match live.last_mut() {
                Some(last) if u64::from(*last) + u64::from(*keys) <= max => *last += keys,
                _ => {
                    fences.push(fence.clone());
                    live.push(*keys);
                }
            }
        }

        self.fences = Arc::new(fences);
        self.live = Arc::new(live);
    }

    /// Whether the counts may differ from `other`.
    pub(super) fn differ_from(&self, other: &Self) -> bool {
        !Arc::ptr_eq(&self.live, &other.live)
    }

    /// Where buckets begin, and how many live keys are in each.
    pub(super) fn buckets(&self) -> (&[Bytes], &[u32]) {
        (&self.fences, &self.live)
    }

    /// These counts with other buckets.
    pub(super) fn with_buckets(&self, fences: Vec<Bytes>, live: Vec<u32>) -> Result<Self, Fault> {
        let ascend = fences.is_sorted_by(|fence, next| fence < next);
        if fences.first().is_none_or(|first| !first.is_empty())
            || !ascend
            || fences.len() != live.len()
        {
            return Err(Fault::Damaged("the key count index is malformed".into()));
        }

        let total = live.iter().copied().map(u64::from).sum();
        let bucket_keys = self.bucket_keys;
        Ok(Self { fences: Arc::new(fences), live: Arc::new(live), total, bucket_keys })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::command::{Event, EventKind, KeyValue, Revision};

    fn walk(keys: &BTreeSet<Bytes>, range: &KeyRange) -> u64 {
        keys.iter().filter(|key| range.contains(key)).count() as u64
    }

    fn apply(counts: &mut Counts, keys: &mut BTreeSet<Bytes>, key: Bytes, alive: bool) {
        let (kind, version) = if alive { (EventKind::Put, 1) } else { (EventKind::Delete, 0) };
        let kv = KeyValue { key: key.clone(), version, ..KeyValue::default() };
        if alive {
            keys.insert(key)
        } else {
            keys.remove(&key)
        };
        let events = vec![Event { kind, kv, prev: None }];
        let revised = RevisionEvents { revision: Revision(2), events, bare: false };
        let keys = &*keys;
        let median = |range: &KeyRange, half: u32| {
            let mut inside = keys.iter().filter(|key| range.contains(key));
            Ok(inside.nth(usize::try_from(half).unwrap()).map(|key| (key.clone(), half)))
        };
        counts.note(&revised, &median).unwrap();
    }

    /// Goal: counts are exact through growth, shrinkage and growth again, and buckets stay bounded
    /// both ways. Method: keys come and go in a scattered order, beside a plain set.
    #[test]
    fn ranges_are_counted_as_by_walking() {
        let (mut counts, mut keys) = (Counts::default(), BTreeSet::new());
        let key = |n: u64| Bytes::from(format!("k{:05}", n * 7_919 % 20_011));
        for (from, until, alive) in
            [(0, 6_000, true), (500, 5_900, false), (1_000, 3_000, true), (0, 6_000, false)]
        {
            for n in from..until {
                if keys.contains(&key(n)) != alive {
                    apply(&mut counts, &mut keys, key(n), alive);
                }
            }
            assert_eq!(counts.total(), keys.len() as u64);
            let buckets_max = 4 * keys.len() / usize::try_from(BUCKET_KEYS_MAX).unwrap() * 3 + 3;
            assert!(counts.fences.len() <= buckets_max, "{} buckets", counts.fences.len());
            for (start, end) in (0..300).map(|n| (key(n * 3), key(n * 5 + 1))) {
                for range in [
                    KeyRange::Key(start.clone()),
                    KeyRange::Span(start.clone(), end.clone()),
                    KeyRange::From(start.clone()),
                    KeyRange::Span(Bytes::new(), end.clone()),
                    KeyRange::all(),
                ] {
                    let counted = counts.count(&range, &|part| Ok(walk(&keys, part))).unwrap();
                    assert_eq!(counted, walk(&keys, &range), "{range:?}");
                    assert!(range.is_empty() || counted <= counts.at_most(&range));
                }
            }
        }
        assert_eq!(counts.fences.len(), 1);
    }

    /// Goal: keys that are deleted and not yet removed hold nobody up for long, and in the end are in
    /// a bucket of their own. Method: a queue has been there, and a walk goes past a thousand keys.
    #[test]
    fn many_deleted_keys_are_passed_by_and_by() {
        const DELETED: u32 = 50_000;
        let key = |n: u32| Bytes::from(format!("k{n:06}"));
        let number = |key: &[u8]| String::from_utf8_lossy(&key[1..]).parse::<u32>().unwrap();
        let mut counts = Counts::default();
        for last in DELETED..DELETED + 10_000 {
            let median = |range: &KeyRange, half: u32| {
                let start = range.start();
                let start = if start.is_empty() { 0 } else { number(start) };
                let fence = (start + 1_000).min(start.max(DELETED) + half);
                Ok(Some((key(fence), fence.saturating_sub(start.max(DELETED)))))
            };
            let kv = KeyValue { key: key(last), version: 1, ..KeyValue::default() };
            let events = vec![Event { kind: EventKind::Put, kv, prev: None }];
            let revised = RevisionEvents { revision: Revision(2), events, bare: false };
            counts.note(&revised, &median).unwrap();
        }
        assert_eq!(counts.total(), 10_000);
        assert!(counts.live.iter().all(|live| u64::from(*live) <= BUCKET_KEYS_MAX));
        assert!(counts.live.len() < 50, "{} buckets", counts.live.len());
    }

    /// Goal: what is walked is never more than two buckets, whatever the range.
    #[test]
    fn little_is_walked() {
        let (mut counts, mut keys) = (Counts::default(), BTreeSet::new());
        let key = |n: u32| Bytes::from(format!("k{n:05}"));
        (0..5_000).for_each(|n| apply(&mut counts, &mut keys, key(n), true));
        for (start, end) in (0..2_000).map(|n| (key(n), key(5_000 - n))) {
            let walked = std::cell::Cell::new(0);
            let range = KeyRange::Span(start, end);
            let count = counts.count(&range, &|part| {
                walked.set(walked.get() + walk(&keys, part));
                Ok(walk(&keys, part))
            });
            assert_eq!(count.unwrap(), walk(&keys, &range));
            assert!(walked.get() <= 2 * BUCKET_KEYS_MAX, "{} keys walked", walked.get());
        }
    }

    /// Goal: a large store that is loaded has no more buckets than one that has grown.
    #[test]
    fn loaded_buckets_are_bounded() {
        let mut counts = Counts::default();
        (0..3_000_000_u32).for_each(|key| counts.push(&key.to_be_bytes()));
        assert_eq!((counts.total(), counts.live.iter().sum::<u32>()), (3_000_000, 3_000_000));
        assert!(counts.live.len() as u64 <= 2 * BUCKETS_PER_STORE);
        assert!(counts.live.iter().all(|live| u64::from(*live) <= counts.bucket_max()));
        assert!(counts.fences.is_sorted() && counts.fences.len() == counts.live.len());
    }
}
