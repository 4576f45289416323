//! The contents of a watch cache: the objects of a kind, and their latest changes. *Pure.*
//!
//! The changes serve twice: watchers read them forward, and a list at an earlier revision undoes
//! them. The changes of each watched [`Topic`] are also kept apart, so that a watcher reads no
//! others, and does not fall out of the history while only others happen.

mod change;
mod range;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::change::Change;
use super::Topic;
use crate::Encoded;
use api::limits::HISTORY_BYTES_MAX;

type Objects = BTreeMap<Bytes, Arc<Encoded>>;
type Changes<'a> = std::collections::vec_deque::Iter<'a, Arc<Change>>;

/// All changes of a topic after `oldest`.
#[derive(Debug, Default)]
struct History {
    changes: VecDeque<Arc<Change>>,
    oldest: i64,
}

impl History {
    /// The changes after `revision`; `None` if some are already dropped.
    fn since(&self, revision: i64) -> Option<Changes<'_>> {
        let is_seen = |change: &Arc<Change>| change.revision <= revision;
        // Most watchers are at the end, and each step of a search loads an old change.
        let first = match self.changes.iter().rev().take(3).position(is_seen) {
            Some(unseen) => self.changes.len() - unseen,
            None => self.changes.partition_point(is_seen),
        };
        if self.oldest <= revision { Some(self.changes.range(first..)) } else { None }
    }

    /// Drops the first change, and returns whether it was the last.
    fn pop_empties(&mut self) -> bool {
        self.changes.pop_front();
        self.changes.is_empty()
    }

    /// Drops the first change, if `is_due` says so.
    fn pop_if(&mut self, is_due: impl FnOnce(i64) -> bool) -> Option<Arc<Change>> {
        let revision = self.changes.front()?.revision;
        if !is_due(revision) {
            return None;
        }

        self.oldest = revision;
        self.changes.pop_front()
    }
}

/// The objects at one revision and a bounded history of changes. The default has no revision yet.
#[derive(Debug, Default)]
pub(crate) struct State {
    objects: Objects,
    /// The objects by their [indexed value](super::indexed_value).
    by_field: HashMap<Box<str>, Objects>,
    object_bytes: usize,
    /// All changes up to `revision`.
    history: History,
    history_bytes: usize,
    /// `history` by key, so that a page of a list undoes only the changes of its own keys.
    by_key: BTreeMap<Bytes, History>,
    /// `history` by indexed value, so that a node's list or new watch reads only its own changes.
    by_value: HashMap<Box<str>, History>,
    /// A change has left `history`, which therefore takes no earlier ones.
    has_dropped: bool,
    /// The parts of `history` that belong to watched topics.
    topics: HashMap<Topic, History>,
    revision: i64,
}

impl State {
    /// Adds an object of the first list.
    pub(super) fn load(&mut self, key: Bytes, object: Arc<Encoded>) {
        self.replace(&key, Some(&object));
    }

    /// Puts or removes an object, and returns the previous one.
    fn replace(&mut self, key: &Bytes, new: Option<&Arc<Encoded>>) -> Option<Arc<Encoded>> {
        let old = match new {
            Some(new) => {
                self.object_bytes += new.bytes();
                if let Some(value) = &new.indexed {
                    let alike = self.by_field.entry(value.clone()).or_default();
                    alike.insert(key.clone(), Arc::clone(new));
                }
                self.objects.insert(key.clone(), Arc::clone(new))?
            }
            None => self.objects.remove(key)?,
        };

        self.object_bytes -= old.bytes();
        if let Some(value) = &old.indexed
            && new.is_none_or(|new| new.indexed != old.indexed)
            && let Some(alike) = self.by_field.get_mut(value)
        {
            alike.remove(key);
            if alike.is_empty() {
                self.by_field.remove(value);
            }
        }
        Some(old)
    }

    /// Applies a change, and adds the topics whose watchers it concerns to `changed`.
    pub(super) fn apply(
        &mut self,
        revision: i64,
        key: Bytes,
        new: Option<Arc<Encoded>>,
        changed: &mut BTreeSet<Topic>,
    ) {
        let old = self.replace(&key, new.as_ref());
        let change = Arc::new(Change::new(revision, key, old, new));

        for topic in change.topics() {
            if let Some(history) = self.topics.get_mut(&topic)
                && let Some(change) = change.within(&topic)
            {
                history.changes.push_back(change);
                changed.insert(topic);
            }
        }
        changed.insert(Topic::All);
        self.record(change);
    }

