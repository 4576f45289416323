//! The cache of one kind of object: client-go's indexer with its event handlers.
//!
//! A reflector lists the kind at a revision, then follows the watch from the next one. The cache is
//! therefore always *the state of the store at exactly one revision*, only maybe not the newest:
//!
//! ```text
//! store     … 41   42   43   44   45          44 is a write of this component
//! cache     … 41 ───────▶ 43                  revision() = 43
//!                          wait_for(44) ────▶ returns once event 44, or a progress report that
//!                                             vouches for 44, has been applied
//! ```
//!
//! Readers get `Arc`s and never hold a lock while they work. Subscribers are called in the order of
//! changes with the object before and after; by convention they only put keys into a work queue or
//! keep a counter, and never block. A new subscriber is first called for every existing object, so
//! it cannot miss a change.
//!
//! A relist (only needed after the watch's revision is compacted) is applied as the difference to
//! the previous contents, so that subscribers see an ordinary series of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::indexer::{Indexer, Slot, Terms};
use super::term::TermBounds;
use super::view::{Index, Meta, View};
use super::{bulk, visits};
use api::{Key, LabelSelector};
use tasks::Run;

/// How long a waiter waits before it repeats its progress request: a request that is made while the
/// watch is being set up is lost.
const PROGRESS_RETRY: Duration = Duration::from_millis(100);

/// One change of one object. At least one side is there.
#[derive(Debug)]
pub struct Change<'a, T> {
    /// The object's name.
    pub key: &'a Key,
    /// The object before the change; absent when it is new.
    pub old: Option<&'a Arc<T>>,
    /// The object after the change; absent when it is gone.
    pub new: Option<&'a Arc<T>>,
}

impl<T> Change<'_, T> {
    /// The object after the change, or before it if it is gone.
    pub fn latest(&self) -> &Arc<T> {
        self.new.or(self.old).expect("a change has an object on one side")
    }

    /// The objects on both sides.
    pub fn sides(&self) -> impl Iterator<Item = &Arc<T>> {
        self.old.into_iter().chain(self.new)
    }
}

