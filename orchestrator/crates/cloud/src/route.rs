//! Keeps a route to the pod range of each node, unless the pod network has its own.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::sync::RwLock;

use super::{Provider, failed};
use api::kinds::NODE;
use api::{Cidr, Key, Object};
use client::condition::{Condition, set_condition};
use client::exposure::batch_period;
use client::view::{Node, ObjectRef};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue};
use registry::Part;

pub(super) struct RouteController {
    provider: Arc<dyn Provider>,
    nodes: Cache<Node>,
    cluster: Cidr,
    /// Keeps the deletion of a range's route apart from its creation for another node.
    writing: RwLock<()>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// The route of this node.
    Node(Key),
    /// The routes that no node has.
    Stale,
}

impl RouteController {
    pub(super) fn new(
        context: &Context,
        provider: Arc<dyn Provider>,
        cluster: Cidr,
    ) -> (Self, WorkQueue<Item>) {
        let (nodes, work) = (context.caches.get::<Node>(), WorkQueue::default());
        let (queue, all, has_routes) = (work.clone(), nodes.clone(), provider.has_routes());
        nodes.subscribe(move |change| {
            let of = |node: &Arc<Node>| route(node, cluster);
            if has_routes && change.old.and_then(of) != change.new.and_then(of) {
                queue.add(Item::Node(change.key.clone()));
                if change.old.and_then(of).is_some() {
                    queue.add_after(Item::Stale, batch_period(&all));
                }
            }
        });
        (Self { provider, nodes, cluster, writing: RwLock::default() }, work)
    }

    async fn ensure(&self, key: &Key, api: &Api) -> Result<(), Error> {
        let _shared = self.writing.read().await;
        let Some(node) = self.nodes.get(key) else { return Ok(()) };
        let Some((pods, via)) = route(&node, self.cluster) else { return Ok(()) };
        let ensured = self.provider.ensure_route(&key.name, pods, via).await;
        let (status, reason, message) = match &ensured {
            Ok(false) => return Ok(()),
            Ok(true) => ("False", "RouteCreated", "RouteController created a route"),
            Err(error) => {
                let (about, why) = (ObjectRef::to(&*node), error.to_string());
                api.report(&about, Severity::Warning, "FailedToCreateRoute", why);
                ("True", "NoRouteCreated", "RouteController failed to create a route")
            }
        };
        let condition = Condition { kind: "NetworkUnavailable", status, reason, message };
        if node.condition(condition.kind).is_none_or(|old| old.status != status) {
            let set = |node: &mut Object| {
                set_condition(node, condition, api.now());
                Ok(())
            };
            api.modify(&NODE, key, Part::Status, set).await?;
        }
        ensured.map(drop).map_err(failed)
    }

    async fn delete_stale(&self) -> Result<(), Error> {
        let _alone = self.writing.write().await;
        let mut stale = BTreeSet::from_iter(self.provider.routes().await.map_err(failed)?);
        for (pods, _) in self.nodes.list().iter().filter_map(|node| route(node, self.cluster)) {
            stale.remove(&pods);
        }
        for pods in stale {
            self.provider.delete_route(pods).await.map_err(failed)?;
        }
        Ok(())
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
    type Key = Item;
    const NAME: &'static str = "route-controller";

    fn keys(&self) -> Vec<Item> {
        if !self.provider.has_routes() {
            return Vec::new();
        }
        self.nodes.keys().into_iter().map(Item::Node).chain([Item::Stale]).collect()
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        match item {
            Item::Node(key) => self.ensure(key, api).await?,
            Item::Stale => self.delete_stale().await?,
        }
        Ok(Next::Await)
    }
}
