//! Gives a `podCIDR` to the Node of another kubelet than ours, which gets its own when it joins.
//!
//! A Node that names no container runtime has no kubelet, and must not use up the ranges.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::enqueue::{enqueue_if, keys_if};
use super::write;
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::{Cidr, Key, Object};
use controller_runtime::view::Node;
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

pub(super) struct NodeIpamController {
    nodes: Cache<Node>,
    /// By uid, so that a write that keeps failing does not take one range after another.
    reserved: Mutex<BTreeMap<String, Cidr>>,
}

impl NodeIpamController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let nodes = context.caches.get::<Node>();
        let work = WorkQueue::default();
        nodes.subscribe(enqueue_if(&work, lacks_range));
        (Self { nodes, reserved: Mutex::default() }, work)
    }

    async fn reserve(&self, node: &Node, api: &Api) -> Result<Option<Cidr>, Error> {
        let nodes = self.nodes.list();
        self.reserved.lock().retain(|uid, _| {
            nodes.iter().any(|other| other.meta.uid == *uid && lacks_range(other))
        });
        let known = self.reserved.lock().get(&node.meta.uid).copied();
        if known.is_some() {
            return Ok(known);
        }
        let declared =
            Vec::from_iter(nodes.iter().filter_map(|other| Cidr::lenient(&other.spec.pod_cidr)));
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
        keys_if(&self.nodes, lacks_range)
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(node) = self.nodes.get(key).filter(|node| lacks_range(node)) else {
            return Ok(Next::Await);
        };
        let stored = api.context().registry.find(&NODE, key).await?;
        if stored.as_ref().is_some_and(is_due)
            && let Some(range) = self.reserve(&node, api).await?
        {
            let assign = |stored: &mut Object| {
                if is_due(stored) {
                    stored.set("/spec/podCIDR", range.to_string());
                    stored.set("/spec/podCIDRs", [range.to_string()]);
                }
            };
            write::edit(&NODE, &node.meta, Subresource::Main, &assign, api).await?;
        }
        Ok(Next::Await)
    }
}

fn lacks_range(node: &Node) -> bool {
    node.spec.pod_cidr.is_empty() && !node.status.addresses.is_empty()
}

fn is_due(node: &Object) -> bool {
    let has = |pointer: &str| node.text(pointer).is_some_and(|text| !text.is_empty());
    has("/status/nodeInfo/containerRuntimeVersion") && !has("/spec/podCIDR")
}
