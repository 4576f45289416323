//! The limits on one node's requests, over all its connections.
//!
//! Thousands of nodes have more watches than a shared pool should allow to anybody, so a node's
//! watches count only here. Its other requests count here first and then in the shared pools, of
//! which one node can thus take only a small part.

use std::sync::Arc;

use http::{Method, Uri};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::pools::too_many_requests;
use crate::attributes::verb;
use crate::route::{Query, Route, is_read, route};
use api::Status;
use api::limits::{NODE_HEARTBEATS_MAX, NODE_LONG_RUNNING_MAX, NODE_REQUESTS_MAX};

/// A permit from a node's pool, released on drop.
pub(crate) type NodePermit = OwnedSemaphorePermit;

/// The pools of one node. Writes may wait for a webhook, and must not hold up reads and heartbeats.
#[derive(Debug)]
pub(crate) struct NodePools {
    watches: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
    heartbeats: Arc<Semaphore>,
}

impl Default for NodePools {
    fn default() -> Self {
        let pool = |size| Arc::new(Semaphore::new(size));
        Self {
            watches: pool(NODE_LONG_RUNNING_MAX),
            reads: pool(NODE_REQUESTS_MAX),
            writes: pool(NODE_REQUESTS_MAX),
            heartbeats: pool(NODE_HEARTBEATS_MAX),
        }
    }
}

impl NodePools {
    /// The permit for a request, to be held until its response has ended.
    pub(crate) async fn permit(&self, method: &Method, uri: &Uri) -> Result<NodePermit, Status> {
        let route = route(uri.path());
        // Only the verb of a read depends on the query.
        let query = if is_read(method) { uri.query().and_then(Query::parse) } else { None };
        let query = query.unwrap_or_default();
        let pool = match (verb(&route, method, &query), &route) {
            (Ok("watch"), _) => {
                return Arc::clone(&self.watches).try_acquire_owned().map_err(|_| {
                    too_many_requests(format!("a node may have {NODE_LONG_RUNNING_MAX} watches"), 1)
                });
            }
            (_, Route::Resource(target)) if target.resource == "leases" => &self.heartbeats,
            (Ok("get" | "list"), _) => &self.reads,
            _ => &self.writes,
        };
        Ok(Arc::clone(pool).acquire_owned().await.expect("no pool is ever closed"))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_node_that_has_used_up_its_watches_and_writes_still_reads_and_beats() {
        let pools = NodePools::default();
        let ask = |method, uri| {
            let uri = Uri::from_static(uri);
            tokio::task::unconstrained(pools.permit(&method, &uri)).now_or_never()
        };
        let watch = || ask(Method::GET, "/api/v1/pods?watch=1").expect("a watch never waits");
        let watches = Vec::from_iter(std::iter::from_fn(|| watch().ok()));
        let writes = Vec::from_iter(std::iter::from_fn(|| ask(Method::PUT, "/api/v1/nodes/n")));
        assert_eq!((watches.len(), writes.len()), (NODE_LONG_RUNNING_MAX, NODE_REQUESTS_MAX));
        assert_eq!(watch().expect_err("full").code, 429);
        assert!(ask(Method::GET, "/api/v1/nodes/n").is_some());
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n";
        assert!(ask(Method::PUT, lease).is_some());
    }
}
