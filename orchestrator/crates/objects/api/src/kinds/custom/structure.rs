//! Pruning, defaulting and validation of custom objects by the OpenAPI schema in their CRD.
//!
//! The schema is user input: a keyword that is malformed or absent forbids nothing.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::decode::memory_bytes;
use crate::limits::DEFAULTS_MEMORY_MAX;
use crate::schema::{METADATA, unknown_fields};
use crate::validate::error::{Causes, Path};
use crate::validate::meta;

/// Fields that every object and every embedded object has.
pub(super) const RESOURCE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
pub(super) const EMBEDDED: &str = "x-kubernetes-embedded-resource";
pub(super) const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
pub(super) const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
/// How many unknown fields are reported for one object.
const UNKNOWN_FIELDS_MAX: usize = 100;
const UNUSABLE_PATTERN: &str =
    "cannot be checked: the pattern in its definition is invalid or too large";

/// The OpenAPI schema of one version.
#[derive(Debug)]
pub(super) struct Structure {
    schema: Value,
    /// A default lies within a list or a map, so an object can have any number of its copies.
    repeats_defaults: bool,
}

impl Structure {
    pub(super) fn new(mut schema: Value) -> Self {
        whole_numbers(&mut schema);
        Self { repeats_defaults: repeats_defaults(&schema, false), schema }
    }

    /// The schema itself.
    pub(super) fn schema(&self) -> &Value {
        &self.schema
    }

    pub(super) fn into_schema(self) -> Value {
        self.schema
    }

    /// Drops unknown fields, and returns their paths.
    pub(super) fn prune(&self, object: &mut Map<String, Value>) -> Vec<String> {
        let mut unknown = Vec::new();
        prune_fields(
            Some(&self.schema),
            object,
            "",
            true,
            flag(&self.schema, PRESERVE),
            &mut unknown,
        );
        unknown
    }

    /// Sets the schema's defaults. If they are too large it sets none, and [`Self::check`] says so.
    pub(super) fn default(&self, object: &mut Map<String, Value>) {
        if self.defaults_fit(object) {
            default_fields(&self.schema, object);
        }
        object.values_mut().for_each(whole_numbers);
    }

    fn defaults_fit(&self, object: &Map<String, Value>) -> bool {
        !self.repeats_defaults
            || room_after_fields(&self.schema, object, DEFAULTS_MEMORY_MAX).is_some()
    }

    /// Reports values that the schema does not allow.
    pub(super) fn check(&self, object: &Value, causes: &mut Causes) {
        if object.as_object().is_some_and(|object| !self.defaults_fit(object)) {
            let limit = DEFAULTS_MEMORY_MAX >> 20;
            let why = format!("the defaults of its schema would add more than {limit} MiB");
            causes.forbidden(&error_path(""), &why);
        }
        self.value(&self.schema, object, "", causes);
    }

    /// Reports a default that its own schema would prune or reject.
    pub(super) fn check_default(schema: &Value, path: &Path, causes: &mut Causes) {
        let default = &schema["default"];
        let mut unknown = Vec::new();
        prune(Some(schema), &mut default.clone(), "", false, &mut unknown);
        // The fields of metadata need not be declared.
        if !unknown.is_empty() && !path.as_str().contains("[metadata]") {
            causes.invalid(path, default.clone(), "must not have unknown fields");
        }
        Self::new(Value::Null).value(schema, default, path.as_str(), causes);
    }

    fn value(&self, schema: &Value, value: &Value, path: &str, causes: &mut Causes) {
        if value.is_null() && flag(schema, "nullable") {
            return;
        }
        if let Some(expected) = wrong_type(schema, value) {
            let actual = type_of(value);
            let why = format!("{path} in body must be of type {expected}: {actual:?}");
            causes.type_invalid(&error_path(path), actual, &why);
            return;
        }
        self.of_any_type(schema, value, path, causes);
        match value {
            Value::Object(fields) => self.fields(schema, fields, path, causes),
            Value::Array(items) => self.items(schema, items, path, causes),
            Value::String(text) => self.text(schema, text, path, causes),
            Value::Number(_) => number(schema, value, path, causes),
            Value::Null | Value::Bool(_) => {}
        }
    }

