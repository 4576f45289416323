//! A cache of the objects at one path, which keeps of each only what its user needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::Api;
use crate::reflector::{self, Sink};
use api::{Key, Object};

type Handler<T> = Box<dyn Fn(&Key, Option<&T>, Option<&T>) + Send>;

/// Cheap to clone; clones share the objects. It is filled while [`Cache::run`] is polled.
pub(crate) struct Cache<T>(Arc<Shared<T>>);

struct Shared<T> {
    api: Api,
    path: String,
    project: Box<dyn Fn(Object) -> Option<T> + Send + Sync>,
    objects: Mutex<BTreeMap<Key, Arc<T>>>,
    /// Locked before `objects` and for a whole change, so a new handler sees each object once.
    handlers: Mutex<Vec<Handler<T>>>,
    synced: watch::Sender<bool>,
}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: PartialEq + Send + Sync + 'static> Cache<T> {
    /// `path` is that of a list, and may have selectors. An object for which `project` returns
    /// `None` counts as absent.
    pub(crate) fn new(
        api: &Api,
        path: String,
        project: impl Fn(Object) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Shared {
            api: api.clone(),
            path,
            project: Box::new(project),
            objects: Mutex::default(),
            handlers: Mutex::default(),
            synced: watch::Sender::new(false),
        }))
    }

    /// Calls `handler(key, old, new)` for the present objects, and after each change of a
    /// projection. It may read any cache.
    pub(crate) fn on_change(
        &self,
        handler: impl Fn(&Key, Option<&T>, Option<&T>) + Send + 'static,
    ) {
        let mut handlers = lock(&self.0.handlers);
        for (key, object) in self.all() {
            handler(&key, None, Some(&object));
        }
        handlers.push(Box::new(handler));
    }

    /// Lists and watches until it is dropped. The objects stay while the server is out of reach.
    pub(crate) async fn run(&self) {
        reflector::run(&self.0.api, &self.0.path, &*self.0).await;
    }

    /// Waits for the end of the first list.
    pub(crate) async fn synced(&self) {
        _ = self.0.synced.subscribe().wait_for(|synced| *synced).await;
    }

    pub(crate) fn is_synced(&self) -> bool {
        *self.0.synced.borrow()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Arc<T>> {
        lock(&self.0.objects).get(key).cloned()
    }

    /// In the order of their keys.
    pub(crate) fn all(&self) -> Vec<(Key, Arc<T>)> {
        lock(&self.0.objects).iter().map(|(key, it)| (key.clone(), Arc::clone(it))).collect()
    }

    /// Visits no object that has a namespace.
    pub(crate) fn cluster_scoped(&self) -> Vec<(Key, Arc<T>)> {
        let objects = lock(&self.0.objects);
        let within = objects.iter().take_while(|(key, _)| key.namespace.is_none());
        within.map(|(key, it)| (key.clone(), Arc::clone(it))).collect()
    }

    /// Visits no object of another namespace.
    pub(crate) fn in_namespace(&self, namespace: &str) -> Vec<(Key, Arc<T>)> {
        let objects = lock(&self.0.objects);
        let from = objects.range(Key::namespaced(namespace, "")..);
        let within = from.take_while(|(key, _)| key.namespace.as_deref() == Some(namespace));
        within.map(|(key, it)| (key.clone(), Arc::clone(it))).collect()
    }
}

impl<T: PartialEq> Shared<T> {
    fn set(&self, key: &Key, new: Option<Arc<T>>) {
        let handlers = lock(&self.handlers);
        let old = match &new {
            Some(new) => lock(&self.objects).insert(key.clone(), Arc::clone(new)),
            None => lock(&self.objects).remove(key),
        };
        if old != new {
            handlers.iter().for_each(|handler| handler(key, old.as_deref(), new.as_deref()));
        }
    }
}

impl<T: PartialEq + Send + Sync> Sink for Shared<T> {
    fn put(&self, object: Object) {
        self.set(&object.key(), (self.project)(object).map(Arc::new));
    }

    fn remove(&self, key: &Key) {
        self.set(key, None);
    }

    fn listed(&self, keys: &BTreeSet<Key>) {
        let gone =
            Vec::from_iter(lock(&self.objects).keys().filter(|key| !keys.contains(key)).cloned());
        gone.iter().for_each(|key| self.remove(key));
        self.synced.send_replace(true);
    }
}

/// Ignores poison: a panic ends all tasks anyway.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
