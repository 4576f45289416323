//! The contents of a watch cache: the objects of a kind, and their latest changes. *Pure.*
//!
//! The changes serve twice: watchers read them forward, and a list at an earlier revision undoes
//! them. The changes of each watched [`Topic`] are also kept apart, so that a watcher reads no
//! others, and does not fall out of the history while only others happen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::Topic;
use crate::{Encoded, Event, Item, summary};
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

    fn objects(&self) -> impl Iterator<Item = &Arc<Encoded>> {
        self.old.iter().chain(&self.new)
    }

    fn bytes(&self) -> usize {
        self.objects().map(|one| one.bytes()).sum()
    }

    /// The topics, other than [`Topic::All`], that the change may belong to.
    fn topics(&self) -> BTreeSet<Topic> {
        let nodes = self.objects().map(|one| Topic::Node(one.node.clone()));
        nodes.chain([Topic::Key(self.key.clone()), Topic::Summaries]).collect()
    }

    /// The change as the watchers of a topic get it, if it concerns them.
    fn within(self: &Arc<Self>, topic: &Topic) -> Option<Arc<Self>> {
        let concerns = match topic {
            Topic::All => true,
            Topic::Key(key) => self.key == key,
            Topic::Node(node) => self.objects().any(|one| one.node == *node),
            Topic::Summaries => return self.summarized(),
        };
        concerns.then(|| Arc::clone(self))
    }

    fn summarized(&self) -> Option<Arc<Self>> {
        let [old, new] = [&self.old, &self.new].map(|one| one.as_ref().map(|one| one.summary()));
        if let (Some(old), Some(new)) = (&old, &new)
            && !summary::differ(&old.decode(), &new.decode())
        {
            return None;
        }
        let (revision, key) = (self.revision, self.key.clone());
        Some(Arc::new(Self { revision, key, old, new, last: OnceLock::new() }))
    }
}

/// All changes of a topic after `oldest`.
#[derive(Debug, Default)]
struct History {
    changes: VecDeque<Arc<Change>>,
    oldest: i64,
}

impl History {
    fn since(&self, revision: i64) -> Option<impl Iterator<Item = &Arc<Change>>> {
        let first = self.changes.partition_point(|change| change.revision <= revision);
        (self.oldest <= revision).then(|| self.changes.range(first..))
    }

    /// Drops the first change, if `is_due` says so.
    fn pop_if(&mut self, is_due: impl FnOnce(i64) -> bool) -> Option<Arc<Change>> {
        self.oldest = self.changes.front().filter(|first| is_due(first.revision))?.revision;
        self.changes.pop_front()
    }
}

/// The objects at one revision and a bounded history of changes. The default has no revision yet.
#[derive(Debug, Default)]
pub(crate) struct State {
    objects: BTreeMap<Bytes, Arc<Encoded>>,
    /// The objects that have a `spec.nodeName`, by that.
    by_node: BTreeMap<Box<str>, BTreeMap<Bytes, Arc<Encoded>>>,
    object_bytes: usize,
    /// All changes up to `revision`.
    history: History,
    history_bytes: usize,
    /// The parts of `history` that belong to watched topics.
    topics: BTreeMap<Topic, History>,
    revision: i64,
}

impl State {
    /// Adds an object of the first list.
    pub(super) fn load(&mut self, key: Bytes, object: Arc<Encoded>) {
        self.object_bytes += object.bytes();
        if !object.node.is_empty() {
            let on_node = self.by_node.entry(object.node.clone()).or_default();
            on_node.insert(key.clone(), Arc::clone(&object));
        }
        self.objects.insert(key, object);
    }

    fn unload(&mut self, key: &Bytes) -> Option<Arc<Encoded>> {
        let object = self.objects.remove(key)?;
        self.object_bytes -= object.bytes();
        if let Some(on_node) = self.by_node.get_mut(&object.node) {
            on_node.remove(key);
            if on_node.is_empty() {
                self.by_node.remove(&object.node);
            }
        }
        Some(object)
    }

    /// Applies a change, and adds the topics whose watchers it concerns to `changed`.
    pub(super) fn apply(
        &mut self,
        revision: i64,
        key: Bytes,
        new: Option<Arc<Encoded>>,
        changed: &mut BTreeSet<Topic>,
    ) {
        let old = self.unload(&key);
        new.iter().for_each(|new| self.load(key.clone(), Arc::clone(new)));
        let change = Arc::new(Change { revision, key, old, new, last: OnceLock::new() });
        for topic in change.topics() {
            if let Some(history) = self.topics.get_mut(&topic)
                && let Some(change) = change.within(&topic)
            {
                history.changes.push_back(change);
                changed.insert(topic);
            }
        }
        changed.insert(Topic::All);
        self.history_bytes += change.bytes();
        self.history.changes.push_back(change);
    }

    /// Records that all changes up to this revision are applied.
    pub(super) fn advance(&mut self, revision: i64) {
        if self.revision == 0 {
            self.history.oldest = revision;
        }
        self.revision = self.revision.max(revision);
        self.forget(0);
    }

