//! The dependencies of a component, and the caches that all components of a process share.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::api::Api;
use super::backend::{Backend, Scope};
use super::cache::{AnyCache, Cache};
use super::clock;
use super::election::{Election, Term};
use super::events::Recorder;
use super::informer::{self, AnyInformer, Informer};
use super::reflector::Reflector;
use super::view::{self, Typed, View};
use api::{Key, Kind, Status};
use registry::Registry;
use store_client::Store;
use tasks::Tasks;

/// A component's registry, caches and event recorder. Cheap to clone; clones share the caches.
#[derive(Clone)]
pub struct Context {
    /// The registry, for the components of a master. On a node every use of it fails: what may run
    /// there uses [`Self::api`] or [`Self::backend`].
    pub registry: Registry,
    /// One cache per kind and process.
    pub caches: Caches,
    /// The recorder of Events.
    pub events: Recorder,
    identity: Option<Arc<str>>,
    clock_jumps: watch::Sender<()>,
    metrics: metrics::Registry,
}

impl Context {
    /// A context whose background tasks run in `tasks`, and stop `root` if one fails.
    pub fn new(registry: Registry, tasks: &Tasks, root: &Tasks) -> Self {
        Self::start(Backend::store(registry.clone()), registry, tasks, root)
    }

    /// A context for a node that has joined: it reads and writes through the API.
    pub fn over_api(client: component_client::Client, tasks: &Tasks, root: &Tasks) -> Self {
        let registry = Registry::new(Store::absent(), registry::Config::default());
        Self::start(Backend::api(client), registry, tasks, root)
    }

    fn start(backend: Backend, registry: Registry, tasks: &Tasks, root: &Tasks) -> Self {
        let events = Recorder::start(backend.clone(), tasks, root);
        let caches = Caches {
            inner: Arc::new(Inner {
                backend,
                events: events.clone(),
                tasks: tasks.clone(),
                root: root.clone(),
                slots: Mutex::default(),
                metadata_only: Mutex::default(),
            }),
            requested: Arc::default(),
        };
        let clock_jumps = watch::Sender::default();
        tasks.spawn("clock", root, clock::watch_jumps(clock_jumps.clone(), tasks.token()));
        let metrics = metrics::Registry::default();
        Self { registry, caches, events, identity: None, clock_jumps, metrics }
    }

    /// The store or the API, for a component that writes as a user of its own choice, or follows
    /// objects without a cache.
    pub fn backend(&self) -> &Backend {
        &self.caches.inner.backend
    }

    /// Notifies when the wall clock has jumped, after which timers for a time of day are wrong.
    pub fn clock_jumps(&self) -> watch::Receiver<()> {
        self.clock_jumps.subscribe()
    }

    /// A context for another component: it shares the caches, but waits only for those that it
    /// requests.
    #[must_use]
    pub fn separate(&self) -> Self {
        let caches = Caches { inner: Arc::clone(&self.caches.inner), requested: Arc::default() };
        Self { caches, ..self.clone() }
    }

    /// A context for a component whose metrics go into a registry of their own.
    #[must_use]
    pub fn with_own_metrics(&self) -> Self {
        Self { metrics: metrics::Registry::default(), ..self.clone() }
    }

    /// The component's metrics.
    pub fn metrics(&self) -> &metrics::Registry {
        &self.metrics
    }

    /// Runs a task that ends with the components, or with the current term.
    pub(super) fn spawn<E: Display>(
        &self,
        name: &'static str,
        part: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let Inner { tasks, root, .. } = &*self.caches.inner;
        let stop = Term::current().map_or_else(|| tasks.token(), |term| term.ended);
        let part = stop.clone().run_until_cancelled_owned(Term::inherit(part));
        tasks.spawn_until(stop, name, root, async { part.await.unwrap_or(Ok(())) });
    }

    /// Turns on leader election, for one of several processes with the same components: each
    /// component then runs only while it is the leader. Without an identity the process is assumed
    /// to be alone.
    #[must_use]
    pub fn with_leader_election(mut self, identity: &str) -> Self {
        self.identity = Some(identity.into());
        self
    }

