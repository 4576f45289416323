//! Validation that a CRD's schema is *structural*: every field has a type, stated outside `allOf`,
//! `anyOf`, `oneOf` and `not`, so that pruning, defaults and merges need not choose between
//! branches.

use serde_json::{Value, json};

use super::list_type::{LIST_KEYS, LIST_TYPE};
use super::structure::{EMBEDDED, INT_OR_STRING, PRESERVE, RESOURCE_FIELDS, Structure};
use crate::pattern;
use crate::validate::error::{Causes, Path, entries, items, list, text};

const MAP_TYPE: &str = "x-kubernetes-map-type";
const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const UNSUPPORTED: [&str; 7] = [
    "id",
    "$schema",
    "additionalItems",
    "patternProperties",
    "definitions",
    "dependencies",
    "$ref",
];
/// Keywords forbidden in a branch, grouped by the word that the error message uses.
const NOT_IN_BRANCHES: [(&str, &[&str]); 3] = [
    ("empty", &["type", "title", "description", LIST_KEYS, "x-kubernetes-validations"]),
    ("undefined", &["additionalProperties", "default", LIST_TYPE, MAP_TYPE]),
    ("false", &["nullable", PRESERVE, EMBEDDED, INT_OR_STRING]),
];

/// Validates the schema of a version.
pub(super) fn validate(schema: &Value, path: &Path, causes: &mut Causes) {
    if is_set(&schema["nullable"]) {
        causes.forbidden(&path.child("nullable"), "nullable cannot be true at the root");
    }
    if !schema["additionalProperties"].is_null() {
        causes.forbidden(&path.child("additionalProperties"), "must not be used at the root");
    }
    if !matches!(text(schema, "type"), "" | "object") {
        require(schema, ("type", "object"), "at the root", path, causes);
    }
    let (properties, field) = (&schema["properties"], path.child("properties"));
    let mut keywords = entries(properties, "metadata").filter(|(_, value)| is_set(value));
    if keywords.any(|(word, _)| {
        !["type", "properties", "default", "example", "externalDocs"].contains(&word.as_str())
    }) || entries(&properties["metadata"], "properties")
        .any(|(name, _)| name != "name" && name != "generateName")
    {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        causes.forbidden(&field.key("metadata"), why);
    }
    for name in RESOURCE_FIELDS.into_iter().filter(|name| !properties[name]["default"].is_null()) {
        causes.forbidden(
            &field.key(name).child("default"),
            &format!("must not be set in top-level {name}"),
        );
    }
    resource(schema, path, causes);
    node(schema, "at the root", path, causes);
    for (branch_path, branch) in branches(schema, path) {
        complete((schema, path), (branch, &branch_path), causes);
    }
}

