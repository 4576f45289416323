//! A watch-based cache of the ConfigMaps and Secrets that this node's pods refer to, one watch
//! each.
//!
//! ```text
//!  pod a ──┐                         ┌── watch of the ConfigMap ns/shared
//!  pod b ──┼── References ── Object ─┤
//!  pod c ──┘   (held)        (shared)└── the latest content, parsed once
//! ```
//!
//! An object is cached while some pod refers to it, and no other object is read: a node's memory
//! use depends only on its pods. Every pod starts with a fresh read, so it sees all writes made
//! before it. An `immutable` object is not watched: the pods that have it keep it, even if it is
//! later replaced.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::future::select_all;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use api::kinds::{CONFIG_MAP, SECRET};
use api::{Key, Status};
use controller_runtime::Backend;
use controller_runtime::backend::{Record, Scope};
use controller_runtime::checkpoint::Section;
use controller_runtime::reflector::Reflector;
use pod_spec::env::PodContext;
use pod_spec::references::Reference;

/// Unused entries are pruned at this many entries, and whenever their number has doubled.
const PRUNE_AT: usize = 64;

/// All watched ConfigMaps and Secrets.
pub(super) struct Configs {
    backend: Backend,
    entries: Mutex<Entries>,
}

struct Entries {
    /// The watched objects, by namespace and reference.
    objects: BTreeMap<(String, Reference), Weak<Object>>,
    prune_at: usize,
}

/// One watched object. Dropping the last reference stops the watch.
struct Object {
    latest: watch::Sender<Snapshot>,
    _watch: JoinSet<()>,
    /// An immutable object stays in the checkpoint, though its watch ends.
    _saved: Option<Section>,
}

/// An object as of a revision.
#[derive(Debug, Clone, Default)]
struct Snapshot {
    /// The snapshot is current up to this revision.
    as_of: i64,
    /// The object's mod revision; 0 if it does not exist.
    written: i64,
    content: Option<Content>,
}

impl Snapshot {
    fn is_immutable(&self) -> bool {
        self.content.as_ref().is_some_and(Content::is_immutable)
    }

    /// Applies a newer snapshot; returns whether the object changed.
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
    /// Applies a fresh read. Returns false if an immutable object was replaced: the cached one is
    /// kept.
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

/// Reads one object, and then its changes.
struct Source {
    reflector: Reflector,
    parse: fn(&api::Object) -> serde_json::Result<Content>,
}

impl Source {
    fn new(backend: &Backend, namespace: &str, reference: &Reference) -> Self {
        let named = |name: &str| Scope::Named(Key::namespaced(namespace, name));
        match reference {
            Reference::ConfigMap(name) => Self {
                reflector: backend.reflector(&CONFIG_MAP, named(name)),
                parse: |object| object.typed().map(Arc::new).map(Content::ConfigMap),
            },
            Reference::Secret(name) => Self {
                reflector: backend.reflector(&SECRET, named(name)),
                parse: |object| object.typed().map(Arc::new).map(Content::Secret),
            },
        }
    }

    /// The object's present state at the first call, and then each new one.
    async fn next(&mut self) -> Result<Snapshot, Status> {
        loop {
            let update = self.reflector.next(|record| record).await;
            let update = update.map_err(|failure| failure.status)?;
            let last = update.items.last();
            if update.is_list || last.is_some() {
                let present = last.filter(|record| record.value.is_some());
                return Ok(Snapshot {
                    as_of: update.revision,
                    written: present.map_or(0, |record| record.revision),
                    content: present.and_then(|record| self.content(record)),
                });
            }
        }
    }

    fn content(&self, record: &Record) -> Option<Content> {
        let parse = |object| (self.parse)(&object).map_err(Status::internal);
        let content = record.object()?.and_then(parse);
        if let Err(error) = &content {
            logging::error!(name = %record.key, %error, "a stored object cannot be read");
        }
        content.ok()
    }

    /// Keeps `latest` up to date until the object turns out to be immutable.
    async fn keep_synced(self, latest: watch::Sender<Snapshot>) {
        // The lock hands the source from one attempt to the next.
        let source = tokio::sync::Mutex::new(self);
        let follow = || async { source.lock().await.follow(&latest).await };
        tasks::restart_on_panic("the watch of a ConfigMap or Secret", follow).await;
    }

