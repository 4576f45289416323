//! `/orchestrator/v1/bin/namespaces/NS/persistentvolumeclaims`: the deleted claims whose files are in
//! a node's trash ([`controller_runtime::local_path::trash`]), for users who may list claims and not
//! Nodes. Beside them are the volumes that outlast their claims, by the reclaim policy `Retain`.
//! With `?saved=NAME`, the answer also has that claim as it was at its last backup.
//!
//! As with history, a right in one namespace does not reach into an earlier one of the same name.

use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::dispatch::{AuthorizedRequest, Server};
use super::history::is_allowed_everywhere;
use super::respond::{self, Body, Encoding};
use api::kinds::{NAMESPACE, NODE, PERSISTENT_VOLUME};
use api::{Key, Object, Status};
use backup_state::{catalog, records};
use controller_runtime::local_path::trash::{CLAIM_PREFIX, DeletedClaim};
use controller_runtime::local_path::{ORDER_PREFIX, Order};
use registry::ListOptions;

const CREATED: &str = "/metadata/creationTimestamp";

pub(super) async fn handle(
    server: &Server,
    request: &AuthorizedRequest,
) -> Result<Response<Body>, Status> {
    if request.verb != "list" {
        return Err(Status::no_such_method());
    }
    let name = request.target.namespace.as_deref().ok_or_else(Status::no_such_method)?;

    let namespace = match server.registry.get(&NAMESPACE, &Key::cluster(name)).await {
        Err(status) if status.is_not_found() => None,
        found => Some(found?),
    };
    let sees_earlier = is_allowed_everywhere(server, request).await?;
    let mut nodes = server.registry.listing(&NODE, None, &ListOptions::default()).await?;
    let mut items = Vec::new();
    while let Some(node) = nodes.next().await? {
        for (claim, is_pending) in on_node(&node).filter(|(claim, _)| claim.namespace == name) {
            let is_earlier = namespace.as_ref().is_none_or(|now| now.uid() != claim.namespace_uid);
            if sees_earlier || !is_earlier {
                items.push(json!({
                    "claim": claim, "node": node.name(), "pending": is_pending,
                    "earlierNamespace": is_earlier,
                }));
            }
        }
    }

    let retained = match &namespace {
        _ if sees_earlier => retained(server, name, None).await?,
        Some(namespace) => retained(server, name, namespace.text(CREATED)).await?,
        None => Vec::new(),
    };
    let mut answer = json!({"items": items, "retained": retained});
    // A backup does not tell which namespace of the name it is of.
    if sees_earlier && let Some(claim) = request.query.get("saved") {
        answer["saved"] = saved(server, &Key::namespaced(name, claim)).await?.into();
    }
    Ok(respond::value(StatusCode::OK, &answer, Encoding::JSON))
}

/// The claim's object at its last backup, by the catalogs of all places that the store has.
async fn saved(server: &Server, claim: &Key) -> Result<Option<Value>, Status> {
    let prefix = format!("{}entries/", records::ROOT);
    let entries = records::list::<catalog::Entry>(server.registry.store(), &prefix).await;
    let entries = entries.map_err(|error| Status::internal(format!("{error:#}")))?;
    let entries: Vec<catalog::Entry> = entries.into_values().collect();

    let title = Some(claim.to_string());
    let versions = catalog::versions(&entries)
        .filter(|(_, files)| files.claim == title && files.claim_object.is_some());
    let last = versions.max_by_key(|(entry, _)| entry.time);
    Ok(last.and_then(|(_, files)| files.claim_object.clone()))
}

/// The retained volumes of a namespace's claims, except those that were created before `since`.
/// Bound ones are among them, since the phase lags behind the deletion of a claim.
async fn retained(
    server: &Server,
    namespace: &str,
    since: Option<&str>,
) -> Result<Vec<Value>, Status> {
    let mut volumes =
        server.registry.listing(&PERSISTENT_VOLUME, None, &ListOptions::default()).await?;
    let mut found = Vec::new();
    while let Some(volume) = volumes.next().await? {
        if volume.text("/spec/claimRef/namespace") == Some(namespace)
            && volume.text("/spec/persistentVolumeReclaimPolicy") == Some("Retain")
            && volume.text(CREATED) >= since
            && !volume.is_deleting()
        {
            found.push(json!({"volume": volume.name(), "claimRef": volume.get("/spec/claimRef")}));
        }
    }
    Ok(found)
}

/// Each with whether the node has yet to put it there.
fn on_node(node: &Object) -> impl Iterator<Item = (DeletedClaim, bool)> {
    node.annotations().filter_map(|(key, text)| {
        if key.starts_with(CLAIM_PREFIX) {
            return Some((serde_json::from_str(text).ok()?, false));
        }
        let order = Order::read(node, key.strip_prefix(ORDER_PREFIX)?).filter(Order::is_open)?;
        Some((order.to_trash?, true))
    })
}
