//! The change of a node from the bridge to CNI plugins or back, after a master has changed the
//! cluster's setting.

use std::path::Path;

use crate::ruleset::Traffic;
use crate::{NetworkConfig, NetworkError, blocking, cni, firewall, forwarding, kernel};
use crate::{link, mesh, netns, routes};

/// Whether the node whose state is in `folder` is still set up for the other kind of network.
pub async fn is_due(config: &NetworkConfig, folder: &Path) -> Result<bool, NetworkError> {
    if config.cni.is_none() {
        return Ok(cni::has_plugins(folder));
    }
    Ok(routes::all().await?.iter().any(|route| route.link.as_ref() == Some(&config.bridge)))
}

/// Removes the other kind of network. The sandboxes of the pods `uids` must have ended.
///
/// What [`is_due`] looks for goes last, so that the next start finishes an interrupted change.
#[tasks::boxed]
pub async fn remove_former(
    config: &NetworkConfig,
    folder: &Path,
    uids: &[String],
) -> Result<(), NetworkError> {
    // A plugin that has been uninstalled must not keep the node from starting.
    for error in cni::release_all(folder).await {
        logging::warn!(%error, "a pod's former network cannot be torn down");
    }
    uids.iter().for_each(|uid| netns::unpin(uid));

    // Routes to other nodes, ours or a plugin's, would draw the packets of the new network.
    let leads_to_pods = |route: &routes::Route| {
        let is_claim = route.metric == config.metric
            && config.cluster_cidr.iter().any(|range| range == route.range);
        let is_within = config.cluster_cidr.iter().any(|range| range.covers(route.range));
        is_within && !is_claim && route.link.as_ref() != Some(&config.bridge)
    };
    routes::remove(leads_to_pods).await?;
    if config.cni.is_none() {
        return cni::forget_plugins(folder);
    }

    mesh::remove_devices(&config.bridge).await?;
    mesh::cluster_set::remove(&config.bridge).await?;
    let bridge = config.bridge.clone();
    blocking(move || {
        firewall::close(Traffic::Bridge(&bridge)).map_err(kernel("removing firewall rules"))?;
        forwarding::disable(&bridge, &[]).map_err(kernel("removing the rules of forwarding"))
    })
    .await?;
    link::remove_bridge(&config.bridge, uids).await
}
