//! The ConfigMaps and Secrets that pods of this node refer to, each followed by a watch of its own.
//!
//! ```text
//!  pod a ──┐                         ┌── watch /registry/configmaps/ns/shared
//!  pod b ──┼── References ── Object ─┤
//!  pod c ──┘   (held)        (shared)└── the latest content, parsed once
//! ```
//!
//! An object is held as long as some pod refers to it, and nothing else of the cluster is read: the
//! memory of a node depends on its pods alone. Every pod begins with a fresh read, so that what was
//! written before the pod is seen by it. What is `immutable` is not watched: it stays as it was for
//! the pods that have it, whatever takes its place later.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::pod::env::Surroundings;
use super::pod::references::Reference;
use api::kinds::{CONFIG_MAP, SECRET};
use api::{Key, Status};
use etcd::{Entry, EventKind, Range, Store, StoreError, WatchFrom};
use registry::{codec, key};

/// Pauses after failures in a row: from the first to the last and no longer.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Names are looked through for unused ones when there are so many, and whenever they have doubled.
const TIDY_AT: usize = 64;

/// All objects that are followed.
pub(super) struct Configs {
    store: Store,
    known: Mutex<Known>,
}

struct Known {
    objects: BTreeMap<String, Weak<Object>>,
    tidy_at: usize,
}

/// One followed object. The watch ends with the last holder.
struct Object {
    latest: watch::Sender<Seen>,
    _watch: JoinSet<()>,
}

/// An object as of a revision.
#[derive(Debug, Clone, Default)]
struct Seen {
    /// Nothing newer is known up to here.
    as_of: i64,
    /// When it was last written; 0 where it does not exist.
    written: i64,
    content: Option<Content>,
}

impl Seen {
    fn is_immutable(&self) -> bool {
        self.content.as_ref().is_some_and(Content::is_immutable)
    }

    /// Takes over what is newer; says whether the object changed.
    fn learn(&mut self, seen: &Self) -> bool {
        if seen.as_of <= self.as_of {
            return false;
        }
        let changed = seen.written != self.written;
        if changed {
            *self = seen.clone();
        }
        self.as_of = seen.as_of;
        changed
    }
}

impl Object {
    /// Learns what was read; false if that took the place of an immutable object, which stays.
    fn takes(&self, seen: &Seen) -> bool {
        let mut taken = true;
        self.latest.send_if_modified(|latest| {
            taken = !latest.is_immutable() || latest.written == seen.written;
            taken && latest.learn(seen)
        });
        taken
    }
}

#[derive(Debug, Clone)]
enum Content {
    ConfigMap(Arc<ConfigMap>),
    Secret(Arc<Secret>),
}

impl Content {
    fn is_immutable(&self) -> bool {
        let immutable = match self {
            Self::ConfigMap(map) => map.immutable,
            Self::Secret(secret) => secret.immutable,
        };
        immutable == Some(true)
    }
}

/// Where an object stands in the store, and how it is read.
#[derive(Debug, Clone)]
struct Place {
    path: String,
    read: fn(&Entry) -> Result<Content, String>,
}

impl Place {
    fn of(namespace: &str, reference: &Reference) -> Self {
        match reference {
            Reference::ConfigMap(name) => Self {
                path: key::object(&CONFIG_MAP, &Key::namespaced(namespace, name.as_str())),
                read: |entry| typed(entry).map(Content::ConfigMap),
            },
            Reference::Secret(name) => Self {
                path: key::object(&SECRET, &Key::namespaced(namespace, name.as_str())),
                read: |entry| typed(entry).map(Content::Secret),
            },
        }
    }

    async fn look(&self, store: &Store) -> Result<Seen, StoreError> {
        let answer = store.range(&Range::key(self.path.clone())).await?;
        Ok(self.seen(answer.entries.first(), answer.revision))
    }

    fn seen(&self, entry: Option<&Entry>, as_of: i64) -> Seen {
        let content = entry.map(|entry| (self.read)(entry));
        let content = content.transpose().unwrap_or_else(|error| {
            logging::error!(path = self.path, error, "a stored object cannot be read");
            None
        });
        Seen { as_of, written: entry.map_or(0, |entry| entry.mod_revision), content }
    }
}

fn typed<T: serde::de::DeserializeOwned>(entry: &Entry) -> Result<Arc<T>, String> {
    let object = codec::decode(entry).map_err(|error| error.to_string())?;
    object.typed().map(Arc::new).map_err(|error| error.to_string())
}

impl Configs {
    pub(super) fn new(store: Store) -> Self {
        let known = Known { objects: BTreeMap::new(), tidy_at: TIDY_AT };
        Self { store, known: Mutex::new(known) }
    }

    /// Follows what a pod of `namespace` refers to, for as long as the answer is held.
    pub(super) async fn follow(
        &self,
        namespace: &str,
        references: impl IntoIterator<Item = Reference>,
    ) -> Result<References, Status> {
        let mut all = BTreeMap::new();
        for reference in references {
            let place = Place::of(namespace, &reference);
            let seen = place.look(&self.store).await.map_err(|error| codec::store_error(&error))?;
            let object = self.object(place, seen);
            let latest = object.latest.subscribe();
            all.insert(reference, Held { latest, _object: object });
        }
        Ok(References { all })
    }