    /// The revision up to which [`Self::prepend`] takes changes, if it takes any.
    pub(super) fn extensible_from(&self) -> Option<i64> {
        if self.has_dropped { None } else { self.oldest() }
    }

    /// Extends the history by all changes between a revision and [`Self::extensible_from`].
    pub(super) fn prepend(&mut self, after: i64, earlier: Vec<Change>) {
        if self.extensible_from().is_none() {
            return;
        }

        // The indexes of the history are in the order of revisions, so they are built anew.
        let later = std::mem::take(&mut self.history.changes);
        self.by_key = BTreeMap::new();
        self.by_value = HashMap::new();
        self.history_bytes = 0;
        self.history.oldest = after;
        earlier.into_iter().map(Arc::new).chain(later).for_each(|change| self.record(change));
        self.forget(0);
    }

    /// Appends a change to the history, and to its indexes by key and by value.
    fn record(&mut self, change: Arc<Change>) {
        self.history_bytes += change.bytes();
        for value in change.values() {
            self.by_value.entry(value.into()).or_default().changes.push_back(Arc::clone(&change));
        }
        self.by_key.entry(change.key.clone()).or_default().changes.push_back(Arc::clone(&change));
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

    /// Drops the changes up to a revision, and further ones while the history exceeds its limit in
    /// bytes. With 0 it only enforces that limit.
    pub(super) fn forget(&mut self, until: i64) {
        while let Some(first) =
            self.history.pop_if(|at| at <= until || self.history_bytes > HISTORY_BYTES_MAX)
        {
            self.history_bytes -= first.bytes();
            self.has_dropped = true;

            // The oldest change of all is also the oldest in each index that has it.
            if let Entry::Occupied(mut history) = self.by_key.entry(first.key.clone())
                && history.get_mut().pop_empties()
            {
                history.remove();
            }
            for value in first.values() {
                if self.by_value.get_mut(value).is_some_and(History::pop_empties) {
                    self.by_value.remove(value);
                }
            }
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

    pub(super) fn object_bytes(&self) -> usize {
        self.object_bytes
    }

    pub(crate) fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// The earliest revision that can be listed and watched from, once there is one.
    pub(crate) fn oldest(&self) -> Option<i64> {
        (self.revision > 0).then_some(self.history.oldest)
    }

    fn since(&self, topic: &Topic, revision: i64) -> Option<Changes<'_>> {
        self.oldest()?;
        let history = if *topic == Topic::All { &self.history } else { self.topics.get(topic)? };
        history.since(revision)
    }

    /// At least the changes of a topic after a revision, whether or not it is watched.
    fn candidates(&self, topic: &Topic, after: i64) -> Option<impl Iterator<Item = &Arc<Change>>> {
        if after < self.oldest()? {
            return None;
        }

        let history = match topic {
            Topic::Key(key) => self.by_key.get(key),
            Topic::Field(value) => self.by_value.get(value),
            _ => Some(&self.history),
        };
        Some(history.and_then(|history| history.since(after)).into_iter().flatten())
    }

    /// All changes of a topic after a revision, whether or not it is watched, and the revision they
    /// reach. `None` if some are already dropped.
    pub(crate) fn find_changes(
        &self,
        topic: &Topic,
        after: i64,
    ) -> Option<(Vec<Arc<Change>>, i64)> {
        let changes = self.candidates(topic, after)?.filter_map(|change| change.within(topic));
        Some((changes.collect(), self.revision.max(after)))
    }

    /// Keeps the changes of a topic after a revision apart. `None` if some are already dropped.
    pub(super) fn index(&mut self, topic: &Topic, after: i64) -> Option<()> {
        if self.since(topic, after).is_none() {
            let (changes, _) = self.find_changes(topic, after)?;
            let history = History { changes: changes.into(), oldest: after.min(self.revision) };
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
        let changes = self.since(topic, after)?;
        let last = changes.clone().nth(count);
        let until = last.map_or(self.revision, |last| last.revision);
        let changes = changes.take_while(|change| change.revision <= until);
        Some((changes.cloned().collect(), until.max(after)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::range::between;
    use super::*;
    use crate::item::tests::entry;
    use crate::key;
    use api::kinds::{ENDPOINT_SLICE, EVENT, POD};
    use api::{FieldSelector, Key, Kind, Object, Selector};
    use store_client::prefix_end;

    const NODE: &str = "/spec/nodeName";
    const ALL_KEYS: (&[u8], &[u8]) = (b"/", b"0");

    thread_local! {
        static VISITS: Cell<usize> = const { Cell::new(0) };
    }

    /// Counts an object or a change that is looked at.
    pub(super) fn visit() {
        VISITS.set(VISITS.get() + 1);
    }

    fn selector(kind: &Kind, fields: &str) -> Selector {
        Selector {
            fields: FieldSelector::parse(kind, fields).expect("valid"),
            ..Selector::default()
        }
    }

    fn topic(fields: &str) -> Topic {
        Topic::of(&POD, None, &selector(&POD, fields))
    }

    /// A state at revision 1 that indexes these topics.
    fn watching(topics: &[Topic]) -> State {
        let mut state = State::default();
        state.advance(1);
        topics.iter().for_each(|topic| state.index(topic, 1).expect("nothing is dropped"));
        state
    }

    /// Writes `namespace/name` with one field at the next revision, or without one deletes it.
    /// Returns the topics to wake.
    fn write(state: &mut State, kind: &Kind, key: &str, field: Option<(&str, &str)>) -> Vec<Topic> {
        let (namespace, name) = key.split_once('/').expect("two parts");
        let mut object = Object::new(kind, &Key::namespaced(namespace, name));
        field.iter().for_each(|(field, value)| object.set(field, *value));
        let revision = state.revision + 1;
        let mut changed = BTreeSet::new();
        let entry = entry(kind, &object, revision);
        let new = field.and_then(|_| Encoded::cached(kind, &entry, &Arc::default(), None));
        state.apply(revision, entry.key, new, &mut changed);
        state.advance(revision);
        changed.into_iter().filter(|topic| *topic != Topic::All).collect()
    }

    fn put(state: &mut State, key: &str, field: &str, value: &str) -> Vec<Topic> {
        write(state, &POD, key, Some((field, value)))
    }

    #[test]
    fn a_change_wakes_only_the_watchers_of_its_name_and_its_nodes() {
        let [n1, n2] = ["spec.nodeName=n1", "spec.nodeName=n2"].map(topic);
        let p = topic("metadata.namespace=a,metadata.name=p");
        let mut state = watching(&[n1.clone(), n2.clone(), p.clone()]);
        assert_eq!(put(&mut state, "a/q", NODE, "n3"), []);
        assert_eq!(put(&mut state, "a/p", NODE, "n1"), [p.clone(), n1.clone()]);
        assert_eq!(put(&mut state, "a/p", NODE, "n2"), [p, n1, n2]);
    }

    #[test]
    fn a_change_wakes_only_the_watchers_of_its_namespace() {
        let a = Topic::of(&POD, Some("a"), &Selector::default());
        let p = topic("metadata.name=p");
        let mut state = watching(&[a.clone(), p.clone()]);
        assert_eq!(put(&mut state, "ab/q", NODE, ""), []);
        assert_eq!(put(&mut state, "ab/p", NODE, ""), [p]);
        assert_eq!(put(&mut state, "a/q", NODE, ""), [a]);
    }

    #[test]
    fn only_a_change_of_the_summary_wakes_its_watchers() {
        let mut state = watching(&[Topic::Summaries]);
        assert_eq!(put(&mut state, "a/p", "/status/message", "1"), [Topic::Summaries]);
        assert_eq!(put(&mut state, "a/p", "/status/message", "2"), []);
        assert_eq!(put(&mut state, "a/p", "/status/podIP", "10.244.0.2"), [Topic::Summaries]);
    }

    #[test]
    fn a_watcher_expires_only_when_a_change_of_its_topic_is_dropped() {
        let [n1, n2] = ["spec.nodeName=n1", "spec.nodeName=n2"].map(topic);
        let mut state = watching(&[n1.clone(), n2.clone()]);
        put(&mut state, "a/p", NODE, "n1");
        put(&mut state, "a/q", NODE, "n2");
        state.forget(2);
        let read = |topic| state.changes(topic, 1, 16).map(|(changes, at)| (changes.len(), at));
        assert_eq!((read(&n1), read(&n2), read(&Topic::All)), (None, Some((1, 3)), None));
    }

    /// Random writes. At each kept revision, every index yields what a filter of all objects does.
    #[test]
    fn a_list_by_index_has_the_objects_that_matched_at_its_revision() {
        let mut random = StdRng::seed_from_u64(1);
        let mut state = watching(&[]);
        let mut past = vec![];
        let mut pick = |among: [&'static str; 3]| among[random.random_range(0..3)];
        for step in 0..200 {
            let key = format!("{}/{}", pick(["a", "a-b", "b"]), pick(["o", "p", "pp"]));
            write(&mut state, &POD, &key, (step % 4 > 0).then_some((NODE, pick(["", "n1", "n2"]))));
            past.push((state.revision, state.objects.clone()));
        }
        state.forget(past[50].0);
        let by_key = ["metadata.name=p", "metadata.namespace=a"];
        let both = by_key.join(",");
        for fields in ["", "spec.nodeName=", "spec.nodeName=n1", by_key[0], by_key[1], &both] {
            let topic = topic(fields);
            let selector = selector(&POD, fields);
            for (revision, objects) in &past[50..] {
                let from = key::prefix(&POD, None) + pick(["", "a/p\0", "b/p"]);
                let keys = (from.as_bytes(), ALL_KEYS.1);
                let found = state.range(keys, &topic, *revision).expect("in the history");
                let expected = between(objects, keys).filter(|(_, one)| one.matches(&selector));
                let [found, expected] = [Vec::from_iter(found), Vec::from_iter(expected)]
                    .map(|all| Vec::from_iter(all.iter().map(|(_, one)| Arc::as_ptr(one))));
                assert_eq!(found, expected, "{fields} from {from:?} at {revision}");
            }
        }
        state.forget(state.revision);
        assert!(state.by_key.is_empty() && state.by_value.is_empty());
    }

    /// Random writes. A state that is loaded late and extended twice equals one that saw them all.
    #[test]
    fn an_extended_history_serves_as_one_that_was_kept() {
        let mut random = StdRng::seed_from_u64(1);
        let mut kept = watching(&[]);
        let mut pick = |among: [&'static str; 3]| among[random.random_range(0..3)];
        for step in 0..59 {
            let node = (step % 4 > 0).then_some((NODE, pick(["", "n1", "n2"])));
            write(&mut kept, &POD, pick(["a/p", "a/q", "b/p"]), node);
        }
        let mut late = State::default();
        kept.objects.iter().for_each(|(key, one)| late.load(key.clone(), Arc::clone(one)));
        late.advance(60);
        let serve = |state: &mut State, topic: &Topic, at| {
            state.index(topic, at)?;
            let changes =
                state.changes(topic, at, 100)?.0.into_iter().map(|change| change.revision);
            let objects = state.range(ALL_KEYS, topic, at)?.map(|(_, one)| Arc::as_ptr(one));
            Some((Vec::from_iter(changes), Vec::from_iter(objects)))
        };
        let topics = ["", "spec.nodeName=n1", "metadata.namespace=a,metadata.name=p"].map(topic);
        for after in [40, 20] {
            let copy = |change: &Arc<Change>| {
                Change::new(
                    change.revision,
                    change.key.clone(),
                    change.old.clone(),
                    change.new.clone(),
                )
            };
            let earlier = kept.history.since(after).expect("kept").take(20).map(copy);
            late.prepend(after, earlier.collect());
            for topic in &topics {
                assert_eq!(serve(&mut late, topic, after), serve(&mut kept, topic, after));
                assert_eq!(serve(&mut late, topic, after - 1), None);
            }
        }
        late.forget(60);
        late.prepend(1, Vec::new());
        assert_eq!((late.oldest(), late.history_bytes), (Some(60), 0));
    }

    #[test]
    fn slices_are_found_by_their_service() {
        let mut state = watching(&[]);
        let kind = &*ENDPOINT_SLICE;
        for (namespace, service) in [("a", "web"), ("a", "db"), ("b", "web")] {
            let mut slice = Object::new(kind, &Key::namespaced(namespace, service));
            let labels = serde_json::json!({"kubernetes.io/service-name": service});
            slice.set("/metadata/labels", labels);
            let entry = entry(kind, &slice, 1);
            let slice = Encoded::cached(kind, &entry, &Arc::default(), None);
            state.load(entry.key, slice.expect("readable"));
        }
        let from = key::prefix(kind, Some("a")).into_bytes();
        let web = Topic::Field("web".into());
        let to = prefix_end(&from);
        let found = state.range((&from, &to), &web, 1).expect("the current revision");
        let found = Vec::from_iter(found.map(|(_, one)| one.decode().key()));
        assert_eq!(found, [Key::namespaced("a", "web")]);
    }

    /// Each of `size` values of the indexed field has three objects and a watcher. Counts the work
    /// for a change, a bookmark, lists by field and by name, a page at an earlier revision, and
    /// watches that resume.
    fn work(kind: &Kind, size: usize) -> usize {
        let (field, pointer) = super::super::topic::indexed_field(kind).expect("it has one");
        let of = |fields: &str| Topic::of(kind, None, &selector(kind, fields));
        let topics = Vec::from_iter((0..size).map(|nth| of(&format!("{field}={nth}"))));
        let mut state = watching(&topics);
        for nth in (0..3 * size).chain(0..3 * size) {
            let key = format!("a/{nth:04}");
            let value = (nth / 3).to_string();
            write(&mut state, kind, &key, Some((pointer, &value)));
        }
        let before = state.revision;
        VISITS.set(0);
        assert_eq!(write(&mut state, kind, "a/0000", Some((pointer, "0"))), topics[..1]);
        let (changes, bookmark) = state.changes(&topics[1], before, 16).expect("in the history");
        assert_eq!((changes.len(), bookmark), (0, state.revision));
        let listed = |topic: &Topic, revision| {
            state.range(ALL_KEYS, topic, revision).expect("in the history").take(10).count()
        };
        assert_eq!(listed(&topics[1], before), 3);
        assert_eq!(listed(&of("metadata.name=0007"), before), 1);
        assert_eq!(listed(&Topic::All, before / 2), 10);
        for resumed in [&topics[2], &of("metadata.namespace=a,metadata.name=0007")] {
            state.drop_index(resumed);
            state.index(resumed, 1).expect("in the history");
        }
        VISITS.get()
    }

    #[test]
    fn changes_and_lists_cost_the_same_at_ten_times_the_size() {
        assert_eq!(work(&POD, 10), work(&POD, 100));
        assert_eq!(work(&EVENT, 10), work(&EVENT, 100));
    }

    #[test]
    fn a_topic_stands_for_a_selector_only_if_both_give_the_same_events() {
        let mut state = watching(&[]);
        for node in [Some(""), Some("n1"), Some("n1"), Some("n2"), None] {
            for key in ["a/p", "a/q"] {
                write(&mut state, &POD, key, node.map(|node| (NODE, node)));
            }
        }
        for fields in ["spec.nodeName=", "spec.nodeName=n1", "metadata.name=p"] {
            let (topic, mut exact) = (topic(fields), selector(&POD, fields));
            assert!(topic.implies(&POD, &exact) && !Topic::Summaries.implies(&POD, &exact));
            for change in &state.history.changes {
                let [by_topic, by_selector] = [None, Some(&exact)].map(|selector| {
                    change.to_event("/", &topic, selector).as_ref().map(std::mem::discriminant)
                });
                assert_eq!(by_topic, by_selector, "{fields} at {}", change.revision);
            }
            let narrower = selector(&POD, &format!("{fields},status.phase=Running"));
            exact.labels = api::LabelSelector::parse("app=web").expect("valid");
            assert!(!topic.implies(&POD, &narrower) && !topic.implies(&POD, &exact));
        }
    }
}
