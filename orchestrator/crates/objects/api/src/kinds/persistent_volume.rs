//! `PersistentVolumes`: storage that outlives pods.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::node_label;
use super::pod;
use super::storage::{
    self, CLASS_ANNOTATION, access_modes, class_name, or_unset, phase, positive, short_modes,
    volume_mode,
};
use super::volume_source::{self, Owner};
use crate::defaults::{ensure, fill, fill_unset};
use crate::object::Object;
use crate::quantity;
use crate::table::{Layout, age, column, name, wide};
use crate::time;
use crate::validate::Limits;
use crate::validate::error::{Causes, Path, entries, text};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// The sources, in the order in which upstream looks for them.
const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];
const RECLAIM_POLICIES: [&str; 3] = ["Delete", "Recycle", "Retain"];

pub(super) struct PersistentVolumes;

impl KindStrategy for PersistentVolumes {
    fn resource(&self) -> Resource {
        Resource::new("", "PersistentVolume", "persistentvolumes")
            .short("pv")
            .cluster_scoped()
            .returned_when_deleted()
            .with_status()
    }
}

impl Scheme for PersistentVolumes {
    fn set_defaults(&self, volume: &mut Object) {
        fill(ensure(volume.content_mut(), "status"), "phase", "Pending");
        let spec = ensure(volume.content_mut(), "spec");
        fill(spec, "persistentVolumeReclaimPolicy", "Retain");
        fill_unset(spec, "volumeMode", "Filesystem");
        volume_source::default(spec);
        pod::round(spec, "capacity");
    }
}

impl CreateStrategy for PersistentVolumes {
    fn initial_status(&self, volume: &Object) -> Option<Value> {
        let since = volume.get("/metadata/creationTimestamp");
        Some(json!({"phase": "Pending", "lastPhaseTransitionTime": since}))
    }

    fn prepare_for_create(&self, volume: &mut Object) {
        volume.add_finalizer(storage::VOLUME_PROTECTION);
    }
}

impl UpdateStrategy for PersistentVolumes {
    fn prepare_for_status_update(&self, before: &Object, after: &mut Object, now: Timestamp) {
        const SINCE: &str = "/status/lastPhaseTransitionTime";
        if after.get(SINCE).is_none() {
            after.copy(before, SINCE);
        }
        if before.get("/status/phase") != after.get("/status/phase")
            && before.get(SINCE) == after.get(SINCE)
        {
            after.set(SINCE, time::seconds(now));
        }
    }
}

impl Validation for PersistentVolumes {
    fn validate(&self, volume: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(volume, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_change(before, after, causes);
    }

    fn spec_warnings(&self, volume: &Object) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, field, since) in [
            (CLASS_ANNOTATION, "storageClassName", "v1.8"),
            ("volume.beta.kubernetes.io/mount-options", "mountOptions", "v1.31"),
        ] {
            if volume.annotation(name).is_some() {
                warnings.push(format!(
                    "metadata.annotations[{name}]: deprecated since {since}; use {field:?} \
                     attribute instead"
                ));
            }
        }
        if volume.text("/spec/persistentVolumeReclaimPolicy") == Some("Recycle") {
            warnings.push(
                "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. \
                 Instead, the recommended approach is to use dynamic provisioning."
                    .into(),
            );
        }
        let (spec, path) = (&volume["spec"], Path::root("spec"));
        warnings.extend(node_label::in_selector(
            &spec["nodeAffinity"]["required"],
            &path.child("nodeAffinity.required"),
        ));
        if spec.get("flocker").or_else(|| spec.get("quobyte")).is_none() {
            warnings.extend(volume_source::deprecation(spec, &path));
        }
        warnings
    }
}