    async fn follow(&mut self, latest: &watch::Sender<Snapshot>) {
        while !latest.borrow().is_immutable() {
            if let Ok(snapshot) = self.next().await {
                latest.send_if_modified(|latest| latest.update(&snapshot));
            }
        }
    }
}

impl Configs {
    pub(super) fn new(backend: Backend) -> Self {
        let entries = Entries { objects: BTreeMap::new(), prune_at: PRUNE_AT };
        Self { backend, entries: Mutex::new(entries) }
    }

    /// Watches the objects that a pod of `namespace` refers to, until the result is dropped.
    pub(super) async fn follow(
        &self,
        namespace: &str,
        references: impl IntoIterator<Item = Reference>,
    ) -> Result<References, Status> {
        let mut all = BTreeMap::new();
        for reference in references {
            let mut source = Source::new(&self.backend, namespace, &reference);
            let snapshot = source.next().await?;
            let object = self.object((namespace.to_owned(), reference.clone()), source, snapshot);
            let latest = object.latest.subscribe();
            all.insert(reference, Subscription { latest, content: None, _object: object });
        }
        Ok(References { all })
    }

    /// The cache entry for `name`, created or updated from the `snapshot` just read from `source`.
    fn object(&self, name: (String, Reference), source: Source, snapshot: Snapshot) -> Arc<Object> {
        let mut entries = self.entries.lock();
        let present = entries.objects.get(&name).and_then(Weak::upgrade);
        if let Some(object) = present.filter(|object| object.accepts(&snapshot)) {
            return object;
        }

        let latest = watch::Sender::new(snapshot);
        let saved = source.reflector.section();
        let mut tasks = JoinSet::new();
        tasks.spawn(source.keep_synced(latest.clone()));
        let object = Arc::new(Object { latest, _watch: tasks, _saved: saved });
        entries.objects.insert(name, Arc::downgrade(&object));

        if entries.objects.len() >= entries.prune_at {
            entries.objects.retain(|_, object| object.strong_count() > 0);
            entries.prune_at = PRUNE_AT.max(entries.objects.len() * 2);
        }
        object
    }
}

/// One pod's subscriptions to its ConfigMaps and Secrets.
#[derive(Default)]
pub(super) struct References {
    all: BTreeMap<Reference, Subscription>,
}

struct Subscription {
    latest: watch::Receiver<Snapshot>,
    /// The content that the pod was last given.
    content: Option<Content>,
    _object: Arc<Object>,
}

impl References {
    /// Returns when an object has changed since the last [`Self::fill`].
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

    /// Adds the objects that exist to a pod's context. A terminating pod also keeps those that were
    /// deleted with it, so that its optional volumes are not emptied while it stops.
    pub(super) fn fill(&mut self, context: &mut PodContext, is_terminating: bool) {
        for (reference, subscription) in &mut self.all {
            let latest = subscription.latest.borrow_and_update().content.clone();
            if latest.is_some() || !is_terminating {
                subscription.content = latest;
            }

            match (reference, subscription.content.clone()) {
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
    async fn only_a_terminating_pod_keeps_a_deleted_object() {
        let (sender, latest) = watch::channel(snapshot(5, 3, false));
        let object =
            Arc::new(Object { latest: sender.clone(), _watch: JoinSet::new(), _saved: None });
        let subscription = Subscription { latest, content: None, _object: object };
        let all = BTreeMap::from([(Reference::ConfigMap("a".to_owned()), subscription)]);
        let mut references = References { all };
        let mut has_object = |is_terminating: bool| {
            let mut context = PodContext::default();
            references.fill(&mut context, is_terminating);
            context.config_maps.contains_key("a")
        };

        assert!(has_object(false));
        sender.send_replace(snapshot(6, 0, false));
        assert!(has_object(true));
        assert!(!has_object(false));
    }

    #[tokio::test]
    async fn an_immutable_object_stays_for_those_who_have_it() {
        let object = |snapshot| Object {
            latest: watch::Sender::new(snapshot),
            _watch: JoinSet::new(),
            _saved: None,
        };
        let fixed = object(snapshot(5, 3, true));
        assert!(fixed.accepts(&snapshot(6, 3, true)));
        assert!(!fixed.accepts(&snapshot(7, 7, true)), "another one took its place");
        assert_eq!(fixed.latest.borrow().written, 3);
        let plain = object(snapshot(5, 3, false));
        assert!(plain.accepts(&snapshot(7, 7, true)));
        assert_eq!(plain.latest.borrow().written, 7);
    }
}