/// An update of the `status` subresource is validated by the schema of `status` alone, so no keyword
/// at the root may restrict that field.
pub(super) fn validate_root_with_status(schema: &Value, path: &Path, causes: &mut Causes) {
    let forbidden = [
        "allOf",
        "anyOf",
        "oneOf",
        "not",
        "default",
        "enum",
        "minProperties",
        "maxProperties",
        EMBEDDED,
        INT_OR_STRING,
        MAP_TYPE,
    ];
    if forbidden.into_iter().any(|word| is_set(&schema[word])) {
        let why = "only [Description Type Format Title Maximum ExclusiveMaximum Minimum \
                   ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems \
                   MultipleOf Required Items Properties ExternalDocs Example \
                   XPreserveUnknownFields XValidations] fields are allowed at the root of the \
                   schema if the status subresource is enabled";
        causes.invalid_without_value(path, why);
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(truth) => *truth,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

/// Requires a keyword to have a value; `when` completes the error message.
fn require(
    schema: &Value,
    (word, expected): (&str, &str),
    when: &str,
    path: &Path,
    causes: &mut Causes,
) {
    let why = format!("must be {expected} {when}");
    match text(schema, word) {
        "" => causes.required(&path.child(word), &why),
        given if given != expected => causes.invalid(&path.child(word), given, &why),
        _ => {}
    }
}

fn node(schema: &Value, position: &str, path: &Path, causes: &mut Causes) {
    let has = |word: &str| is_set(&schema[word]);
    keywords(schema, path, causes);
    topology(schema, path, causes);
    if has(EMBEDDED) {
        embedded(schema, path, causes);
    } else if !has("type") && !has(INT_OR_STRING) && !has(PRESERVE) {
        causes.required(&path.child("type"), &format!("must not be empty {position}"));
    }
    for word in [PRESERVE, EMBEDDED].into_iter().filter(|word| has(word) && has(INT_OR_STRING)) {
        causes.invalid(
            &path.child(word),
            true,
            &format!("must be false if {INT_OR_STRING} is true"),
        );
    }
    match &schema["items"] {
        Value::Null if schema["type"] == "array" => {
            causes.required(&path.child("items"), "must be specified")
        }
        Value::Null | Value::Array(_) => {}
        items => node(items, "for specified array items", &path.child("items"), causes),
    }
    let values = &schema["additionalProperties"];
    let field = path.child("additionalProperties");
    if has("properties") && !values.is_null() && values != true {
        causes.forbidden(&field, "additionalProperties and properties are mutual exclusive");
    }
    for (path, one) in
        properties(schema, path).into_iter().chain(values.is_object().then_some((field, values)))
    {
        node(one, "for specified object fields", &path, causes);
    }
    for (path, one) in branches(schema, path) {
        branch(one, &path, causes);
    }
    // Upstream does not look at the defaults within the values of a map.
    if !schema["default"].is_null() && !path.as_str().contains(".additionalProperties") {
        Structure::check_default(schema, &path.child("default"), causes);
    }
}

/// The checks that also apply inside branches.
fn keywords(schema: &Value, path: &Path, causes: &mut Causes) {
    causes.supported(&path.child("type"), schema.get("type").filter(|value| is_set(value)), &TYPES);
    for word in UNSUPPORTED.into_iter().filter(|word| is_set(&schema[word])) {
        causes.forbidden(&path.child(word), &format!("{word} is not supported"));
    }
    if schema["items"].is_array() {
        causes.forbidden(&path.child("items"), "items must be a schema object and not an array");
    }
    if is_set(&schema["uniqueItems"]) {
        let why =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        causes.forbidden(&path.child("uniqueItems"), why);
    }
    if schema[PRESERVE] == false {
        causes.invalid(&path.child(PRESERVE), false, "must be true or undefined");
    }
    if let Some(why) = schema["pattern"].as_str().and_then(pattern::syntax_error) {
        let why = format!("must be a valid regular expression, but isn't: {why}");
        causes.invalid(&path.child("pattern"), text(schema, "pattern"), &why);
    }
}

fn resource(schema: &Value, path: &Path, causes: &mut Causes) {
    for (name, expected) in RESOURCE_FIELDS.into_iter().zip(["string", "string", "object"]) {
        if let Some(field) =
            schema["properties"].get(name).filter(|field| field["type"] != expected)
        {
            let path = path.child("properties").key(name).child("type");
            causes.invalid(&path, text(field, "type"), &format!("must be {expected}"));
        }
    }
}

fn embedded(schema: &Value, path: &Path, causes: &mut Causes) {
    resource(schema, path, causes);
    require(schema, ("type", "object"), &format!("if {EMBEDDED} is true"), path, causes);
    if !schema["additionalProperties"].is_null() {
        causes.forbidden(
            &path.child("additionalProperties"),
            &format!("must not be used if {EMBEDDED} is set"),
        );
    }
    if !is_set(&schema[PRESERVE]) && !is_set(&schema["properties"]) {
        let why = format!("must not be empty if {EMBEDDED} is true without {PRESERVE}");
        causes.required(&path.child("properties"), &why);
    }
}

/// Validates the list type and the map type.
fn topology(schema: &Value, path: &Path, causes: &mut Causes) {
    for (word, of, known) in [
        (MAP_TYPE, "object", &["atomic", "granular"][..]),
        (LIST_TYPE, "array", &["atomic", "set", "map"]),
    ] {
        if is_set(&schema[word]) {
            require(schema, ("type", of), &format!("if {word} is specified"), path, causes);
            causes.supported(&path.child(word), schema.get(word), known);
        }
    }
    if is_set(&schema[LIST_KEYS]) {
        require(schema, (LIST_TYPE, "map"), &format!("if {LIST_KEYS} is non-empty"), path, causes);
    }
    let merged @ ("set" | "map") = text(schema, LIST_TYPE) else { return };
    let item = &schema["items"];
    let field = path.child("items");
    if is_set(&item["nullable"]) {
        causes.forbidden(
            &field.child("nullable"),
            &format!("cannot be nullable when {LIST_TYPE} is {merged}"),
        );
    }
    let granular = match text(item, "type") {
        _ if merged == "map" => return keys(schema, path, causes),
        "array" if !matches!(text(item, LIST_TYPE), "" | "atomic") => LIST_TYPE,
        "object" if item[MAP_TYPE] != "atomic" => MAP_TYPE,
        _ => return,
    };
    let why = format!("must be atomic as item of a list with {LIST_TYPE}=set");
    causes.invalid(&field.child(granular), item[granular].clone(), &why);
}

fn keys(schema: &Value, path: &Path, causes: &mut Causes) {
    let item = &schema["items"];
    let keys = list(&schema[LIST_KEYS]);
    let field = path.child(LIST_KEYS);
    let when = format!("if parent array's {LIST_TYPE} is map");
    if keys.is_empty() {
        causes.required(&field, &format!("must not be empty if {LIST_TYPE} is map"));
    }
    require(item, ("type", "object"), &when, &path.child("items"), causes);
    for (nth, key) in keys.iter().enumerate().filter(|_| item["type"] == "object") {
        let name = key.as_str().unwrap_or("");
        let Some(property) = item["properties"].get(name) else {
            return causes.invalid(&field, keys, "entries must all be names of item properties");
        };
        if keys[..nth].contains(key) {
            return causes.invalid(&field, keys, "must not contain duplicate entries");
        }
        let path = path.child("items.properties").key(name);
        let since = format!("this property is in {LIST_KEYS}, so it");
        if matches!(text(property, "type"), "array" | "object") {
            causes.invalid(&path.child("type"), "object", &format!("must be a scalar type {when}"));
        }
        if !list(&item["required"]).contains(key) && property["default"].is_null() {
            causes.required(
                &path.child("default"),
                &format!("{since} must have a default or be a required property"),
            );
        }
        if is_set(&property["nullable"]) {
            causes.forbidden(&path.child("nullable"), &format!("{since} cannot be nullable"));
        }
    }
}

fn properties<'a>(schema: &'a Value, path: &Path) -> Vec<(Path, &'a Value)> {
    entries(schema, "properties")
        .map(|(name, one)| (path.child("properties").key(name), one))
        .collect()
}

/// The branches, but for the usual way to say "integer or string".
fn branches<'a>(schema: &'a Value, path: &Path) -> Vec<(Path, &'a Value)> {
    let mut all = Vec::from_iter(schema.get("not").map(|not| (path.child("not"), not)));
    for word in ["allOf", "anyOf", "oneOf"].into_iter().filter(|word| is_set(&schema[word])) {
        if word != "anyOf" || schema[word] != json!([{"type": "integer"}, {"type": "string"}]) {
            all.extend(items(schema, word, path));
        }
    }
    all
}

