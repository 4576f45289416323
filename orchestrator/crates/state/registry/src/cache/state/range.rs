//! Lists the cached objects as they were at a revision, by undoing the later changes of their keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::change::belongs;
use super::{History, State};
use crate::cache::Topic;
use crate::{Encoded, key};
use store_client::prefix_end;

/// Entries of a map, in the order of their keys.
type Entries<'a, T> = Box<dyn Iterator<Item = (&'a Bytes, &'a T)> + 'a>;

impl State {
    /// The objects of a topic from one key up to another as they were at a revision, in the order
    /// of their keys.
    pub(crate) fn range<'a>(
        &'a self,
        keys: (&'a [u8], &'a [u8]),
        topic: &'a Topic,
        revision: i64,
    ) -> Option<impl Iterator<Item = (&'a Bytes, &'a Arc<Encoded>)>> {
        let later = self.candidates(topic, revision)?;
        if revision > self.revision {
            return None;
        }

        // The current objects, and the histories of the keys that may have changed since.
        let (now, changed): (Entries<'a, Arc<Encoded>>, Entries<'a, History>) = match topic {
            Topic::Field(value) => {
                let now = self.by_field.get(value).into_iter();
                let changed: BTreeMap<_, _> = later
                    .filter(|change| (keys.0..keys.1).contains(&&*change.key))
                    .filter_map(|change| self.by_key.get_key_value(&change.key))
                    .collect();
                (
                    Box::new(now.flat_map(move |entries| between(entries, keys))),
                    Box::new(changed.into_iter()),
                )
            }
            _ => (seek(&self.objects, keys, topic), seek(&self.by_key, keys, topic)),
        };

        // Merge the two by key. The inner `None` is for a key that had no object of the topic.
        let mut now = now.peekable();
        let mut changed = changed.peekable();
        let merged = std::iter::from_fn(move || {
            #[cfg(test)]
            super::tests::visit();
            let next = changed.next_if(|(key, _)| now.peek().is_none_or(|(next, _)| key <= next));
            let Some((key, history)) = next else { return now.next().map(Some) };

            // The first change after `revision` has the object as it was then.
            let current = now.next_if(|(next, _)| *next == key);
            let Some(undone) = history.since(revision)?.next() else { return Some(current) };
            Some(undone.old.as_ref().filter(|old| belongs(key, old, topic)).map(|old| (key, old)))
        });
        Some(merged.flatten())
    }
}

/// The entries between two keys whose keys belong to a topic.
fn seek<'a, T>(
    map: &'a BTreeMap<Bytes, T>,
    (from, to): (&'a [u8], &'a [u8]),
    topic: &'a Topic,
) -> Entries<'a, T> {
    let get = move |key: &[u8]| if from <= key && key < to { map.get_key_value(key) } else { None };
    match topic {
        Topic::All | Topic::Summaries | Topic::Field(_) => Box::new(between(map, (from, to))),
        Topic::Namespace(prefix) => {
            let end = prefix_end(prefix);
            Box::new(between(map, (from.max(&prefix[..]), to.min(&end[..]))))
        }
        Topic::Key(key) => Box::new(get(key).into_iter()),
        // Two lookups for each namespace, and no memory for an index.
        Topic::Name(name) => {
            let first = move |at: &[u8]| Some(key::split_name(between(map, (at, to)).next()?.0).0);
            let prefixes = std::iter::successors(first(from), move |last| first(&prefix_end(last)));
            Box::new(prefixes.filter_map(move |prefix| get(&[prefix, &name[..]].concat())))
        }
    }
}

pub(super) fn between<'a, T>(
    map: &'a BTreeMap<Bytes, T>,
    (from, to): (&[u8], &[u8]),
) -> Range<'a, Bytes, T> {
    map.range::<[u8], _>((Bound::Included(from.min(to)), Bound::Excluded(to)))
}
