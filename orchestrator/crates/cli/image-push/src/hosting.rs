//! The ConfigMap `kube-public/local-registry-hosting` of KEP 1755, by which Tilt and the like find a
//! registry on the developer's machine.
//!
//! It exists only while a relay runs: those tools prefer it to the registry that they were given.

use std::time::Duration;

use anyhow::ensure;
use http::Method;
use serde_json::{Value, json};

use user_client::Client;

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-public/configmaps";
const NAME: &str = "local-registry-hosting";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const RELAY: &str = "orchestrator-image-relay";
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the ConfigMap, and returns it. That of another relay is replaced, and no other.
pub(crate) async fn publish(client: &Client, host: &str) -> anyhow::Result<Value> {
    let mut desired = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME, "labels": {MANAGED_BY: RELAY}},
        "data": {"localRegistryHosting.v1": format!("host: \"{host}\"\n")},
    });
    let path = format!("{CONFIG_MAPS}/{NAME}");
    let Ok(stored) = client.json(Method::GET, &path, None).await else {
        return Ok(client.json(Method::POST, CONFIG_MAPS, Some(&desired)).await?);
    };
    let is_ours = stored["metadata"]["labels"][MANAGED_BY] == RELAY;
    ensure!(is_ours, "ConfigMap kube-public/{NAME} names another registry");
    desired["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"].clone();
    Ok(client.json(Method::PUT, &path, Some(&desired)).await?)
}

/// Deletes it, unless it has changed since. One that is left is replaced by the next relay.
pub(crate) async fn withdraw(client: &Client, published: &Value) {
    let version = &published["metadata"]["resourceVersion"];
    let options = json!({"preconditions": {"resourceVersion": version}});
    let path = format!("{CONFIG_MAPS}/{NAME}");
    let deleted = client.json(Method::DELETE, &path, Some(&options));
    let _ = tokio::time::timeout(WITHDRAW_TIMEOUT, deleted).await;
}
