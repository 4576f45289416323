//! The released trait of controllers, which run in the loop of [`controller_runtime::controller`].

use std::fmt::Debug;

use tokio_util::sync::CancellationToken;

use super::{Api, Error};
use ::controller_runtime::controller::run_described_by;
pub use ::controller_runtime::controller::{Next, WorkQueue, WorkQueue as Work};

/// Reconciles the actual state with the desired state, one key at a time.
pub trait Controller: Send + Sync + 'static {
    /// The unit of work: mostly an object's name.
    type Key: Ord + Clone + Debug + Send + Sync + 'static;
    /// Its name in logs and events.
    const NAME: &'static str;

    /// All keys, for the periodic resync.
    fn keys(&self) -> Vec<Self::Key>;

    /// One run for `key`. All writes go through `api`, which records them for the revision barrier.
    fn reconcile(
        &self,
        key: &Self::Key,
        api: &Api,
    ) -> impl Future<Output = Result<Next, Error>> + Send;
}

/// Runs a controller until `stop`.
pub async fn run<C: Controller>(
    controller: &C,
    work: &WorkQueue<C::Key>,
    api: &Api,
    stop: CancellationToken,
) {
    // The released trait asks only `Debug` of a key.
    let describe: fn(&C::Key) -> String = |key| format!("{key:?}");
    run_described_by(describe, &Adapter { controller, api }, work, &api.inner, stop).await;
}

struct Adapter<'a, C> {
    controller: &'a C,
    api: &'a Api,
}

impl<C: Controller> controller_runtime::Controller<master_runtime::Api> for Adapter<'_, C> {
    type Key = C::Key;
    const NAME: &'static str = C::NAME;

    fn keys(&self) -> Vec<C::Key> {
        self.controller.keys()
    }

    async fn reconcile(&self, key: &C::Key, run: &master_runtime::Api) -> Result<Next, Error> {
        self.controller.reconcile(key, &self.api.for_run(run)).await
    }
}
