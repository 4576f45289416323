//! Validation of `ObjectMeta` and of label selectors.

use std::collections::BTreeSet;

use serde_json::Value;

use super::error::{Causes, Path, entries, list, text};
use super::names;
use crate::lifecycle::{FOREGROUND, ORPHAN};
use crate::object::Object;
use object_model::kind::Kind;

/// The size limit of an object's annotations, keys and values together.
pub(crate) const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;
const UNQUALIFIED: &str = "name is neither a standard finalizer name nor is it fully qualified";

/// Validates the metadata of an object.
pub fn check(kind: &Kind, object: &Object, causes: &mut Causes) {
    let path = Path::root("metadata");
    let name = path.child("name");
    if object.name().is_empty() {
        causes.required(&name, "name or generateName is required");
    } else {
        causes.invalid_all(&name, object.name(), kind.validation().validate_name(object.name()));
    }

    let Some(metadata) = object.field("metadata") else { return };
    if kind.namespaced
        && let Some(namespace) = object.namespace()
    {
        let field = path.child("namespace");
        causes.invalid_all(&field, namespace, names::dns_label(namespace));
    }

    causes.not_negative(&path.child("generation"), metadata.get("generation"));
    labels(metadata, "labels", &path, causes);
    annotations(metadata, &path, causes);
    finalizers(kind, object, &path, causes);
    owners(metadata, &path, causes);
}

/// Validates the metadata of an object that is embedded in a custom object. It needs no name.
pub(crate) fn of_embedded(metadata: &Value, path: &Path, causes: &mut Causes) {
    let prefix_form = |prefix: &str| names::path_segment(&format!("{prefix}a"));
    causes.optional_name(metadata, "generateName", path, prefix_form);
    causes.optional_name(metadata, "name", path, names::path_segment);
    causes.optional_name(metadata, "namespace", path, names::dns_label);

    causes.not_negative(&path.child("generation"), metadata.get("generation"));
    labels(metadata, "labels", path, causes);
    annotations(metadata, path, causes);
    owners(metadata, path, causes);
    for name in list(&metadata["finalizers"]).iter().filter_map(Value::as_str) {
        causes.invalid_all(&path.child("finalizers"), name, names::qualified_name(name));
    }
}

/// Validates a map of labels.
pub fn labels(owner: &Value, field: &str, path: &Path, causes: &mut Causes) {
    let path = path.child(field);
    for (key, value) in entries(owner, field) {
        causes.invalid_all(&path, key, names::qualified_name(key));
        let value = value.as_str().unwrap_or("");
        causes.invalid_all(&path, value, names::label_value(value));
    }
}

/// Validates the annotations of an object or a template.
pub fn annotations(metadata: &Value, path: &Path, causes: &mut Causes) {
    let path = path.child("annotations");
    let mut bytes = 0;
    for (key, value) in entries(metadata, "annotations") {
        // Upper case is legal in keys of annotations, for reasons of history.
        causes.invalid_all(&path, key, names::qualified_name(&key.to_lowercase()));
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        causes.too_long(&path, ANNOTATIONS_BYTES_MAX);
    }
}

fn finalizers(kind: &Kind, object: &Object, path: &Path, causes: &mut Causes) {
    let path = path.child("finalizers");
    for (nth, finalizer) in object.finalizers().enumerate() {
        causes.invalid_all(&path, finalizer, names::qualified_name(finalizer));
        if names::is_unqualified_finalizer(finalizer) && kind.qualifies_finalizers() {
            causes.invalid(&path.item(nth), finalizer, UNQUALIFIED);
        }
    }
    if object.has_finalizer(ORPHAN) && object.has_finalizer(FOREGROUND) {
        let all = object.get("/metadata/finalizers").cloned().unwrap_or_default();
        let why = format!("finalizer {ORPHAN} and {FOREGROUND} cannot be both set");
        causes.invalid(&path, all, &why);
    }
}

fn owners(metadata: &Value, path: &Path, causes: &mut Causes) {
    let path = path.child("ownerReferences");
    let all = list(&metadata["ownerReferences"]);
    let mut controller = None;
    for (nth, owner) in all.iter().enumerate() {
        let item = path.item(nth);
        for field in ["apiVersion", "kind", "name", "uid"] {
            if text(owner, field).is_empty() {
                causes.required(&item.child(field), "must not be empty");
            }
        }

        let version = text(owner, "apiVersion");
        if version.ends_with('/') || version.matches('/').count() > 1 {
            causes.invalid_field(
                owner,
                "apiVersion",
                &item,
                "must be <group>/<version> or <version>",
            );
        }
        if version == "v1" && owner["kind"] == "Event" {
            causes.invalid(
                &item,
                owner.clone(),
                "/v1, Kind=Event is disallowed from being an owner",
            );
        }

        if owner["controller"] == true {
            let name = format!("{}/{}", text(owner, "kind"), text(owner, "name"));
            let Some(first) = &controller else {
                controller = Some(name);
                continue;
            };
            let why = format!(
                "Only one reference can have Controller set to true. Found \"true\" in references \
                 for {first} and {name}"
            );
            causes.invalid(&path, all, &why);
            // The message holds the whole list: once is enough.
            return;
        }
    }
}