    /// Drops the changes up to a revision, and those beyond the bound.
    pub(super) fn forget(&mut self, until: i64) {
        while let Some(first) =
            self.history.pop_if(|at| at <= until || self.history_bytes > HISTORY_BYTES_MAX)
        {
            self.history_bytes -= first.bytes();
            for topic in first.topics() {
                if let Some(history) = self.topics.get_mut(&topic) {
                    history.pop_if(|at| at <= first.revision);
                }
            }
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.object_bytes + self.history_bytes
    }

    /// The earliest revision that can be listed and watched from, once there is one.
    pub(crate) fn oldest(&self) -> Option<i64> {
        (self.revision > 0).then_some(self.history.oldest)
    }

    fn since(&self, topic: &Topic, revision: i64) -> Option<impl Iterator<Item = &Arc<Change>>> {
        self.oldest()?;
        let history = if *topic == Topic::All { &self.history } else { self.topics.get(topic)? };
        history.since(revision)
    }

    /// Keeps the changes of a topic after a revision apart. `None` if some are already dropped.
    pub(super) fn index(&mut self, topic: &Topic, after: i64) -> Option<()> {
        if self.since(topic, after).is_none() {
            let changes = self.since(&Topic::All, after)?.filter_map(|one| one.within(topic));
            let history = History { changes: changes.collect(), oldest: after.min(self.revision) };
            self.topics.insert(topic.clone(), history);
        }
        Some(())
    }

    pub(super) fn drop_index(&mut self, topic: &Topic) {
        self.topics.remove(topic);
    }

    /// About `count` changes of a topic after a revision, never splitting a revision, and the
    /// revision they reach.
    pub(super) fn changes(
        &self,
        topic: &Topic,
        after: i64,
        count: usize,
    ) -> Option<(Vec<Arc<Change>>, i64)> {
        let last = self.since(topic, after)?.nth(count);
        let until = last.map_or(self.revision, |last| last.revision);
        let changes = self.since(topic, after)?.take_while(|change| change.revision <= until);
        Some((changes.cloned().collect(), until.max(after)))
    }

    /// The objects from one key up to another as they were at a revision, in the order of their
    /// keys; with `node`, only those that had this `spec.nodeName`.
    pub(crate) fn range<'a>(
        &'a self,
        (from, to): (&'a [u8], &'a [u8]),
        node: Option<&'a str>,
        revision: i64,
    ) -> Option<impl Iterator<Item = (&'a Bytes, &'a Arc<Encoded>)>> {
        let mut undone = BTreeMap::new();
        for change in self.since(&Topic::All, revision).filter(|_| revision <= self.revision)? {
            if (from..to).contains(&&change.key[..]) {
                let old = change.old.as_ref();
                let old = old.filter(|old| node.is_none_or(|node| *old.node == *node));
                undone.entry(&change.key).or_insert(old);
            }
        }
        let objects = match node {
            None | Some("") => Some(&self.objects),
            Some(node) => self.by_node.get(node),
        };
        let keys = (Bound::Included(from), Bound::Excluded(to));
        let now = objects.into_iter().flat_map(move |objects| objects.range::<[u8], _>(keys));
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

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::POD;
    use api::{Key, Object};

    /// A state at revision 1 that indexes these topics.
    fn watching(topics: &[Topic]) -> State {
        let mut state = State::default();
        state.advance(1);
        topics.iter().for_each(|topic| state.index(topic, 1).expect("nothing is dropped"));
        state
    }

    /// Writes a pod with one field at the next revision, and returns the topics to wake.
    fn put(state: &mut State, name: &'static str, field: &str, value: &str) -> Vec<Topic> {
        let mut pod = Object::new(&POD, &Key::namespaced("a", name));
        let (revision, mut changed) = (state.revision + 1, BTreeSet::new());
        pod.set(field, value);
        pod.set_resource_version(revision);
        state.apply(revision, name.into(), Some(Encoded::new(&POD, pod)), &mut changed);
        state.advance(revision);
        changed.into_iter().filter(|topic| *topic != Topic::All).collect()
    }

    const NODE: &str = "/spec/nodeName";

    #[test]
    fn a_change_wakes_only_the_watchers_of_its_name_and_its_nodes() {
        let [n1, n2] = ["n1", "n2"].map(|node| Topic::Node(node.into()));
        let p = Topic::Key("p".into());
        let mut state = watching(&[n1.clone(), n2.clone(), p.clone()]);
        assert_eq!(put(&mut state, "q", NODE, "n3"), []);
        assert_eq!(put(&mut state, "p", NODE, "n1"), [p.clone(), n1.clone()]);
        assert_eq!(put(&mut state, "p", NODE, "n2"), [p, n1, n2]);
    }

    #[test]
    fn only_a_change_of_the_summary_wakes_its_watchers() {
        let mut state = watching(&[Topic::Summaries]);
        assert_eq!(put(&mut state, "p", "/status/message", "1"), [Topic::Summaries]);
        assert_eq!(put(&mut state, "p", "/status/message", "2"), []);
        assert_eq!(put(&mut state, "p", "/status/podIP", "10.244.0.2"), [Topic::Summaries]);
    }

    #[test]
    fn a_watcher_expires_only_when_a_change_of_its_topic_is_dropped() {
        let [n1, n2] = ["n1", "n2"].map(|node| Topic::Node(node.into()));
        let mut state = watching(&[n1.clone(), n2.clone()]);
        put(&mut state, "p", NODE, "n1");
        put(&mut state, "q", NODE, "n2");
        state.forget(2);
        let read = |topic| state.changes(topic, 1, 16).map(|(changes, at)| (changes.len(), at));
        assert_eq!((read(&n1), read(&n2), read(&Topic::All)), (None, Some((1, 3)), None));
    }

    #[test]
    fn a_list_by_node_has_the_pods_that_were_there_at_its_revision() {
        let mut state = watching(&[]);
        for (name, node) in [("p", "n1"), ("q", "n2"), ("p", "n2"), ("q", "n1")] {
            put(&mut state, name, NODE, node);
        }
        let on_n1 = |revision| -> Vec<Bytes> {
            let found = state.range((b"a", b"z"), Some("n1"), revision).expect("in the history");
            found.map(|(key, _)| key.clone()).collect()
        };
        assert_eq!([1, 3, 4, 5].map(on_n1), [vec![], vec!["p"], vec![], vec!["q"]]);
    }
}
