//! Finds the objects in a value: in Lists, in arrays and, for Jsonnet, in fields. Pure.

use serde_json::Value;

use object_model::Object;

/// A group, a version and a kind are shorter. Those of a list are copied into each item.
const TYPE_BYTES_MAX: usize = 512;

/// The objects of a YAML document or JSON value.
pub(crate) fn document(value: Value) -> Result<Vec<Object>, String> {
    let object = match value {
        Value::Null => return Ok(Vec::new()),
        Value::Array(items) => return all(items.into_iter().map(document)),
        value => Object::from_value(value).ok_or("this is not a Kubernetes object")?,
    };
    if let Some(item_kind) = object.kind().strip_suffix("List")
        && object.get("/items").is_some()
    {
        if object.api_version().len() + item_kind.len() > TYPE_BYTES_MAX {
            return Err("the apiVersion or kind of this list is too long".into());
        }
        return all(object.items("/items").iter().cloned().map(|mut item| {
            // The API server leaves the type out of the items of a PodList.
            if item.is_object() && item.get("kind").is_none() {
                item["apiVersion"] = object.api_version().into();
                item["kind"] = item_kind.into();
            }
            document(item)
        }));
    }
    check_identity(&object)?;
    Ok(vec![object])
}

/// The objects of a Jsonnet program's output, which may nest them in fields. `path` leads to `value`.
///
/// An array keeps its order. Fields have none, so their objects are sorted by [`rank`].
pub(crate) fn tree(path: &str, value: Value) -> Result<Vec<Object>, String> {
    let is_typed = ["apiVersion", "kind"].iter().any(|field| value[field].is_string());
    match value {
        Value::Array(items) => {
            let items = items.into_iter().enumerate();
            all(items.map(|(index, item)| tree(&format!("{path}[{index}]"), item)))
        }
        Value::Object(fields) if !is_typed => {
            let fields = fields.into_iter();
            let mut objects =
                all(fields.map(|(name, value)| tree(&format!("{path}.{name}"), value)))?;
            objects.sort_by_key(|object| rank(object.kind()));
            Ok(objects)
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => Err(format!(
            "{path} is not part of a Kubernetes object: add apiVersion and kind, or hide the field \
             with `::`"
        )),
        Value::Object(_) | Value::Null => document(value).map_err(|why| format!("{path}: {why}")),
    }
}

/// Objects that have no order of their own are applied by the rising rank of their kinds.
pub fn rank(kind: &str) -> u8 {
    match kind {
        "Namespace" | "CustomResourceDefinition" => 0,
        // These need the accounts, settings, classes and limits that are applied before them.
        "Pod"
        | "Deployment"
        | "StatefulSet"
        | "DaemonSet"
        | "ReplicaSet"
        | "Job"
        | "CronJob"
        | "ReplicationController"
        | "PersistentVolumeClaim"
        | "Ingress" => 2,
        // Until their servers run, these would have other objects refused.
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" | "APIService" => 3,
        _ => 1,
    }
}

fn all(parts: impl Iterator<Item = Result<Vec<Object>, String>>) -> Result<Vec<Object>, String> {
    Ok(parts.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
}

fn check_identity(object: &Object) -> Result<(), String> {
    for field in ["apiVersion", "kind"] {
        if object.fields().get(field).and_then(Value::as_str).is_none_or(str::is_empty) {
            return Err(format!("{field} is missing or not a string"));
        }
    }
    for field in ["name", "namespace"] {
        let value = object.get(&format!("/metadata/{field}"));
        if value.is_some_and(|value| !value.is_null() && !value.is_string()) {
            return Err(format!("metadata.{field} is not a string; put it in quotes"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_sorted_by_kind_and_arrays_are_not() {
        let of = |kind| json!({"apiVersion": "v1", "kind": kind});
        let kinds = |value| {
            let objects = tree("$", value).expect("objects");
            Vec::from_iter(objects.iter().map(|object| object.kind().to_owned()))
        };
        let nested =
            json!({"a": {"b": of("Pod"), "c": null}, "d": [of("Secret"), of("Namespace")]});
        assert_eq!(kinds(nested), ["Namespace", "Secret", "Pod"]);
        assert_eq!(kinds(json!([of("Pod"), of("Namespace")])), ["Pod", "Namespace"]);
    }

    #[test]
    fn what_is_no_object_is_named_by_its_path() {
        let error = |value| tree("$", value).expect_err("no object");
        assert!(error(json!({"a": [{"replicas": 1}]})).starts_with("$.a[0].replicas is not part"));
        assert!(error(json!({"a": {"kind": "Pod"}})).starts_with("$.a: apiVersion is missing"));
    }
}
