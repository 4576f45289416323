//! The contents of a watch cache: the objects of a kind, and their latest changes. *Pure.*
//!
//! The changes serve twice: watchers read them forward, and a list at an earlier revision undoes
//! them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::{Encoded, Event, Item};
use api::limits::HISTORY_BYTES_MAX;
use api::{Kind, Selector};

/// One change of one object.
#[derive(Debug)]
pub(crate) struct Change {
    revision: i64,
    key: Bytes,
    old: Option<Arc<Encoded>>,
    new: Option<Arc<Encoded>>,
    /// The old object with the revision of the change, for watchers that get a `DELETED` event.
    last: OnceLock<Arc<Encoded>>,
}

impl Change {
    /// The event, if any, for a watcher of this prefix with this selector.
    pub(crate) fn to_event(
        &self,
        kind: &Kind,
        prefix: &str,
        selector: &Selector,
    ) -> Option<Event<Item>> {
        if !self.key.starts_with(prefix.as_bytes()) {
            return None;
        }
        let selected = |one: &&Arc<Encoded>| selector.selects(&one.selectable);
        let item = |one: &Arc<Encoded>| Item::Encoded(Arc::clone(one));
        match (self.old.as_ref().filter(selected), self.new.as_ref().filter(selected)) {
            (None, None) => None,
            (None, Some(new)) => Some(Event::Added(item(new))),
            (Some(_), Some(new)) => Some(Event::Modified(item(new))),
            (Some(old), None) => Some(Event::Deleted(item(self.last.get_or_init(|| {
                let mut last = old.decode();
                last.set_resource_version(self.revision);
                Encoded::new(kind, last)
            })))),
        }
    }

    fn bytes(&self) -> usize {
        self.old.iter().chain(&self.new).map(|one| one.bytes()).sum()
    }
}

/// The objects at one revision and a bounded history of changes. The default has no revision yet.
#[derive(Debug, Default)]
pub(crate) struct State {
    objects: BTreeMap<Bytes, Arc<Encoded>>,
    object_bytes: usize,
    /// All changes after `oldest`, up to `revision`.
    history: VecDeque<Arc<Change>>,
    history_bytes: usize,
    oldest: i64,
    revision: i64,
}

impl State {
    /// Adds an object of the first list.
    pub(super) fn load(&mut self, key: Bytes, object: Arc<Encoded>) {
        self.object_bytes += object.bytes();
        self.objects.insert(key, object);
    }

    pub(super) fn apply(&mut self, revision: i64, key: Bytes, new: Option<Arc<Encoded>>) {
        let old = self.objects.remove(&key);
        self.object_bytes -= old.as_ref().map_or(0, |old| old.bytes());
        new.iter().for_each(|new| self.load(key.clone(), Arc::clone(new)));
        let change = Change { revision, key, old, new, last: OnceLock::new() };
        self.history_bytes += change.bytes();
        self.history.push_back(Arc::new(change));
    }

    /// Records that all changes up to this revision are applied.
    pub(super) fn advance(&mut self, revision: i64) {
        if self.revision == 0 {
            self.oldest = revision;
        }
        self.revision = self.revision.max(revision);
        self.forget(0);
    }

    /// Drops the changes up to a revision, and those beyond the bound.
    pub(super) fn forget(&mut self, until: i64) {
        while let Some(first) = self.history.front()
            && (first.revision <= until || self.history_bytes > HISTORY_BYTES_MAX)
        {
            self.oldest = first.revision;
            self.history_bytes -= first.bytes();
            self.history.pop_front();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.object_bytes + self.history_bytes
    }

    /// The earliest revision that can be listed and watched from, once there is one.
    pub(crate) fn oldest(&self) -> Option<i64> {
        (self.revision > 0).then_some(self.oldest)
    }

    fn since(&self, revision: i64) -> Option<impl Iterator<Item = &Arc<Change>>> {
        let first = self.history.partition_point(|change| change.revision <= revision);
        (self.oldest()? <= revision).then(|| self.history.range(first..))
    }

    /// About `count` changes after a revision, never splitting a revision, and the revision they
    /// reach.
    pub(crate) fn changes(&self, after: i64, count: usize) -> Option<(Vec<Arc<Change>>, i64)> {
        let until = self.since(after)?.nth(count).map_or(self.revision, |last| last.revision);
        let changes = self.since(after)?.take_while(|change| change.revision <= until);
        Some((changes.cloned().collect(), until.max(after)))
    }

    /// The objects from one key up to another as they were at a revision, in the order of their keys.
    pub(crate) fn range<'a>(
        &'a self,
        from: &'a [u8],
        to: &'a [u8],
        revision: i64,
    ) -> Option<impl Iterator<Item = (&'a Bytes, &'a Arc<Encoded>)>> {
        let mut undone = BTreeMap::new();
        for change in self.since(revision).filter(|_| revision <= self.revision)? {
            if (from..to).contains(&&change.key[..]) {
                undone.entry(&change.key).or_insert(change.old.as_ref());
            }
        }
        let now = self.objects.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let (mut now, mut undone) = (now.peekable(), undone.into_iter().peekable());
        let merged = std::iter::from_fn(move || {
            match undone.next_if(|(key, _)| now.peek().is_none_or(|(next, _)| key <= next)) {
                Some((key, then)) => {
                    now.next_if(|(next, _)| *next == key);
                    Some(then.map(|then| (key, then)))
                }
                None => now.next().map(Some),
            }
        });
        Some(merged.flatten())
    }
}