/// Validates a finalizer in the spec of a namespace.
pub fn finalizer(name: &str) -> Vec<String> {
    let mut wrong = names::qualified_name(name);
    wrong.extend(names::is_unqualified_finalizer(name).then(|| UNQUALIFIED.to_owned()));
    wrong
}

/// Validates `generateName`: a name that may end with a dash.
pub(crate) fn name_prefix(kind: &Kind, object: &Object, causes: &mut Causes) {
    if let Some(prefix) = object.text("/metadata/generateName").filter(|prefix| !prefix.is_empty())
    {
        let stem = prefix.strip_suffix('-').filter(|stem| !stem.is_empty());
        let name = stem.map_or_else(|| prefix.to_owned(), |stem| format!("{stem}a"));
        causes.invalid_all(
            &Path::root("metadata.generateName"),
            prefix,
            kind.validation().validate_name(&name),
        );
    }
}

/// Validates the metadata of a claim template, which may have labels and annotations only.
pub fn of_template(template: &Value, path: &Path, causes: &mut Causes) {
    let path = path.child("metadata");
    annotations(&template["metadata"], &path, causes);
    labels(&template["metadata"], "labels", &path, causes);
    for (field, _) in entries(template, "metadata") {
        if field != "labels" && field != "annotations" {
            causes.forbidden(&path.child(field), "cannot be set");
        }
    }
}

/// Validates an update of the metadata: a terminating object gets no new finalizers.
pub(crate) fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    if !before.is_deleting() {
        return;
    }
    let had: BTreeSet<&str> = before.finalizers().collect();
    let new: Vec<&str> = after.finalizers().filter(|finalizer| !had.contains(finalizer)).collect();
    if !new.is_empty() {
        let quoted: Vec<String> = new.iter().map(|finalizer| format!("{finalizer:?}")).collect();
        let why = format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers \
             []string{{{}}}",
            quoted.join(", ")
        );
        causes.forbidden(&Path::root("metadata.finalizers"), &why);
    }
}

/// Validates a `metav1.LabelSelector`: its keys, operators and values.
pub fn selector(value: &Value, path: &Path, causes: &mut Causes) {
    labels(value, "matchLabels", path, causes);
    for (path, one) in super::error::items(value, "matchExpressions", path) {
        expression(one, false, &path, causes);
        let key = text(one, "key");
        causes.invalid_all(&path.child("key"), key, names::qualified_name(key));
        let values = one.get("values").and_then(Value::as_array).into_iter().flatten();
        for (nth, value) in values.enumerate() {
            let value = value.as_str().unwrap_or("");
            causes.invalid_all(&path.child("values").item(nth), value, names::label_value(value));
        }
    }
}

/// Validates an expression's operator and number of values. `Gt` and `Lt` are for nodes only.
pub fn expression(one: &Value, of_nodes: bool, path: &Path, causes: &mut Causes) {
    let values = one.get("values").and_then(Value::as_array).map_or(0, Vec::len);
    let field = path.child("values");
    match text(one, "operator") {
        "In" | "NotIn" if values == 0 => {
            causes.required(&field, "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if values > 0 => {
            let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            causes.forbidden(&field, why);
        }
        "Gt" | "Lt" if of_nodes && values != 1 => {
            let why = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            causes.required(&field, why);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        "Gt" | "Lt" if of_nodes => {}
        other => causes.invalid(&path.child("operator"), other, "not a valid selector operator"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;

    #[test]
    fn a_name_follows_the_rule_of_its_kind() {
        let passes = |kind: &Kind, name: &str| {
            let object = json!({"metadata": {"name": name}});
            let object = Object::from_value(object).expect("an object");
            let mut causes = Causes::default();
            check(kind, &object, &mut causes);
            causes.into_vec().is_empty()
        };
        for (kind, name, good) in [
            (&kinds::SERVICE, "3scale", true),
            (&kinds::SERVICE, "a.b", false),
            (&kinds::NAMESPACE, "7", true),
            (&kinds::CONFIG_MAP, "a.b", true),
            (&kinds::CONFIG_MAP, "a_b", false),
        ] {
            assert_eq!(passes(kind, name), good, "{} {name}", kind.kind);
        }
    }
}