    fn passes(&self, schema: &Value, value: &Value, path: &str) -> bool {
        let mut causes = Causes::default();
        self.value(schema, value, path, &mut causes);
        causes.into_vec().is_empty()
    }

    fn of_any_type(&self, schema: &Value, value: &Value, path: &str, causes: &mut Causes) {
        let several = |name: &str| schema.get(name).and_then(Value::as_array);
        if let Some(known) = several("enum")
            && !known.contains(value)
        {
            let word = |allowed: &Value| {
                allowed.as_str().map_or_else(|| allowed.to_string(), str::to_owned)
            };
            let words: Vec<String> = known.iter().map(word).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            causes.unsupported(&error_path(path), value, &words);
        }
        several("allOf")
            .into_iter()
            .flatten()
            .for_each(|schema| self.value(schema, value, path, causes));
        let passing =
            |all: &Vec<Value>| all.iter().filter(|schema| self.passes(schema, value, path)).count();
        if several("anyOf").is_some_and(|all| passing(all) == 0) {
            let why = format!("{path:?} must validate at least one schema (anyOf)");
            causes.invalid(&error_path(path), "", &why);
        }
        if let Some(valid) = several("oneOf").map(passing).filter(|valid| *valid != 1) {
            let found = if valid == 0 {
                "Found none valid".into()
            } else {
                format!("Found {valid} valid alternatives")
            };
            let why = format!("{path:?} must validate one and only one schema (oneOf). {found}");
            causes.invalid(&error_path(path), "", &why);
        }
        if schema.get("not").is_some_and(|not| self.passes(not, value, path)) {
            let why = format!("{path:?} must not validate the schema (not)");
            causes.invalid(&error_path(path), "", &why);
        }

        // In `oneOf` and `not`, a pattern that refuses everything could admit the value.
        if several("oneOf").into_iter().flatten().chain(schema.get("not")).any(has_unusable_pattern)
        {
            causes.invalid(&error_path(path), value.clone(), UNUSABLE_PATTERN);
        }
    }

    fn fields(&self, schema: &Value, fields: &Map<String, Value>, path: &str, causes: &mut Causes) {
        for name in schema.get("required").and_then(Value::as_array).into_iter().flatten() {
            let name = name.as_str().unwrap_or("");
            if !fields.contains_key(name) {
                causes.required(&error_path(&below(path, name)), "");
            }
        }
        for name in ["apiVersion", "kind"].into_iter().filter(|_| flag(schema, EMBEDDED)) {
            let field = error_path(&below(path, name));
            match fields.get(name) {
                None => causes.required(&field, ""),
                Some(actual) if actual == "" => causes.invalid(&field, "", "must not be empty"),
                Some(Value::String(_)) => {}
                Some(other) => causes.invalid(&field, other.clone(), "must be a string"),
            }
        }
        if let Some(metadata) = fields.get("metadata").filter(|_| flag(schema, EMBEDDED)) {
            let field = error_path(&below(path, "metadata"));
            meta::labels(metadata, "labels", &field, causes);
            meta::annotations(metadata, &field, causes);
        }
        let count = fields.len();
        if let Some(max) = bound(schema, "maxProperties").filter(|max| count > *max) {
            causes.too_many(&error_path(path), count, max);
        }
        if let Some(min) = bound(schema, "minProperties").filter(|min| count < *min) {
            let why = format!("{path} in body should have at least {min} properties");
            causes.invalid(&error_path(path), count, &why);
        }
        for (name, value) in fields {
            let is_implicit = path.is_empty()
                && RESOURCE_FIELDS.contains(&name.as_str())
                && schema["properties"].get(name).is_none();
            if let Some(schema) = property(schema, name).filter(|_| !is_implicit) {
                self.value(schema, value, &below(path, name), causes);
            }
        }
    }

