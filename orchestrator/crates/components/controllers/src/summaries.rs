//! Keeps a summary of each large set's pods from one reconcile to the next, so that a reconcile
//! visits only the pods that have changed. A small set's summary is made anew each time.
//!
//! Only the cache changes a summary, never a reconcile's writes, so a failed write needs no undoing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;

use super::claim;
use crate::enqueue::owners_or_adopters;
use api::{Key, Kind, LabelSelector};
use controller_runtime::selectors::Selecting;
use controller_runtime::view::{Index, Meta, Pod};
use controller_runtime::{Cache, visits};

/// With fewer pods, a pass costs less than the write that follows it.
pub(super) const KEPT_MIN: usize = 64;

/// Whether a pod enters a summary or leaves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delta {
    Add,
    Remove,
}

impl Delta {
    /// The change of a count of the pods for which a condition `holds`: 1, -1 or 0.
    pub(super) fn of(self, holds: bool) -> i64 {
        if self == Self::Add { i64::from(holds) } else { -i64::from(holds) }
    }

    /// Inserts the pod into a map, or removes it.
    pub(super) fn apply<K: Ord>(self, pods: &mut BTreeMap<K, Arc<Pod>>, key: K, pod: &Arc<Pod>) {
        match self {
            Self::Add => pods.insert(key, Arc::clone(pod)),
            Self::Remove => pods.remove(&key),
        };
    }
}

/// Counts a pod as it is at some time, and returns how long that holds if the pod does not change.
/// A pod is removed with the time at which it was added. Pods of other owners must be ignored.
type Count<'a, S> = &'a dyn Fn(&mut S, Delta, &Arc<Pod>, Timestamp) -> Option<Duration>;

/// How to summarize the pods of one set.
pub(super) struct Query<'a, S> {
    pub(super) set: &'a Meta,
    /// The set's selector. The orphans that it matches are counted too.
    pub(super) selector: &'a LabelSelector,
    /// Other sets, whose pods are counted too.
    pub(super) related: &'a [&'a Meta],
    /// A hash of what `count` depends on, besides the selector and the UIDs of the sets.
    pub(super) version: u64,
    pub(super) count: Count<'a, S>,
    pub(super) now: Timestamp,
}

/// The pods that have changed since a summary was read, by name; `None` for a deleted one.
type Changes = Mutex<BTreeMap<String, Option<Arc<Pod>>>>;

/// The summaries of the sets of one kind.
pub(super) struct Summaries<S> {
    pods: Cache<Pod>,
    /// For each set, the summaries that count its pods.
    readers: Arc<Mutex<BTreeMap<Key, Vec<Weak<Changes>>>>>,
    kept: Mutex<BTreeMap<Key, Kept<S>>>,
}

#[derive(Default)]
struct Kept<S> {
    summary: S,
    uids: Vec<String>,
    selector: LabelSelector,
    version: u64,
    read_at: Timestamp,
    changes: Arc<Changes>,
    /// The counted pods by name, with the time at which each was added.
    counted: BTreeMap<String, (Arc<Pod>, Timestamp)>,
    /// When pods have to be counted again.
    expiries: BTreeSet<(Timestamp, String)>,
}

impl<S: Default> Summaries<S> {
    /// Subscribes to the pods. Call this before subscribing a work queue, so that a reconcile finds
    /// the change that caused it.
    pub(super) fn new(pods: &Cache<Pod>, kind: &'static Kind, adopters: Selecting) -> Self {
        let this = Self { pods: pods.clone(), readers: Arc::default(), kept: Mutex::default() };
        let readers = Arc::clone(&this.readers);
        pods.subscribe(move |change| {
            let readers = readers.lock();
            if readers.is_empty() {
                return;
            }

            let sets =
                change.sides().flat_map(|pod| owners_or_adopters(&pod.meta, kind, &adopters));
            let of_sets = sets.filter_map(|set| readers.get(&set));
            of_sets.for_each(|readers| record(readers, change.key, change.new));
        });
        this
    }

