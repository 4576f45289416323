//! The tunnels from a master's own node to the other masters. One that runs with `--no-node` is not
//! in the pod network, and reaches a webhook on this node only so.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::components::{Stage, changes};
use crate::node::NodeSetup;
use api::Key;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::{Cache, Context};

const RETRY: Duration = Duration::from_secs(5);

/// Keeps the tunnels, with the certificate of the master's kubelet, which listens at `port`.
pub(super) fn start(
    stage: &Stage,
    node: &NodeSetup<'_>,
    pki: tokio::sync::watch::Receiver<pki::Pki>,
    context: &Context,
    port: u16,
) -> anyhow::Result<()> {
    let client = client_of_node(stage, pki)?;
    node.start_tunnel(stage, &client, port);

    let slices: Cache<EndpointSlice> = context.caches.get();
    let own = node.node_ip().primary();
    let changed = changes(&slices);
    stage.tasks.spawn_transient(Box::pin(async move {
        let key = Key::namespaced("default", "kubernetes");
        loop {
            client.set_servers(slices.get(&key).map_or_else(Vec::new, |all| others(&all, own)));
            changed.notified().await;
        }
    }));
    Ok(())
}

/// A client with the present certificate of the master's kubelet. It has no servers yet.
pub(super) fn client_of_node(
    stage: &Stage,
    mut pki: tokio::sync::watch::Receiver<pki::Pki>,
) -> anyhow::Result<component_client::Client> {
    let client = component_client::Client::new(Vec::new(), tls(&pki.borrow())?, &stage.tasks);
    let renewed = client.clone();
    stage.tasks.spawn_transient(Box::pin(async move {
        while pki.changed().await.is_ok() {
            let loaded = tls(&pki.borrow());
            match loaded {
                Ok(tls) => renewed.set_tls(tls),
                Err(error) => {
                    tasks::retrying!(
                        "the node's tunnel cannot use the renewed certificate",
                        error,
                        RETRY
                    );
                    tokio::time::sleep(RETRY).await;
                    pki.mark_changed();
                }
            }
        }
    }));
    Ok(client)
}

fn tls(pki: &pki::Pki) -> anyhow::Result<component_client::TlsConfig> {
    let identity = pki.identity(pki::Role::Kubelet)?;
    Ok(component_client::tls(&pki.ca_pem, &identity.cert_pem, &identity.key_pem)?)
}

/// The API servers of the other masters. A single one is this master's, at whatever address.
fn others(slice: &EndpointSlice, own: IpAddr) -> Vec<String> {
    let port = slice.ports.iter().find_map(|port| u16::try_from(port["port"].as_u64()?).ok());
    let addresses = slice.endpoints.iter().filter_map(|endpoint| endpoint.address().parse().ok());
    let others = addresses.filter(|ip| slice.endpoints.len() > 1 && *ip != own);
    others.filter_map(|ip| Some(SocketAddr::new(ip, port?).to_string())).collect()
}