impl TableConvertor for PersistentVolumes {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(PersistentVolumes: DeleteStrategy, Allocation);

fn check(volume: &Object, causes: &mut Causes) {
    let path = Path::root("spec");
    let none = Value::Null;
    let spec = volume.get("/spec").unwrap_or(&none);
    access_modes(spec, &path, "", causes);
    let field = path.child("capacity");
    let capacity: Vec<_> = entries(spec, "capacity").collect();
    if capacity.is_empty() {
        causes.required(&field, "");
    }
    if !matches!(capacity[..], [(name, _)] if name == "storage") {
        let given = spec.get("capacity").cloned().unwrap_or_default();
        causes.supported(&field, Some(&given), &["storage"]);
    }
    for (name, amount) in capacity {
        storage::not_negative(amount, &field.key(name), causes);
        positive(amount, &field.key(name), causes);
    }
    let policy = spec.get("persistentVolumeReclaimPolicy");
    causes.supported(&path.child("persistentVolumeReclaimPolicy"), policy, &RECLAIM_POLICIES);
    if let Some(affinity) = spec.get("nodeAffinity") {
        let path = path.child("nodeAffinity").child("required");
        match affinity.get("required") {
            Some(required) => pod::node_selector(required, &path, causes),
            None => causes.required(&path, "must specify required node constraints"),
        }
    }
    source(spec, volume.name(), &path, causes);
    class_name(spec, "storageClassName", &path, causes);
    volume_mode(spec, &path, causes);
    attributes_class(spec, &path, causes);
}

fn source(spec: &Value, name: &str, path: &Path, causes: &mut Causes) {
    let Some(kind) = volume_source::only(spec, &SOURCES, path, causes) else { return };
    volume_source::check(spec, kind, Owner::PersistentVolume(name), path, causes);
    if kind == "local" && spec.get("nodeAffinity").is_none() {
        causes.required(&path.child("nodeAffinity"), "Local volume requires node affinity");
    }
    let host = text(&spec["hostPath"], "path");
    let is_root = host.starts_with('/') && host.split('/').all(|step| matches!(step, "" | "."));
    if is_root && spec["persistentVolumeReclaimPolicy"] == "Recycle" {
        let why = "may not be 'recycle' for a hostPath mount of '/'";
        causes.forbidden(&path.child("persistentVolumeReclaimPolicy"), why);
    }
}

/// Checks the spec that a VolumeAttachment holds in place of a volume's name.
pub(super) fn check_inline(spec: &Value, path: &Path, causes: &mut Causes) {
    let why = |what: &str| format!("{what} in the context of inline volumes");
    causes.forbid_fields(
        spec,
        &["claimRef", "capacity", "nodeAffinity", "storageClassName"],
        path,
        &why("may not be specified"),
    );
    if spec.get("csi").is_none() {
        causes.required(&path.child("csi"), &why("has to be specified"));
    }
    access_modes(spec, path, "", causes);
    for (field, only, what) in [
        ("persistentVolumeReclaimPolicy", "Retain", "may only be"),
        ("volumeMode", "Filesystem", "may not specify volumeMode other than"),
    ] {
        if spec[field] != only {
            causes.forbid_fields(spec, &[field], path, &why(&format!("{what} {only}")));
        }
    }
    source(spec, "", path, causes);
    attributes_class(spec, path, causes);
}

/// Whether two affinities differ in nothing but beta labels that gave way to their replacements.
fn same_affinity(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(fields)) => {
            old.len() == fields.len()
                && old.iter().all(|(name, old)| same_affinity(old, &new[name]))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| same_affinity(old, new))
        }
        _ => {
            old == new
                || old.as_str().and_then(node_label::replacement).is_some_and(|label| new == label)
        }
    }
}

fn attributes_class(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(class) = spec.get("volumeAttributesClassName") else { return };
    if class == "" {
        let why = "an empty string is disallowed";
        causes.required(&path.child("volumeAttributesClassName"), why);
    }
    class_name(spec, "volumeAttributesClassName", path, causes);
    if spec.get("csi").is_none() {
        let why = "has to be specified when using volumeAttributesClassName";
        causes.required(&path.child("csi"), why);
    }
}

fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    let sources = |volume: &Object| {
        let parts = SOURCES.iter().map(|name| volume.get(&format!("/spec/{name}")).cloned());
        parts.collect::<Vec<_>>()
    };
    let old = sources(before);
    let mut new = after.clone();
    if before.get("/spec/csi").is_some_and(|csi| csi.get("controllerExpandSecretRef").is_none()) {
        // It may be added to a volume that was created before the field existed.
        new.remove("/spec/csi/controllerExpandSecretRef");
    }
    let is_switched = is_later_generation(before, after);
    if is_switched {
        new.copy(before, "/spec/local/path");
    }
    if old != sources(&new) {
        let why = "spec.persistentvolumesource is immutable after creation";
        causes.forbidden(&Path::root("spec.persistentvolumesource"), why);
    }
    causes.unchanged_at(before, after, "/spec/volumeMode", "volumeMode");
    let affinity = &after["spec"]["nodeAffinity"];
    let is_other = |old: &Value| !same_affinity(old, affinity);
    if !is_switched && before.get("/spec/nodeAffinity").is_some_and(is_other) {
        let why = "field is immutable, except for updating from beta label to GA";
        causes.invalid(&Path::root("nodeAffinity"), affinity.clone(), why);
    }
    if before.get("/spec/volumeAttributesClassName").is_some()
        && after.get("/spec/volumeAttributesClassName").is_none()
    {
        let why = "update from non-nil value to nil is forbidden";
        causes.forbidden(&Path::root("spec.volumeAttributesClassName"), why);
    }
}

