//! Volumes of pods: one source each, and files that stay inside.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::reference;
use crate::kinds::certificates::{check_signer_at, trust_bundle};
use crate::kinds::persistent_volume_claim;
use crate::kinds::volume_source::{self, Owner, no_backsteps};
use crate::quantity::Quantity;
use crate::validate::error::{Causes, Path, entries, items, list, text};
use crate::validate::{meta, names};

/// Permissions of a file.
const MODE_MAX: i64 = 0o777;
/// Life of a token, in seconds.
const TOKEN_LIFE: (i64, i64) = (10 * 60, 1 << 32);
/// Life of a certificate, in seconds: at least, at most, and at most from a signer of Kubernetes.
const CERTIFICATE_LIFE: (i64, i64, i64) = (3600, 91 * 86_400, 86_400);
const KEY_TYPES: [&str; 6] =
    ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];

/// The sources, in the order in which upstream looks for them.
const SOURCES: &[&str] = &[
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];

/// Checks the volumes of the pod `pod` (empty for a template), and returns the valid ones by name.
pub(super) fn check<'a>(
    spec: &'a Value,
    pod: &str,
    path: &Path,
    causes: &mut Causes,
) -> BTreeMap<&'a str, &'a Value> {
    let made_for = |volume: &Value| {
        (!pod.is_empty() && volume.get("ephemeral").is_some())
            .then(|| format!("{pod}-{}", text(volume, "name")))
    };
    let claims: BTreeSet<String> = list(&spec["volumes"]).iter().filter_map(made_for).collect();
    let mut valid = BTreeMap::new();
    for (path, volume) in items(spec, "volumes", path) {
        let name = text(volume, "name");
        let count = causes.count();
        source(volume, &path, causes);
        if !name.is_empty()
            && let Some(claim) = made_for(volume)
        {
            for why in names::dns_subdomain(&claim) {
                causes.invalid_field(volume, "name", &path, &format!("PVC name {claim:?}: {why}"));
            }
        }
        causes.name(volume, "name", &path, names::dns_label);
        if valid.contains_key(name) {
            causes.duplicate(&path.child("name"), name);
        }
        if causes.count() == count {
            valid.insert(name, volume);
        }
        let claim = text(&volume["persistentVolumeClaim"], "claimName");
        if claims.contains(claim) {
            let why = "must not reference a PVC that gets created for an ephemeral volume";
            causes.invalid(&path.child("persistentVolumeClaim.claimName"), claim, why);
        }
    }
    valid
}

fn source(volume: &Value, parent: &Path, causes: &mut Causes) {
    let Some(kind) = volume_source::only(volume, SOURCES, parent, causes) else { return };
    let first = &volume[kind];
    let path = parent.child(kind);
    match kind {
        "emptyDir" => {
            let limit = first.get("sizeLimit").and_then(Quantity::from_json);
            if limit.is_some_and(Quantity::is_negative) {
                let why = "SizeLimit field must be a valid resource quantity";
                causes.forbidden(&path.child("sizeLimit"), why);
            }
        }
        "gitRepo" => {
            causes.require_fields(first, &["repository"], &path);
            descending(text(first, "directory"), &path.child("directory"), causes);
        }
        "image" => {
            causes.require_fields(first, &["reference"], &path);
            causes.supported_field(
                first,
                "pullPolicy",
                &path,
                &["Always", "IfNotPresent", "Never"],
            );
        }
        "ephemeral" => {
            let path = path.child("volumeClaimTemplate");
            let Some(template) = first.get("volumeClaimTemplate") else {
                return causes.required(&path, "");
            };
            meta::of_template(template, &path, causes);
            persistent_volume_claim::check_spec(&template["spec"], &path.child("spec"), causes);
        }
        "secret" => files(first, "secretName", &path, causes),
        "configMap" => files(first, "name", &path, causes),
        "persistentVolumeClaim" => causes.require_fields(first, &["claimName"], &path),
        "downwardAPI" => {
            mode(first, "defaultMode", &path, causes);
            for (_, file) in items(first, "items", &path) {
                downward_file(file, &path, causes);
            }
        }
        "projected" => {
            mode(first, "defaultMode", &path, causes);
            projected(first, &path, causes);
        }
        _ => volume_source::check(volume, kind, Owner::Pod(text(volume, "name")), parent, causes),
    }
}

fn mode(owner: &Value, field: &str, path: &Path, causes: &mut Causes) {
    if let Some(mode) = owner.get(field).and_then(Value::as_i64)
        && !(0..=MODE_MAX).contains(&mode)
    {
        let why = "must be a number between 0 and 0777 (octal), both inclusive";
        causes.invalid(&path.child(field), mode, why);
    }
}

/// Files made from the keys of an object.
fn files(source: &Value, name: &str, path: &Path, causes: &mut Causes) {
    causes.require_fields(source, &[name], path);
    mode(source, "defaultMode", path, causes);
    for (path, item) in items(source, "items", path) {
        key_path(item, &path, causes);
    }
}

