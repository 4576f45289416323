//! The OpenAPI schema of a CRD's version: it prunes and defaults custom objects, and has them
//! validated by [`values`] and [`list_type`].
//!
//! The schema is user input: a keyword that is malformed or absent forbids nothing.

use serde_json::{Map, Value};

use super::{list_type, ratchet, values};
use crate::decode::memory_bytes;
use crate::limits::DEFAULTS_MEMORY_MAX;
use crate::schema::{METADATA, salvage, unknown_fields};
use crate::validate::error::{Causes, Path, list};

/// Fields that every object and every embedded object has.
pub(super) const RESOURCE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
pub(super) const EMBEDDED: &str = "x-kubernetes-embedded-resource";
pub(super) const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
pub(super) const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
/// How many unknown fields are reported for one object.
const UNKNOWN_FIELDS_MAX: usize = 100;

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

    /// Drops unknown fields, and mistyped ones in the metadata of embedded objects.
    pub(super) fn prune(&self, object: &mut Map<String, Value>) -> Pruned {
        let mut pruned = Pruned::default();
        let preserve = flag(&self.schema, PRESERVE);
        prune_fields(Some(&self.schema), object, "", true, preserve, &mut pruned);
        pruned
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

    /// Reports values that the schema does not allow, unless the stored object `old` has them too.
    pub(super) fn check(&self, old: Option<&Value>, new: &Value, causes: &mut Causes) {
        // The finalizers of a deleted object stay removable through any version.
        if old.is_some_and(|old| old["metadata"]["deletionTimestamp"].is_null()) {
            values::check_type_meta(&self.schema, new, causes);
        }
        if old.is_some_and(|old| ratchet::changes_only_metadata(old, new)) {
            return;
        }
        self.check_size_of_defaults(old, new, causes);
        values::check(&self.schema, old, new, "", causes);
        list_type::check(&self.schema, old, new, causes);
    }

    /// Like [`Self::check`], for an update of the `status` subresource.
    pub(super) fn check_status(&self, old: &Value, new: &Value, causes: &mut Causes) {
        self.check_size_of_defaults(Some(old), new, causes);
        if let Some(status) = new.get("status") {
            let schema = &self.schema["properties"]["status"];
            values::check(schema, old.get("status"), status, "status", causes);
        }
        list_type::check(&self.schema, Some(old), new, causes);
    }

    fn check_size_of_defaults(&self, old: Option<&Value>, new: &Value, causes: &mut Causes) {
        let fits = |object: &Value| object.as_object().is_none_or(|all| self.defaults_fit(all));
        if !fits(new) && old.is_none_or(fits) {
            let limit = DEFAULTS_MEMORY_MAX >> 20;
            let why = format!("the defaults of its schema would add more than {limit} MiB");
            causes.forbidden(&error_path(""), &why);
        }
    }

    /// Reports a default that its own schema would prune or reject.
    pub(super) fn check_default(schema: &Value, path: &Path, causes: &mut Causes) {
        let default = &schema["default"];
        let mut pruned = Pruned::default();
        prune(Some(schema), &mut default.clone(), "", false, &mut pruned);
        if let Some(why) = &pruned.type_error {
            causes.invalid_without_value(path, why);
        }
        // The fields of metadata need not be declared.
        if !pruned.unknown.is_empty() && !path.as_str().contains("[metadata]") {
            causes.invalid(path, default.clone(), "must not have unknown fields");
        }
        values::check(schema, None, default, path.as_str(), causes);
    }
}

// ---- schema keywords ----

pub(super) fn flag(schema: &Value, name: &str) -> bool {
    schema.get(name).and_then(Value::as_bool).unwrap_or(false)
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

/// Writes `1.0` as `1`, as Go does: its clients cannot read the former into an integer.
fn whole_numbers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(whole_numbers),
        Value::Object(fields) => fields.values_mut().for_each(whole_numbers),
        Value::Number(_) => {
            if let Some(whole) = values::as_integer(value) {
                *value = whole.into();
            }
        }
        _ => {}
    }
}