    /// Runs a component while this process is its leader. The token is cancelled when leadership
    /// ends.
    pub async fn lead<E, F>(
        &self,
        component: &str,
        mut work: impl FnMut(CancellationToken) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>>,
    {
        let stop = self.token();
        match &self.identity {
            None => {
                let _running = self.registry.register(component);
                work(stop).await
            }
            Some(identity) => {
                let store = self.registry.store().clone();
                Election::new(store, component, identity).run(&stop, work).await
            }
        }
    }

    /// The token that tells components to stop.
    pub fn token(&self) -> CancellationToken {
        self.caches.inner.tasks.token()
    }

    /// A client through which `component` writes.
    pub fn api(&self, component: &'static str) -> Api {
        Api::new(self.clone(), component)
    }
}

/// The caches of a process, like client-go's shared informer factory. A kind is listed and watched
/// from the first request for it.
#[derive(Clone)]
pub struct Caches {
    inner: Arc<Inner>,
    /// The caches that this component has requested.
    requested: Arc<Mutex<BTreeMap<SlotKey, Arc<dyn AnyCache>>>>,
}

/// The storage prefix of a kind, the objects that are cached, and whether in a second view.
type SlotKey = (String, Scope, bool);

struct Inner {
    backend: Backend,
    events: Recorder,
    tasks: Tasks,
    root: Tasks,
    slots: Mutex<BTreeMap<SlotKey, Slot>>,
    metadata_only: Mutex<BTreeSet<Kind>>,
}

/// One cache, both as its concrete type and as an [`AnyCache`].
#[derive(Clone)]
struct Slot {
    typed: Arc<dyn Any + Send + Sync>,
    any: Arc<dyn AnyCache>,
    /// Stops its reflector.
    stop: CancellationToken,
}

impl Caches {
    /// The cache of a kind that has a view.
    pub fn get<T: Typed>(&self) -> Cache<T> {
        T::cache(self)
    }

    /// A cache that holds at least the object of this name.
    pub fn named<T: Typed>(&self, key: &Key) -> Cache<T> {
        self.scoped(Scope::Named(key.clone()))
    }

    /// A cache of all Pods or all Nodes, with at least the fields that any node may read.
    pub fn summaries<T: Typed>(&self) -> Cache<T> {
        self.scoped(Scope::Summaries)
    }

    /// A cache of the metadata of at least those objects whose `spec.nodeName` is `node`.
    pub fn on_node(&self, kind: &Kind, node: &str) -> Arc<dyn AnyCache> {
        view::cache(self, kind.stored(), Scope::Node(node.to_owned()))
    }

    /// The objects of a namespace, or all, as of `revision` or later. They come from the kind's
    /// cache if that can be brought so far, and otherwise from a consistent list.
    pub async fn as_of<T: Typed>(
        &self,
        namespace: Option<&str>,
        revision: i64,
    ) -> Result<Vec<Arc<T>>, Status> {
        let (cache, backend) = (self.get::<T>(), &self.inner.backend);
        if backend.reports_progress() {
            cache.wait_for(revision).await;
        }
        if cache.revision() >= revision {
            return Ok(namespace.map_or_else(|| cache.list(), |name| cache.in_namespace(name)));
        }
        let scope = namespace.map_or(Scope::All, |name| Scope::Namespace(name.to_owned()));
        let mut objects = Vec::new();
        let mut add = |record| objects.extend(informer::parse(T::kind(), &record));
        backend.list(T::kind(), &scope, &mut add).await.map_err(|failure| failure.status)?;
        Ok(objects)
    }

    pub(super) fn typed<T: Typed>(&self) -> Cache<T> {
        self.scoped(Scope::All)
    }

    fn scoped<T: Typed>(&self, scope: Scope) -> Cache<T> {
        let slot = self.slot(T::kind(), scope, T::IS_SECOND, Self::start::<T>);
        let cache = slot.typed.downcast_ref::<Cache<T>>();
        cache.expect("a kind's cache always has the kind's own view").clone()
    }

    /// The cache of any kind, by metadata alone.
    pub fn any(&self, kind: &Kind) -> Arc<dyn AnyCache> {
        if self.inner.metadata_only.lock().contains(kind) {
            return self.slot(kind, Scope::All, true, Self::start::<view::Object>).any;
        }
        // A kind with a view has one cache for typed and untyped access, whichever comes first.
        view::cache(self, kind.stored(), Scope::All)
    }

