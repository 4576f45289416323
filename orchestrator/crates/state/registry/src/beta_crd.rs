//! Reads the CRDs of a store that kube-apiserver wrote. It serves only `v1`, but stores `v1beta1`.

use serde_json::{Value, json};

use api::Object;

const API_VERSION: &str = "apiextensions.k8s.io/v1beta1";
/// The fields that `v1beta1` has in `spec` if all versions agree, with their names in a version.
const COMMON_FIELDS: [(&str, &str); 4] = [
    ("/spec/validation", "schema"),
    ("/spec/subresources", "subresources"),
    ("/spec/additionalPrinterColumns", "additionalPrinterColumns"),
    ("/spec/selectableFields", "selectableFields"),
];
const WEBHOOK_FIELDS: [(&str, &str); 2] = [
    ("webhookClientConfig", "clientConfig"),
    ("conversionReviewVersions", "conversionReviewVersions"),
];

/// Whether a stored value is a CRD in `v1beta1`. Go writes `kind` first, and we write `apiVersion`.
pub(super) fn matches(value: &[u8]) -> bool {
    value
        .strip_prefix(br#"{"kind":"CustomResourceDefinition","apiVersion":""#)
        .or_else(|| value.strip_prefix(br#"{"apiVersion":""#))
        .is_some_and(|rest| rest.starts_with(API_VERSION.as_bytes()))
}

pub(super) fn convert_to_v1(definition: &mut Object) {
    definition.set("/apiVersion", "apiextensions.k8s.io/v1");
    for (old, new) in WEBHOOK_FIELDS {
        if let Some(value) = definition.remove(&format!("/spec/conversion/{old}")) {
            definition.set(&format!("/spec/conversion/webhook/{new}"), value);
        }
    }

    let mut versions = definition.items("/spec/versions").to_vec();
    versions.retain(Value::is_object);
    if let Some(name) = definition.remove("/spec/version")
        && versions.is_empty()
    {
        versions.push(json!({"name": name, "served": true, "storage": true}));
    }
    for (pointer, name) in COMMON_FIELDS {
        if let Some(value) = definition.remove(pointer) {
            versions.iter_mut().for_each(|version| version[name] = value.clone());
        }
    }

    let prunes = definition.remove("/spec/preserveUnknownFields") == Some(Value::Bool(false));
    for version in &mut versions {
        rename_column_paths(version);
        if !prunes {
            let schema = version.pointer_mut("/schema/openAPIV3Schema").map(Value::take);
            let mut schema = schema.unwrap_or_else(|| json!({"type": "object"}));
            preserve_unknown_fields(&mut schema, true);
            version["schema"] = json!({"openAPIV3Schema": schema});
        }
    }
    definition.set("/spec/versions", versions);
}

fn rename_column_paths(version: &mut Value) {
    let columns = version.get_mut("additionalPrinterColumns").and_then(Value::as_array_mut);
    for column in columns.into_iter().flatten().filter_map(Value::as_object_mut) {
        if let Some(path) = column.remove("JSONPath") {
            column.insert("jsonPath".to_owned(), path);
        }
    }
}

/// Turns off pruning at every level of a schema, because `v1` has no switch for the whole CRD.
fn preserve_unknown_fields(schema: &mut Value, is_root: bool) {
    let is_scalar =
        matches!(schema["type"].as_str(), Some("string" | "integer" | "number" | "boolean"));
    if !schema.is_object() || is_scalar || schema["x-kubernetes-int-or-string"] == true {
        return;
    }
    schema["x-kubernetes-preserve-unknown-fields"] = true.into();

    for keyword in ["items", "additionalProperties"] {
        if let Some(child) = schema.get_mut(keyword) {
            preserve_unknown_fields(child, false);
        }
    }
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, child) in properties.into_iter().flatten() {
        if !is_root || name != "metadata" {
            preserve_unknown_fields(child, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn stored(spec: &Value) -> Vec<u8> {
        let head = format!(r#""kind":"CustomResourceDefinition","apiVersion":"{API_VERSION}""#);
        format!(r#"{{{head},"metadata":{{}},"spec":{spec}}}"#).into_bytes()
    }

    #[test]
    fn each_version_gets_the_common_fields() {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let value = stored(&json!({
            "version": "v1",
            "versions": [{"name": "v1"}, {"name": "v2"}],
            "validation": schema,
            "additionalPrinterColumns": [{"JSONPath": ".a"}],
            "conversion": {"webhookClientConfig": {"url": "u"}},
            "preserveUnknownFields": false,
        }));

        let text = codec::text(&value).expect("readable");
        let definition: Value = serde_json::from_slice(&text).expect("JSON");

        let columns = json!([{"jsonPath": ".a"}]);
        let versions = ["v1", "v2"].map(
            |name| json!({"name": name, "schema": schema, "additionalPrinterColumns": columns}),
        );
        let conversion = json!({"webhook": {"clientConfig": {"url": "u"}}});
        assert_eq!(definition["spec"], json!({"versions": versions, "conversion": conversion}));
    }

    #[test]
    fn a_definition_without_pruning_keeps_nested_fields() {
        let schema = json!({"openAPIV3Schema": {"properties": {"spec": {"type": "object"}}}});
        let value = stored(&json!({"version": "v1", "validation": schema}));
        let definition = codec::decode_bytes(&value, 1).expect("readable");
        let kinds = api::kinds::custom::kinds_of(&definition);

        let object = Object::from_value(json!({"a": 1, "spec": {"b": 2}})).expect("an object");
        let object = codec::present(&kinds[0], object);
        assert_eq!([object.int("/a"), object.int("/spec/b")], [Some(1), Some(2)]);
    }
}
