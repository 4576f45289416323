//! `PersistentVolumeClaims`: requests for volumes that outlive pods.

use serde_json::{Value, json};

use super::pod;
use super::storage::{
    self, CLASS_ANNOTATION, access_modes, class_name, or_unset, phase, positive, short_modes,
    volume_mode,
};
use super::{ClassChoice, STORAGE_CLASS, storage_class};
use crate::defaults::{Fields, ensure, fill, fill_unset, inner};
use crate::object::Object;
use crate::quantity::{self, Quantity};
use crate::table::{Layout, age, column, name, wide};
use crate::validate::error::{Causes, Path, entries, text};
use crate::validate::{Limits, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

const SIZE: &str = "/spec/resources/requests/storage";

pub(super) struct PersistentVolumeClaims;

impl KindStrategy for PersistentVolumeClaims {
    fn resource(&self) -> Resource {
        Resource::new("", "PersistentVolumeClaim", "persistentvolumeclaims")
            .short("pvc")
            .returned_when_deleted()
            .with_status()
    }
}

impl Scheme for PersistentVolumeClaims {
    fn set_defaults(&self, claim: &mut Object) {
        let fields = claim.content_mut();
        fill(ensure(fields, "status"), "phase", "Pending");
        for amounts in ["capacity", "allocatedResources"] {
            pod::round(ensure(fields, "status"), amounts);
        }
        default_spec(fields);
    }
}

impl CreateStrategy for PersistentVolumeClaims {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"phase": "Pending"}))
    }

    fn default_class(&self, claim: &Object) -> Option<ClassChoice> {
        let named = claim.get("/spec/storageClassName").is_some();
        let named = named || claim.annotation(CLASS_ANNOTATION).is_some();
        let field = "/spec/storageClassName";
        let is_default = storage_class::is_default;
        (!named).then_some(ClassChoice { of: &STORAGE_CLASS, field, is_default })
    }

    fn prepare_for_create(&self, claim: &mut Object) {
        claim.content_mut().get_mut("spec").and_then(Value::as_object_mut).map(sync_data_sources);
        claim.add_finalizer(storage::CLAIM_PROTECTION);
    }
}

impl UpdateStrategy for PersistentVolumeClaims {
    fn prepare_for_update(&self, _: &Object, after: &mut Object) {
        after.content_mut().get_mut("spec").and_then(Value::as_object_mut).map(sync_data_sources);
    }
}

