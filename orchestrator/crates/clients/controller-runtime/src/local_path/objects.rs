//! The PersistentVolumes of the local-path provisioner, and the names of their directories.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{directory_name, trash};
use crate::view::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use api::kinds::storage::{self, LOCAL_PATH_EPHEMERAL, PROVISIONED_BY};
use api::quantity::Format;

/// The name that k3s and kind use, so that their classes work as they are.
pub const PROVISIONER: &str = storage::LOCAL_PATH_PROVISIONER;
/// The class whose volumes are plain directories.
pub const CLASS: &str = "local-path";
/// The class whose volumes cannot outgrow their size.
pub const SIZED_CLASS: &str = "local-path-sized";
/// The only parameter of a class: `"true"` or `"false"`.
pub const ENFORCE_SIZE: &str = "enforceSize";
/// A volume's name is this and the uid of its claim.
pub const VOLUME_PREFIX: &str = "pvc-";
/// The annotation behind [`former_volume`].
const FORMER_ANNOTATION: &str = "orchestrator.local/former-volume";
/// Holds a volume until its directory is reclaimed.
pub const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// The annotation that names the node on which a volume lies.
pub const NODE_ANNOTATION: &str = storage::LOCAL_PATH_NODE;
/// Marks a volume whose size is enforced. Its class may be replaced or deleted.
pub const SIZED_ANNOTATION: &str = "orchestrator.local/size-enforced";

/// Why this provisioner cannot serve the claim, whatever its data source is.
pub fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let is_known = |(name, value): (&String, &String)| {
        name == ENFORCE_SIZE && ["true", "false"].contains(&value.as_str())
    };
    let checks = [
        (!class.waits_for_consumer(), "volumeBindingMode must be WaitForFirstConsumer"),
        (
            !class.parameters.iter().all(is_known),
            "parameters are not supported, except enforceSize with \"true\" or \"false\"",
        ),
        (!class.mount_options.is_empty(), "mountOptions are not supported"),
        (claim.spec.selector.is_some(), "spec.selector is not supported"),
        (
            !claim.spec.volume_attributes_class_name.is_empty(),
            "volume attributes are not supported",
        ),
        (claim.spec.volume_mode == "Block", "block volumes are not supported"),
    ];
    checks.into_iter().find_map(|(found, why)| found.then_some(why))
}

/// The name of the volume that is made for a claim.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("{VOLUME_PREFIX}{}", claim.meta.uid)
}

/// The path of a new volume on a node that keeps them in `root`.
pub fn path(root: &str, volume: &str, claim: &PersistentVolumeClaim) -> PathBuf {
    // A file's name has 255 bytes, of which a generation may take 21.
    Path::new(root).join(format!("{volume}_{}_{:.128}", claim.meta.namespace, claim.meta.name))
}

/// The generation of a volume's directory: the fourth part of its name, or 0.
pub fn generation(path: &Path) -> u64 {
    storage::generation(&path.to_string_lossy())
}

/// The path of another generation of the directory `current`, on a node that keeps them in `root`.
pub fn generation_path(root: &str, current: &Path, generation: u64) -> PathBuf {
    // The names of volumes, namespaces and claims have no underscore.
    let name = current.file_name().unwrap_or_default().to_string_lossy();
    let first = Vec::from_iter(name.split('_').take(3)).join("_");
    Path::new(root).join(if generation == 0 { first } else { format!("{first}_{generation}") })
}

