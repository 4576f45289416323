//! A node's part in a [rotation](join::rotation): in each phase it renews its certificates, tries
//! them, hands them to its running components, and confirms that on its Node. A failure is reported
//! on its Lease, since a webhook may be refusing all changes of Nodes.

use std::time::Duration;

use anyhow::Context as _;
use http::Method;
use serde_json::json;

use crate::components::changes;
use crate::node::NodeSetup;
use api::{Key, NODE_LEASE_NAMESPACE};
use component_client::{Client, TlsConfig};
use controller_runtime::Context;
use controller_runtime::view::Node;
use join::Credentials;
use join::rotation::{CONFIRMED, FAILED, REQUESTED, TOKEN_KEY};
use kubelet::{Rotated, ServerTls};
use tasks::Tasks;

const RETRY: Duration = Duration::from_secs(1);
const CANNOT_FOLLOW: &str = "cannot follow the rotation of the keys";

/// Follows the requests on this node's Node.
pub(super) async fn follow(setup: &NodeSetup<'_>, context: &Context, client: &Client) -> ! {
    let key = Key::cluster(&setup.config.node_name);
    let nodes = context.caches.named::<Node>(&key);
    let changed = changes(&nodes);
    let mut has_failed = false;
    loop {
        if let Some(node) = nodes.get(&key)
            && let Some(step) = node.meta.annotation(REQUESTED)
            && node.meta.annotation(CONFIRMED) != Some(step)
            && let Err(error) =
                Box::pin(apply(setup, client, step, node.meta.annotation(TOKEN_KEY))).await
        {
            tasks::retrying!(CANNOT_FOLLOW, error, RETRY);
            has_failed = true;
            report_failure(client, &key.name, Some(&format!("{step} {error:#}"))).await;
            tokio::time::sleep(RETRY).await;
            continue;
        }

        if std::mem::take(&mut has_failed) {
            tasks::health::succeeded(CANNOT_FOLLOW);
            report_failure(client, &key.name, None).await;
        }
        changed.notified().await;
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
    join::renew(data_dir, name, &[setup.node_ip().primary()]).await?;
    let Credentials { ca, client_certificate, serving_certificate, key } =
        Credentials::read(data_dir)?;

    // The components keep their certificates unless the new ones work.
    let client_tls = component_client::tls(&ca, &client_certificate, &key)?;
    let server_tls =
        ServerTls { certificate: serving_certificate, client_ca: ca, ..setup.keys.tls() };
    Rotated::check_tls(&server_tls).map_err(anyhow::Error::msg)?;
    check_client_tls(client, client_tls.clone()).await?;

    client.set_tls(client_tls);
    let kubelet = &setup.keys.rotated;
    kubelet.set_tls(server_tls);
    kubelet.set_token_key(token_key.unwrap_or_default());

    let path = format!("/api/v1/nodes/{name}");
    annotate(client, &path, CONFIRMED, Some(step)).await.context("it cannot write to its Node")
}

/// Makes a request with `tls`. The open connection of `client` proves only the old certificate.
async fn check_client_tls(client: &Client, tls: TlsConfig) -> anyhow::Result<()> {
    let tasks = Tasks::new();
    let _disconnect = tasks.token().drop_guard();
    let servers = client.servers().borrow().clone();

    let answer = Client::new(servers, tls, &tasks).json(Method::GET, "/api", None).await;
    answer.map(drop).context("a request with its new certificate fails")
}

/// Sets or removes the failure that the rotating command shows.
async fn report_failure(client: &Client, node: &str, failure: Option<&str>) {
    let path =
        format!("/apis/coordination.k8s.io/v1/namespaces/{NODE_LEASE_NAMESPACE}/leases/{node}");
    if let Err(error) = annotate(client, &path, FAILED, failure).await {
        logging::debug!("cannot report on the rotation of the keys: {error:#}");
    }
}

async fn annotate(
    client: &Client,
    path: &str,
    name: &str,
    value: Option<&str>,
) -> anyhow::Result<()> {
    let patch = json!({"metadata": {"annotations": {name: value}}});
    let body = Some(("application/merge-patch+json", patch.to_string()));
    let request = component_client::request(Method::PATCH, path, None, body)?;
    component_client::read_json(client.send(request).await?).await?;
    Ok(())
}
