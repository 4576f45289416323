//! Drains a node as `kubectl drain --ignore-daemonsets --delete-emptydir-data --force` does.

use std::io::Write as _;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use api::Status;

const POLL: Duration = Duration::from_millis(250);
/// Between two attempts at evictions that a budget has refused.
const RETRY: Duration = Duration::from_secs(2);

pub(crate) fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{name}")
}

/// The status of a Node's Ready condition.
pub(crate) fn is_ready(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// Cordons the node and evicts its pods. Returns when they are gone, or the node is no longer Ready
/// and so cannot end them.
pub(crate) async fn run(
    api: &component_client::Client,
    name: &str,
    limit: Duration,
) -> anyhow::Result<()> {
    let cordon =
        Request::patch(node_path(name)).header(CONTENT_TYPE, "application/merge-patch+json");
    let cordon = cordon.body(Bytes::from_static(br#"{"spec":{"unschedulable":true}}"#))?;
    component_client::read_json(api.send(cordon).await?).await?;
    let began = Instant::now();
    let pods = format!("/api/v1/pods?fieldSelector=spec.nodeName={name}");
    while is_ready(&api.json(Method::GET, &node_path(name), None).await?) {
        let list = api.json(Method::GET, &pods, None).await?;
        let left =
            Vec::from_iter(list["items"].as_array().into_iter().flatten().filter(must_leave));
        let Some(first) = left.first() else { break };
        let mut refusal = None;
        for pod in left.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
            match evict(api, pod).await {
                Ok(()) => writeln!(std::io::stdout(), "evicting pod {}", key(pod))?,
                Err(status) if status.is_not_found() => {}
                Err(status) => refusal = Some(format!("{}: {status}", key(pod))),
            }
        }
        let pause = if refusal.is_some() { RETRY } else { POLL };
        if began.elapsed() >= limit {
            let first = refusal.unwrap_or_else(|| format!("{} is still stopping", key(first)));
            bail!(
                "{name} still has pods ({}; {first}) and stays, cordoned; try again, or remove it \
                 with its pods by --force",
                left.len()
            );
        }
        sleep(pause).await;
    }
    Ok(())
}

/// A DaemonSet's pod would come back at once, and a mirror pod cannot be evicted.
fn must_leave(pod: &&Value) -> bool {
    let mut owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    !owners.any(|owner| owner["controller"] == true && owner["kind"] == "DaemonSet")
        && pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null()
}

fn namespace_and_name(pod: &Value) -> [&str; 2] {
    ["namespace", "name"].map(|field| pod["metadata"][field].as_str().unwrap_or_default())
}

fn key(pod: &Value) -> String {
    namespace_and_name(pod).join("/")
}

async fn evict(api: &component_client::Client, pod: &Value) -> Result<(), Status> {
    let [namespace, name] = namespace_and_name(pod);
    // A StatefulSet may have made another pod of this name on another node.
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"namespace": namespace, "name": name},
        "deleteOptions": {"preconditions": {"uid": pod["metadata"]["uid"]}},
    });
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
    api.json(Method::POST, &path, Some(&eviction)).await.map(drop)
}