type Subscriber<T> = Box<dyn Fn(&Change<'_, T>) + Send + Sync>;
/// A subscriber, and the end of the term or run in which it subscribed.
type Subscription<T> = (Subscriber<T>, Option<CancellationToken>);

/// A shared handle on the cached objects of one kind, with their indexes and subscribers.
pub struct Cache<T> {
    inner: Arc<Inner<T>>,
}

// As released. The locks of `parking_lot` lack this.
impl<T> std::panic::RefUnwindSafe for Cache<T> {}
impl<T> std::panic::UnwindSafe for Cache<T> {}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

struct Inner<T> {
    objects: RwLock<Objects<T>>,
    /// Counts the writes of `objects`, under their lock.
    generation: AtomicU64,
    /// Held while changes are applied, so that a subscriber starts between two of them.
    subscribers: Mutex<Vec<Subscription<T>>>,
    /// The revision that the cache reflects; 0 before the first list.
    revision: watch::Sender<i64>,
    /// Signalled when a caller waits for a revision that only a progress notification may bring.
    progress_requested: Arc<Notify>,
}

/// The objects and the indexes over them.
struct Objects<T> {
    slots: Vec<Option<Arc<T>>>,
    indexer: Indexer,
    /// Computes the index terms by which an object is found, besides its name.
    terms: fn(&T) -> Terms,
}

impl<T> Objects<T> {
    fn at(&self, slot: Slot) -> &Arc<T> {
        self.slots[slot].as_ref().expect("an indexed slot holds an object")
    }

    fn get(&self, key: &Key) -> Option<&Arc<T>> {
        self.indexer.get(key).map(|slot| self.at(slot))
    }

    fn insert(&mut self, key: &Key, object: &Arc<T>) -> Option<Arc<T>> {
        let terms = (self.terms)(object);
        let slot = match self.indexer.get(key) {
            Some(slot) => {
                self.indexer.update(key, &(self.terms)(self.at(slot)), &terms);
                slot
            }
            None => self.indexer.insert(key, &terms),
        };

        if slot == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[slot].replace(Arc::clone(object))
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        let old = self.slots[self.indexer.get(key)?].take()?;
        self.indexer.remove(key, &(self.terms)(&old));
        Some(old)
    }
}

/// One event for [`Cache::apply`].
pub(super) enum Event<T> {
    Put(Key, Arc<T>),
    Delete(Key),
}

impl<T> Event<T> {
    pub(super) fn into_put(self) -> Option<(Key, Arc<T>)> {
        match self {
            Self::Put(key, object) => Some((key, object)),
            Self::Delete(_) => None,
        }
    }
}

/// A number that grows with each change of a cache, before any reader sees the change. It takes no
/// lock. As a method it would be part of the released API.
pub fn generation<T>(cache: &Cache<T>) -> u64 {
    cache.inner.generation.load(Ordering::Acquire)
}

/// False once the term of leadership in which the subscription was made has ended.
fn is_wanted<T>((_, until): &Subscription<T>) -> bool {
    !until.as_ref().is_some_and(CancellationToken::is_cancelled)
}

impl<T: View> Default for Cache<T> {
    fn default() -> Self {
        Self::indexed_by(|object| {
            let mut terms = Terms::of(object.meta());
            object.index(&mut |index, value| terms.add(index, value));
            terms
        })
    }
}

impl<T> Cache<T> {
    pub(super) fn indexed_by(terms: fn(&T) -> Terms) -> Self {
        let objects = Objects { slots: Vec::new(), indexer: Indexer::default(), terms };
        Self {
            inner: Arc::new(Inner {
                objects: RwLock::new(objects),
                generation: AtomicU64::new(0),
                subscribers: Mutex::default(),
                revision: watch::Sender::new(0),
                progress_requested: Arc::default(),
            }),
        }
    }

    fn read<R>(&self, look: impl FnOnce(&Objects<T>) -> R) -> R {
        look(&self.inner.objects.read())
    }

    fn write<R>(&self, change: impl FnOnce(&mut Objects<T>) -> R) -> R {
        let mut objects = self.inner.objects.write();
        self.inner.generation.fetch_add(1, Ordering::Release);
        change(&mut objects)
    }

    fn find(&self, slots: &dyn Fn(&Indexer) -> Vec<Slot>) -> Vec<Arc<T>> {
        self.read(|objects| {
            let slots = slots(&objects.indexer);
            visits::add(slots.len());
            slots.into_iter().map(|slot| Arc::clone(objects.at(slot))).collect()
        })
    }

    /// The object of this name.
    pub fn get(&self, key: &Key) -> Option<Arc<T>> {
        visits::add(1);
        self.read(|objects| objects.get(key).cloned())
    }

    /// Every object, by name.
    pub fn list(&self) -> Vec<Arc<T>> {
        self.find(&|indexer| indexer.iter().map(|(_, slot)| slot).collect())
    }

    /// The keys and objects of one namespace, or of all. The namespace of cluster-scoped objects is
    /// the empty string.
    pub(super) fn entries(&self, namespace: Option<&str>) -> Vec<(Key, Arc<T>)> {
        self.read(|objects| {
            let entry =
                |(key, slot): (&Arc<Key>, Slot)| (Key::clone(key), Arc::clone(objects.at(slot)));
            match namespace {
                Some(namespace) => objects.indexer.iter_namespace(namespace).map(entry).collect(),
                None => objects.indexer.iter().map(entry).collect(),
            }
        })
    }

    /// Every object's name.
    pub fn keys(&self) -> Vec<Key> {
        visits::add(self.len());
        self.read(|objects| objects.indexer.iter().map(|(key, _)| Key::clone(key)).collect())
    }

    /// How many objects there are.
    pub fn len(&self) -> usize {
        self.read(|objects| objects.indexer.len())
    }

    /// True when the cache holds no object.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Every object of a namespace, by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        if namespace.is_empty() {
            return Vec::new();
        }
        self.find(&|indexer| indexer.in_namespace(namespace))
    }

    /// The revision that the cache reflects; 0 before the first list.
    pub fn revision(&self) -> i64 {
        *self.inner.revision.borrow()
    }

    /// A receiver of the cache's revision, for short-lived observers: a subscriber cannot be
    /// removed.
    pub fn revisions(&self) -> watch::Receiver<i64> {
        self.inner.revision.subscribe()
    }

    /// Returns once the cache has reached `revision`. On a node, if that is the revision of another
    /// kind's write, this takes until the next bookmark; [`Caches::as_of`](crate::Caches::as_of)
    /// does not wait for it.
    pub async fn wait_for(&self, revision: i64) {
        wait_for(self.revisions(), &self.inner.progress_requested, revision).await;
    }

    /// Returns once the first list has been read.
    pub async fn synced(&self) {
        synced(self.revisions()).await;
    }

    /// Calls `subscriber` for every object there is and then for every change, in order. It must be
    /// quick and must not subscribe itself. It is dropped after the current term, or else [`Run`].
    pub fn subscribe(&self, subscriber: impl Fn(&Change<'_, T>) + Send + Sync + 'static) {
        let until = match TermBounds::current() {
            Some(term) => Some(term.ended),
            None => Run::current().map(|run| run.token()),
        };
        self.add_subscriber(Box::new(subscriber), until);
    }

    pub(super) fn add_subscriber(
        &self,
        subscriber: Subscriber<T>,
        until: Option<CancellationToken>,
    ) {
        let mut subscribers = bulk::lock(&self.inner.subscribers);
        let present = self.read(|objects| {
            let all = objects.indexer.iter();
            all.map(|(key, slot)| (Arc::clone(key), Arc::clone(objects.at(slot))))
                .collect::<Vec<_>>()
        });

        // No change is applied during the replay, since `apply` takes the same lock.
        let replay = || {
            for (key, object) in &present {
                subscriber(&Change { key, old: None, new: Some(object) });
            }
        };
        bulk::run(present.len(), Box::new(replay));

        subscribers.retain(is_wanted);
        subscribers.push((subscriber, until));
    }

    /// Notifies when a caller waits for a revision beyond the cache's.
    pub(super) fn progress_requested(&self) -> Arc<Notify> {
        Arc::clone(&self.inner.progress_requested)
    }

    /// Applies events that bring the cache to `revision`.
    pub(super) fn apply(&self, events: Vec<Event<T>>, revision: i64) {
        let mut subscribers = bulk::lock(&self.inner.subscribers);
        subscribers.retain(is_wanted);

        for event in events {
            match event {
                Event::Put(key, object) => {
                    let old = self.write(|objects| objects.insert(&key, &object));
                    let change = Change { key: &key, old: old.as_ref(), new: Some(&object) };
                    subscribers.iter().for_each(|(subscriber, _)| subscriber(&change));
                }
                Event::Delete(key) => {
                    let Some(old) = self.write(|objects| objects.remove(&key)) else { continue };
                    let change = Change { key: &key, old: Some(&old), new: None };
                    subscribers.iter().for_each(|(subscriber, _)| subscriber(&change));
                }
            }
        }
        drop(subscribers);

        // The revision moves last: when `wait_for` returns, all subscribers have seen the changes.
        self.inner.revision.send_if_modified(|seen| {
            let moved = revision > *seen;
            *seen = revision.max(*seen);
            moved
        });
    }

    /// Replaces the contents with a list at `revision`, and notifies subscribers of the
    /// differences.
    pub(super) fn replace_by(
        &self,
        listed: Vec<(Key, Arc<T>)>,
        revision: i64,
        is_same: fn(&T, &T) -> bool,
    ) {
        if self.is_empty() {
            self.write(|objects| objects.indexer.reserve(listed.len()));
            let events = listed.into_iter().map(|(key, object)| Event::Put(key, object));
            return self.apply(events.collect(), revision);
        }

        let mut events = Vec::new();
        self.read(|objects| {
            let present: BTreeSet<&Key> = listed.iter().map(|(key, _)| key).collect();
            for (key, _) in objects.indexer.iter() {
                if !present.contains(&**key) {
                    events.push(Event::Delete(Key::clone(key)));
                }
            }

            for (key, object) in listed {
                let known = objects.get(&key);
                if known.is_none_or(|known| !is_same(known, &object)) {
                    events.push(Event::Put(key, object));
                }
            }
        });

        self.apply(events, revision);
    }
}

