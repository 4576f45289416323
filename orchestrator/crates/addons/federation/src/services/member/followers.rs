//! Keeps routes and endpoints in order: the nodes get another cluster's routes before its endpoints
//! come, and its endpoints go before its routes. Otherwise its packets would take the default route.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::local::selected;
use crate::names::NODE;
use crate::services::ENDPOINT_SLICE;
use crate::services::plan::import::{IMPORT_LABEL, SOURCE_CLUSTER_LABEL};
use crate::{Api, Error};
use api::Object;
use pod_network::{ClusterSet, ROUTED_RANGES, TRANSPORT_LABEL, routed_ranges};

const POLL: Duration = Duration::from_millis(200);
/// Bounds each wait: a node may have just died, and one of an earlier release never confirms.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The time for the proxies to see that endpoints are gone. Kubernetes has no acknowledgement of an
/// EndpointSlice, and the member's proxy need not be ours.
const PROXY_GRACE: Duration = Duration::from_secs(1);

/// The ranges to which a node has confirmed its routes. `None` for a node that is not waited for,
/// since it is not Ready or its kubelet makes no routes.
fn confirmed_ranges(node: &Object) -> Option<String> {
    let is_ready = node.condition("Ready").is_some_and(|ready| ready["status"] == "True");
    if !is_ready || node.label(TRANSPORT_LABEL).is_none() {
        return None;
    }
    Some(node.annotation(ROUTED_RANGES).unwrap_or_default().to_owned())
}

/// Waits until the nodes have routes to the clusters of `set`.
pub(super) async fn await_routes(local: &Api, set: &ClusterSet) {
    let wanted = routed_ranges(set);
    let lagging = local.project(NODE.list_path(None), move |node| {
        (confirmed_ranges(&node)? != wanted).then_some(())
    });
    let all_confirmed = async {
        lagging.synced().await;
        while !lagging.all().is_empty() {
            sleep(POLL).await;
        }
    };
    tokio::select! {
        () = lagging.run() => {}
        _ = timeout(WAIT_MAX, all_confirmed) => {}
    }

    let nodes = lagging.all();
    if !lagging.is_synced() {
        logging::warn!(
            "the nodes were not listed in time to check their routes to other clusters; the \
             endpoints are imported anyway"
        );
    } else if let Some((node, _)) = nodes.first() {
        let count = nodes.len();
        logging::warn!(
            count,
            "nodes such as {node} have not confirmed their routes to other clusters; the endpoints \
             are imported anyway"
        );
    }
}

/// Waits until no endpoint of these `clusters` is imported.
pub(super) async fn await_endpoints_gone(local: &Api, clusters: &[&str]) -> Result<(), Error> {
    let selector = format!("{IMPORT_LABEL},{SOURCE_CLUSTER_LABEL} in ({})", clusters.join(","));
    let path = selected(ENDPOINT_SLICE, None, &selector);
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let mut slices = local.list(&path).await?;
        slices.retain(|slice| !slice.items("/endpoints").is_empty());
        let Some(slice) = slices.first().map(Object::key) else { break };

        if Instant::now() >= deadline {
            let count = slices.len();
            logging::warn!(
                count,
                "EndpointSlices such as {slice} still lead to a cluster that has left; its routes \
                 are removed anyway"
            );
            break;
        }
        sleep(POLL).await;
    }

    sleep(PROXY_GRACE).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ready_nodes_that_make_routes_are_waited_for() {
        let mut node = Object::from_value(json!({"metadata": {"name": "n1"}})).expect("a Node");
        node.set_condition(json!({"type": "Ready", "status": "True"}));
        assert_eq!(confirmed_ranges(&node), None);

        node.set_label(TRANSPORT_LABEL, "vxlan");
        assert_eq!(confirmed_ranges(&node).as_deref(), Some(""));
        node.set_annotation(ROUTED_RANGES, "10.245.0.0/16");
        assert_eq!(confirmed_ranges(&node).as_deref(), Some("10.245.0.0/16"));

        node.set_condition(json!({"type": "Ready", "status": "Unknown"}));
        assert_eq!(confirmed_ranges(&node), None);
    }
}
