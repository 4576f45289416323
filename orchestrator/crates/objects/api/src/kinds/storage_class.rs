//! `StorageClasses`: kinds of volumes that are made on demand.

use std::collections::BTreeSet;

use serde_json::Value;

use super::node_label;
use crate::defaults::fill_unset;
use crate::object::Object;
use crate::table::{Layout, age, column};
use crate::validate::error::{Causes, Path, entries, items, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// Mark the class of claims that name none.
const DEFAULT_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
const PARAMETERS_MAX: usize = 512;
const PARAMETERS_BYTES_MAX: usize = 256 << 10;

pub(super) struct StorageClasses;

impl KindStrategy for StorageClasses {
    fn resource(&self) -> Resource {
        Resource::new("storage.k8s.io", "StorageClass", "storageclasses")
            .short("sc")
            .cluster_scoped()
            .returned_when_deleted()
    }
}

impl Scheme for StorageClasses {
    fn set_defaults(&self, class: &mut Object) {
        fill_unset(class.content_mut(), "reclaimPolicy", "Delete");
        fill_unset(class.content_mut(), "volumeBindingMode", "Immediate");
    }
}

impl Validation for StorageClasses {
    fn validate(&self, class: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(class, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        for field in ["/parameters", "/provisioner", "/reclaimPolicy", "/volumeBindingMode"] {
            causes.immutable(before, after, field);
        }
    }

    fn spec_warnings(&self, class: &Object) -> Vec<String> {
        let terms = items(class.shallow(), "allowedTopologies", &Path::root(""));
        let all = terms.flat_map(|(path, term)| items(term, "matchLabelExpressions", &path));
        all.filter_map(|(path, one)| {
            Some(format!("{path}.key: {}", node_label::deprecation(text(one, "key"))?))
        })
        .collect()
    }
}

impl TableConvertor for StorageClasses {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(StorageClasses: CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

/// Whether claims that name no class are of this one.
pub(super) fn is_default(class: &Object) -> bool {
    DEFAULT_ANNOTATIONS.iter().any(|name| class.annotation(name) == Some("true"))
}

fn check(class: &Object, causes: &mut Causes) {
    let (provisioner, field) =
        (class.text("/provisioner").unwrap_or(""), Path::root("provisioner"));
    if provisioner.is_empty() {
        causes.required(&field, "");
    } else {
        causes.invalid_all(
            &field,
            &provisioner.to_lowercase(),
            names::qualified_name(&provisioner.to_lowercase()),
        );
    }
    parameters(class.shallow(), causes);
    let field = Path::root("reclaimPolicy");
    causes.supported(&field, class.get("/reclaimPolicy"), &["Delete", "Retain"]);
    let modes = ["Immediate", "WaitForFirstConsumer"];
    causes.supported(&Path::root("volumeBindingMode"), class.get("/volumeBindingMode"), &modes);
    let mut seen = BTreeSet::new();
    for (nth, term) in class.items("/allowedTopologies").iter().enumerate() {
        if !seen.insert(term.to_string()) {
            causes.duplicate(
                &Path::root("allowedTopologies").item(nth).child("matchLabelExpressions"),
                "",
            );
        }
        topology(term, &Path::root("allowedTopologies").item(nth), causes);
    }
}

/// Validates the parameters that are passed to the provisioner.
pub(super) fn parameters(class: &Value, causes: &mut Causes) {
    let path = Path::root("parameters");
    let (count, bytes) =
        entries(class, "parameters").fold((0, 0), |(count, bytes), (key, value)| {
            (count + 1, bytes + key.len() + value.as_str().map_or(0, str::len))
        });
    if count > PARAMETERS_MAX {
        causes.too_long(&path, PARAMETERS_MAX);
        return;
    }
    if entries(class, "parameters").any(|(key, _)| key.is_empty()) {
        causes.invalid(&path, "", "field can not be empty.");
    }
    if bytes > PARAMETERS_BYTES_MAX {
        causes.too_long(&path, PARAMETERS_BYTES_MAX);
    }
}

fn topology(term: &Value, path: &Path, causes: &mut Causes) {
    let mut keys = Vec::new();
    for (path, one) in items(term, "matchLabelExpressions", path) {
        let (key, field) = (text(one, "key"), path.child("key"));
        if one.get("values").and_then(Value::as_array).is_none_or(Vec::is_empty) {
            causes.required(&path.child("values"), "");
        }
        let mut seen = Vec::new();
        for (path, value) in items(one, "values", &path) {
            if seen.contains(&value) {
                causes.duplicate(&path, value.clone());
            }
            seen.push(value);
        }
        causes.invalid_all(&field, key, names::qualified_name(key));
        if keys.contains(&key) {
            causes.duplicate(&field, key);
        }
        keys.push(key);
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Provisioner"),
        column("ReclaimPolicy"),
        column("VolumeBindingMode"),
        column("AllowVolumeExpansion"),
        column("Age"),
    ],
    cells: |object, now| {
        let default = if is_default(object) { " (default)" } else { "" };
        let text = |pointer| Value::from(object.text(pointer).unwrap_or(""));
        vec![
            format!("{}{default}", object.name()).into(),
            text("/provisioner"),
            text("/reclaimPolicy"),
            text("/volumeBindingMode"),
            object.flag("/allowVolumeExpansion").into(),
            age(object, now),
        ]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    #[test]
    fn a_class_names_who_makes_its_volumes() {
        let mut class = Object::from_value(json!({"provisioner": "a.b/c"})).expect("an object");
        StorageClasses.set_defaults(&mut class);
        assert!(messages(check, class.as_value().clone()).is_empty());
        let wrong = json!({
            "reclaimPolicy": "Recycle",
            "allowedTopologies": [{"matchLabelExpressions": [{"key": "a", "values": []}]}],
        });
        assert_eq!(
            messages(check, wrong),
            [
                "provisioner: Required value",
                "reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \
                 \"Retain\"",
                "allowedTopologies[0].matchLabelExpressions[0].values: Required value",
            ]
        );
        let row = shown(&kinds::STORAGE_CLASS, class.into_value());
        assert_eq!(row, json!(["x", "a.b/c", "Delete", "Immediate", false, "5m"]));
    }
}