// ---- pruning ----

/// The fields that pruning has dropped.
#[derive(Default)]
pub(super) struct Pruned {
    /// The paths of the fields that the schema does not have.
    unknown: Vec<String>,
    /// The paths of the fields in embedded metadata that `ObjectMeta` does not have.
    unknown_metadata: Vec<String>,
    /// The error about the first mistyped field in embedded metadata.
    type_error: Option<String>,
}

impl Pruned {
    /// The paths of all unknown fields, or the type error.
    pub(super) fn into_result(mut self) -> Result<Vec<String>, String> {
        self.unknown.append(&mut self.unknown_metadata);
        self.type_error.map_or(Ok(self.unknown), Err)
    }
}

/// Without a schema all fields are pruned. The items of a list that preserves unknown fields
/// `preserve` them too.
fn prune(
    schema: Option<&Value>,
    value: &mut Value,
    path: &str,
    preserve: bool,
    pruned: &mut Pruned,
) {
    let preserve = preserve || schema.is_some_and(|schema| flag(schema, PRESERVE));
    match value {
        Value::Object(fields) => {
            let embedded = schema.is_some_and(|all| flag(all, EMBEDDED));
            prune_fields(schema, fields, path, embedded, preserve, pruned);
            if embedded {
                prune_metadata(fields, &below(path, "metadata"), pruned);
            }
        }
        Value::Array(items) => {
            let schema = schema.and_then(|schema| schema.get("items"));
            for (nth, item) in items.iter_mut().enumerate() {
                prune(schema, item, &format!("{path}[{nth}]"), preserve, pruned);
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
    pruned: &mut Pruned,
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
                prune(Some(schema), value, &path, false, pruned);
                true
            }
            None if preserve
                || schema.is_some_and(|schema| flag(schema, "additionalProperties")) =>
            {
                true
            }
            None => {
                if pruned.unknown.len() < UNKNOWN_FIELDS_MAX {
                    pruned.unknown.push(path);
                }
                false
            }
        }
    });
}

/// Reduces the metadata of an embedded object to the fields and types of `ObjectMeta`.
fn prune_metadata(object: &mut Map<String, Value>, path: &str, pruned: &mut Pruned) {
    let Some(metadata) = object.get_mut("metadata").filter(|given| !given.is_null()) else {
        return;
    };
    match unknown_fields(METADATA, metadata) {
        Ok(fields) => {
            let room = UNKNOWN_FIELDS_MAX.saturating_sub(pruned.unknown_metadata.len());
            pruned.unknown_metadata.extend(fields.iter().take(room).map(|name| below(path, name)));
        }
        Err(why) => {
            pruned.type_error.get_or_insert_with(|| format!("{path}: Invalid value: {why}"));
        }
    }
    if !metadata.is_object() {
        object.remove("metadata");
    }
}

/// Puts the nulls of an apply's `config` back into the pruned result, so that validation refuses
/// them: an applier clears a field by omitting it.
pub fn restore_nulls(schema: &Value, config: &Value, pruned: &mut Value) {
    match (config, pruned) {
        (Value::Object(config), Value::Object(fields)) => {
            for (name, stated) in config.iter().filter(|(name, _)| *name != "metadata") {
                let Some(schema) = property(schema, name) else { continue };
                let has_type = schema.get("type").is_some() || flag(schema, INT_OR_STRING);
                if let Some(value) = fields.get_mut(name) {
                    restore_nulls(schema, stated, value);
                } else if stated.is_null() && has_type {
                    fields.insert(name.clone(), Value::Null);
                }
            }
        }
        (Value::Array(config), Value::Array(items)) => {
            // The stated items keep their order among those of other managers.
            let keys = list(&schema[list_type::LIST_KEYS]);
            let mut items = items.iter_mut();
            for stated in config {
                let is_same = |item: &Value| {
                    let mut keys = keys.iter().filter_map(Value::as_str);
                    keys.all(|key| stated[key].is_null() || stated[key] == item[key])
                };
                if let Some(item) = items.find(|item| is_same(item)) {
                    restore_nulls(&schema["items"], stated, item);
                }
            }
        }
        _ => {}
    }
}