impl<T: View> Cache<T> {
    /// The object of this name, unless it is malformed: a controller must not act on a partial
    /// spec.
    pub fn get_well_formed(&self, key: &Key) -> Option<Arc<T>> {
        self.get(key).filter(|object| object.meta().malformed.is_none())
    }

    /// Every object found by a secondary index, by name.
    pub fn by(&self, index: Index, value: &str) -> Vec<Arc<T>> {
        self.find(&|indexer| indexer.by(index, value))
    }

    /// How many objects [`Cache::by`] would return, without visiting them.
    pub fn count(&self, index: Index, value: &str) -> usize {
        self.read(|objects| objects.indexer.count(&Terms::one(index, value)))
    }

    /// The objects of a namespace that a selector matches, by name. Only those with the rarest of the
    /// required labels are visited. The namespace of a cluster-wide kind is empty.
    pub fn matching(&self, namespace: &str, selector: &LabelSelector) -> Vec<Arc<T>> {
        self.select(namespace, selector, None)
    }

    /// [`Cache::matching`] for a selector that is a map, as a Service's.
    pub fn with_labels(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<Arc<T>> {
        let selector =
            labels.iter().fold(LabelSelector::default(), |all, (key, value)| all.and(key, value));
        self.matching(namespace, &selector)
    }

    /// [`Cache::matching`] among the objects without a managing owner.
    pub fn unmanaged_matching(&self, namespace: &str, selector: &LabelSelector) -> Vec<Arc<T>> {
        let unmanaged = Terms::one(Index::Unmanaged, namespace);
        let mut found = self.select(namespace, selector, Some(unmanaged));
        found.retain(|object| object.meta().controller().is_none());
        found
    }

    /// Finds the objects that `selector` matches. The candidates come from the smallest index
    /// entry: that of a required label, or `hint`.
    fn select(
        &self,
        namespace: &str,
        selector: &LabelSelector,
        hint: Option<Terms>,
    ) -> Vec<Arc<T>> {
        let required = Terms::required(namespace, selector);
        let mut found = self.find(&|indexer| {
            let rarest = required.iter().chain(&hint).min_by_key(|terms| indexer.count(terms));
            match rarest {
                Some(terms) => indexer.find(terms),
                None => indexer.in_namespace(namespace),
            }
        });

        found.retain(|object| selector.matches_map(&object.meta().labels));
        found
    }

    /// Adds or replaces an object, in a cache that no informer fills, such as a test's.
    pub fn put(&self, object: T) {
        self.apply(vec![Event::Put(object.meta().key(), Arc::new(object))], self.revision() + 1);
    }

    /// Removes an object from a cache that no informer fills.
    pub fn delete(&self, key: &Key) {
        self.apply(vec![Event::Delete(key.clone())], self.revision() + 1);
    }

    /// [`Self::replace_by`], where an object is unchanged if its revision is the same.
    pub(super) fn replace(&self, listed: Vec<(Key, Arc<T>)>, revision: i64) {
        self.replace_by(listed, revision, |old, new| old.meta().revision == new.meta().revision);
    }
}

async fn wait_for(mut seen: watch::Receiver<i64>, progress_requested: &Notify, revision: i64) {
    while *seen.borrow_and_update() < revision {
        progress_requested.notify_one();
        // An error would mean that the sender is gone, but the cache holds it; a time-out means
        // that the request was lost: both ask again.
        let _ = tokio::time::timeout(PROGRESS_RETRY, seen.changed()).await;
    }
}

async fn synced(mut seen: watch::Receiver<i64>) {
    seen.wait_for(|revision| *revision > 0).await.expect("the cache holds the sender");
}

/// A cache of whatever kind, for components that care only for metadata.
pub trait AnyCache: Send + Sync {
    /// Metadata of the object of this name.
    fn meta(&self, key: &Key) -> Option<Meta>;
    /// Whether the object of this name exists and meets a condition.
    #[doc(hidden)]
    fn has(&self, key: &Key, condition: &dyn Fn(&Meta) -> bool) -> bool {
        self.meta(key).as_ref().is_some_and(condition)
    }
    /// Metadata of the objects that name `uid` as an owner.
    fn owned_by(&self, uid: &str) -> Vec<Meta>;
    /// The namespace of the object with this uid.
    fn namespace_of(&self, uid: &str) -> Option<String>;
    /// Names of all objects.
    fn keys(&self) -> Vec<Key>;
    /// Names of the objects of a namespace.
    fn keys_in(&self, namespace: &str) -> Vec<Key>;
    /// Calls `subscriber` with the metadata before and after each change.
    fn subscribe_meta(&self, subscriber: MetaSubscriber);
    /// See [`Cache::wait_for`].
    fn wait_for(&self, revision: i64) -> BoxFuture<'_>;
    /// See [`Cache::synced`].
    fn synced(&self) -> BoxFuture<'_>;
    /// See [`Cache::revisions`].
    fn revisions(&self) -> watch::Receiver<i64>;
}

/// The callback of [`AnyCache::subscribe_meta`].
pub type MetaSubscriber = Box<dyn Fn(Option<&Meta>, Option<&Meta>) + Send + Sync>;

type BoxFuture<'a> = std::pin::Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

impl<T: View> AnyCache for Cache<T> {
    fn meta(&self, key: &Key) -> Option<Meta> {
        self.get(key).map(|object| object.meta().clone())
    }

