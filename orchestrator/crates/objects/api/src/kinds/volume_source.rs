//! The sources that both the volumes of pods and PersistentVolumes can have.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::storage::driver_name;
use crate::defaults::{Fields, fill, fill_unset};
use crate::validate::error::{Causes, Path, entries, text};
use crate::validate::names;

const HOST_PATH_TYPES: [&str; 8] = [
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];
const ISCSI_NAME_MAX: usize = 64;

/// Whether the source is in a pod or in a PersistentVolume, with the volume's name.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    Pod(&'a str),
    PersistentVolume(&'a str),
}

/// The first of `kinds` that a volume has; it must have exactly one.
pub(super) fn only<'a>(
    volume: &Value,
    kinds: &[&'a str],
    path: &Path,
    causes: &mut Causes,
) -> Option<&'a str> {
    let mut present = kinds.iter().copied().filter(|kind| volume.get(kind).is_some());
    let first = present.next();
    if first.is_none() {
        causes.required(path, "must specify a volume type");
    }
    for extra in present {
        // Upstream's spellings.
        let extra = match extra {
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            other => other,
        };
        causes.forbidden(&path.child(extra), "may not specify more than 1 volume type");
    }
    first
}

pub(super) fn default(volume: &mut Fields) {
    for (kind, source) in volume {
        let Some(source) = source.as_object_mut() else { continue };
        match kind.as_str() {
            "hostPath" => fill(source, "type", ""),
            "iscsi" => fill(source, "iscsiInterface", "default"),
            "rbd" => {
                fill(source, "pool", "rbd");
                fill(source, "user", "admin");
                fill(source, "keyring", "/etc/ceph/keyring");
            }
            "scaleIO" => {
                fill(source, "storageMode", "ThinProvisioned");
                fill(source, "fsType", "xfs");
            }
            "azureDisk" => {
                fill_unset(source, "cachingMode", "ReadWrite");
                fill_unset(source, "fsType", "ext4");
                fill_unset(source, "kind", "Shared");
                fill(source, "readOnly", false);
            }
            _ => {}
        }
    }
}

fn required(kind: &str) -> &'static [&'static str] {
    match kind {
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "azureDisk" => &["diskName", "diskURI"],
        "azureFile" => &["secretName", "shareName"],
        "cephfs" => &["monitors"],
        "flexVolume" => &["driver"],
        "gcePersistentDisk" => &["pdName"],
        "glusterfs" => &["endpoints", "path"],
        "hostPath" | "local" => &["path"],
        "iscsi" => &["targetPortal", "iqn"],
        "nfs" => &["server", "path"],
        "photonPersistentDisk" => &["pdID"],
        "quobyte" => &["volume"],
        "rbd" => &["monitors", "image"],
        "scaleIO" => &["gateway", "system", "volumeName"],
        "storageos" => &["volumeName"],
        "vsphereVolume" => &["volumePath"],
        _ => &[],
    }
}

