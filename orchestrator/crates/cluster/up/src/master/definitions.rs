//! Keeps the built-in CustomResourceDefinitions in the cluster, or takes them out.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use api::Kinds;
use registry::Registry;
use registry::builtin_crds::Bundle;

use crate::components::Stage;

const RETRY: Duration = Duration::from_secs(10);
/// How long a deleted definition stays away. Whoever deleted it may be waiting to see it gone, and
/// may have more definitions of its own release to delete.
const RESTORE_PAUSE: Duration = Duration::from_secs(5);

/// Creates the definitions of `feature`, now and whenever some are deleted, as by the uninstall of
/// a chart that had taken them over. A full store or a webhook that is down must not keep the
/// master from starting, so further attempts run in the background.
pub(super) async fn install(
    stage: &Stage,
    registry: &Registry,
    bundle: &'static Bundle,
    feature: &str,
) {
    let mut kinds = registry.catalog().follow();
    let mut installed = bundle.install(registry).await;

    let summary = format!("cannot create the CRDs of {feature}");
    let registry = registry.clone();
    stage.tasks.spawn_transient(Box::pin(async move {
        loop {
            if let Err(error) = installed {
                tasks::retrying!(&summary, error, RETRY);
                tokio::time::sleep(RETRY).await;
            } else {
                wait_for_loss(bundle, &mut kinds).await;
            }
            installed = bundle.install(&registry).await;
        }
    }));
}

/// Returns once the catalog has changed, and has lacked a kind of the bundle for a while.
async fn wait_for_loss(bundle: &Bundle, kinds: &mut watch::Receiver<Arc<Kinds>>) {
    while kinds.changed().await.is_ok() {
        if bundle.is_served(&kinds.borrow()) {
            continue;
        }
        tokio::time::sleep(RESTORE_PAUSE).await;
        if !bundle.is_served(&kinds.borrow_and_update()) {
            return;
        }
    }
    std::future::pending().await
}

/// Deletes the definitions of `feature` that a master has created and nobody uses. This happens
/// once for each start, so masters with different flags do not fight.
pub(super) async fn remove(
    stage: &Stage,
    registry: &Registry,
    bundle: &'static Bundle,
    feature: &str,
) {
    let mut removed = bundle.remove_unused(registry).await;

    let summary = format!("cannot delete the unused CRDs of {feature}");
    let registry = registry.clone();
    stage.tasks.spawn_transient(Box::pin(async move {
        while let Err(error) = removed {
            tasks::retrying!(&summary, error, RETRY);
            tokio::time::sleep(RETRY).await;
            removed = bundle.remove_unused(&registry).await;
        }
    }));
}