impl Validation for PersistentVolumeClaims {
    fn validate(&self, claim: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let none = Value::Null;
        check_spec(claim.get("/spec").unwrap_or(&none), &Path::root("spec"), causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_change(before, after, causes);
    }

    fn spec_warnings(&self, claim: &Object) -> Vec<String> {
        let mut warnings = Vec::new();
        if claim.annotation(CLASS_ANNOTATION).is_some() {
            warnings.push(format!(
                "metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \
                 \"storageClassName\" attribute instead"
            ));
        }
        warnings.extend(size_warnings(&claim["spec"], &Path::root("spec")));
        warnings
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        check_status(&after["status"], &Path::root("status"), causes);
    }
}

impl TableConvertor for PersistentVolumeClaims {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(PersistentVolumeClaims: DeleteStrategy, Allocation);

/// Sets the defaults of a claim's spec, in a claim or in a template.
pub(super) fn default_spec(owner: &mut Fields) {
    let spec = ensure(owner, "spec");
    fill_unset(spec, "volumeMode", "Filesystem");
    if let Some(resources) = inner(spec, "resources") {
        pod::round(resources, "requests");
        pod::round(resources, "limits");
    }
}

/// Keeps `dataSource` and `dataSourceRef` in step, since a client may know only one of them.
fn sync_data_sources(spec: &mut Fields) {
    // Sources in other namespaces are behind a feature gate that is off.
    if spec.get("dataSourceRef").is_some_and(|source| !text(source, "namespace").is_empty()) {
        spec.remove("dataSourceRef");
    }
    let older = spec.get("dataSource").cloned().filter(|_| spec.get("dataSourceRef").is_none());
    match older {
        Some(older) => {
            let group = text(&older, "apiGroup");
            let known = match text(&older, "kind") {
                "PersistentVolumeClaim" => group.is_empty(),
                "VolumeSnapshot" => group == "snapshot.storage.k8s.io",
                _ => false,
            };
            if known {
                spec.insert("dataSourceRef".into(), older);
            } else {
                // `dataSource` has always been ignored for other kinds.
                spec.remove("dataSource");
            }
        }
        None => {
            let newer = spec.get("dataSourceRef").cloned();
            if let Some(mut newer) = newer {
                newer.as_object_mut().map(|fields| fields.remove("namespace"));
                spec.entry("dataSource").or_insert(newer);
            }
        }
    }
}

/// Validates a claim's spec, in a claim or in a template.
pub(super) fn check_spec(spec: &Value, path: &Path, causes: &mut Causes) {
    if let Some(selector) = spec.get("selector") {
        meta::selector(selector, &path.child("selector"), causes);
    }
    access_modes(spec, path, "at least 1 access mode is required", causes);
    let field = path.child("resources").key("storage");
    match spec.pointer("/resources/requests/storage") {
        None => causes.required(&field, ""),
        Some(size) => positive(size, &field, causes),
    }
    class_name(spec, "storageClassName", path, causes);
    volume_mode(spec, path, causes);
    for field in ["dataSource", "dataSourceRef"] {
        if let Some(source) = spec.get(field) {
            data_source(source, &path.child(field), causes);
        }
    }
    if let (Some(older), Some(newer)) = (spec.get("dataSource"), spec.get("dataSourceRef")) {
        let field = path.child("dataSource");
        let same = |part| text(older, part) == text(newer, part);
        if !text(newer, "namespace").is_empty() {
            let why = "may not be specified when dataSourceRef.namespace is specified";
            causes.invalid(path, field.as_str(), why);
        } else if !["apiGroup", "kind", "name"].into_iter().all(same) {
            causes.invalid(path, field.as_str(), "must match dataSourceRef");
        }
    }
    class_name(spec, "volumeAttributesClassName", path, causes);
}

fn data_source(source: &Value, path: &Path, causes: &mut Causes) {
    for field in ["name", "kind"] {
        if text(source, field).is_empty() {
            causes.required(&path.child(field), "");
        }
    }
    let group = text(source, "apiGroup");
    let kind = text(source, "kind");
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        causes.invalid(path, kind, why);
    }
    if !group.is_empty() {
        causes.invalid_all(&path.child("apiGroup"), group, names::dns_subdomain(group));
    }
    let namespace = text(source, "namespace");
    if !namespace.is_empty() {
        causes.invalid_all(&path.child("namespace"), namespace, names::dns_label(namespace));
    }
}

/// The spec is immutable, except that volume and class may be set once, and a bound claim may be
/// resized.
fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    let mut old = before.clone();
    let mut new = after.clone();
    if old.text("/spec/volumeName").is_none_or(str::is_empty) {
        old.copy(after, "/spec/volumeName");
    }
    let named = after.text("/spec/storageClassName");
    let annotated = before.annotation(CLASS_ANNOTATION);
    let annotation = after.annotation(CLASS_ANNOTATION);
    let moved = annotation.is_none()
        && named == annotated
        && before.get("/spec/storageClassName").is_none();
    if !moved && annotation.unwrap_or("") != annotated.unwrap_or("") {
        let field = Path::root("metadata.annotations").child(CLASS_ANNOTATION);
        causes.invalid(&field, annotation.unwrap_or(""), "field is immutable");
    }
    if before.get("/spec/storageClassName").is_none()
        && named.is_some()
        && annotated.is_none_or(|class| Some(class) == named)
    {
        old.copy(after, "/spec/storageClassName");
    }
    if after.text("/status/phase") == Some("Bound") {
        for field in [SIZE, "/spec/volumeAttributesClassName"] {
            new.copy(before, field);
        }
    }
    if old.get("/spec") != new.get("/spec") {
        let why = "spec is immutable after creation except resources.requests and \
                   volumeAttributesClassName for bound claims";
        causes.forbidden(&Path::root("spec"), why);
    }
    let amount = |object: &Object, pointer: &str| object.get(pointer).and_then(Quantity::from_json);
    let old_size = amount(before, SIZE);
    let new_size = amount(after, SIZE);
    let there = amount(before, "/status/capacity/storage").unwrap_or_default();
    if new_size < old_size && new_size.is_none_or(|size| size <= there) {
        let field = Path::root("spec.resources.requests.storage");
        causes.forbidden(&field, "field can not be less than status.capacity");
    }
    causes.unchanged_at(before, after, "/spec/volumeMode", "volumeMode");
    let class = after.text("/spec/volumeAttributesClassName");
    if before.get("/status/currentVolumeAttributesClassName").is_some()
        && class.is_none_or(str::is_empty)
        && class != before.text("/spec/volumeAttributesClassName")
    {
        let what = if class.is_none() { "nil" } else { "empty string" };
        let why = format!(
            "update to {what} is forbidden when status.currentVolumeAttributesClassName is not nil"
        );
        causes.forbidden(&Path::root("spec.volumeAttributesClassName"), &why);
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Status"),
        column("Volume"),
        column("Capacity"),
        column("Access Modes"),
        column("StorageClass"),
        column("VolumeAttributesClass"),
        column("Age"),
        wide("VolumeMode"),
    ],
    cells: |object, now| {
        let volume = object.text("/spec/volumeName").unwrap_or("");
        let size = object.get("/status/capacity/storage").and_then(quantity::canonical);
        let (size, modes) = match volume {
            "" => ("".into(), "".into()),
            _ => (size.unwrap_or_else(|| "0".into()), short_modes(object, "/status/accessModes")),
        };
        vec![
            name(object),
            phase(object),
            volume.into(),
            size.into(),
            modes,
            storage::class(object).into(),
            or_unset(object, "/spec/volumeAttributesClassName"),
            age(object, now),
            or_unset(object, "/spec/volumeMode"),
        ]
    },
};