/// The PersistentVolume for a claim.
pub fn volume(
    name: &str,
    node: &str,
    path: &Path,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Value {
    let mut annotations = json!({PROVISIONED_BY: PROVISIONER, NODE_ANNOTATION: node});
    if enforced_size_for(claim, class).is_some() {
        annotations[SIZED_ANNOTATION] = "true".into();
    }
    if claim.meta.controller().is_some_and(|owner| owner.kind == "Pod") {
        annotations[LOCAL_PATH_EPHEMERAL] = "true".into();
    }
    if let Some(uid) = trash::source(claim) {
        annotations[FORMER_ANNOTATION] = format!("{VOLUME_PREFIX}{uid}").into();
    }
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": name, "finalizers": [FINALIZER], "annotations": annotations},
        "spec": {
            "local": {"path": path.to_string_lossy()},
            "capacity": {"storage": claim.size().to_text(Format::Binary)},
            "accessModes": claim.spec.access_modes,
            "claimRef": claim.reference(),
            "storageClassName": class.meta.name,
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "nodeAffinity": node_affinity(node),
        },
    })
}

/// The `spec.nodeAffinity` of a volume on this node.
pub fn node_affinity(node: &str) -> Value {
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}})
}

/// The node and the path of a volume that this provisioner has made.
pub fn place(volume: &PersistentVolume) -> Option<(&str, &Path)> {
    let path = Path::new(volume.spec.local["path"].as_str()?);
    directory_name(&volume.meta.name, path)?;
    Some((volume.meta.annotation(NODE_ANNOTATION)?, path))
}

/// The deleted volume whose files `volume` took from the trash.
///
/// The claim's data source proves nothing: only this provisioner checks that it may have those files.
pub fn former_volume(volume: &PersistentVolume) -> Option<&str> {
    volume.meta.annotation(FORMER_ANNOTATION)
}

/// The bytes that a volume may hold, if that is enforced.
pub fn enforced_size(volume: &PersistentVolume) -> Option<u64> {
    let is_sized = volume.meta.annotation(SIZED_ANNOTATION) == Some("true");
    is_sized.then(|| volume.size().units().unsigned_abs())
}

/// The [`enforced_size`] of a new volume for this claim.
pub fn enforced_size_for(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<u64> {
    let is_sized = class.parameters.get(ENFORCE_SIZE).is_some_and(|value| value == "true");
    is_sized.then(|| claim.size().units().unsigned_abs())
}

/// Whether the volume is a pod's `ephemeral` volume, whose files are meant to go with the pod.
pub fn is_ephemeral(volume: &PersistentVolume) -> bool {
    volume.meta.annotation(LOCAL_PATH_EPHEMERAL).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("a valid object")
    }

    #[test]
    fn each_generation_has_a_directory_of_its_own() {
        let meta =
            json!({"namespace": "n".repeat(63), "name": "7".repeat(253), "uid": "u".repeat(36)});
        let claim = read(json!({"metadata": meta}));
        let volume = volume_name(&claim);
        let first = path("/a/storage", &volume, &claim);
        let last = generation_path("/b/storage", &generation_path("/a", &first, 1), u64::MAX);
        assert_eq!([generation(&first), generation(&last)], [0, u64::MAX]);
        assert!(directory_name(&volume, &last).is_some_and(|name| name.len() <= 255));
        assert_eq!(generation_path("/a/storage", &last, 0), first);
    }

    #[test]
    fn a_volume_records_whether_its_class_enforces_the_size() {
        let spec = json!({"resources": {"requests": {"storage": "1Mi"}}});
        let claim = read(json!({"metadata": {}, "spec": spec}));
        for (parameters, expected) in [
            (json!({}), Some(None)),
            (json!({"enforceSize": "false"}), Some(None)),
            (json!({"enforceSize": "true"}), Some(Some(1 << 20))),
            (json!({"enforceSize": "yes"}), None),
            (json!({"nodePath": "true"}), None),
        ] {
            let class = read(
                json!({"parameters": parameters, "volumeBindingMode": "WaitForFirstConsumer"}),
            );
            let made = read(volume("v", "n", Path::new("/storage/v_n_c"), &claim, &class));
            let size = unsupported(&claim, &class).is_none().then(|| enforced_size(&made));
            assert_eq!(size, expected, "{parameters}");
        }
    }
}
