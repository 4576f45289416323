//! The cloud node controller: initializes a new node with its provider ID and instance labels.
//! Without a provider it does the reverse, and offers each node to a cloud's own controller.

use std::sync::Arc;

use serde_json::json;

use super::{Provider, failed};
use api::lifecycle::Subresource;
use api::{Key, Object};
use controller_runtime::exposure::{self, PROVIDED_NODE_IP, PROVIDER};
use controller_runtime::view::Node;
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

/// Keeps pods off a node that waits for this controller.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
pub(super) const INSTANCE_TYPE: &str = "node.kubernetes.io/instance-type";

pub(super) struct NodeController {
    provider: Option<Arc<dyn Provider>>,
    nodes: Cache<Node>,
}

impl NodeController {
    pub(super) fn new(
        context: &Context,
        provider: Option<Arc<dyn Provider>>,
    ) -> (Self, WorkQueue<Key>) {
        let this = Self { provider, nodes: context.caches.get() };
        let work = WorkQueue::default();
        let queue = work.clone();
        this.nodes.subscribe(move |change| queue.add(change.key.clone()));
        (this, work)
    }
}

impl Controller<Api> for NodeController {
    type Key = Key;
    const NAME: &'static str = "cloud-node-controller";

    fn keys(&self) -> Vec<Key> {
        self.nodes.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(node) = self.nodes.get_well_formed(key) else { return Ok(Next::Await) };
        let Some(provider) = &self.provider else {
            offer(&node, api).await?;
            return Ok(Next::Await);
        };

        let tainted = node.spec.taints.iter().any(|taint| taint.key == UNINITIALIZED);
        if (tainted || node.spec.provider_id.is_empty())
            && let Some(instance) = provider.instance(&node).await.map_err(failed)?
        {
            let initialize = |object: &mut Object| {
                if node.spec.provider_id.is_empty() {
                    object.set("/spec/providerID", instance.provider_id.as_str());
                }
                for (name, value) in &instance.labels {
                    object.set_label(name, node.meta.labels.get(*name).unwrap_or(value));
                }
                if tainted {
                    let mut taints = object.items("/spec/taints").to_vec();
                    taints.retain(|taint| taint["key"] != UNINITIALIZED);
                    object.set("/spec/taints", taints);
                }
            };
            api.update(&*node, Subresource::Main, initialize).await?;
        }
        Ok(Next::Await)
    }
}

/// Makes a Node look as one that `kubelet --cloud-provider=external` has just registered. A cloud's
/// controller initializes only such Nodes.
async fn offer(node: &Node, api: &Api) -> Result<(), Error> {
    let is_due = match exposure::provider_of(node) {
        Some(provider) => provider == PROVIDER,
        // The annotation shows an earlier offer, which a controller may take without setting an ID.
        None => {
            node.spec.provider_id.is_empty() && node.meta.annotation(PROVIDED_NODE_IP).is_none()
        }
    };
    let Some(addresses) = exposure::addresses_of(node) else { return Ok(()) };
    if !is_due {
        return Ok(());
    }

    let reset = |object: &mut Object| {
        object.remove("/spec/providerID");
        if object.label(INSTANCE_TYPE) == Some(PROVIDER) {
            object.remove(&format!("/metadata/labels/{}", api::object::escape(INSTANCE_TYPE)));
        }
        object.set_annotation(PROVIDED_NODE_IP, &addresses.to_string());

        let mut taints = object.items("/spec/taints").to_vec();
        taints.retain(|taint| taint["key"] != UNINITIALIZED);
        taints.push(json!({"key": UNINITIALIZED, "value": "true", "effect": "NoSchedule"}));
        object.set("/spec/taints", taints);
    };
    api.update(node, Subresource::Main, reset).await
}