pub(super) fn size_warnings(spec: &Value, path: &Path) -> Vec<String> {
    let path = path.child("resources");
    let warning =
        |part| storage::fractional_bytes(&spec["resources"][part], "storage", &path.child(part));
    ["requests", "limits"].into_iter().filter_map(warning).collect()
}

fn check_status(status: &Value, path: &Path, causes: &mut Causes) {
    const RESIZING: [&str; 5] = [
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];
    for field in ["capacity", "allocatedResources"] {
        for (name, amount) in entries(status, field) {
            storage::not_negative(amount, &path.child(field).key(name), causes);
        }
    }
    for field in ["allocatedResourceStatuses", "allocatedResources"] {
        for (name, value) in entries(status, field) {
            let path = path.child(field);
            let wrong = names::qualified_name(name);
            let key = json!(name);
            if wrong.is_empty() && pod::is_native(name) {
                causes.supported(&path, Some(&key), &["storage"]);
            }
            causes.invalid_all(&path, name, wrong);
            if field == "allocatedResourceStatuses" && !RESIZING.iter().any(|known| value == known)
            {
                causes.unsupported(&path, &key, &RESIZING);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use crate::table::shown;

    fn claim(change: Value) -> Object {
        let mut claim = json!({
            "spec": {
                "accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem",
                "resources": {"requests": {"storage": "1Gi"}},
            },
        });
        let spec = claim["spec"].as_object_mut().expect("an object");
        spec.extend(change.as_object().expect("an object").clone());
        Object::from_value(claim).expect("an object")
    }

    fn errors(check: impl Fn(&mut Causes)) -> Vec<String> {
        let mut causes = Causes::default();
        check(&mut causes);
        let causes = causes.into_vec().into_iter();
        causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn a_claim_says_how_much_and_how() {
        let wrong = |change| {
            let claim = claim(change);
            let spec = claim.get("/spec").expect("a spec");
            errors(|causes| check_spec(spec, &Path::root("spec"), causes))
        };
        assert!(wrong(json!({})).is_empty());
        assert_eq!(
            wrong(json!({"accessModes": [], "resources": {}, "volumeMode": "Tape"})),
            [
                "spec.accessModes: Required value: at least 1 access mode is required",
                "spec.resources[storage]: Required value",
                "spec.volumeMode: Unsupported value: \"Tape\": supported values: \"Block\", \
                 \"Filesystem\"",
            ]
        );
    }

    #[test]
    fn only_a_bound_claim_grows() {
        let larger = json!({"resources": {"requests": {"storage": "2Gi"}}});
        let (before, after) = (claim(json!({})), claim(larger.clone()));
        assert_eq!(errors(|causes| check_change(&before, &after, causes)).len(), 1);
        let bound = |mut claim: Object| {
            claim.set("/status", json!({"phase": "Bound", "capacity": {"storage": "1Gi"}}));
            claim
        };
        let (before, after) = (bound(before), bound(after));
        assert!(errors(|causes| check_change(&before, &after, causes)).is_empty());
        assert_eq!(
            errors(|causes| check_change(&after, &before, causes)).len(),
            1,
            "it never shrinks"
        );
    }

    #[test]
    fn a_claim_gets_volume_and_class_once() {
        let given = claim(json!({"volumeName": "v", "storageClassName": "fast"}));
        assert!(errors(|causes| check_change(&claim(json!({})), &given, causes)).is_empty());
        let other = claim(json!({"volumeName": "w", "storageClassName": "fast"}));
        assert_eq!(errors(|causes| check_change(&given, &other, causes)).len(), 1);
    }

    #[test]
    fn the_source_of_data_is_said_in_both_fields() {
        let snapshot =
            json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
        for field in ["dataSource", "dataSourceRef"] {
            let mut claim = claim(json!({field: snapshot}));
            PersistentVolumeClaims.prepare_for_create(&mut claim);
            assert_eq!(claim.get("/spec/dataSource"), Some(&snapshot));
            assert_eq!(claim.get("/spec/dataSourceRef"), Some(&snapshot));
        }
        let mut unknown = claim(json!({"dataSource": {"kind": "Tape", "name": "t"}}));
        PersistentVolumeClaims.prepare_for_create(&mut unknown);
        assert!(unknown.has_finalizer(storage::CLAIM_PROTECTION));
        assert_eq!(unknown.get("/spec/dataSource"), None);
    }

    #[test]
    fn a_row_tells_the_volume() {
        let mut claim = claim(json!({"volumeName": "v", "storageClassName": "fast"}));
        claim.set(
            "/status",
            json!({
                "phase": "Bound", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            }),
        );
        assert_eq!(
            shown(&kinds::PERSISTENT_VOLUME_CLAIM, claim.into_value()),
            json!(["x", "Bound", "v", "1Gi", "RWO", "fast", "<unset>", "5m", "Filesystem"])
        );
    }
}