    fn items(&self, schema: &Value, items: &[Value], path: &str, causes: &mut Causes) {
        let count = items.len();
        if let Some(max) = bound(schema, "maxItems").filter(|max| count > *max) {
            causes.too_many(&error_path(path), count, max);
        }
        if let Some(min) = bound(schema, "minItems").filter(|min| count < *min) {
            let why = format!("{path} in body should have at least {min} items");
            causes.invalid(&error_path(path), count, &why);
        }
        let keys = schema.get("x-kubernetes-list-map-keys").and_then(Value::as_array);
        let identity = |item: &Value| match (text(schema, "x-kubernetes-list-type"), keys) {
            ("set", _) => Some(item.clone()),
            ("map", Some(keys)) => {
                let keys = keys.iter().filter_map(Value::as_str);
                Some(keys.filter_map(|key| Some((key, item.get(key)?.clone()))).collect())
            }
            _ => None,
        };
        let mut seen = BTreeSet::new();
        for (nth, item) in items.iter().enumerate() {
            let path = format!("{path}[{nth}]");
            if let Some(identity) =
                identity(item).filter(|identity| !seen.insert(identity.to_string()))
            {
                causes.duplicate(&error_path(&path), identity);
            }
            if let Some(schema) = schema.get("items") {
                self.value(schema, item, &path, causes);
            }
        }
    }

    fn text(&self, schema: &Value, actual: &str, path: &str, causes: &mut Causes) {
        let length = actual.chars().count();
        if let Some(max) = bound(schema, "maxLength").filter(|max| length > *max) {
            causes.too_long(&error_path(path), max);
        }
        if let Some(min) = bound(schema, "minLength").filter(|min| length < *min) {
            let why = format!("{path} in body should be at least {min} chars long");
            causes.invalid(&error_path(path), actual, &why);
        }
        let format = text(schema, "format");
        if !super::formats::allows(format, actual) {
            causes.type_invalid(
                &error_path(path),
                actual,
                &format!("{path} in body must be of type {format}: {actual:?}"),
            );
        }
        let pattern = text(schema, "pattern");
        if pattern.is_empty() {
            return;
        }
        let why = match crate::pattern::compile(pattern) {
            Ok(compiled) if compiled.is_match(actual) => return,
            Ok(_) => format!("{path} in body should match '{pattern}'"),
            Err(_) => UNUSABLE_PATTERN.to_owned(),
        };
        causes.invalid(&error_path(path), actual, &why);
    }
}

/// Whether a schema has, at any depth, a pattern that does not compile.
fn has_unusable_pattern(schema: &Value) -> bool {
    let lists = ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|word| schema[word].as_array());
    let single = ["not", "items"].into_iter().filter_map(|word| schema.get(word));
    let properties = schema["properties"].as_object().into_iter().flat_map(Map::values);
    schema["pattern"].as_str().is_some_and(|pattern| crate::pattern::compile(pattern).is_err())
        || lists.flatten().chain(single).chain(properties).any(has_unusable_pattern)
}

// ---- schema keywords ----

fn text<'a>(schema: &'a Value, name: &str) -> &'a str {
    schema.get(name).and_then(Value::as_str).unwrap_or("")
}

fn flag(schema: &Value, name: &str) -> bool {
    schema.get(name).and_then(Value::as_bool).unwrap_or(false)
}

fn bound(schema: &Value, name: &str) -> Option<usize> {
    schema.get(name).and_then(Value::as_u64).and_then(|bound| usize::try_from(bound).ok())
}

/// The schema of a field.
pub(super) fn property<'a>(schema: &'a Value, name: &str) -> Option<&'a Value> {
    let named = schema.get("properties").and_then(|all| all.get(name));
    named.or_else(|| schema.get("additionalProperties").filter(|all| all.is_object()))
}