fn key_path(item: &Value, path: &Path, causes: &mut Causes) {
    causes.require_fields(item, &["key"], path);
    causes.require_fields(item, &["path"], path);
    inside(text(item, "path"), &path.child("path"), causes);
    mode(item, "mode", path, causes);
}

/// As in Kubernetes, errors name the volume and not the file.
fn downward_file(file: &Value, path: &Path, causes: &mut Causes) {
    causes.require_fields(file, &["path"], path);
    inside(text(file, "path"), &path.child("path"), causes);
    match (file.get("fieldRef"), file.get("resourceFieldRef")) {
        (Some(field), other) => {
            let at = path.child("fieldRef");
            reference::field(field, &reference::IN_FILES, &at, causes);
            if other.is_some() {
                let why = "fieldRef and resourceFieldRef can not be specified simultaneously";
                causes.invalid(path, "resource", why);
            }
        }
        (None, Some(resource)) => {
            reference::resource(resource, true, &path.child("resourceFieldRef"), causes);
        }
        (None, None) => {
            causes.required(path, "one of fieldRef and resourceFieldRef is required");
        }
    }
    mode(file, "mode", path, causes);
}

/// The path must stay inside the volume, or it could overwrite other files.
fn inside(file: &str, path: &Path, causes: &mut Causes) {
    descending(file, path, causes);
    if file.starts_with("..") && !file.starts_with("../") {
        causes.invalid(path, file, "must not start with '..'");
    }
}

/// The path must be relative and have no `..`.
pub(super) fn descending(file: &str, path: &Path, causes: &mut Causes) {
    if file.starts_with('/') {
        causes.invalid(path, file, "must be a relative path");
    }
    causes.invalid_all(path, file, no_backsteps(file));
}

fn projected(source: &Value, path: &Path, causes: &mut Causes) {
    let mut taken = BTreeSet::new();
    for (at, one) in items(source, "sources", path) {
        if one.as_object().is_some_and(|kinds| kinds.len() > 1) {
            causes.forbidden(&at, "may not specify more than 1 volume type per source");
        }
        for (kind, source) in one.as_object().into_iter().flatten() {
            let within = at.child(kind);
            match kind.as_str() {
                "secret" | "configMap" => files(source, "name", &within, causes),
                "downwardAPI" => {
                    for (_, file) in items(source, "items", &within) {
                        downward_file(file, &within, causes);
                    }
                }
                "serviceAccountToken" => token(source, &within, path, causes),
                "clusterTrustBundle" => {
                    bundle(source, &within, causes);
                    causes.require_fields(source, &["path"], &within);
                    inside(text(source, "path"), &within.child("path"), causes);
                }
                "podCertificate" => certificate(source, &within, causes),
                _ => {}
            }
            for (_, file) in paths(source) {
                if kind != "serviceAccountToken" && !taken.insert(file) {
                    let shown = if kind == "secret" || kind == "configMap" {
                        text(source, "name")
                    } else {
                        file
                    };
                    causes.invalid(path, shown, "conflicting duplicate paths");
                }
            }
        }
    }
}

fn token(source: &Value, path: &Path, volume: &Path, causes: &mut Causes) {
    let field = path.child("expirationSeconds");
    match source.get("expirationSeconds").and_then(Value::as_i64) {
        None => causes.required(&field, ""),
        Some(life) if life < TOKEN_LIFE.0 => {
            causes.invalid(&field, life, "may not specify a duration less than 10 minutes");
        }
        Some(life) if life > TOKEN_LIFE.1 => {
            causes.invalid(&field, life, "may not specify a duration larger than 2^32 seconds");
        }
        Some(_) => {}
    }
    causes.require_fields(source, &["path"], volume);
    inside(text(source, "path"), &volume.child("path"), causes);
}

fn certificate(source: &Value, path: &Path, causes: &mut Causes) {
    let signer = text(source, "signerName");
    check_signer_at(signer, path, causes);
    for (key, _) in entries(source, "userAnnotations") {
        let key = key.to_lowercase();
        let mut wrong = names::qualified_name(&key);
        if wrong.is_empty() && !key.contains('/') {
            wrong.push("must be a domain-prefixed key (such as \"acme.io/foo\")".into());
        }
        causes.invalid_all(&path.child("userAnnotations"), &key, wrong);
    }
    match source.get("keyType") {
        None => causes.supported(&path.child("keyType"), Some(&"".into()), &KEY_TYPES),
        kind => causes.supported(&path.child("keyType"), kind, &KEY_TYPES),
    }
    let host = signer.split('/').next().unwrap_or("");
    let ours = host == "kubernetes.io" || host.ends_with(".kubernetes.io");
    let (least, most, most_ours) = CERTIFICATE_LIFE;
    let most = if ours { most_ours } else { most };
    if let Some(life) = source.get("maxExpirationSeconds").and_then(Value::as_i64)
        && !(least..=most).contains(&life)
    {
        let bound = if life < least { format!(">= {least}") } else { format!("<= {most}") };
        let why = format!("if provided, maxExpirationSeconds must be {bound}");
        causes.invalid(&path.child("maxExpirationSeconds"), life, &why);
    }
    let fields = ["credentialBundlePath", "keyPath", "certificateChainPath"];
    for field in fields {
        inside(text(source, field), &path.child(field), causes);
    }
    if fields.iter().all(|field| text(source, field).is_empty()) {
        let why = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        causes.required(path, why);
    }
}

