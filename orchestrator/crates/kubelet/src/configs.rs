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

use super::pod::env::PodContext;
use super::pod::references::Reference;
use api::kinds::{CONFIG_MAP, SECRET};
use api::{Key, Status};
use etcd::{Entry, EventKind, Range, Store, StoreError, WatchFrom};
use registry::{codec, key};

/// Pauses after failures in a row: from the first to the last and no longer.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Names are looked through for unused ones when there are so many, and whenever they have doubled.
const PRUNE_AT: usize = 64;

/// All objects that are followed.
pub(super) struct Configs {
    store: Store,
    entries: Mutex<Entries>,
}

struct Entries {
    objects: BTreeMap<String, Weak<Object>>,
    prune_at: usize,
}

/// One followed object. The watch ends with the last holder.
struct Object {
    latest: watch::Sender<Snapshot>,
    _watch: JoinSet<()>,
}

/// An object as of a revision.
#[derive(Debug, Clone, Default)]
struct Snapshot {
    /// Nothing newer is known up to here.
    as_of: i64,
    /// When it was last written; 0 where it does not exist.
    written: i64,
    content: Option<Content>,
}

impl Snapshot {
    fn is_immutable(&self) -> bool {
        self.content.as_ref().is_some_and(Content::is_immutable)
    }

    /// Takes over what is newer; says whether the object changed.
    fn update(&mut self, snapshot: &Self) -> bool {
        if snapshot.as_of <= self.as_of {
            return false;
        }
        let changed = snapshot.written != self.written;
        if changed {
            *self = snapshot.clone();
        }
        self.as_of = snapshot.as_of;
        changed
    }
}

