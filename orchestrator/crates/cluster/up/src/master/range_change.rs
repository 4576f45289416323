//! Moves the cluster's own objects after a range or `--node-name` has changed.
//!
//! Their addresses are immutable, so each is deleted, and its component makes it again. The stored
//! objects say what is to be done, so an interrupted move is finished at the next start.

use std::net::IpAddr;
use std::path::Path;

use serde_json::Value;

use api::kinds::{NODE, SERVICE, SERVICE_CIDR};
use api::{HasFamily as _, IpRanges, Key, Kind, Object, Status, cluster_dns};
use host::ranges::Ranges;
use kubelet::CONTROL_PLANE;
use registry::{Actor, DeleteOptions, ListOptions, Registry, Subresource, WriteOptions};

/// Runs before any component does. `node` is the name and pod range of this machine's node; a control
/// plane alone leaves the objects of the kubelet and of the DNS server as they are. Returns whether
/// the Service range has changed.
pub(super) async fn apply(
    registry: &Registry,
    ranges: Ranges,
    node: Option<(&str, IpRanges)>,
) -> Result<bool, Status> {
    let mover = Mover::new(registry);
    let has_other_ip = |nth| {
        move |service: &Object| {
            let ip = service.text("/spec/clusterIP").and_then(|ip| ip.parse::<IpAddr>().ok());
            ip.is_some() && ip != ranges.service.primary().nth(nth)
        }
    };
    let other_range = |cidr: &Object| !can_grow_into(cidr.items("/spec/cidrs"), ranges.service);
    let api = Key::namespaced("default", "kubernetes");
    let moved = mover.delete_if(&SERVICE, &api, has_other_ip(1)).await?.is_some();
    mover.delete_if(&SERVICE_CIDR, &Key::cluster("kubernetes"), other_range).await?;
    let Some((node, pod_cidr)) = node else { return Ok(moved) };
    // One with a selector is the user's.
    let dns = Key::namespaced(cluster_dns::NAMESPACE, cluster_dns::NAME);
    let stale =
        |service: &Object| service.get("/spec/selector").is_none() && has_other_ip(10)(service);
    mover.delete_if(&SERVICE, &dns, stale).await?;
    mover.move_node(node, pod_cidr).await?;
    Ok(moved)
}

/// A warning about the Services with a ClusterIP of a family that the cluster has lost.
pub(super) async fn stranded_services(
    registry: &Registry,
    ranges: Ranges,
) -> Result<Option<String>, Status> {
    const NAMED_MAX: usize = 10;

    let mut stranded = Vec::new();
    let mut services = registry.listing(&SERVICE, None, &ListOptions::default()).await?;
    while let Some(service) = services.next().await? {
        let ips = ["/spec/clusterIP", "/spec/clusterIPs/1"]
            .map(|field| service.text(field).and_then(|ip| ip.parse::<IpAddr>().ok()));
        if ips.into_iter().flatten().any(|ip| ranges.service.get(ip.family()).is_none()) {
            stranded.push(service.key().to_string());
        }
    }
    if stranded.len() > NAMED_MAX {
        let more = stranded.split_off(NAMED_MAX).len();
        stranded.push(format!("and {more} more"));
    }
    Ok((!stranded.is_empty()).then(|| {
        format!(
            "the cluster has no {} any more, so a ClusterIP of these Services does not answer: \
             {}. Delete them and create them again; a Gateway creates its own",
            ranges.primary_family().other().name(),
            stranded.join(", ")
        )
    }))
}

/// Deletes the Node of this master's former name, which has its address and its pod range. Call it
/// before `name` is bound: only the binding tells the former name.
pub(super) async fn delete_former_node(
    registry: &Registry,
    name: &str,
    data_dir: &Path,
) -> Result<(), Status> {
    // A bound name is this master's already, or will be refused.
    if join::Binding::read(registry.store(), name).await?.is_none()
        && let Some(former) = join::bound_name(registry.store(), data_dir).await?
    {
        // Beside a master with `--no-node`, a kubelet that runs alone may have the name.
        let is_own = |node: &Object| node.label(CONTROL_PLANE).is_some();
        Mover::new(registry).delete_if(&NODE, &Key::cluster(&former), is_own).await?;
    }
    Ok(())
}

/// Whether the `stored` ranges are the `wanted` ones, or lack only the second, which their component
/// appends.
fn can_grow_into(stored: &[Value], wanted: IpRanges) -> bool {
    as_json(wanted).starts_with(stored)
}

fn as_json(ranges: IpRanges) -> Vec<Value> {
    ranges.iter().map(|range| range.to_string().into()).collect()
}

struct Mover {
    registry: Registry,
    actor: Actor,
}

impl Mover {
    fn new(registry: &Registry) -> Self {
        // No webhook can answer yet.
        Self { registry: registry.admitted(), actor: Actor::system("system:apiserver") }
    }

    /// Returns the object that it deleted.
    async fn delete_if(
        &self,
        kind: &Kind,
        key: &Key,
        stale: impl Fn(&Object) -> bool,
    ) -> Result<Option<Object>, Status> {
        let Some(object) = self.registry.find(kind, key).await?.filter(stale) else {
            return Ok(None);
        };
        // The controller that would remove a finalizer cannot run before the cluster does.
        if object.finalizers().next().is_some() {
            let release = |object: &mut Object| {
                object.remove("/metadata/finalizers");
                Ok(())
            };
            self.registry.modify(&self.actor, kind, key, Subresource::Main, release).await?;
            // That was all that an earlier deletion waited for.
            if object.is_deleting() {
                return Ok(Some(object));
            }
        }
        self.registry.delete(&self.actor, kind, key, &DeleteOptions::default()).await?;
        Ok(Some(object))
    }

    /// Makes the Node again with its new range, and with the labels, taints and finalizers that it had.
    async fn move_node(&self, name: &str, pod_cidr: IpRanges) -> Result<(), Status> {
        let key = Key::cluster(name);
        let primary = pod_cidr.primary().to_string();
        let stale = |node: &Object| {
            node.text("/spec/podCIDR").is_some_and(|cidr| cidr != primary)
                || !can_grow_into(node.items("/spec/podCIDRs"), pod_cidr)
        };
        let Some(old) = self.delete_if(&NODE, &key, stale).await? else { return Ok(()) };
        let mut node = Object::new(&NODE, &key);
        for field in ["/metadata/labels", "/metadata/annotations", "/metadata/finalizers", "/spec"]
        {
            node.copy(&old, field);
        }
        node.set("/spec/podCIDR", primary);
        node.set("/spec/podCIDRs", as_json(pod_cidr));
        self.registry.create(&self.actor, &NODE, node, &WriteOptions::default()).await.map(drop)
    }
}
