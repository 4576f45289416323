//! `/orchestrator/v1/bin/namespaces/NS/persistentvolumeclaims`: the deleted claims whose files are in
//! a node's bin ([`controller_runtime::local_path::bin`]), for users who may list claims and not Nodes.
//!
//! As with history, a right in one namespace does not reach into an earlier one of the same name.

use http::{Response, StatusCode};
use serde_json::json;

use super::dispatch::{AuthorizedRequest, Server};
use super::history::is_allowed_everywhere;
use super::respond::{self, Body, Encoding};
use api::kinds::{NAMESPACE, NODE};
use api::{Key, Object, Status};
use controller_runtime::local_path::bin::{CLAIM_PREFIX, DeletedClaim};
use controller_runtime::local_path::{ORDER_PREFIX, Order};
use registry::ListOptions;

pub(super) async fn handle(
    server: &Server,
    request: &AuthorizedRequest,
) -> Result<Response<Body>, Status> {
    let name = request.target.namespace.as_deref().filter(|_| request.verb == "list");
    let name = name.ok_or_else(Status::no_such_method)?;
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
    Ok(respond::value(StatusCode::OK, &json!({"items": items}), Encoding::JSON))
}

/// Each with whether the node has yet to put it there.
fn on_node(node: &Object) -> impl Iterator<Item = (DeletedClaim, bool)> {
    node.annotations().filter_map(|(key, text)| {
        if key.starts_with(CLAIM_PREFIX) {
            return Some((serde_json::from_str(text).ok()?, false));
        }
        let order = Order::read(node, key.strip_prefix(ORDER_PREFIX)?).filter(Order::is_open)?;
        Some((order.to_bin?, true))
    })
}
