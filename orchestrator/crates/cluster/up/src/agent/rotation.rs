//! A node's part in a [rotation](join::rotation): in each phase it renews its certificates, hands
//! them to its running components, and confirms that on its Node.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::json;

use crate::components::changes;
use crate::node::NodeSetup;
use api::Key;
use component_client::Client;
use controller_runtime::Context;
use controller_runtime::view::Node;
use join::Credentials;
use join::rotation::{CONFIRMED, REQUESTED, TOKEN_KEY};
use kubelet::ServerTls;

const RETRY: Duration = Duration::from_secs(1);

/// Follows the requests on this node's Node.
pub(super) async fn follow(
    setup: &NodeSetup<'_>,
    context: &Context,
    client: &Client,
) -> Infallible {
    let key = Key::cluster(&setup.config.node_name);
    let nodes = context.caches.named::<Node>(&key);
    let changed = changes(&nodes);
    loop {
        if let Some(node) = nodes.get(&key)
            && let Some(step) = node.meta.annotation(REQUESTED)
            && node.meta.annotation(CONFIRMED) != Some(step)
            && let Err(error) =
                Box::pin(apply(setup, client, step, node.meta.annotation(TOKEN_KEY))).await
        {
            logging::warn!("cannot follow the rotation of the keys: {error:#}");
            tokio::time::sleep(RETRY).await;
        } else {
            changed.notified().await;
        }
    }
}

async fn apply(
    setup: &NodeSetup<'_>,
    client: &Client,
    step: &str,
    token_key: Option<&str>,
) -> anyhow::Result<()> {
    let data_dir = &setup.config.data_dir;
    let name = &setup.config.node_name;
    join::renew(data_dir, name, &[setup.node_ip]).await?;
    let Credentials { ca, client_certificate, serving_certificate, key } =
        Credentials::read(data_dir)?;
    client.set_tls(component_client::tls(&ca, &client_certificate, &key)?);
    let kubelet = &setup.keys.rotated;
    kubelet.set_tls(ServerTls {
        certificate: serving_certificate,
        client_ca: ca,
        ..setup.keys.tls()
    });
    kubelet.set_token_key(token_key.unwrap_or_default());

    let patch = json!({"metadata": {"annotations": {CONFIRMED: step}}});
    let body = Some(("application/merge-patch+json", patch.to_string()));
    let request = component_client::request(
        http::Method::PATCH,
        &format!("/api/v1/nodes/{name}"),
        None,
        body,
    )?;
    component_client::read_json(client.send(request).await?).await?;
    Ok(())
}
