//! The most volumes of a CSI driver that a node can have attached, as its CSINode says. *Pure.*
//!
//! The volumes of a node's pods count, each once, and so do attachments that outlast their pod.

use std::collections::BTreeSet;

use super::filter::Evicted;
use super::snapshot::Snapshot;
use super::volumes::Storage;
use api::Key;
use controller_runtime::view::{PersistentVolumeClaim, Pod};

/// The "resource" that a node lacks when it has reached a limit.
pub(super) const RESOURCE: &str = "attachable-volumes";

/// A driver, and one of its volumes: by its handle, or by its claim's uid until there is one.
type Volume<'a> = (&'a str, &'a str);

/// The CSI volumes of a pod.
pub(super) struct AttachLimits<'a>(BTreeSet<Volume<'a>>);

impl<'a> AttachLimits<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, pod: &'a Pod) -> Self {
        Self(volumes(&snapshot.storage, pod).collect())
    }

    /// Whether the pod's volumes would exceed a limit of the node.
    pub(super) fn are_exceeded(
        &self,
        snapshot: &Snapshot,
        slot: usize,
        evicted: &Evicted<'_>,
    ) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let storage = &snapshot.storage;
        let name = &snapshot.names[slot];
        let Some(node) = storage.csi_nodes.get(&Key::cluster(name)) else { return false };
        let staying =
            snapshot.on_node[slot].values().filter(|pod| !evicted.releases_claims_of(pod));
        let used = staying.flat_map(|pod| volumes(storage, pod));
        let attachments = storage.attachments.get(name).into_iter().flat_map(|all| all.values());
        let attached =
            attachments.filter_map(|attachment| of_volume(storage, attachment.volume()?));
        let present: BTreeSet<Volume<'_>> = used.chain(attached).collect();
        self.0.iter().filter(|volume| !present.contains(*volume)).any(|(driver, _)| {
            let count = present.union(&self.0).filter(|(other, _)| other == driver).count();
            node.attach_limit(driver).is_some_and(|limit| count > limit)
        })
    }
}

fn volumes<'a>(storage: &'a Storage, pod: &'a Pod) -> impl Iterator<Item = Volume<'a>> {
    let keys = pod.claims.iter().map(|used| Key::namespaced(&pod.meta.namespace, &used.name));
    keys.filter_map(|key| of_claim(storage, storage.claims.get(&key)?))
}

fn of_claim<'a>(storage: &'a Storage, claim: &'a PersistentVolumeClaim) -> Option<Volume<'a>> {
    if !claim.spec.volume_name.is_empty() {
        return of_volume(storage, &claim.spec.volume_name);
    }
    let class = storage.classes.get(&Key::cluster(claim.class()?))?;
    Some((&class.provisioner, &claim.meta.uid))
}

fn of_volume<'a>(storage: &'a Storage, name: &str) -> Option<Volume<'a>> {
    let csi = storage.volumes.get(&Key::cluster(name))?.spec.csi.as_ref()?;
    Some((&csi.driver, &csi.volume_handle))
}
