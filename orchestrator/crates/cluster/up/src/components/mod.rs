//! The one way to start each component, for a master, for a joined node and for a component that
//! runs alone. Each function turns flags into the component's configuration, and spawns it in a
//! [`Stage`].

pub(crate) mod access;
pub(crate) mod api_server;
pub(crate) mod control_plane;
pub(crate) mod node;
pub(crate) mod stages;
pub(crate) mod task_report;

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{FutureExt as _, TryFutureExt as _};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use apiserver::Pem;
use controller_runtime::Cache;
use controller_runtime::view::View;
use flags::MetricsFlags;
use host::ranges::Ranges;
use master_runtime::Context;
use pki::Identity;
use registry::Registry;
use tasks::{Supervisor, Tasks};

/// Components that stop together.
#[derive(Clone)]
pub(crate) struct Stage {
    pub(crate) tasks: Tasks,
    /// Stops when a component fails and is not restarted alone.
    pub(crate) root: Tasks,
    pub(crate) supervisor: Supervisor,
    pub(crate) data_dir: PathBuf,
    pub(crate) metrics: MetricsFlags,
    /// Metrics are served in the IP families of these ranges.
    pub(crate) ranges: Ranges,
}

impl Stage {
    /// Runs a component that can be restarted alone. `start` gets the token that stops one run,
    /// which a context also returns within that run.
    pub(crate) fn supervise<E, F>(
        &self,
        name: &'static str,
        mut start: impl FnMut(CancellationToken) -> F + Send + 'static,
    ) where
        E: Into<anyhow::Error> + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let start = move |stop: CancellationToken| start(stop).err_into::<anyhow::Error>().boxed();
        self.supervisor.spawn(&self.tasks, name, Box::new(start));
    }

    /// Runs a component whose failure stops all the others; see [`stages::Stages::failed`].
    pub(crate) fn spawn<E: Into<anyhow::Error>>(
        &self,
        name: &'static str,
        component: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        self.tasks.spawn_typed(name, &self.root, component);
    }

    /// Tells its components to stop.
    pub(crate) fn token(&self) -> CancellationToken {
        self.tasks.token()
    }

    /// A context whose caches stop with this stage.
    pub(crate) fn context(&self, registry: &Registry) -> Context {
        Context::new(registry.clone(), &self.tasks, &self.root)
    }
}

/// Returns once the condition holds; it is checked after every change of the cache.
pub(crate) async fn wait_until<T: View>(cache: &Cache<T>, condition: impl Fn() -> bool) {
    let changed = changes(cache);
    while !condition() {
        changed.notified().await;
    }
}

/// Notified after every change of the cache.
pub(crate) fn changes<T: View>(cache: &Cache<T>) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    cache.subscribe(move |_| notify.notify_one());
    changed
}

/// The registry of a cluster with these ranges.
pub(crate) fn new_registry(store: store_client::Store, ranges: Ranges) -> Registry {
    Registry::with_service_cidr(store, registry::Config::default(), ranges.service)
}

pub(crate) fn pem(identity: Identity) -> Pem {
    Pem { certificates: identity.cert_pem, key: identity.key_pem }
}