impl Object {
    /// Learns what was read; false if that took the place of an immutable object, which stays.
    fn accepts(&self, snapshot: &Snapshot) -> bool {
        let mut taken = true;
        self.latest.send_if_modified(|latest| {
            taken = !latest.is_immutable() || latest.written == snapshot.written;
            taken && latest.update(snapshot)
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
struct Location {
    path: String,
    read: fn(&Entry) -> Result<Content, String>,
}

impl Location {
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

    async fn fetch(&self, store: &Store) -> Result<Snapshot, StoreError> {
        let response = store.range(&Range::key(self.path.clone())).await?;
        Ok(self.snapshot(response.entries.first(), response.revision))
    }

    fn snapshot(&self, entry: Option<&Entry>, as_of: i64) -> Snapshot {
        let content = entry.map(|entry| (self.read)(entry));
        let content = content.transpose().unwrap_or_else(|error| {
            logging::error!(path = self.path, error, "a stored object cannot be read");
            None
        });
        Snapshot { as_of, written: entry.map_or(0, |entry| entry.mod_revision), content }
    }
}

fn typed<T: serde::de::DeserializeOwned>(entry: &Entry) -> Result<Arc<T>, String> {
    let object = codec::decode(entry).map_err(|error| error.to_string())?;
    object.typed().map(Arc::new).map_err(|error| error.to_string())
}

impl Configs {
    pub(super) fn new(store: Store) -> Self {
        let entries = Entries { objects: BTreeMap::new(), prune_at: PRUNE_AT };
        Self { store, entries: Mutex::new(entries) }
    }

    /// Follows what a pod of `namespace` refers to, for as long as the answer is held.
    pub(super) async fn follow(
        &self,
        namespace: &str,
        references: impl IntoIterator<Item = Reference>,
    ) -> Result<References, Status> {
        let mut all = BTreeMap::new();
        for reference in references {
            let location = Location::of(namespace, &reference);
            let snapshot =
                location.fetch(&self.store).await.map_err(|error| codec::store_error(&error))?;
            let object = self.object(location, snapshot);
            let latest = object.latest.subscribe();
            all.insert(reference, Subscription { latest, _object: object });
        }
        Ok(References { all })
    }

    /// The object at a place where `snapshot` has just been read.
    fn object(&self, location: Location, snapshot: Snapshot) -> Arc<Object> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let present = entries.objects.get(&location.path).and_then(Weak::upgrade);
        if let Some(object) = present.filter(|object| object.accepts(&snapshot)) {
            return object;
        }
        let path = location.path.clone();
        let latest = watch::Sender::new(snapshot);
        let mut tasks = JoinSet::new();
        tasks.spawn(keep_synced(self.store.clone(), location, latest.clone()));
        let object = Arc::new(Object { latest, _watch: tasks });
        entries.objects.insert(path, Arc::downgrade(&object));
        if entries.objects.len() >= entries.prune_at {
            entries.objects.retain(|_, object| object.strong_count() > 0);
            entries.prune_at = PRUNE_AT.max(entries.objects.len() * 2);
        }
        object
    }
}

/// Keeps `latest` up to date until the object turns out to be immutable.
async fn keep_synced(store: Store, location: Location, latest: watch::Sender<Snapshot>) {
    let mut backoff = BACKOFF_MIN;
    while let Err(error) = follow(&store, &location, &latest, &mut backoff).await {
        logging::debug!(path = location.path, %error, "a watch is lost, reading again");
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
        if let Ok(snapshot) = location.fetch(&store).await {
            latest.send_if_modified(|latest| latest.update(&snapshot));
        }
    }
}

async fn follow(
    store: &Store,
    location: &Location,
    latest: &watch::Sender<Snapshot>,
    backoff: &mut Duration,
) -> Result<(), StoreError> {
    if latest.borrow().is_immutable() {
        return Ok(());
    }
    let start_revision = latest.borrow().as_of + 1;
    let from =
        WatchFrom { key: location.path.clone().into(), start_revision, ..WatchFrom::default() };
    let mut changes = store.watch(from).await?;
    while let Some(batch) = changes.recv().await {
        for event in batch?.events {
            *backoff = BACKOFF_MIN;
            let entry = Some(&event.entry).filter(|_| event.kind == EventKind::Put);
            let snapshot = location.snapshot(entry, event.entry.mod_revision);
            latest.send_if_modified(|latest| latest.update(&snapshot));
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
    all: BTreeMap<Reference, Subscription>,
}

struct Subscription {
    latest: watch::Receiver<Snapshot>,
    _object: Arc<Object>,
}

impl References {
    /// Returns when something changed since [`Self::fill`] last looked.
    pub(super) async fn changed(&mut self) {
        let changes =
            self.all.values_mut().map(|subscription| Box::pin(subscription.latest.changed()));
        let changes: Vec<_> = changes.collect();
        if changes.is_empty() {
            return std::future::pending().await;
        }
        // An error would mean that the sender is gone, but the object is held here.
        let _ = select_all(changes).await;
    }

    /// Puts what exists into a pod's surroundings.
    pub(super) fn fill(&mut self, context: &mut PodContext) {
        for (reference, subscription) in &mut self.all {
            match (reference, subscription.latest.borrow_and_update().content.clone()) {
                (Reference::ConfigMap(name), Some(Content::ConfigMap(map))) => {
                    context.config_maps.insert(name.clone(), map);
                }
                (Reference::Secret(name), Some(Content::Secret(secret))) => {
                    context.secrets.insert(name.clone(), secret);
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(as_of: i64, written: i64, immutable: bool) -> Snapshot {
        let map = ConfigMap { immutable: Some(immutable), ..ConfigMap::default() };
        let content = (written > 0).then(|| Content::ConfigMap(Arc::new(map)));
        Snapshot { as_of, written, content }
    }

    #[test]
    fn only_what_is_newer_counts_and_only_changes_are_news() {
        let mut latest = snapshot(5, 3, false);
        for (next, news, as_of, written) in [
            (snapshot(4, 4, false), false, 5, 3),
            (snapshot(9, 3, false), false, 9, 3),
            (snapshot(10, 10, false), true, 10, 10),
            (snapshot(11, 0, false), true, 11, 0),
        ] {
            assert_eq!(latest.update(&next), news);
            assert_eq!((latest.as_of, latest.written), (as_of, written));
        }
    }

    #[tokio::test]
    async fn an_immutable_object_stays_for_those_who_have_it() {
        let object =
            |snapshot| Object { latest: watch::Sender::new(snapshot), _watch: JoinSet::new() };
        let fixed = object(snapshot(5, 3, true));
        assert!(fixed.accepts(&snapshot(6, 3, true)));
        assert!(!fixed.accepts(&snapshot(7, 7, true)), "another one took its place");
        assert_eq!(fixed.latest.borrow().written, 3);
        let plain = object(snapshot(5, 3, false));
        assert!(plain.accepts(&snapshot(7, 7, true)));
        assert_eq!(plain.latest.borrow().written, 7);
    }
}