pub(super) fn below(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

pub(super) fn error_path(path: &str) -> Path {
    Path::root(if path.is_empty() { "<nil>" } else { path })
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The expected type, if the value does not have it.
fn wrong_type<'a>(schema: &'a Value, value: &Value) -> Option<&'a str> {
    let actual = type_of(value);
    if flag(schema, INT_OR_STRING) {
        return (!matches!(actual, "integer" | "string")).then_some("integer,string");
    }
    let expected = text(schema, "type");
    let whole = value.as_f64().is_some_and(|number| number.fract() == 0.0);
    let fits = match expected {
        "" => true,
        "number" => matches!(actual, "number" | "integer"),
        "integer" => actual == "integer" || whole,
        _ => actual == expected,
    };
    (!fits).then_some(expected)
}

fn number(schema: &Value, value: &Value, path: &str, causes: &mut Causes) {
    let Some(actual) = value.as_f64() else { return };
    let kind = text(schema, "type");
    let format = text(schema, "format");
    let fits = match (kind, format) {
        ("integer", "int32") => (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&actual),
        ("number", "float") => actual.abs() <= f64::from(f32::MAX),
        _ => true,
    };
    if !fits {
        causes.invalid(
            &error_path(""),
            "",
            &format!("Checked value must be of type {kind} with format {format} in {path}"),
        );
    }
    let limits = [
        ("maximum", "exclusiveMaximum", Ordering::Greater, "less than"),
        ("minimum", "exclusiveMinimum", Ordering::Less, "greater than"),
    ];
    for (name, exclusive, beyond, words) in limits {
        let Some(limit) = schema.get(name) else { continue };
        let (Some(bound), exclusive) = (limit.as_f64(), flag(schema, exclusive)) else { continue };
        let order = actual.partial_cmp(&bound);
        if order == Some(beyond) || (exclusive && order == Some(Ordering::Equal)) {
            let or_equal = if exclusive { "" } else { " or equal to" };
            let why = format!("{path} in body should be {words}{or_equal} {limit}");
            causes.invalid(&error_path(path), value.clone(), &why);
        }
    }
    if let Some(factor) = schema.get("multipleOf").and_then(Value::as_f64)
        && !is_multiple(actual, factor)
    {
        let why = format!("{path} in body should be a multiple of {factor}");
        causes.invalid(&error_path(path), value.clone(), &why);
    }
}

/// Decimal fractions are inexact: 0.3 is a multiple of 0.1.
fn is_multiple(number: f64, factor: f64) -> bool {
    let times = number / factor;
    let tolerance = if factor.fract() == 0.0 { 0.0 } else { 1e-9 };
    (times - times.round()).abs() <= tolerance * times.abs()
}

/// Writes `1.0` as `1`, as Go does: its clients cannot read the former into an integer.
fn whole_numbers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(whole_numbers),
        Value::Object(fields) => fields.values_mut().for_each(whole_numbers),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) =
                number.as_f64().and_then(|float| float.to_string().parse::<i64>().ok())
            {
                *number = whole.into();
            }
        }
        _ => {}
    }
}

// ---- pruning ----

/// Without a schema all fields are pruned. The items of a list that preserves unknown fields
/// `preserve` them too.
fn prune(
    schema: Option<&Value>,
    value: &mut Value,
    path: &str,
    preserve: bool,
    unknown: &mut Vec<String>,
) {
    let preserve = preserve || schema.is_some_and(|schema| flag(schema, PRESERVE));
    match value {
        Value::Object(fields) => {
            let embedded = schema.is_some_and(|all| flag(all, EMBEDDED));
            prune_fields(schema, fields, path, embedded, preserve, unknown);
            if let Some(metadata) = fields.get_mut("metadata").filter(|_| embedded) {
                let more = unknown_fields(METADATA, metadata).unwrap_or_default();
                let more = more.iter().take(UNKNOWN_FIELDS_MAX.saturating_sub(unknown.len()));
                unknown.extend(more.map(|field| format!("{path}.metadata.{field}")));
            }
        }
        Value::Array(items) => {
            let schema = schema.and_then(|schema| schema.get("items"));
            for (nth, item) in items.iter_mut().enumerate() {
                prune(schema, item, &format!("{path}[{nth}]"), preserve, unknown);
            }
        }
        _ => {}
    }
}