// ---- defaulting ----

fn default(schema: &Value, value: &mut Value) {
    if value.is_null() && !flag(schema, "nullable") {
        *value = schema["default"].clone();
    }
    match value {
        Value::Object(fields) => {
            default_fields(schema, fields);
            // Only in embedded metadata may a default bring unknown fields.
            if flag(schema, EMBEDDED)
                && let Some(metadata) = fields.get_mut("metadata")
            {
                salvage(METADATA, metadata);
            }
        }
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
        structure().check(None, &json!({"spec": spec}), &mut causes);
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
        let pruned = structure().prune(object.as_object_mut().expect("an object"));
        assert_eq!(pruned.unknown, ["spec.more", "status"]);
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
    fn the_api_version_ratchets_only_for_a_deleted_object() {
        let structure = Structure::new(json!({"properties": {"apiVersion": {"enum": ["a/v1"]}}}));
        for (metadata, errors) in [(json!({}), 1), (json!({"deletionTimestamp": "then"}), 0)] {
            let object = json!({"apiVersion": "a/v2", "metadata": metadata});
            let mut causes = Causes::default();
            structure.check(Some(&object), &object, &mut causes);
            assert_eq!(causes.count(), errors);
        }
    }

    #[test]
    fn an_applied_null_returns_to_its_own_item() {
        let item = json!({"properties": {"size": {"type": "integer"}, "untyped": {}}});
        let schema = json!({"x-kubernetes-list-map-keys": ["name"], "items": item});
        let mut pruned = json!([{"name": "a"}, {"name": "b"}]);
        restore_nulls(&schema, &json!([{"name": "b", "size": null, "untyped": null}]), &mut pruned);
        assert_eq!(pruned, json!([{"name": "a"}, {"name": "b", "size": null}]));
    }

    #[test]
    fn a_schema_may_combine_others() {
        let schema = json!({"type": "object", "properties": {"a": {
            "oneOf": [{"required": ["b"]}, {"required": ["c"]}],
        }}});
        let errors = |a: Value| {
            let mut causes = Causes::default();
            Structure::new(schema.clone()).check(None, &json!({"a": a}), &mut causes);
            causes.into_vec().len()
        };
        assert_eq!(
            (errors(json!({"b": 1})), errors(json!({})), errors(json!({"b": 1, "c": 1}))),
            (0, 2, 1)
        );
    }

    #[test]
    fn defaults_that_multiply_are_not_set_and_are_reported() {
        let tenfold = |items, _| {
            json!({
                "properties": {"a": {"default": vec![json!({}); 10], "items": items}},
            })
        };
        for (levels, fits) in [(3, true), (12, false)] {
            let structure = Structure::new((0..levels).fold(json!({}), tenfold));
            let (mut object, mut causes) = (Map::new(), Causes::default());
            structure.default(&mut object);
            assert_eq!(object.contains_key("a"), fits);
            structure.check(None, &object.into(), &mut causes);
            assert_eq!(causes.count(), usize::from(!fits));
        }
    }

    #[test]
    fn a_pattern_that_does_not_compile_refuses() {
        let broken = json!({"pattern": r"\p{Unknown}"});
        for schema in [json!({"not": broken}), json!({"oneOf": [broken, {}]}), broken] {
            let mut causes = Causes::default();
            Structure::new(schema).check(None, &json!("a"), &mut causes);
            assert!(causes.into_vec()[0].message.ends_with(values::UNUSABLE_PATTERN));
        }
    }
}
