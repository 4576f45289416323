//! Which segments go: those past the age, then the oldest of the largest writer.
//!
//! A *writer* is a workload, or a pod that has none. So a noisy Deployment loses its own old lines,
//! however often its pods are replaced, and never the few of a quiet one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use crate::catalog::Catalog;
use crate::segment::Segment;

/// Each segment costs an inode and up to a kilobyte of memory, however small it is. A CronJob that
/// runs every minute leaves half as many in a week.
pub(crate) const SEGMENTS_MAX: u64 = 20_000;

/// How much of its containers' logs a node keeps. With either bound at zero it keeps none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// On the disk, compressed.
    pub bytes: u64,
    /// Counted from the newest line of a segment.
    pub age: Duration,
}

impl Default for Retention {
    fn default() -> Self {
        Self { bytes: 1 << 30, age: Duration::from_hours(7 * 24) }
    }
}

impl Retention {
    pub(crate) fn is_off(self) -> bool {
        self.bytes == 0 || self.age.is_zero()
    }

    /// When a segment is past the age.
    pub(crate) fn expiry(self, segment: &Segment) -> i64 {
        segment.newest().saturating_add(self.age.as_nanos().try_into().unwrap_or(i64::MAX))
    }
}

pub(crate) fn segments(catalog: &Catalog) -> impl Iterator<Item = &Arc<Segment>> {
    catalog.entries.values().flat_map(|entry| &entry.segments)
}

/// The segments to remove so that the `weight` of the others is at most `limit`.
pub(crate) fn excess(
    catalog: &Catalog,
    limit: u64,
    weight: fn(&Segment) -> u64,
) -> Vec<Arc<Segment>> {
    let mut total: u64 = segments(catalog).map(|segment| weight(segment)).sum();
    if total <= limit {
        return Vec::new();
    }
    let mut writers: BTreeMap<_, Vec<&Arc<Segment>>> = BTreeMap::new();
    for entry in catalog.entries.values() {
        let writer = (&entry.source.namespace, entry.source.owner().unwrap_or(&entry.source.pod));
        writers.entry(writer).or_default().extend(&entry.segments);
    }
    let mut writers = Vec::from_iter(writers.into_values());
    for own in &mut writers {
        own.sort_by_cached_key(|segment| Reverse((segment.newest(), segment.start())));
    }
    // Of writers of one size, the one with the oldest lines loses.
    let rank = |size: u64, index: usize, own: &[&Arc<Segment>]| {
        Some((size, Reverse(own.last()?.newest()), index))
    };
    let sizes = writers.iter().enumerate().filter_map(|(index, own)| {
        rank(own.iter().map(|segment| weight(segment)).sum(), index, own)
    });
    let mut largest = BinaryHeap::from_iter(sizes);
    let mut removed = Vec::new();
    while total > limit
        && let Some((size, _, index)) = largest.pop()
        && let Some(oldest) = writers[index].pop()
    {
        total -= weight(oldest);
        largest.extend(rank(size - weight(oldest), index, &writers[index]));
        removed.push(Arc::clone(oldest));
    }
    removed
}
