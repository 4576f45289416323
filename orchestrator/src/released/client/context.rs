//! The released `Context`, which has a registry also on a node.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Api, Backend, Caches, Recorder};
use api::Status;
use api::rbac::Attributes;
use api::user::Actor;
use pki::jwt::SigningKeys;
use registry::Registry;
use store_client::Store;
use tasks::Tasks;

/// The dependencies of a component. Cheap to clone; clones share the caches.
#[derive(Clone)]
pub struct Context {
    /// The registry.
    pub registry: Registry,
    /// One cache per kind and process.
    pub caches: Caches,
    /// The recorder of Events.
    pub events: Recorder,
    plain: controller_runtime::Context,
}

impl Context {
    fn of(master_runtime::Context { registry, plain }: master_runtime::Context) -> Self {
        Self { registry, caches: plain.caches.clone(), events: plain.events.clone(), plain }
    }

    pub(crate) fn for_node(&self) -> controller_runtime::Context {
        let mut plain = self.plain.clone();
        // The fields are public, so they may have been replaced.
        plain.caches = self.caches.clone();
        plain.events = self.events.clone();
        plain
    }

    pub(crate) fn for_master(&self) -> master_runtime::Context {
        master_runtime::Context { registry: self.registry.clone(), plain: self.for_node() }
    }

    /// A context whose background tasks run in `tasks`, and stop `root` if one fails.
    pub fn new(registry: Registry, tasks: &Tasks, root: &Tasks) -> Self {
        Self::of(master_runtime::Context::new(registry, tasks, root))
    }

    /// See [`controller_runtime::Context::separate`].
    #[must_use]
    pub fn separate(&self) -> Self {
        Self::of(self.for_master().separate())
    }

    /// See [`controller_runtime::Context::with_own_metrics`].
    #[must_use]
    pub fn with_own_metrics(&self) -> Self {
        Self::of(self.for_master().with_own_metrics())
    }

    /// See [`master_runtime::Context::lead`].
    pub async fn lead<E, F>(
        &self,
        component: &str,
        work: impl FnMut(CancellationToken) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>>,
    {
        self.for_master().lead(component, work).await
    }

    /// A client through which `component` writes.
    pub fn api(&self, component: &'static str) -> Api {
        Api::new(self, component)
    }

    /// See [`controller_runtime::Context::with_leader_election`].
    #[must_use]
    pub fn with_leader_election(self, identity: &str) -> Self {
        Self { plain: self.plain.with_leader_election(identity), ..self }
    }

    /// The former name of [`Self::with_leader_election`].
    #[deprecated(note = "renamed to `with_leader_election`")]
    #[must_use]
    pub fn among_others(self, identity: &str) -> Self {
        self.with_leader_election(identity)
    }

    /// A context that reads and writes through the API. Every use of its registry fails.
    pub fn over_api(client: component_client::Client, tasks: &Tasks, root: &Tasks) -> Self {
        let registry = Registry::new(Store::absent(), registry::Config::default());
        let plain = controller_runtime::Context::over_api(client, tasks, root);
        Self::of(master_runtime::Context { registry, plain })
    }

    /// See [`controller_runtime::Context::backend`].
    pub fn backend(&self) -> &Backend {
        self.caches.backend()
    }

    /// See [`controller_runtime::Context::clock_jumps`].
    pub fn clock_jumps(&self) -> watch::Receiver<()> {
        self.plain.clock_jumps()
    }

    /// See [`controller_runtime::Context::metrics`].
    pub fn metrics(&self) -> &metrics::Registry {
        self.plain.metrics()
    }

    /// See [`controller_runtime::Context::token`].
    pub fn token(&self) -> CancellationToken {
        self.for_node().token()
    }

    /// See [`controller_runtime::Context::review_token`].
    #[tasks::boxed]
    pub async fn review_token(
        &self,
        keys: &SigningKeys,
        token: &str,
    ) -> Result<Option<Actor>, Status> {
        self.for_node().review_token(keys, token).await
    }

    /// See [`controller_runtime::Context::review_access`].
    #[tasks::boxed]
    pub async fn review_access<'s>(
        &self,
        user: &'s Actor,
        wanted: &'s Attributes<'s>,
    ) -> Result<bool, Status> {
        self.for_node().review_access(user, wanted).await
    }
}