/// Whether a volume of the built-in provisioner is given a newer directory of its own, which may be
/// on another node.
fn is_later_generation(before: &Object, after: &Object) -> bool {
    let paths = before.text("/spec/local/path").zip(after.text("/spec/local/path"));
    let is_own = |path: &str| {
        let mut parts = path.rsplit('/');
        let volume = parts.next().and_then(|name| name.split('_').next());
        volume == Some(before.name()) && parts.next() == Some("storage")
    };
    before.annotation(storage::PROVISIONED_BY) == Some(storage::LOCAL_PATH_PROVISIONER)
        && paths.is_some_and(|(old, new)| {
            is_own(old) && is_own(new) && storage::generation(new) > storage::generation(old)
        })
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Capacity"),
        column("Access Modes"),
        column("Reclaim Policy"),
        column("Status"),
        column("Claim"),
        column("StorageClass"),
        column("VolumeAttributesClass"),
        column("Reason"),
        column("Age"),
        wide("VolumeMode"),
    ],
    cells: |object, now| {
        let text = |pointer: &str| object.text(pointer).unwrap_or("");
        let size = object.get("/spec/capacity/storage").and_then(quantity::canonical);
        let claim = object.get("/spec/claimRef").map(|_| {
            format!("{}/{}", text("/spec/claimRef/namespace"), text("/spec/claimRef/name"))
        });
        vec![
            name(object),
            size.unwrap_or_else(|| "0".into()).into(),
            short_modes(object, "/spec/accessModes"),
            text("/spec/persistentVolumeReclaimPolicy").into(),
            phase(object),
            claim.unwrap_or_default().into(),
            storage::class(object).into(),
            or_unset(object, "/spec/volumeAttributesClassName"),
            text("/status/reason").into(),
            age(object, now),
            or_unset(object, "/spec/volumeMode"),
        ]
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    fn volume(change: Value) -> Object {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
        let fields = spec.as_object_mut().expect("an object");
        fields.extend(change.as_object().expect("an object").clone());
        let mut volume = Object::from_value(json!({"spec": spec})).expect("an object");
        PersistentVolumes.set_defaults(&mut volume);
        volume
    }

    #[test]
    fn only_a_later_generation_of_our_provisioner_changes_path_and_node() {
        let at = |provisioner: &str, node: &str, path: &str| {
            let term = json!({"matchFields": [{"key": "metadata.name", "values": [node]}]});
            let affinity = json!({"required": {"nodeSelectorTerms": [term]}});
            let mut volume = volume(json!({"local": {"path": path}, "nodeAffinity": affinity}));
            volume.set("/metadata/name", "v");
            volume.set_annotation(storage::PROVISIONED_BY, provisioner);
            volume
        };
        let ours = storage::LOCAL_PATH_PROVISIONER;
        for (provisioner, path, is_allowed) in [
            (ours, "/b/storage/v_n_c_8", true),
            (ours, "/a/storage/v_n_c_7", false),
            (ours, "/b/storage/v_n_c_6", false),
            (ours, "/b/storage/w_n_c_8", false),
            (ours, "/etc/v_n_c_8", false),
            ("other", "/b/storage/v_n_c_8", false),
        ] {
            let before = at(provisioner, "a", "/a/storage/v_n_c_7");
            let after = at(ours, "b", path).into_value();
            let found = messages(|after, causes| check_change(&before, after, causes), after);
            assert_eq!(found.is_empty(), is_allowed, "{provisioner} {path}: {found:?}");
        }
    }

    #[test]
    fn a_volume_is_in_one_place() {
        let errors = |change| messages(check, volume(change).into_value());
        assert!(errors(json!({"hostPath": {"path": "/data"}})).is_empty());
        assert_eq!(errors(json!({})), ["spec: Required value: must specify a volume type"]);
        assert_eq!(
            errors(json!({"nfs": {"server": "s", "path": "a"}, "csi": {"driver": "d"}})),
            [
                "spec.csi: Forbidden: may not specify more than 1 volume type",
                "spec.nfs.path: Invalid value: \"a\": must be an absolute path",
            ]
        );
        assert_eq!(
            errors(json!({"local": {"path": "/disk"}})),
            ["spec.nodeAffinity: Required value: Local volume requires node affinity"]
        );
        assert_eq!(
            errors(json!({"csi": {"driver": "d", "controllerExpandSecretRef": {"name": "s"}}})),
            [
                "spec.csi.volumeHandle: Required value",
                "spec.csi.controllerExpandSecretRef.namespace: Required value",
            ]
        );
    }

    #[test]
    fn a_volume_stays_where_it_is() {
        let at = |path: &str| volume(json!({"hostPath": {"path": path}}));
        let errors = |before: &Object, after: &Object| {
            let mut causes = Causes::default();
            check_change(before, after, &mut causes);
            causes.into_vec().len()
        };
        assert_eq!((errors(&at("/a"), &at("/a")), errors(&at("/a"), &at("/b"))), (0, 1));
    }

    #[test]
    fn a_row_tells_the_claim() {
        let claimed = volume(json!({
            "hostPath": {"path": "/data"}, "claimRef": {"namespace": "a", "name": "c"},
        }));
        assert_eq!(
            shown(&kinds::PERSISTENT_VOLUME, claimed.into_value()),
            json!([
                "x",
                "1Gi",
                "RWO",
                "Retain",
                "Pending",
                "a/c",
                "",
                "<unset>",
                "",
                "5m",
                "Filesystem"
            ])
        );
    }
}