/// Checks the source `kind` of the volume at `parent`.
pub(super) fn check(
    volume: &Value,
    kind: &str,
    owner: Owner<'_>,
    parent: &Path,
    causes: &mut Causes,
) {
    let source = &volume[kind];
    let path = &parent.child(if kind == "gcePersistentDisk" { "persistentDisk" } else { kind });
    causes.require_fields(source, required(kind), path);
    match kind {
        "hostPath" | "local" if !text(source, "path").is_empty() => {
            causes.format(source, "path", path, no_backsteps);
            causes.supported_field(source, "type", path, &HOST_PATH_TYPES);
        }
        "nfs" if !text(source, "path").starts_with('/') => {
            causes.invalid_field(source, "path", path, "must be an absolute path")
        }
        "awsElasticBlockStore" | "gcePersistentDisk" => {
            causes.between(source, "partition", path, 1..=255)
        }
        "azureDisk" => azure_disk(source, path, causes),
        "azureFile" if source["secretNamespace"] == "" => {
            causes.require_fields(source, &["secretNamespace"], path)
        }
        "cinder" | "storageos" => {
            causes.optional_name(source, "volumeName", path, names::dns_label);
            causes.optional_name(source, "volumeNamespace", path, names::dns_label);
            if let Some(secret) = source.get("secretRef") {
                let fields: &[&str] =
                    if matches!(owner, Owner::Pod(_)) { &["name"] } else { &["name", "namespace"] };
                causes.require_fields(secret, fields, &path.child("secretRef"));
            }
        }
        "csi" => csi(source, owner, path, causes),
        "fc" => fibre_channel(source, path, causes),
        "flexVolume" => flex_options(source, path, causes),
        "flocker" => flocker(source, path, causes),
        "glusterfs" => {
            causes.format_if_set(source, "endpointsNamespace", path, |name| match name {
                "" => vec![
                    "if the endpointnamespace is set, it must be a valid namespace name".into(),
                ],
                name => names::dns_label(name),
            })
        }
        "iscsi" => iscsi(source, owner, parent, causes),
        "quobyte" => quobyte(source, path, causes),
        _ => {}
    }
}

pub(super) fn no_backsteps(file: &str) -> Vec<String> {
    if file.split('/').any(|step| step == "..") {
        vec!["must not contain '..'".into()]
    } else {
        Vec::new()
    }
}

fn csi(source: &Value, owner: Owner<'_>, path: &Path, causes: &mut Causes) {
    driver_name(source, "driver", path, causes);
    let of_pod = matches!(owner, Owner::Pod(_));
    if !of_pod {
        causes.require_fields(source, &["volumeHandle"], path);
    }
    for field in [
        "controllerPublishSecretRef",
        "controllerExpandSecretRef",
        "nodePublishSecretRef",
        "nodeExpandSecretRef",
    ] {
        let (Some(secret), within) = (source.get(field), &path.child(field)) else { continue };
        causes.require_fields(secret, &["name"], within);
        causes.optional_name(
            secret,
            "name",
            if of_pod { path } else { within },
            names::dns_subdomain,
        );
        if !of_pod {
            causes.name(secret, "namespace", within, names::dns_label);
        }
    }
}

fn iscsi(source: &Value, owner: Owner<'_>, parent: &Path, causes: &mut Causes) {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        let qualified = r"iqn\.\d{4}-\d{2}\.[[:alnum:].-]+:[^,;*&$|\s]+";
        Regex::new(&format!("^({qualified}|eui.[[:alnum:]]{{16}}|naa.[[:alnum:]]{{32}})$"))
            .expect("a valid pattern")
    });
    let path = &parent.child("iscsi");
    let of_pod = matches!(owner, Owner::Pod(_));
    let initiator = source["initiatorName"].as_str();
    for (field, name) in [
        ("iqn", source["iqn"].as_str().filter(|name| !name.is_empty())),
        ("initiatorname", initiator),
    ] {
        let Some(name) = name.filter(|name| !NAME.is_match(name)) else { continue };
        let hinted = of_pod && !["iqn", "eui", "naa"].iter().any(|prefix| name.starts_with(prefix));
        let hint = if hinted { " starting with iqn, eui, or naa" } else { "" };
        causes.invalid(&path.child(field), name, &format!("must be valid format{hint}"));
    }
    causes.between(source, "lun", path, 0..=255);
    if source["chapAuthDiscovery"] == true || source["chapAuthSession"] == true {
        causes.require_fields(source, &["secretRef"], path);
    }
    if let Some(secret) = source.get("secretRef").filter(|_| !of_pod) {
        causes.require_fields(secret, &["name"], &path.child("secretRef"));
    }
    let (Owner::Pod(name) | Owner::PersistentVolume(name)) = owner;
    let portal = text(source, "targetPortal");
    if initiator.is_some() && name.len() + 1 + portal.len() > ISCSI_NAME_MAX {
        let why = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters \
                   if iscsi.initiatorName is specified.";
        let (field, value) = if of_pod {
            (parent.child("name"), name)
        } else {
            (path.child("targetportal"), portal)
        };
        causes.invalid(&field, value, why);
    }
}

