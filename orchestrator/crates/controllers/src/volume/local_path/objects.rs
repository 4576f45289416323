//! The class and the volumes of the local-path provisioner. Pure.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use api::kinds::storage::PROVISIONED_BY;
use api::quantity::Format;
use controller_runtime::local_path::directory_name;
use controller_runtime::view::{PersistentVolume, PersistentVolumeClaim, StorageClass};

pub(super) const PROVISIONER: &str = "rancher.io/local-path";
pub(super) const CLASS: &str = "local-path";
/// A volume's name is this and the uid of its claim.
pub(super) const VOLUME_PREFIX: &str = "pvc-";
/// Holds a volume until its directory is reclaimed.
pub(super) const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The annotation that names the node on which a volume lies.
const NODE: &str = "local.path.provisioner/selected-node";

/// The StorageClass: the default one, unless one of the `others` is.
pub(super) fn class(others: &[Arc<StorageClass>]) -> Value {
    let default = others.iter().all(|class| class.meta.annotation(DEFAULT_CLASS) != Some("true"));
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS: default.to_string()}},
        "provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// Why the claim cannot be served by a directory, if it cannot.
pub(super) fn unsupported(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Option<&'static str> {
    let checks = [
        (!class.waits_for_consumer(), "volumeBindingMode must be WaitForFirstConsumer"),
        (!class.parameters.is_empty(), "parameters are not supported"),
        (!class.mount_options.is_empty(), "mountOptions are not supported"),
        (claim.spec.selector.is_some(), "spec.selector is not supported"),
        (claim.spec.data_source_ref.is_some(), "spec.dataSource is not supported"),
        (
            !claim.spec.volume_attributes_class_name.is_empty(),
            "volume attributes are not supported",
        ),
        (claim.spec.volume_mode == "Block", "block volumes are not supported"),
    ];
    checks.into_iter().find_map(|(found, why)| found.then_some(why))
}

/// The path of a new volume on a node that keeps them in `root`.
pub(super) fn path(root: &str, volume: &str, claim: &PersistentVolumeClaim) -> PathBuf {
    // A file's name has 255 bytes.
    Path::new(root).join(format!("{volume}_{}_{:.128}", claim.meta.namespace, claim.meta.name))
}

/// The PersistentVolume for a claim.
pub(super) fn volume(
    name: &str,
    node: &str,
    path: &Path,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Value {
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {
            "name": name, "finalizers": [FINALIZER],
            "annotations": {PROVISIONED_BY: PROVISIONER, NODE: node},
        },
        "spec": {
            "local": {"path": path.to_string_lossy()},
            "capacity": {"storage": claim.size().to_text(Format::Binary)},
            "accessModes": claim.spec.access_modes,
            "claimRef": claim.reference(),
            "storageClassName": class.meta.name,
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    })
}

/// The node and the path of a volume that this provisioner has made.
pub(super) fn place(volume: &PersistentVolume) -> Option<(&str, &Path)> {
    let path = Path::new(volume.spec.local["path"].as_str()?);
    directory_name(&volume.meta.name, path)?;
    Some((volume.meta.annotation(NODE)?, path))
}