    /// The object at a place where `seen` has just been read.
    fn object(&self, place: Place, seen: Seen) -> Arc<Object> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let present = known.objects.get(&place.path).and_then(Weak::upgrade);
        if let Some(object) = present.filter(|object| object.takes(&seen)) {
            return object;
        }
        let path = place.path.clone();
        let latest = watch::Sender::new(seen);
        let mut tasks = JoinSet::new();
        tasks.spawn(keep_up(self.store.clone(), place, latest.clone()));
        let object = Arc::new(Object { latest, _watch: tasks });
        known.objects.insert(path, Arc::downgrade(&object));
        if known.objects.len() >= known.tidy_at {
            known.objects.retain(|_, object| object.strong_count() > 0);
            known.tidy_at = TIDY_AT.max(known.objects.len() * 2);
        }
        object
    }
}

/// Keeps `latest` up to date until the object turns out to be immutable.
async fn keep_up(store: Store, place: Place, latest: watch::Sender<Seen>) {
    let mut pause = PAUSE_MIN;
    while let Err(error) = follow(&store, &place, &latest, &mut pause).await {
        logging::debug!(path = place.path, %error, "a watch is lost, reading again");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        if let Ok(seen) = place.look(&store).await {
            latest.send_if_modified(|latest| latest.learn(&seen));
        }
    }
}

async fn follow(
    store: &Store,
    place: &Place,
    latest: &watch::Sender<Seen>,
    pause: &mut Duration,
) -> Result<(), StoreError> {
    if latest.borrow().is_immutable() {
        return Ok(());
    }
    let start_revision = latest.borrow().as_of + 1;
    let from = WatchFrom { key: place.path.clone().into(), start_revision, ..WatchFrom::default() };
    let mut changes = store.watch(from).await?;
    while let Some(batch) = changes.recv().await {
        for event in batch?.events {
            *pause = PAUSE_MIN;
            let entry = Some(&event.entry).filter(|_| event.kind == EventKind::Put);
            let seen = place.seen(entry, event.entry.mod_revision);
            latest.send_if_modified(|latest| latest.learn(&seen));
        }
        if latest.borrow().is_immutable() {
            return Ok(());
        }
    }
    Err(StoreError::Unavailable("the watch ended".to_owned()))
}

/// What one pod refers to.
#[derive(Default)]
pub(super) struct References {
    all: BTreeMap<Reference, Held>,
}

struct Held {
    latest: watch::Receiver<Seen>,
    _object: Arc<Object>,
}

impl References {
    /// Returns when something changed since [`Self::fill`] last looked.
    pub(super) async fn changed(&mut self) {
        let changes = self.all.values_mut().map(|held| Box::pin(held.latest.changed()));
        let changes: Vec<_> = changes.collect();
        if changes.is_empty() {
            return std::future::pending().await;
        }
        // An error would mean that the sender is gone, but the object is held here.
        let _ = select_all(changes).await;
    }

    /// Puts what exists into a pod's surroundings.
    pub(super) fn fill(&mut self, around: &mut Surroundings) {
        for (reference, held) in &mut self.all {
            match (reference, held.latest.borrow_and_update().content.clone()) {
                (Reference::ConfigMap(name), Some(Content::ConfigMap(map))) => {
                    around.config_maps.insert(name.clone(), map);
                }
                (Reference::Secret(name), Some(Content::Secret(secret))) => {
                    around.secrets.insert(name.clone(), secret);
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(as_of: i64, written: i64, immutable: bool) -> Seen {
        let map = ConfigMap { immutable: Some(immutable), ..ConfigMap::default() };
        let content = (written > 0).then(|| Content::ConfigMap(Arc::new(map)));
        Seen { as_of, written, content }
    }

    #[test]
    fn only_what_is_newer_counts_and_only_changes_are_news() {
        let mut latest = seen(5, 3, false);
        for (next, news, as_of, written) in [
            (seen(4, 4, false), false, 5, 3),
            (seen(9, 3, false), false, 9, 3),
            (seen(10, 10, false), true, 10, 10),
            (seen(11, 0, false), true, 11, 0),
        ] {
            assert_eq!(latest.learn(&next), news);
            assert_eq!((latest.as_of, latest.written), (as_of, written));
        }
    }

    #[tokio::test]
    async fn an_immutable_object_stays_for_those_who_have_it() {
        let object = |seen| Object { latest: watch::Sender::new(seen), _watch: JoinSet::new() };
        let fixed = object(seen(5, 3, true));
        assert!(fixed.takes(&seen(6, 3, true)));
        assert!(!fixed.takes(&seen(7, 7, true)), "another one took its place");
        assert_eq!(fixed.latest.borrow().written, 3);
        let plain = object(seen(5, 3, false));
        assert!(plain.takes(&seen(7, 7, true)));
        assert_eq!(plain.latest.borrow().written, 7);
    }
}
