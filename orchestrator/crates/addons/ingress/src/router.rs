//! The proxy as the controllers of Ingresses and of Gateways share it.

use std::sync::Arc;
use std::time::Duration;

use reverse_proxy::{Challenges, Inputs, Proxy, Scheme, SharedListener, Table};
use tasks::Run;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::changes::{Changed, Changes};
use crate::config::Config;
use crate::host_owners::Owners;

/// How long the Ingresses wait for a [`Hold`].
const HOLD_MAX: Duration = Duration::from_secs(10);

/// Clones share everything.
#[derive(Clone)]
pub(crate) struct Router {
    pub(crate) proxy: Proxy,
    pub(crate) table: watch::Sender<Table>,
    pub(crate) challenges: Option<Challenges>,
    pub(crate) changes: Changes,
    owners: Owners,
    holds: TaskTracker,
}

/// Keeps a proxy that has just started from opening the host's ports.
pub(crate) struct Hold {
    _token: TaskTrackerToken,
}

impl Router {
    /// `inputs` get a new table, which follows the `owners`.
    pub(crate) fn new(config: &Config, owners: Owners, inputs: Inputs) -> Self {
        let table = watch::Sender::new(Table::new(owners.for_proxy(), config.https_port));
        let challenges = inputs.challenges.clone();
        let ports = Arc::clone(&config.reports.ports);
        let proxy =
            Proxy::new(config.for_proxy(), Inputs { table: table.clone(), ports, ..inputs });
        Self {
            proxy,
            table,
            challenges,
            changes: Changes::default(),
            owners,
            holds: TaskTracker::new(),
        }
    }

    pub(crate) fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Sets the listeners of Gateways on the host's port for a scheme, which may then open or close.
    pub(crate) fn share(&self, scheme: Scheme, listeners: Vec<SharedListener>) {
        if let Err(error) = self.proxy.share(scheme, listeners) {
            logging::warn!(%error, "cannot set up TLS");
        }
        self.changes.add(Changed::Ports);
    }

    /// To be taken before the proxy starts, and dropped once all listeners and routes are handed over.
    pub(crate) fn hold(&self) -> Hold {
        self.owners.expect_gateways();
        Hold { _token: self.holds.token() }
    }

    /// Waits until every [`Hold`] is dropped, for at most [`HOLD_MAX`].
    pub(crate) async fn released(&self) {
        self.holds.close();
        let _ = tokio::time::timeout(HOLD_MAX, self.holds.wait()).await;
    }
}

/// Whether the component stops because it has failed. Its ports then stay announced for the next
/// run, so that they do not go to a Service that waits for them.
pub(crate) fn is_restarting() -> bool {
    Run::current().is_some_and(|run| run.has_failed())
}
