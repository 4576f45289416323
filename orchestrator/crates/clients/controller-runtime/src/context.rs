//! The dependencies of a component, and the caches that all components of a process share.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use api::rbac::Attributes;
use api::user::Actor;
use api::{Key, Kind, Status};
use pki::jwt::SigningKeys;
use tasks::{Run, Tasks};

use super::api::Api;
use super::backend::{Backend, Lead, Reply, Scope};
use super::cache::{AnyCache, Cache};
use super::clock;
use super::events::Recorder;
use super::informer::{self, AnyInformer, Informer};
use super::reflector::Reflector;
use super::term::TermBounds;
use super::view::{self, Typed, View};

/// A component's back end, caches and event recorder. Cheap to clone; clones share the caches.
#[derive(Clone)]
pub struct Context {
    /// One cache per kind and process.
    pub caches: Caches,
    /// The recorder of Events.
    pub events: Recorder,
    identity: Option<Arc<str>>,
    clock_jumps: watch::Sender<()>,
    metrics: metrics::Registry,
}

impl Context {
    /// A context for a node that has joined: it reads and writes through the API.
    pub fn over_api(client: component_client::Client, tasks: &Tasks, root: &Tasks) -> Self {
        Self::new(Backend::api(client), tasks, root)
    }

    /// A context whose background tasks run in `tasks`, and stop `root` if one fails.
    pub fn new(backend: Backend, tasks: &Tasks, root: &Tasks) -> Self {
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
        Self { caches, events, identity: None, clock_jumps, metrics }
    }

    /// The store or the API, for a component that writes as a user of its own choice, or follows
    /// objects without a cache.
    pub fn backend(&self) -> &Backend {
        self.caches.backend()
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

    /// Runs a task of the component, which must return when [`Self::token`] is cancelled, and not
    /// before. Its failure is that of the component.
    pub fn spawn<E: Display>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        self.spawn_until(self.token(), name, work);
    }

    /// Runs a task that ends with the component, or with the current term. Its writes are not
    /// fenced, unless `work` inherits that term.
    #[doc(hidden)]
    pub fn spawn_unfenced<E: Display>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let stop = TermBounds::current().map_or_else(|| self.token(), |term| term.ended);
        let work = stop.clone().run_until_cancelled_owned(work);
        self.spawn_until(stop, name, async { work.await.unwrap_or(Ok(())) });
    }

    fn spawn_until<E: Display>(
        &self,
        stop: CancellationToken,
        name: &'static str,
        work: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let Inner { tasks, root, .. } = &*self.caches.inner;
        match Run::current() {
            Some(run) => run.spawn_until(stop, name, work),
            None => tasks.spawn_until(stop, name, root, work),
        }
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
    pub fn lead<'a, F>(
        &'a self,
        component: &'a str,
        mut work: impl FnMut(CancellationToken) -> F + Send + 'a,
    ) -> Reply<'a, (), !>
    where
        F: Future<Output = Result<(), !>> + Send + 'a,
    {
        let work: Lead<'a> = Box::new(move |term| Box::pin(work(term)));
        self.backend().0.lead(component, self.identity(), self.token(), work)
    }

    /// The name of this process in elections, if it takes part in them.
    pub fn identity(&self) -> Option<&str> {
        self.identity.as_deref()
    }

    /// The user whom a bearer token stands for, if it is valid for the API server: a TokenReview.
    pub fn review_token<'a>(
        &'a self,
        keys: &'a SigningKeys,
        token: &'a str,
    ) -> Reply<'a, Option<Actor>> {
        self.backend().0.review_token(keys, token)
    }

    /// Whether a user may make a request: a SubjectAccessReview.
    pub fn review_access<'a>(
        &'a self,
        user: &'a Actor,
        wanted: &'a Attributes<'a>,
    ) -> Reply<'a, bool> {
        self.backend().0.review_access(&self.caches, user, wanted)
    }

    /// The token that tells a component to stop: that of its [`Run`], if it is supervised.
    pub fn token(&self) -> CancellationToken {
        Run::current().map_or_else(|| self.caches.inner.tasks.token(), |run| run.token())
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
    requested: Arc<Mutex<Requested>>,
}

