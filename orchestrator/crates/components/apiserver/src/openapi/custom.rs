//! The schemas of custom resources as they are published.

use serde_json::{Map, Value, json};

use api::schema::Published;
use api::{Kind, kinds};

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// The definitions of a kind that brings its own schema, and of its list, with their names.
pub(super) fn definitions(kind: &Kind, published: &Published) -> Vec<(String, Value)> {
    let Some(object) = kind.scheme().openapi_schema() else { return Vec::new() };
    let item = json!({"$ref": format!("#/definitions/{}", kind.definition)});
    let gvk = json!({"group": kind.group, "version": kind.version, "kind": kind.list_kind});
    let list = json!({
        "type": "object", "required": ["items"], "x-kubernetes-group-version-kind": [gvk],
        "properties": {"items": {"type": "array", "items": item}},
    });

    let mut all = Vec::new();
    for (suffix, mut schema) in [("", object), ("List", list)] {
        // The fields of all objects and lists are described as those of any built-in kind.
        let model = published.get(&format!("{}{suffix}", kinds::CONFIG_MAP.definition));
        add_metadata(&mut schema, &model.unwrap_or_default(), true);
        all.push((format!("{}{suffix}", kind.definition), schema));
    }
    // A built-in definition keeps its name.
    all.retain(|(name, _)| published.get(name).is_none());
    all
}

fn add_metadata(schema: &mut Value, model: &Value, is_root: bool) {
    children(schema).into_iter().for_each(|child| add_metadata(child, model, false));
    let is_resource = is_root || schema["x-kubernetes-embedded-resource"] == true;
    if is_resource && schema.get("properties").is_none_or(Value::is_object) {
        for field in ["apiVersion", "kind", "metadata"] {
            schema["properties"][field] = model["properties"][field].clone();
        }
    }
}

/// Drops the keywords that OpenAPI v2 cannot express, so that validating clients refuse nothing
/// valid.
pub(super) fn to_v2(schema: &mut Value, is_root: bool) {
    let is_reference = schema.pointer("/allOf/0/$ref").is_some();
    let is_open = schema[PRESERVE] == true || schema["nullable"] == true;
    if let Some(mut required) = schema["required"].as_array().cloned() {
        required
            .retain(|name| schema["properties"][name.as_str().unwrap_or("")]["nullable"] != true);
        schema["required"] = required.into();
    }
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|word, _| match word.as_str() {
            "type" | "x-kubernetes-group-version-kind" if is_root => true,
            _ if is_root && is_open => false,
            "allOf" => is_reference,
            "anyOf" | "oneOf" | "not" | "nullable" | "default" => false,
            "type" | "items" | "properties" | "required" => !is_open,
            _ => true,
        });
    }
    children(schema).into_iter().for_each(|child| to_v2(child, false));
}

fn children(schema: &mut Value) -> Vec<&mut Value> {
    let mut all = Vec::new();
    for (word, value) in schema.as_object_mut().into_iter().flatten() {
        match word.as_str() {
            "items" | "additionalProperties" => all.push(value),
            "properties" => all.extend(value.as_object_mut().into_iter().flat_map(Map::values_mut)),
            _ => {}
        }
    }
    all
}
