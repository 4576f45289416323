//! OpenAPI v2: one document for the whole API.
//!
//! kubectl falls back to it where v3 has no answer: when a file names a kind that this server does
//! not have, or a `List`, and for merge keys. Helm and older clients use only v2. It is built from
//! the same paths and definitions as v3, converted to the v2 dialect.

use serde_json::{Map, Value, json};

use super::REFERENCE;

const REFERENCE_V2: &str = "#/definitions/";

pub(super) fn convert_path(path: &mut Value) {
    for (key, value) in path.as_object_mut().into_iter().flatten() {
        if key == "parameters" { flatten(value) } else { convert_operation(value) }
    }
}

pub(super) fn convert_definition(schema: &mut Value) {
    drop_defaults(schema);
    convert_schema(schema);
}

/// In v2 a parameter has its type inline, not in a `schema`.
fn flatten(parameters: &mut Value) {
    for parameter in
        parameters.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut)
    {
        if let Some(Value::Object(schema)) = parameter.remove("schema") {
            parameter.extend(schema);
        }
    }
}

/// In v2 the body is a parameter, and media types are listed on the operation.
fn convert_operation(operation: &mut Value) {
    flatten(&mut operation["parameters"]);
    let Some(operation) = operation.as_object_mut() else { return };
    let mut parameters = match operation.remove("parameters") {
        Some(Value::Array(parameters)) => parameters,
        _ => Vec::new(),
    };
    if let Some(mut body) = operation.remove("requestBody") {
        let (media, mut schema) = content(&mut body);
        convert_schema(&mut schema);
        operation.insert("consumes".into(), json!(media));
        let required = body["required"] == true;
        parameters
            .push(json!({"name": "body", "in": "body", "required": required, "schema": schema}));
    }
    if !parameters.is_empty() {
        operation.insert("parameters".into(), Value::Array(parameters));
    }
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for response in responses.into_iter().flat_map(Map::values_mut) {
        let (_, mut schema) = content(response);
        if !schema.is_null() {
            convert_schema(&mut schema);
            response["schema"] = schema;
        }
    }
    operation.insert("produces".into(), json!(["application/json", "application/yaml"]));
}

/// Takes the media types and the schema out of a v3 `content`.
fn content(of: &mut Value) -> (Vec<String>, Value) {
    let content = of.as_object_mut().and_then(|of| of.remove("content"));
    let Some(Value::Object(content)) = content else { return (Vec::new(), Value::Null) };
    let media = content.keys().cloned().collect();
    let schema = content.into_iter().next().map(|(_, mut one)| one["schema"].take());
    (media, schema.unwrap_or_default())
}

/// In v2 references have another prefix and may have siblings; a `oneOf` becomes a string.
fn convert_schema(value: &mut Value) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(convert_schema),
        Value::Object(map) => {
            map.values_mut().for_each(convert_schema);
            // Schemas have fields of these names too, whose values are no lists.
            if let Some(all) = map.get("allOf").and_then(Value::as_array).cloned() {
                map.remove("allOf");
                map.extend(
                    all.into_iter().filter_map(|schema| schema.as_object().cloned()).flatten(),
                );
            }
            if map.get("oneOf").is_some_and(Value::is_array) {
                map.remove("oneOf");
                map.insert("type".into(), json!("string"));
            }
            if let Some(Value::String(target)) = map.get_mut("$ref")
                && let Some(name) = target.strip_prefix(REFERENCE)
            {
                *target = format!("{REFERENCE_V2}{name}");
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Upstream publishes defaults in version 3 only.
fn drop_defaults(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    schema.remove("default");
    for (keyword, value) in schema {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(all)) => all.values_mut().for_each(drop_defaults),
            ("items" | "additionalProperties", one) => drop_defaults(one),
            _ => {}
        }
    }
}