    /// Calls `read` with the current summary. Also returns when that changes by time alone.
    pub(super) fn read<R>(
        &self,
        query: &Query<'_, S>,
        read: impl FnOnce(&mut S) -> R,
    ) -> (R, Option<Duration>) {
        let key = query.set.key();
        let earlier = self.kept.lock().remove(&key).filter(|kept| kept.answers(query));

        let size: usize = query.sets().map(|set| self.pods.count(Index::Owner, &set.uid)).sum();
        if size < KEPT_MIN {
            let mut summary = S::default();
            let pods = self.list(query);
            let add = |pod| (query.count)(&mut summary, Delta::Add, pod, query.now);
            let next = pods.iter().filter_map(add).min();
            return (read(&mut summary), next);
        }

        let mut kept = earlier.unwrap_or_else(|| self.start(query));
        let next = kept.update(query);
        let result = read(&mut kept.summary);
        self.kept.lock().insert(key, kept);
        (result, next)
    }

    /// Has a pod counted again, as if it had changed.
    pub(super) fn touch(&self, set: &Key, pod: &Key) {
        if let Some(readers) = self.readers.lock().get(set) {
            record(readers, pod, self.pods.get(pod).as_ref());
        }
    }

    /// Drops the summary of a set.
    pub(super) fn forget(&self, set: &Key) {
        self.kept.lock().remove(set);
    }

    /// Drops all summaries.
    pub(super) fn resync(&self) {
        self.kept.lock().clear();
        self.readers.lock().retain(|_, all| all.iter().any(|reader| reader.strong_count() > 0));
    }

    fn start(&self, query: &Query<'_, S>) -> Kept<S> {
        let mut kept = Kept {
            uids: query.sets().map(|set| set.uid.clone()).collect(),
            selector: query.selector.clone(),
            version: query.version,
            ..Kept::default()
        };

        // Register before listing, so that no change is missed.
        for set in query.sets() {
            let mut readers = self.readers.lock();
            let readers = readers.entry(set.key()).or_default();
            readers.retain(|reader| reader.strong_count() > 0);
            readers.push(Arc::downgrade(&kept.changes));
        }

        for pod in self.list(query) {
            kept.replace(pod.meta.name.clone(), Some(pod), query);
        }
        kept
    }

    fn list(&self, query: &Query<'_, S>) -> Vec<Arc<Pod>> {
        let controlled = query.sets().flat_map(|set| {
            let owned = self.pods.by(Index::Owner, &set.uid).into_iter();
            // A copy in another namespace may still name the owner.
            owned.filter(|pod| {
                pod.meta.is_controlled_by(&set.uid) && pod.meta.namespace == query.set.namespace
            })
        });
        claim::with_orphans(controlled.collect(), &self.pods, query.set, query.selector)
    }
}

impl<S> Query<'_, S> {
    fn sets(&self) -> impl Iterator<Item = &Meta> {
        [self.set].into_iter().chain(self.related.iter().copied())
    }
}

impl<S> Kept<S> {
    /// Whether the summary was made for the same query, and the clock has not been set back.
    fn answers(&self, query: &Query<'_, S>) -> bool {
        self.uids.iter().eq(query.sets().map(|set| &set.uid))
            && (&self.selector, self.version) == (query.selector, query.version)
            && self.read_at <= query.now
    }

    /// Counts the changed and the expired pods again, and returns the time until the next expiry.
    fn update(&mut self, query: &Query<'_, S>) -> Option<Duration> {
        let mut changes = std::mem::take(&mut *self.changes.lock());
        for (_, name) in self.expiries.iter().take_while(|(at, _)| *at <= query.now) {
            changes.entry(name.clone()).or_insert_with(|| Some(Arc::clone(&self.counted[name].0)));
        }

        visits::add(changes.len());
        changes.into_iter().for_each(|(name, pod)| self.replace(name, pod, query));

        self.read_at = query.now;
        self.expiries.first().map(|(at, _)| at.duration_since(query.now).unsigned_abs())
    }

    fn replace(&mut self, name: String, new: Option<Arc<Pod>>, query: &Query<'_, S>) {
        let mut count = |delta, pod: &Arc<Pod>, at: Timestamp| {
            let holds_for = (query.count)(&mut self.summary, delta, pod, at)?;
            Some((at.checked_add(holds_for).ok()?, name.clone()))
        };

        if let Some((old, at)) = self.counted.remove(&name)
            && let Some(expiry) = count(Delta::Remove, &old, at)
        {
            self.expiries.remove(&expiry);
        }
        if let Some(new) = new {
            self.expiries.extend(count(Delta::Add, &new, query.now));
            self.counted.insert(name, (new, query.now));
        }
    }
}

fn record(readers: &[Weak<Changes>], key: &Key, pod: Option<&Arc<Pod>>) {
    for changes in readers.iter().filter_map(Weak::upgrade) {
        changes.lock().insert(key.name.clone(), pod.cloned());
    }
}
