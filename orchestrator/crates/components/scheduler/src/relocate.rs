//! The node that pods would get if their volumes could be anywhere, for moving those volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;

use super::decide::schedule_pod;
use super::snapshot::Snapshot;
use api::Key;
use controller_runtime::Cache;
use controller_runtime::view::{
    CsiNode, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass, View,
    VolumeAttachment,
};
use master_runtime::Context;

/// Pods that have to be on one node, with the volumes that will follow them.
#[derive(Debug)]
pub struct Relocation {
    /// They count as gone from their present nodes.
    pub pods: Vec<Arc<Pod>>,
    /// The names of the PersistentVolumes.
    pub volumes: Vec<String>,
    /// The nodes to choose from.
    pub nodes: Vec<String>,
    /// The nodes that other pods are about to go to, by their uids.
    pub assumed: BTreeMap<String, String>,
}

/// The caches that a choice reads. It builds a snapshot of its own, and reserves nothing.
pub struct Relocator {
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    namespaces: Cache<Namespace>,
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    csi_nodes: Cache<CsiNode>,
    attachments: Cache<VolumeAttachment>,
}

impl Relocator {
    /// Requests the caches. Wait until the context has them.
    pub fn new(context: &Context) -> Self {
        let caches = &context.caches;
        Self {
            nodes: caches.get(),
            pods: caches.get(),
            namespaces: caches.get(),
            claims: caches.get(),
            volumes: caches.get(),
            classes: caches.get(),
            csi_nodes: caches.get(),
            attachments: caches.get(),
        }
    }

    /// The best node for the first pod on which the others fit too, or why there is none.
    pub fn choose_node(&self, relocation: Relocation) -> Result<String, String> {
        let mut snapshot = Snapshot::default();
        self.nodes.list().iter().for_each(|node| _ = snapshot.set_node(node));
        for namespace in self.namespaces.list() {
            snapshot.set_namespace(&namespace.meta.name, Some(&namespace.meta.labels));
        }
        for pod in self.pods.list() {
            let node = relocation.assumed.get(&pod.meta.uid).unwrap_or(&pod.node);
            if !node.is_empty() && !pod.is_terminal() {
                snapshot.assign(&pod, node);
            }
        }
        let storage = &mut snapshot.storage;
        storage.claims = table(&self.claims);
        storage.classes = table(&self.classes);
        storage.csi_nodes = table(&self.csi_nodes);
        for (key, volume) in table(&self.volumes) {
            storage.volumes.set(&key, Some(&volume));
        }
        for (key, attachment) in table(&self.attachments) {
            let on_node = storage.attachments.entry(attachment.node().to_owned()).or_default();
            on_node.insert(key, attachment);
        }
        choose(&mut snapshot, relocation)
    }
}

fn table<T: View>(cache: &Cache<T>) -> BTreeMap<Key, Arc<T>> {
    cache.list().into_iter().map(|object| (object.meta().key(), object)).collect()
}

fn choose(snapshot: &mut Snapshot, relocation: Relocation) -> Result<String, String> {
    let Relocation { pods, volumes, mut nodes, .. } = relocation;
    // A pod's successor gets ephemeral volumes of its own.
    let successor = |pod: Arc<Pod>| {
        let mut pod = Arc::unwrap_or_clone(pod);
        pod.claims.retain(|used| used.template.is_none());
        Arc::new(pod)
    };
    let pods = Vec::from_iter(pods.into_iter().map(successor));
    let Some((first, others)) = pods.split_first() else {
        let is_excluded = |name: &&String| !nodes.contains(name);
        let excluded = Vec::from_iter(snapshot.names.iter().filter(is_excluded).cloned());
        excluded.iter().for_each(|name| snapshot.remove_node(name));
        let slot = schedule_pod(snapshot, &Pod::default()).map_err(|why| why.to_string())?;
        return Ok(snapshot.names[slot].clone());
    };
    let mut refusal = None;
    // Each round ends the search, or rules one node out.
    loop {
        pods.iter().for_each(|pod| _ = snapshot.remove_pod(&pod.meta.uid));
        confine(snapshot, &volumes, &nodes);
        let node = place(snapshot, first).map_err(|why| refusal.take().unwrap_or(why))?;
        confine(snapshot, &volumes, std::slice::from_ref(&node));
        let Some(why) = others.iter().find_map(|pod| place(snapshot, pod).err()) else {
            return Ok(node);
        };
        let Some(index) = nodes.iter().position(|name| *name == node) else { return Err(why) };
        nodes.remove(index);
        refusal = Some(why);
    }
}

/// Assumes a pod on its best node.
fn place(snapshot: &mut Snapshot, pod: &Arc<Pod>) -> Result<String, String> {
    let slot = schedule_pod(snapshot, pod);
    let slot = slot.map_err(|why| format!("pod {}: {why}", pod.meta.key()))?;
    let node = snapshot.names[slot].clone();
    snapshot.assign(pod, &node);
    Ok(node)
}

/// Replaces volumes by ones that just these nodes can reach.
fn confine(snapshot: &mut Snapshot, volumes: &[String], nodes: &[String]) {
    let terms =
        json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": nodes}]}]);
    let spec = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}});
    for name in volumes {
        let volume = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}));
        snapshot.storage.volumes.set(&Key::cluster(name), volume.ok().map(Arc::new).as_ref());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn view<T: View>(value: Value) -> Arc<T> {
        Arc::new(serde_json::from_value(value).expect("is well-formed"))
    }

    /// The choice among `nodes` for pods on node `a` with these node selectors.
    fn choice(selectors: &[Value], nodes: &[&str]) -> Result<String, String> {
        let mut snapshot = Snapshot::default();
        for (name, cpu) in [("a", "9"), ("b", "8"), ("c", "1")] {
            let status = json!({"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "9"}});
            let metadata = json!({"name": name, "labels": {"is": name}});
            snapshot.set_node(&view::<Node>(json!({"metadata": metadata, "status": status})));
        }
        let bound = json!({api::kinds::storage::BIND_COMPLETED: "yes"});
        let metadata = json!({"namespace": "n", "name": "data", "annotations": bound});
        let claim = view(json!({"metadata": metadata, "spec": {"volumeName": "v"}}));
        snapshot.storage.claims.insert(Key::namespaced("n", "data"), claim);
        let pods = Vec::from_iter(selectors.iter().enumerate().map(|(nth, selector)| {
            let name = format!("p{nth}");
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
            let pod: Arc<Pod> = view(json!({
                "metadata": {"namespace": "n", "name": name, "uid": name},
                "spec": {"nodeName": "a", "nodeSelector": selector, "volumes": volumes},
            }));
            snapshot.assign(&pod, "a");
            pod
        }));
        let nodes = nodes.iter().map(|&name| name.to_owned()).collect();
        let volumes = vec!["v".to_owned()];
        choose(&mut snapshot, Relocation { pods, volumes, nodes, assumed: BTreeMap::new() })
    }

    #[test]
    fn a_volume_goes_where_all_of_its_pods_fit() {
        let (any, only_c) = (json!({}), json!({"is": "c"}));
        assert_eq!(choice(&[], &["c"]).as_deref(), Ok("c"));
        assert_eq!(choice(std::slice::from_ref(&any), &["b", "c"]).as_deref(), Ok("b"));
        let both = [any, only_c];
        assert_eq!(choice(&both, &["b", "c"]).as_deref(), Ok("c"));
        let refusal = choice(&both, &["b"]).expect_err("the second pod does not fit");
        assert!(refusal.starts_with("pod n/p1: 0/3 nodes are available"), "{refusal}");
    }
}