/// The storage prefix of a kind, and the objects of it that are cached.
type Selection = (String, Scope);
type Requested = BTreeMap<(Selection, TypeId), Arc<dyn AnyCache>>;

struct Inner {
    backend: Backend,
    events: Recorder,
    tasks: Tasks,
    root: Tasks,
    /// Each view of a selection has a cache of its own.
    slots: Mutex<BTreeMap<Selection, BTreeMap<TypeId, Slot>>>,
    metadata_only: Mutex<BTreeSet<Kind>>,
}

/// One cache, both as its concrete type and as an [`AnyCache`].
#[derive(Clone)]
struct Slot {
    typed: Arc<dyn Any + Send + Sync>,
    any: Arc<dyn AnyCache>,
    /// Stops the cache's reflector.
    stop: CancellationToken,
}

impl Caches {
    /// The back end from which the caches list and watch.
    #[doc(hidden)]
    pub fn backend(&self) -> &Backend {
        &self.inner.backend
    }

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
        let cache = self.get::<T>();
        let backend = &self.inner.backend.0;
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
        let slot = self.slot(T::kind(), scope, TypeId::of::<T>(), Self::start::<T>);
        let cache = slot.typed.downcast_ref::<Cache<T>>();
        cache.expect("a slot is found by the type of its view").clone()
    }

    /// The cache of any kind, by metadata alone.
    pub fn any(&self, kind: &Kind) -> Arc<dyn AnyCache> {
        if self.inner.metadata_only.lock().contains(kind) {
            return self.any_of::<view::Object>(kind, Scope::All);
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
            cache.wait_for(TermBounds::current().map_or(0, |term| term.revision)).await;
        }
    }

    /// Stops a kind's reflector, if `cache` is still the kind's cache.
    #[doc(hidden)]
    pub fn forget(&self, kind: &Kind, cache: &Arc<dyn AnyCache>) {
        let mut slots = self.inner.slots.lock();
        let selection = (kind.storage.clone(), Scope::All);
        let Some(views) = slots.get_mut(&selection) else { return };
        for (_, slot) in views.extract_if(.., |_, slot| Arc::ptr_eq(&slot.any, cache)) {
            slot.stop.cancel();
        }
        if views.is_empty() {
            slots.remove(&selection);
        }
    }

    /// The caches of a kind that components of this process have requested.
    pub(super) fn running(&self, kind: &Kind) -> Vec<Arc<dyn AnyCache>> {
        let slots = self.inner.slots.lock();
        let Some(views) = slots.get(&(kind.storage.clone(), Scope::All)) else { return Vec::new() };
        views.values().map(|slot| Arc::clone(&slot.any)).collect()
    }

    pub(super) fn any_of<T: View>(&self, kind: &Kind, scope: Scope) -> Arc<dyn AnyCache> {
        self.slot(kind, scope, TypeId::of::<T>(), Self::start::<T>).any
    }

    /// The slot of a cache, which `start` fills on the first request.
    fn slot(
        &self,
        kind: &Kind,
        scope: Scope,
        view: TypeId,
        start: fn(&Self, &Kind, &Scope) -> Slot,
    ) -> Slot {
        let scope = self.inner.backend.0.widen(kind, scope);

        let selection = (kind.storage.clone(), scope.clone());
        let mut slots = self.inner.slots.lock();
        let views = slots.entry(selection.clone()).or_default();
        let slot = views.entry(view).or_insert_with(|| start(self, kind, &scope));
        self.requested.lock().insert((selection, view), Arc::clone(&slot.any));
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

    /// Runs an informer in a task, and returns the token that stops it.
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