fn fibre_channel(source: &Value, path: &Path, causes: &mut Causes) {
    let has = |field: &str| source.get(field).is_some();
    if has("targetWWNs") {
        if has("wwids") {
            let why = "targetWWNs and wwids can not be specified simultaneously";
            causes.invalid_field(source, "targetWWNs", path, why);
        }
        if !has("lun") {
            causes.required(&path.child("lun"), "lun is required if targetWWNs is specified");
        }
        causes.between(source, "lun", path, 0..=255);
    } else if !has("wwids") {
        let why = "must specify either targetWWNs or wwids, but not both";
        causes.required(&path.child("targetWWNs"), why);
    }
}

fn flex_options(source: &Value, path: &Path, causes: &mut Causes) {
    for (key, _) in entries(source, "options") {
        let domain = format!(".{}", key.split('/').next().unwrap_or("").to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            let why = "kubernetes.io and k8s.io namespaces are reserved";
            causes.invalid(&path.child("options").key(key), key.as_str(), why);
        }
    }
}

fn flocker(source: &Value, path: &Path, causes: &mut Causes) {
    match (source.get("datasetName"), source.get("datasetUUID")) {
        (None, None) => causes.required(path, "one of datasetName and datasetUUID is required"),
        (Some(_), Some(_)) => {
            let why = "datasetName and datasetUUID can not be specified simultaneously";
            causes.invalid(path, "resource", why);
        }
        _ => {}
    }
    if text(source, "datasetName").contains('/') {
        causes.invalid_field(source, "datasetName", path, "must not contain '/'");
    }
}

fn quobyte(source: &Value, path: &Path, causes: &mut Causes) {
    let why = "must be a host:port pair or multiple pairs separated by commas";
    let is_pair = |pair: &str| {
        pair.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'))
    };
    if text(source, "registry").is_empty() {
        causes.required(&path.child("registry"), why);
    } else if text(source, "tenant").len() > 64 {
        let why = "must be a UUID and may not exceed a length of 64 characters";
        causes.required(&path.child("tenant"), why);
    } else if !text(source, "registry").split(',').all(is_pair) {
        causes.invalid_field(source, "registry", path, why);
    }
}

fn azure_disk(source: &Value, path: &Path, causes: &mut Causes) {
    const MANAGED: &str =
        "{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    const BLOB: &str = "{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    causes.supported_field(source, "cachingMode", path, &["None", "ReadOnly", "ReadWrite"]);
    causes.supported_field(source, "kind", path, &["Dedicated", "Managed", "Shared"]);
    let (prefix, rest) =
        if source["kind"] == "Managed" { ("/subscriptions/", MANAGED) } else { ("https://", BLOB) };
    if !text(source, "diskURI").starts_with(prefix) {
        causes.supported_field(source, "diskURI", path, &[&format!("{prefix}{rest}")]);
    }
}

/// The warning about a source that is on its way out of Kubernetes.
pub(super) fn deprecation(volume: &Value, path: &Path) -> Option<String> {
    volume.as_object()?.keys().find_map(|kind| {
        let since = match kind.as_str() {
            "gitRepo" => "v1.11, and disabled by default in v1.33+",
            "photonPersistentDisk" => "v1.11, non-functional in v1.16+",
            "scaleIO" => "v1.16, non-functional in v1.22+",
            "flocker" | "quobyte" | "storageos" => "v1.22, non-functional in v1.25+",
            "glusterfs" => "v1.25, non-functional in v1.26+",
            "cephfs" | "rbd" => "v1.28, non-functional in v1.31+",
            _ => return None,
        };
        Some(format!("{path}.{}: deprecated in {since}", kind.replace("storageos", "storageOS")))
    })
}