    /// Has [`Self::any`] keep only the metadata of a kind whose view no component of this process
    /// reads. One that reads it after all gets a second cache.
    pub fn keep_only_metadata(&self, kind: &Kind) {
        self.inner.metadata_only.lock().insert(kind.clone());
    }

    /// Returns once every kind that the component has requested so far has been listed, and
    /// shows what the terms before the current one wrote.
    pub async fn synced(&self) {
        let requested = self.requested.lock().clone();
        for cache in requested.values() {
            cache.synced().await;
            cache.wait_for(Term::current().map_or(0, |term| term.revision)).await;
        }
    }

    /// Stops a kind's reflector, if `cache` is still the kind's cache.
    pub(super) fn forget(&self, kind: &Kind, cache: &Arc<dyn AnyCache>) {
        let mut slots = self.inner.slots.lock();
        let is_this = |slot: &Slot| std::ptr::addr_eq(Arc::as_ptr(&slot.any), Arc::as_ptr(cache));
        let key = (kind.storage.clone(), Scope::All, false);
        if slots.get(&key).is_some_and(is_this) {
            slots.remove(&key).expect("found just above").stop.cancel();
        }
    }

    /// The caches of a kind that components of this process have requested.
    pub(super) fn running(&self, kind: &Kind) -> Vec<Arc<dyn AnyCache>> {
        let slots = self.inner.slots.lock();
        let key = |is_second| (kind.storage.clone(), Scope::All, is_second);
        slots.range(key(false)..=key(true)).map(|(_, slot)| Arc::clone(&slot.any)).collect()
    }

    pub(super) fn any_of<T: View>(&self, kind: &Kind, scope: Scope) -> Arc<dyn AnyCache> {
        self.slot(kind, scope, T::IS_SECOND, Self::start::<T>).any
    }

    /// The slot of a cache, which `start` fills on the first request.
    fn slot(
        &self,
        kind: &Kind,
        scope: Scope,
        is_second: bool,
        start: fn(&Self, &Kind, &Scope) -> Slot,
    ) -> Slot {
        let key = (kind.storage.clone(), self.inner.backend.widen(kind, scope), is_second);
        let mut slots = self.inner.slots.lock();
        let slot = slots.entry(key.clone()).or_insert_with(|| start(self, kind, &key.1));
        let mut requested = self.requested.lock();
        requested.insert(key, Arc::clone(&slot.any));
        slot.clone()
    }

    fn start<T: View>(&self, kind: &Kind, scope: &Scope) -> Slot {
        let cache = Cache::<T>::default();
        let informer = Informer::new(kind.clone(), cache.clone(), self.inner.events.clone());
        let reflector = self.inner.backend.reflector(kind, scope.clone());
        let reflector = reflector.with_progress_on(cache.progress_requested());
        let stop = self.spawn_informer(Box::new(informer), reflector);
        Slot { typed: Arc::new(cache.clone()), any: Arc::new(cache), stop }
    }

    /// Returns the token that stops it.
    fn spawn_informer(
        &self,
        informer: Box<dyn AnyInformer>,
        reflector: Reflector,
    ) -> CancellationToken {
        let Inner { tasks, root, .. } = &*self.inner;
        let stop = tasks.token().child_token();
        let run = informer::run(informer, reflector, stop.clone(), tasks.token());
        tasks.spawn_until(stop.clone(), "reflector", root, run);
        stop
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_kind_that_is_never_listed_stops_only_those_who_name_it() {
        let absent = tonic::transport::Endpoint::from_static("http://127.0.0.1:0").connect_lazy();
        let (store, tasks) = (Store::from_channel(absent), Tasks::new());
        let shared = Context::new(Registry::new(store, Default::default()), &tasks, &tasks);
        let (reader, other) = (shared.separate(), shared.separate());
        reader.caches.get::<view::Pod>();
        assert_eq!(reader.caches.synced().now_or_never(), None);
        assert_eq!(other.caches.synced().now_or_never(), Some(()));
    }
}