/// A branch validates values and says nothing of their structure.
fn branch(schema: &Value, path: &Path, causes: &mut Causes) {
    keywords(schema, path, causes);
    for (expected, words) in NOT_IN_BRANCHES {
        for word in words.iter().filter(|word| is_set(&schema[**word])) {
            causes.forbidden(&path.child(word), &format!("must be {expected} to be structural"));
        }
    }
    if schema["properties"].get("metadata").is_some() {
        causes.forbidden(
            &path.child("properties").key("metadata"),
            "must not be specified in a nested context",
        );
    }
    let items = schema.get("items").map(|items| (path.child("items"), items));
    for (path, inner) in
        branches(schema, path).into_iter().chain(properties(schema, path)).chain(items)
    {
        branch(inner, &path, causes);
    }
}

/// Every field that a branch of the root mentions must be declared outside the branch.
fn complete((schema, path): (&Value, &Path), (branch, at): (&Value, &Path), causes: &mut Causes) {
    if schema.is_null() {
        return causes.required(path, &format!("because it is defined in {}", at.as_str()));
    }
    for (at, inner) in branches(branch, at) {
        complete((schema, path), (inner, &at), causes);
    }
    if let Some(items) = branch.get("items") {
        complete((&schema["items"], &path.child("items")), (items, &at.child("items")), causes);
    }
    for (name, inner) in entries(branch, "properties") {
        let [path, at] = [path, at].map(|parent| parent.child("properties").key(name));
        complete((&schema["properties"][name], &path), (inner, &at), causes);
    }
}
