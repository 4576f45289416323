//! Which segments go: those past the age, then the oldest of the largest namespace's largest writer.
//!
//! A *writer* is a workload, or a pod that has none. So a noisy Deployment loses its own old lines,
//! however often its pods are replaced, and a team gains no room by having many workloads.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::archive::catalog::Catalog;
use crate::archive::segment::Segment;

/// Each segment costs an inode and up to a kilobyte of memory, however small it is. A CronJob that
/// runs every minute leaves half as many in a week.
pub(crate) const SEGMENTS_MAX: u64 = 20_000;

/// A list of segments, of which the last is removed first.
type Segments<'a> = Vec<&'a Arc<Segment>>;

/// How much of its containers' logs a node keeps. With either bound at zero it keeps none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The most bytes that the compressed logs take on the disk.
    pub bytes: u64,
    /// How long a segment is kept, counted from its newest line.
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

    /// The time at which a segment becomes too old.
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

    let mut namespaces: BTreeMap<&str, BTreeMap<&str, Segments<'_>>> = BTreeMap::new();
    for entry in catalog.entries.values() {
        let writers = namespaces.entry(&entry.source.namespace).or_default();
        let writer = entry.source.owner().unwrap_or(&entry.source.pod);
        writers.entry(writer).or_default().extend(&entry.segments);
    }

    // Rank the segments among the writers of each namespace, and then among the namespaces.
    let namespaces = namespaces.into_values().map(|mut writers| {
        for own in writers.values_mut() {
            own.sort_by_cached_key(|segment| Reverse((segment.newest(), segment.start())));
        }
        share_out(writers.into_values().collect(), weight)
    });
    let mut kept = share_out(namespaces.collect(), weight);

    let mut removed = Vec::new();
    while total > limit
        && let Some(last) = kept.pop()
    {
        total -= weight(last);
        removed.push(Arc::clone(last));
    }
    removed
}

/// Merges the segments of several owners so that the next to go is always one of the owner who has
/// the most left. Of owners of one size, the one with the older lines loses.
fn share_out(owners: Vec<Segments<'_>>, weight: fn(&Segment) -> u64) -> Segments<'_> {
    let mut ranked = Vec::new();
    for own in owners {
        let mut size = 0;
        for segment in own {
            size += weight(segment);
            ranked.push(((size, Reverse(segment.newest())), segment));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, segment)| segment).collect()
}
