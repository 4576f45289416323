//! Keeps a route to the pod range of each node, unless the pod network has its own.

use std::net::Ipv4Addr;
use std::sync::Arc;

use super::{Provider, failed};
use api::kinds::NODE;
use api::{Cidr, Object};
use client::condition::{Condition, set_condition};
use client::view::{Node, ObjectRef};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue};
use registry::Part;

pub(super) struct RouteController {
    provider: Arc<dyn Provider>,
    nodes: Cache<Node>,
    cluster: Cidr,
}

impl RouteController {
    pub(super) fn new(
        context: &Context,
        provider: Arc<dyn Provider>,
        cluster: Cidr,
    ) -> (Self, WorkQueue<()>) {
        let (nodes, work) = (context.caches.get::<Node>(), WorkQueue::default());
        let (queue, has_routes) = (work.clone(), provider.has_routes());
        nodes.subscribe(move |change| {
            let of = |node: &Arc<Node>| route(node, cluster);
            if has_routes && change.old.and_then(of) != change.new.and_then(of) {
                queue.add(());
            }
        });
        (Self { provider, nodes, cluster }, work)
    }
}

/// A node's range and address. Only parts of the cluster's range are routed.
fn route(node: &Node, cluster: Cidr) -> Option<(Cidr, Ipv4Addr)> {
    let pods: Cidr = node.spec.pod_cidr.parse().ok()?;
    let mut internal = node.status.addresses.iter().filter(|one| one["type"] == "InternalIP");
    let via = internal.find_map(|one| one["address"].as_str()?.parse().ok())?;
    (cluster.overlaps(pods) && pods.size() < cluster.size()).then_some((pods, via))
}

impl Controller for RouteController {
    type Key = ();
    const NAME: &'static str = "route-controller";

    fn keys(&self) -> Vec<()> {
        Vec::from_iter(self.provider.has_routes().then_some(()))
    }

    async fn reconcile(&self, (): &(), api: &Api) -> Result<Next, Error> {
        let mut stale = self.provider.routes().await.map_err(failed)?;
        let mut outcome = Ok(Next::Await);
        for node in self.nodes.list() {
            let Some((pods, via)) = route(&node, self.cluster) else { continue };
            stale.retain(|known| *known != pods);
            let (status, reason, message) =
                match self.provider.ensure_route(&node.meta.name, pods, via).await {
                    Ok(false) => continue,
                    Ok(true) => ("False", "RouteCreated", "RouteController created a route"),
                    Err(error) => {
                        let (about, why) = (ObjectRef::to(&*node), error.to_string());
                        api.report(&about, Severity::Warning, "FailedToCreateRoute", why);
                        outcome = Err(failed(error));
                        ("True", "NoRouteCreated", "RouteController failed to create a route")
                    }
                };
            let condition = Condition { kind: "NetworkUnavailable", status, reason, message };
            if node.condition(condition.kind).is_none_or(|old| old.status != status) {
                let set = |node: &mut Object| {
                    set_condition(node, condition, api.now());
                    Ok(())
                };
                api.modify(&NODE, &node.meta.key(), Part::Status, set).await?;
            }
        }
        for pods in stale {
            self.provider.delete_route(pods).await.map_err(failed)?;
        }
        outcome
    }
}