/// The file paths of a source, each with a label where the source has several sorts of files.
pub(in super::super) fn paths(source: &Value) -> impl Iterator<Item = (&'static str, &str)> {
    let own = [
        ("path", ""),
        ("certificateChainPath", " chain"),
        ("keyPath", " key"),
        ("credentialBundlePath", " credential bundle"),
    ];
    let named = list(&source["items"]).iter().map(|item| ("", text(item, "path")));
    named
        .chain(own.map(|(field, sort)| (sort, text(source, field))))
        .filter(|(_, path)| !path.is_empty())
}

fn bundle(source: &Value, path: &Path, causes: &mut Causes) {
    match (source["name"].as_str(), source["signerName"].as_str()) {
        (Some(_), Some(_)) => {
            causes.invalid(path, source.clone(), "only one of name and signerName may be used")
        }
        (None, None) => causes.required(path, "either name or signerName must be specified"),
        (Some(name), None) => {
            if name.is_empty() {
                causes.required(&path.child("name"), "must be a valid object name");
            }
            let signer = name.rsplit_once(':').map_or("", |(signer, _)| signer).replace(':', "/");
            for why in trust_bundle::check_name(name, &signer) {
                let why = format!("not a valid clustertrustbundlename: {why}");
                causes.invalid_field(source, "name", path, &why);
            }
            if source.get("labelSelector").is_some() {
                let why = "labelSelector must be unset if name is specified";
                causes.invalid_field(source, "labelSelector", path, why);
            }
        }
        (None, Some(signer)) => {
            if signer.is_empty() {
                causes.required(&path.child("signerName"), "must be a valid signer name");
            }
            check_signer_at(signer, path, causes);
            meta::selector(&source["labelSelector"], &path.child("labelSelector"), causes);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(volume: Value) -> Vec<String> {
        let mut volume = volume;
        volume["name"] = "v".into();
        let mut causes = Causes::default();
        check(&json!({"volumes": [volume]}), "", &Path::root("s"), &mut causes);
        let causes = causes.into_vec();
        let errors = causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message));
        errors.map(|text| text.replace("s.volumes[0].", "")).collect()
    }

    #[test]
    fn ordinary_volumes_pass() {
        for good in [
            json!({"emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}}),
            json!({"hostPath": {"path": "/var/log", "type": "DirectoryOrCreate"}}),
            json!({"secret": {"secretName": "s", "defaultMode": 0o400,
                "items": [{"key": "k", "path": "a/b"}]}}),
            json!({"persistentVolumeClaim": {"claimName": "c"}}),
            json!({"downwardAPI": {"items": [
                {"path": "labels", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.labels"}},
                {"path": "cpu", "resourceFieldRef": {"containerName": "c", "resource": "limits.cpu"}},
            ]}}),
            json!({"projected": {"sources": [
                {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
                {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "c", "path": "ca.crt"}]}},
                {"secret": {"name": "s"}},
            ]}}),
        ] {
            assert_eq!(errors(good.clone()), Vec::<String>::new(), "{good}");
        }
    }

    #[test]
    fn files_stay_inside_and_apart() {
        let item = |path: &str| json!({"key": "k", "path": path});
        for (path, why) in [
            ("/a", "must be a relative path"),
            ("a/../b", "must not contain '..'"),
            ("..a", "must not start with '..'"),
        ] {
            let reported = errors(json!({"configMap": {"name": "c", "items": [item(path)]}}));
            assert_eq!(
                reported,
                [format!("configMap.items[0].path: Invalid value: {path:?}: {why}")]
            );
        }
        let twice = json!({"projected": {"sources": [
            {"secret": {"name": "s", "items": [item("a")]}},
            {"configMap": {"name": "c", "items": [item("a")]}},
        ]}});
        assert_eq!(errors(twice), ["projected: Invalid value: \"c\": conflicting duplicate paths"]);
    }

    #[test]
    fn lives_are_in_range() {
        let certificate = |signer: &str, life: i64| {
            let source = json!({"signerName": signer, "keyType": "ED25519", "keyPath": "k",
                "maxExpirationSeconds": life});
            errors(json!({"projected": {"sources": [{"podCertificate": source}]}}))
        };
        assert!(certificate("example.com/x", 86_401).is_empty());
        assert_eq!(
            certificate("kubernetes.io/x", 86_401),
            ["projected.sources[0].podCertificate.maxExpirationSeconds: Invalid value: 86401: if \
              provided, maxExpirationSeconds must be <= 86400"]
        );
        assert_eq!(certificate("example.com/x", 60).len(), 1);
        let token = json!({"serviceAccountToken": {"path": "t", "expirationSeconds": 1}});
        assert_eq!(errors(json!({"projected": {"sources": [token]}})).len(), 1);
    }
}