    fn has(&self, key: &Key, condition: &dyn Fn(&Meta) -> bool) -> bool {
        self.get(key).is_some_and(|object| condition(object.meta()))
    }

    fn owned_by(&self, uid: &str) -> Vec<Meta> {
        self.by(Index::Owner, uid).iter().map(|object| object.meta().clone()).collect()
    }

    fn namespace_of(&self, uid: &str) -> Option<String> {
        Some(self.by(Index::Uid, uid).pop()?.meta().namespace.clone())
    }

    fn keys(&self) -> Vec<Key> {
        Self::keys(self)
    }

    fn keys_in(&self, namespace: &str) -> Vec<Key> {
        self.in_namespace(namespace).iter().map(|object| object.meta().key()).collect()
    }

    fn subscribe_meta(&self, subscriber: MetaSubscriber) {
        self.subscribe(move |change| {
            subscriber(change.old.map(|old| old.meta()), change.new.map(|new| new.meta()));
        });
    }

    fn wait_for(&self, revision: i64) -> BoxFuture<'_> {
        Box::pin(wait_for(self.revisions(), &self.inner.progress_requested, revision))
    }

    fn revisions(&self) -> watch::Receiver<i64> {
        Self::revisions(self)
    }

    fn synced(&self) -> BoxFuture<'_> {
        Box::pin(synced(self.revisions()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::view::Object;
    use super::*;

    fn object(name: &str, revision: i64, owner: Option<&str>) -> (Key, Arc<Object>) {
        let owners = owner.map(|uid| serde_json::json!([{"uid": uid}]));
        let mut object: Object = serde_json::from_value(serde_json::json!({
            "metadata": {"namespace": "ns", "name": name, "uid": format!("uid-{name}"),
                         "ownerReferences": owners},
        }))
        .expect("a valid object");
        object.meta.revision = revision;
        (Key::namespaced("ns", name), Arc::new(object))
    }

    fn recorded(cache: &Cache<Object>) -> Arc<Mutex<Vec<String>>> {
        let log = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&log);
        cache.subscribe(move |change| {
            let side =
                |object: Option<&Arc<Object>>| object.map_or(0, |object| object.meta.revision);
            let line = format!("{} {}→{}", change.key.name, side(change.old), side(change.new));
            sink.lock().push(line);
        });
        log
    }

    #[test]
    fn a_relist_is_seen_as_the_changes_that_lead_there() {
        let cache = Cache::default();
        let (a, b, c) = (object("a", 1, None), object("b", 2, None), object("c", 3, None));
        cache.replace(vec![a, b, c], 3);
        let log = recorded(&cache);
        let same = object("c", 3, None);
        cache.replace(vec![object("b", 5, None), same, object("d", 6, None)], 7);
        assert_eq!(*log.lock(), ["a 0→1", "b 0→2", "c 0→3", "a 1→0", "b 2→5", "d 0→6"],);
        assert_eq!(cache.revision(), 7);
        assert_eq!(cache.len(), 3);
    }

    #[test]
    fn indexes_follow_every_change() {
        let cache = Cache::default();
        let (key, one) = object("a", 1, Some("x"));
        cache.apply(vec![Event::Put(key.clone(), one)], 1);
        assert_eq!(cache.by(Index::Owner, "x").len(), 1);
        let (_, two) = object("a", 2, Some("y"));
        cache.apply(vec![Event::Put(key.clone(), two)], 2);
        assert!(cache.by(Index::Owner, "x").is_empty());
        assert_eq!(cache.by(Index::Owner, "y").len(), 1);
        assert_eq!(cache.by(Index::Uid, "uid-a").len(), 1);
        assert!(cache.by(Index::Owner, "uid-a").is_empty(), "each index has its own values");
        cache.apply(vec![Event::Delete(key.clone())], 3);
        assert!(cache.get(&key).is_none());
        assert!(cache.by(Index::Owner, "y").is_empty());
        assert!(!cache.read(|objects| objects.indexer.has_terms()), "no empty set stays behind");
    }

    fn labelled(name: usize, a: usize, b: usize) -> Object {
        let mut object = Object::default();
        (object.meta.namespace, object.meta.name) = ("ns".to_owned(), name.to_string());
        object.meta.labels = [("a".into(), a.to_string()), ("b".into(), b.to_string())].into();
        object
    }

    #[test]
    fn the_label_index_finds_what_a_scan_finds() {
        let cache = Cache::default();
        let names =
            |all: Vec<Arc<Object>>| all.iter().map(|object| object.meta.key()).collect::<Vec<_>>();
        for step in 0..200 {
            cache.put(labelled(step % 11, step % 3, step % 4));
            cache.delete(&Key::namespaced("ns", (step % 29).to_string()));
            for text in ["", "a=1", "a=1,b=2", "b in (3,0,0)", "a!=1", "b,a notin (0)", "c=1"] {
                let selector = LabelSelector::parse(text).unwrap();
                let mut scanned = cache.list();
                scanned.retain(|object| selector.matches_map(&object.meta.labels));
                assert_eq!(names(cache.matching("ns", &selector)), names(scanned), "{text}");
                assert!(cache.matching("other", &selector).is_empty());
            }
        }
        assert!(cache.read(|objects| objects.slots.len()) <= 11, "slots are reused");
    }

    #[test]
    fn a_selector_visits_only_the_objects_of_its_rarest_label() {
        for size in [100, 1000] {
            let cache = Cache::default();
            (0..size).for_each(|name| cache.put(labelled(name, 0, name / 2)));
            let before = visits::total();
            let found = cache.unmanaged_matching("ns", &LabelSelector::parse("a=0,b=7").unwrap());
            assert_eq!((found.len(), visits::total() - before), (2, 2));
        }
    }

    #[tokio::test]
    async fn a_waiter_asks_for_progress_and_is_woken_by_it() {
        let cache: Cache<Object> = Cache::default();
        cache.apply(Vec::new(), 5);
        let reflector = async {
            cache.progress_requested().notified().await;
            cache.apply(Vec::new(), 9);
        };
        tokio::join!(cache.wait_for(9), reflector);
        assert_eq!(cache.revision(), 9);
    }
}