fn prune_fields(
    schema: Option<&Value>,
    fields: &mut Map<String, Value>,
    path: &str,
    is_object: bool,
    preserve: bool,
    unknown: &mut Vec<String>,
) {
    fields.retain(|name, value| {
        if is_object && RESOURCE_FIELDS.contains(&name.as_str()) {
            return true;
        }
        let path = below(path, name);
        match schema.and_then(|schema| property(schema, name)) {
            Some(schema) if value.is_null() => {
                flag(schema, "nullable") || schema.get("default").is_some()
            }
            Some(schema) => {
                prune(Some(schema), value, &path, false, unknown);
                true
            }
            None if preserve
                || schema.is_some_and(|schema| flag(schema, "additionalProperties")) =>
            {
                true
            }
            None => {
                if unknown.len() < UNKNOWN_FIELDS_MAX {
                    unknown.push(path);
                }
                false
            }
        }
    });
}

// ---- defaulting ----

fn default(schema: &Value, value: &mut Value) {
    if value.is_null() && !flag(schema, "nullable") {
        *value = schema["default"].clone();
    }
    match value {
        Value::Object(fields) => default_fields(schema, fields),
        Value::Array(items) => {
            let schema = schema.get("items");
            items
                .iter_mut()
                .for_each(|item| schema.into_iter().for_each(|schema| default(schema, item)));
        }
        _ => {}
    }
}

fn default_fields(schema: &Value, fields: &mut Map<String, Value>) {
    let known = schema.get("properties").and_then(Value::as_object);
    for (name, schema) in known.into_iter().flatten() {
        if let Some(expected) = schema.get("default") {
            fields.entry(name).or_insert_with(|| expected.clone());
        }
    }
    for (name, value) in fields.iter_mut() {
        if let Some(schema) = property(schema, name) {
            default(schema, value);
        }
    }
}

fn repeats_defaults(schema: &Value, is_repeated: bool) -> bool {
    let mut named = schema["properties"].as_object().into_iter().flat_map(Map::values);
    let mut each =
        ["items", "additionalProperties"].into_iter().filter_map(|keyword| schema.get(keyword));
    is_repeated && schema.get("default").is_some()
        || named.any(|child| repeats_defaults(child, is_repeated))
        || each.any(|child| repeats_defaults(child, true))
}

/// What [`default`] would leave of `room` bytes of memory; `None` if it needs more.
fn room_after<'a>(schema: &'a Value, mut value: &'a Value, mut room: usize) -> Option<usize> {
    if value.is_null() && !flag(schema, "nullable") {
        value = &schema["default"];
        room = room.checked_sub(memory_bytes(value))?;
    }
    match (value, schema.get("items")) {
        (Value::Object(fields), _) => room_after_fields(schema, fields, room),
        (Value::Array(items), Some(schema)) => {
            items.iter().try_fold(room, |room, item| room_after(schema, item, room))
        }
        _ => Some(room),
    }
}

