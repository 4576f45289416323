//! The dependencies of a component that runs only on masters.

use std::ops::Deref;

use tokio_util::sync::CancellationToken;

use crate::{Api, backend, election};
use registry::Registry;
use tasks::Tasks;

/// A [`controller_runtime::Context`] and the registry. Cheap to clone; clones share the caches.
#[derive(Clone)]
pub struct Context {
    /// The registry.
    pub registry: Registry,
    /// What a component has on a node too.
    pub plain: controller_runtime::Context,
}

impl Context {
    /// A context whose background tasks run in `tasks`, and stop `root` if one fails.
    pub fn new(registry: Registry, tasks: &Tasks, root: &Tasks) -> Self {
        let plain = controller_runtime::Context::new(backend::of(registry.clone()), tasks, root);
        Self { registry, plain }
    }

    /// See [`controller_runtime::Context::separate`].
    #[must_use]
    pub fn separate(&self) -> Self {
        Self { registry: self.registry.clone(), plain: self.plain.separate() }
    }

    /// See [`controller_runtime::Context::with_own_metrics`].
    #[must_use]
    pub fn with_own_metrics(&self) -> Self {
        Self { registry: self.registry.clone(), plain: self.plain.with_own_metrics() }
    }

    /// See [`controller_runtime::Context::with_leader_election`].
    #[must_use]
    pub fn with_leader_election(self, identity: &str) -> Self {
        Self { plain: self.plain.with_leader_election(identity), ..self }
    }

    /// Runs a component while this process is its leader, or until it fails. The token is cancelled
    /// when leadership ends.
    pub async fn lead<E, F>(
        &self,
        component: &str,
        work: impl FnMut(CancellationToken) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>>,
    {
        election::lead(&self.registry, component, self.identity(), self.token(), work).await
    }

    /// A client through which `component` writes.
    pub fn api(&self, component: &'static str) -> Api {
        Api::new(self, component)
    }
}

impl Deref for Context {
    type Target = controller_runtime::Context;

    fn deref(&self) -> &Self::Target {
        &self.plain
    }
}

impl From<Context> for controller_runtime::Context {
    fn from(context: Context) -> Self {
        context.plain
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use controller_runtime::view;
    use store_client::Store;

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
