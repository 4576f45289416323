//! Gives a `podCIDR` to the Node of another kubelet than ours, which gets its own when it joins.
//!
//! A Node that names no container runtime has no kubelet, and must not use up the ranges.
//!
//! With dual stack, every Node also gets the secondary range that follows from its `podCIDR`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;

use super::enqueue::{enqueue_if, keys_if};
use super::write;
use api::kinds::NODE;
use api::kinds::service_cidr::DEFAULT_NAME;
use api::lifecycle::Subresource;
use api::{IpRange, IpRanges, Key, Object, Status};
use controller_runtime::view::{Node, ServiceCidr, pod_cidrs};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

pub(super) struct NodeIpamController {
    nodes: Cache<Node>,
    service_cidrs: Cache<ServiceCidr>,
    /// The cluster's pod ranges, once there are two.
    dual_stack: OnceLock<IpRanges>,
    /// By uid, so that a write that keeps failing does not take one range after another.
    reserved: Mutex<BTreeMap<String, IpRange>>,
}

impl NodeIpamController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let nodes = context.caches.get::<Node>();
        let service_cidrs = context.caches.get::<ServiceCidr>();
        let work = WorkQueue::default();
        let cidrs = service_cidrs.clone();
        nodes.subscribe(enqueue_if(&work, move |node| is_incomplete(node, &cidrs)));

        let queue = work.clone();
        let all = nodes.clone();
        service_cidrs.subscribe(move |change| {
            if change.key.name == DEFAULT_NAME && change.latest().ranges().count() > 1 {
                keys_if(&all, has_one_range).into_iter().for_each(|key| queue.add(key));
            }
        });
        (
            Self { nodes, service_cidrs, dual_stack: OnceLock::new(), reserved: Mutex::default() },
            work,
        )
    }

    /// The `podCIDRs` of the Node whose `podCIDR` is `primary`.
    async fn node_ranges(&self, primary: IpRange, api: &Api) -> Result<Vec<String>, Error> {
        if self.dual_stack.get().is_none() {
            let settings = join::Settings::read(api.context().registry.store()).await;
            let settings = settings.map_err(|error| Status::internal(error.to_string()))?;
            if let Some(settings) = settings
                && settings.cluster_cidr.secondary().is_some()
            {
                self.dual_stack.get_or_init(|| settings.cluster_cidr);
            }
        }

        let ranges = match self.dual_stack.get() {
            Some(cluster) => cluster.node_ranges(primary),
            None => primary.into(),
        };
        Ok(ranges.iter().map(String::from).collect())
    }

    async fn add_secondary(&self, node: &Node, primary: IpRange, api: &Api) -> Result<(), Error> {
        if let [_, secondary] = self.node_ranges(primary, api).await?.as_slice() {
            let append = |stored: &mut Object| {
                stored.set("/spec/podCIDRs", [node.spec.pod_cidr.as_str(), secondary])
            };
            write::edit(&NODE, &node.meta, Subresource::Main, &append, api).await?;
        }
        Ok(())
    }

    async fn reserve(&self, node: &Node, api: &Api) -> Result<Option<IpRange>, Error> {
        let nodes = self.nodes.list();
        self.reserved.lock().retain(|uid, _| {
            nodes.iter().any(|other| other.meta.uid == *uid && lacks_range(other))
        });
        let known = self.reserved.lock().get(&node.meta.uid).copied();
        if known.is_some() {
            return Ok(known);
        }
        let declared =
            Vec::from_iter(nodes.iter().filter_map(|other| IpRange::lenient(&other.spec.pod_cidr)));
        let range =
            join::reserve_range(api.context().registry.store(), &node.meta.name, &declared).await?;
        self.reserved.lock().extend(range.map(|range| (node.meta.uid.clone(), range)));
        Ok(range)
    }
}

impl Controller<Api> for NodeIpamController {
    type Key = Key;
    const NAME: &'static str = "node-ipam";

    fn keys(&self) -> Vec<Key> {
        keys_if(&self.nodes, |node| is_incomplete(node, &self.service_cidrs))
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(node) =
            self.nodes.get(key).filter(|node| is_incomplete(node, &self.service_cidrs))
        else {
            return Ok(Next::Await);
        };
        if let Some(ranges) = pod_cidrs(&node) {
            return self.add_secondary(&node, ranges.primary(), api).await.map(|()| Next::Await);
        }

        let stored = api.context().registry.find(&NODE, key).await?;
        if stored.as_ref().is_some_and(is_due)
            && let Some(range) = self.reserve(&node, api).await?
        {
            let ranges = self.node_ranges(range, api).await?;
            let assign = |stored: &mut Object| {
                if is_due(stored) {
                    stored.set("/spec/podCIDR", range.to_string());
                    stored.set("/spec/podCIDRs", ranges.clone());
                }
            };
            write::edit(&NODE, &node.meta, Subresource::Main, &assign, api).await?;
        }
        Ok(Next::Await)
    }
}

/// Whether a Node has fewer ranges than the cluster has families. The default ServiceCIDR shows
/// those, also when another master has just turned dual stack on.
fn is_incomplete(node: &Node, service_cidrs: &Cache<ServiceCidr>) -> bool {
    let default = service_cidrs.get(&Key::cluster(DEFAULT_NAME));
    let is_dual_stack = default.is_some_and(|cidr| cidr.ranges().count() > 1);
    lacks_range(node) || (is_dual_stack && has_one_range(node))
}

fn has_one_range(node: &Node) -> bool {
    pod_cidrs(node).is_some_and(|ranges| ranges.secondary().is_none())
}

fn lacks_range(node: &Node) -> bool {
    node.spec.pod_cidr.is_empty() && !node.status.addresses.is_empty()
}

fn is_due(node: &Object) -> bool {
    let has = |pointer: &str| node.text(pointer).is_some_and(|text| !text.is_empty());
    has("/status/nodeInfo/containerRuntimeVersion") && !has("/spec/podCIDR")
}
