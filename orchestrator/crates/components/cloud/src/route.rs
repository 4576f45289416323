//! Keeps a route to each pod range of each node, unless the pod network has its own.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::RwLock;

use super::{Provider, failed};
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::{HasFamily as _, IpRange, IpRanges, Key, Object};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::exposure::addresses_of;
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::{Node, ObjectRef, pod_cidrs};
use controller_runtime::{Cache, Controller, Describe, Error, Next, Severity, WorkQueue};
use master_runtime::Api;

pub(super) struct RouteController {
    provider: Arc<dyn Provider>,
    nodes: Cache<Node>,
    by_range: KeyIndex<IpRange>,
    cluster: IpRanges,
    /// Keeps the deletion of a range's route apart from its creation for another node.
    writing: RwLock<()>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// The routes of this node.
    Node(Key),
    /// The route to a range that a node had.
    Range(IpRange),
    /// All routes that no node has, at the start and at each resync.
    Stale,
}

impl Describe for Item {
    fn describe(&self) -> String {
        match self {
            Self::Node(key) => format!("the route to node {key}"),
            Self::Range(range) => format!("the route to {range}"),
            Self::Stale => "the routes to former nodes".to_owned(),
        }
    }
}

impl RouteController {
    pub(super) fn new(
        nodes: Cache<Node>,
        provider: Arc<dyn Provider>,
        cluster: IpRanges,
    ) -> (Self, WorkQueue<Item>) {
        let by_range = KeyIndex::default();
        let work = WorkQueue::default();
        let queue = work.clone();
        let index = by_range.clone();
        let has_routes = provider.has_routes();
        nodes.subscribe(move |change| {
            let [old, new] = [change.old, change.new]
                .map(|node| node.map(|node| routes(node, cluster)).unwrap_or_default());
            if has_routes && old != new {
                let [old, new] = [old, new]
                    .map(|routes| Vec::from_iter(routes.into_iter().map(|(pods, _)| pods)));
                index.replace(change.key, old.clone(), new);
                queue.add(Item::Node(change.key.clone()));
                old.into_iter().for_each(|pods| queue.add(Item::Range(pods)));
            }
        });
        (Self { provider, nodes, by_range, cluster, writing: RwLock::default() }, work)
    }

    async fn ensure(&self, key: &Key, api: &Api) -> Result<(), Error> {
        let _shared = self.writing.read().await;
        let Some(node) = self.nodes.get(key) else { return Ok(()) };
        let ensured = self.ensure_routes(&node).await;
        let (status, reason, message) = match &ensured {
            Ok(false) => return Ok(()),
            Ok(true) => ("False", "RouteCreated", "RouteController created a route"),
            Err(error) => {
                let about = ObjectRef::to(&*node);
                let why = error.to_string();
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
            api.modify(&NODE, key, Subresource::Status, set).await?;
        }
        ensured.map(drop).map_err(failed)
    }

    /// Returns false if the node needs no routes.
    async fn ensure_routes(&self, node: &Node) -> io::Result<bool> {
        let routes = routes(node, self.cluster);
        for &(pods, via) in &routes {
            if !self.provider.ensure_ip_route(&node.meta.name, pods, via).await? {
                return Ok(false);
            }
        }
        Ok(!routes.is_empty())
    }

    async fn delete_if_stale(&self, pods: IpRange) -> Result<(), Error> {
        let _alone = self.writing.write().await;
        if self.by_range.first(&pods, 1).is_empty() {
            self.provider.delete_ip_route(pods).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// A node's ranges, each with its address of that family. Only subnets of the cluster's ranges are
/// routed.
fn routes(node: &Node, cluster: IpRanges) -> Vec<(IpRange, IpAddr)> {
    let route = |pods: IpRange| {
        let whole = cluster.get(pods.family())?;
        let via = addresses_of(node)?.get(pods.family())?;
        (whole.covers(pods) && pods != whole).then_some((pods, via))
    };
    pod_cidrs(node).into_iter().flat_map(IpRanges::iter).filter_map(route).collect()
}

impl Controller<Api> for RouteController {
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
            Item::Range(pods) => self.delete_if_stale(*pods).await?,
            Item::Stale => {
                for pods in self.provider.ip_routes().await.map_err(failed)? {
                    self.delete_if_stale(pods).await?;
                }
            }
        }
        Ok(Next::Await)
    }
}
