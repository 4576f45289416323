//! Keeps the pod network encrypted when a cluster goes back to a moment before WireGuard.

use std::path::Path;

use anyhow::Context as _;

use join::{Membership, Settings, Transport};
use store_client::Store;

const NOTE: &str = "The pod network keeps WireGuard, which was turned on after the restored moment. \
    Another --pod-network in a master's flags or configuration file can turn it off.";

/// Turns WireGuard on in the restored `store` if the data directory `dir` has had it, or the
/// snapshot in `staged`, which may be newer than the store. Returns a note if that is a change.
pub(super) async fn keep(
    store: &Store,
    staged: &Path,
    dir: &Path,
) -> anyhow::Result<Option<String>> {
    let Some(transport) = recorded(dir).or_else(|| recorded(staged)) else { return Ok(None) };
    let restored = Settings::read(store).await?.map(|settings| settings.transport);
    if !matches!(restored, Some(Transport::Vxlan { .. } | Transport::Direct)) {
        return Ok(None);
    }

    let with_wireguard = |stored: Option<&Settings>| {
        let stored = stored.context("the restored store has lost its settings")?;
        anyhow::Ok(Settings { transport, ..stored.clone() })
    };
    Settings::update(store, with_wireguard).await?;

    // Another restore may follow before `up` has recorded the settings.
    if let Some(mut membership) = Membership::read(staged)? {
        membership.settings.transport = transport;
        membership.write(staged)?;
    }
    Ok(Some(NOTE.to_owned()))
}

/// The transport of a data directory's last run, if it was WireGuard.
fn recorded(dir: &Path) -> Option<Transport> {
    // A damaged file is a reason to restore, and no obstacle.
    let transport = Membership::read(dir).ok()??.settings.transport;
    matches!(transport, Transport::Wireguard { .. }).then_some(transport)
}