fn room_after_fields(
    schema: &Value,
    fields: &Map<String, Value>,
    mut room: usize,
) -> Option<usize> {
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        if let Some(added) = schema.get("default").filter(|_| !fields.contains_key(name)) {
            room = room_after(schema, added, room.checked_sub(name.len() + memory_bytes(added))?)?;
        }
    }
    fields.iter().try_fold(room, |room, (name, value)| {
        property(schema, name).map_or(Some(room), |schema| room_after(schema, value, room))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn structure() -> Structure {
        Structure::new(json!({"type": "object", "properties": {"spec": {
            "type": "object", "required": ["schedule"],
            "properties": {
                "schedule": {"type": "string", "pattern": "^\\S+$", "maxLength": 5},
                "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
                "port": {"x-kubernetes-int-or-string": true},
                "policy": {"type": "string", "enum": ["A", "B"]},
                "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
                "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                "template": {"type": "object", "properties": {"size": {"type": "integer", "default": 3}}},
            },
        }}}))
    }

    fn errors(spec: Value) -> Vec<String> {
        let mut causes = Causes::default();
        structure().check(&json!({"spec": spec}), &mut causes);
        let causes = causes.into_vec().into_iter();
        causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn values_are_what_the_schema_allows() {
        assert!(
            errors(json!({"schedule": "a", "port": "http", "policy": "A", "tags": ["a"]}))
                .is_empty()
        );
        let cases = [
            (json!({}), "spec.schedule: Required value"),
            (
                json!({"schedule": "a", "replicas": "two"}),
                "spec.replicas: Invalid value: \"string\": spec.replicas in body must be of type \
                 integer: \"string\"",
            ),
            (
                json!({"schedule": "a", "replicas": 11}),
                "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or \
                 equal to 10",
            ),
            (
                json!({"schedule": "a b"}),
                "spec.schedule: Invalid value: \"a b\": spec.schedule in body should match '^\\S+$'",
            ),
            (
                json!({"schedule": "abcdef"}),
                "spec.schedule: Too long: may not be more than 5 bytes",
            ),
            (
                json!({"schedule": "a", "policy": "C"}),
                "spec.policy: Unsupported value: \"C\": supported values: \"A\", \"B\"",
            ),
            (json!({"schedule": "a", "tags": ["a", "a"]}), "spec.tags[1]: Duplicate value: \"a\""),
        ];
        for (spec, expected) in cases {
            assert_eq!(errors(spec), [expected]);
        }
    }

    #[test]
    fn unknown_fields_go_unless_they_are_asked_for() {
        let mut object = json!({
            "apiVersion": "a/v1", "metadata": {"name": "x"}, "status": {},
            "spec": {"schedule": "a", "more": 1, "free": {"any": 1}, "labels": {"a": "b"}},
        });
        let unknown = structure().prune(object.as_object_mut().expect("an object"));
        assert_eq!(unknown, ["spec.more", "status"]);
        let spec = json!({"schedule": "a", "free": {"any": 1}, "labels": {"a": "b"}});
        assert_eq!(object["spec"], spec);
        assert_eq!(object["metadata"]["name"], "x");
    }

    #[test]
    fn defaults_are_filled_in_where_their_owner_is() {
        let mut object = json!({"spec": {"template": {}}});
        structure().default(object.as_object_mut().expect("an object"));
        assert_eq!(object, json!({"spec": {"replicas": 1, "template": {"size": 3}}}));
        let mut bare = json!({});
        structure().default(bare.as_object_mut().expect("an object"));
        assert_eq!(bare, json!({}));
    }

    #[test]
    fn a_schema_may_combine_others() {
        let schema = json!({"type": "object", "properties": {"a": {
            "oneOf": [{"required": ["b"]}, {"required": ["c"]}],
        }}});
        let errors = |a: Value| {
            let mut causes = Causes::default();
            Structure::new(schema.clone()).check(&json!({"a": a}), &mut causes);
            causes.into_vec().len()
        };
        assert_eq!(
            (errors(json!({"b": 1})), errors(json!({})), errors(json!({"b": 1, "c": 1}))),
            (0, 1, 1)
        );
    }

    #[test]
    fn defaults_that_multiply_are_not_set_and_are_reported() {
        let tenfold = |items, _| json!({"properties": {"a": {"default": vec![json!({}); 10], "items": items}}});
        for (levels, fits) in [(3, true), (12, false)] {
            let structure = Structure::new((0..levels).fold(json!({}), tenfold));
            let (mut object, mut causes) = (Map::new(), Causes::default());
            structure.default(&mut object);
            assert_eq!(object.contains_key("a"), fits);
            structure.check(&object.into(), &mut causes);
            assert_eq!(causes.count(), usize::from(!fits));
        }
    }

    #[test]
    fn a_pattern_that_does_not_compile_refuses() {
        let broken = json!({"pattern": r"\p{Unknown}"});
        for schema in [json!({"not": broken}), json!({"oneOf": [broken, {}]}), broken] {
            let mut causes = Causes::default();
            Structure::new(schema).check(&json!("a"), &mut causes);
            assert!(causes.into_vec()[0].message.ends_with(UNUSABLE_PATTERN));
        }
    }
}
