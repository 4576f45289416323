//! Keeps the pod network encrypted when a cluster goes back to a moment before WireGuard.

use anyhow::Context as _;

use join::{Membership, Settings, Transport};
use store_client::Store;

const NOTE: &str = "The pod network keeps WireGuard, which was turned on after the restored moment. \
    To go back to clear text, start a master with `--pod-network vxlan`.";

/// Turns WireGuard on in the restored `store` if `newest`, the cluster's last known state, has it.
/// Returns a note if that changes anything.
pub(super) async fn keep(store: &Store, newest: &Membership) -> anyhow::Result<Option<String>> {
    let transport = newest.settings.transport;
    let restored = Settings::read(store).await?.map(|settings| settings.transport);
    let is_clear_text = matches!(restored, Some(Transport::Vxlan { .. } | Transport::Direct));
    if !is_clear_text || !matches!(transport, Transport::Wireguard { .. }) {
        return Ok(None);
    }

    let with_wireguard = |stored: Option<&Settings>| {
        let stored = stored.context("the restored store has lost its settings")?;
        anyhow::Ok(Settings { transport, ..stored.clone() })
    };
    Settings::update(store, with_wireguard).await?;
    Ok(Some(NOTE.to_owned()))
}
