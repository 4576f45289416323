//! Validation of values by the keywords of an OpenAPI schema, with the messages of kube-openapi.
//!
//! An update is checked only where it changes the stored object: see [`super::ratchet`].

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::list_type::map_key;
use super::ratchet::is_unchanged;
use super::structure::{
    EMBEDDED, INT_OR_STRING, RESOURCE_FIELDS, below, error_path, flag, property,
};
use crate::validate::error::{Causes, Path, append, list, text};
use crate::validate::{meta, names};

pub(super) const UNUSABLE_PATTERN: &str =
    "cannot be checked: the pattern in its definition is invalid or too large";

/// Checks the value at the path `root`, which is empty for a whole object. `old` is the stored value.
pub(super) fn check(
    schema: &Value,
    old: Option<&Value>,
    new: &Value,
    root: &str,
    causes: &mut Causes,
) {
    let mut walk = Walk::new(root);
    walk.value(schema, old, new, "");
    append(causes, walk.causes);
}

/// Checks the `apiVersion` and `kind` of an updated object. They do not ratchet: the stored object
/// was converted to the request's version, so they never seem to change.
pub(super) fn check_type_meta(schema: &Value, object: &Value, causes: &mut Causes) {
    let mut walk = Walk::new("");
    for name in ["apiVersion", "kind"] {
        if let (Some(schema), Some(value)) = (schema["properties"].get(name), object.get(name)) {
            walk.value(schema, None, value, name);
        }
    }
    append(causes, walk.causes);
}

/// The paths that the methods take, and that messages quote, are relative to `root`.
struct Walk<'a> {
    root: &'a str,
    causes: Causes,
    /// How many values were checked. It ranks the branches of `anyOf` and `oneOf` when all fail.
    visited: usize,
}

impl<'a> Walk<'a> {
    fn new(root: &'a str) -> Self {
        Self { root, causes: Causes::default(), visited: 0 }
    }

    fn value(&mut self, schema: &Value, old: Option<&Value>, value: &Value, path: &str) {
        if old.is_some_and(|old| is_unchanged(schema, old, value)) {
            return;
        }
        self.visited += 1;

        if let Some((expected, actual)) = wrong_type(schema, value) {
            self.type_invalid(path, expected, actual);
        }
        if !value.is_null() {
            self.branches(schema, value, path);
        }
        match value {
            Value::Object(fields) => self.fields(schema, old, fields, path),
            Value::Array(items) => self.items(schema, old, items, path),
            Value::String(actual) => self.string(schema, actual, path),
            Value::Number(_) => self.number(schema, value, path),
            Value::Null | Value::Bool(_) => {}
        }
        self.enumeration(schema, value, path);
    }

    fn enumeration(&mut self, schema: &Value, value: &Value, path: &str) {
        // Upstream refuses null even where `enum` lists it.
        let known = list(&schema["enum"]);
        if known.is_empty() || (!value.is_null() && known.contains(value)) {
            return;
        }

        let word =
            |allowed: &Value| allowed.as_str().map_or_else(|| allowed.to_string(), str::to_owned);
        let words: Vec<String> = known.iter().map(word).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.causes.unsupported(&self.field(path), value, &words);
    }

    /// Checks `anyOf`, `oneOf`, `allOf` and `not`. Nothing ratchets within a branch.
    fn branches(&mut self, schema: &Value, value: &Value, path: &str) {
        let root = self.root;
        let check_branch = |branch: &Value| {
            let mut walk = Self::new(root);
            walk.value(branch, None, value, path);
            walk
        };

        for keyword in ["anyOf", "oneOf", "allOf"] {
            let branches = list(&schema[keyword]);
            let mut valid = branches.len();
            let failed = branches.iter().map(check_branch).filter(|walk| walk.causes.count() > 0);
            let failed = failed.inspect(|_| valid -= 1);
            let closest = if keyword == "allOf" {
                failed.for_each(|walk| append(&mut self.causes, walk.causes));
                None
            } else {
                failed.min_by_key(|walk| Reverse(walk.visited))
            };

            if let Some(demand) = unmet_demand(keyword, valid, branches.len()) {
                self.invalid_at_root(&format!("{path:?} must validate {demand}"));
            }
            if let (0, Some(closest)) = (valid, closest) {
                append(&mut self.causes, closest.causes);
            }
        }
        if schema.get("not").is_some_and(|not| check_branch(not).causes.count() == 0) {
            self.invalid_at_root(&format!("{path:?} must not validate the schema (not)"));
        }

        // In `oneOf` and `not`, a pattern that refuses everything could admit the value.
        if list(&schema["oneOf"]).iter().chain(schema.get("not")).any(has_unusable_pattern) {
            self.causes.invalid(&self.field(path), value.clone(), UNUSABLE_PATTERN);
        }
    }

    fn fields(
        &mut self,
        schema: &Value,
        old: Option<&Value>,
        fields: &Map<String, Value>,
        path: &str,
    ) {
        let count = fields.len();
        if let Some(min) = bound(schema, "minProperties").filter(|min| count < *min) {
            self.invalid(path, count.into(), &format!("have at least {min} properties"));
        }
        if let Some(max) = bound(schema, "maxProperties").filter(|max| count > *max) {
            self.causes.too_many(&self.field(path), count, max);
        }

        let is_top_level = self.root.is_empty() && path.is_empty();
        for (name, value) in fields {
            let is_implicit = is_top_level
                && RESOURCE_FIELDS.contains(&name.as_str())
                && schema["properties"].get(name).is_none();
            if !is_implicit && let Some(schema) = property(schema, name) {
                self.value(schema, old.and_then(|old| old.get(name)), value, &below(path, name));
            }
        }

        for name in list(&schema["required"]).iter().filter_map(Value::as_str) {
            if !fields.contains_key(name) {
                self.causes.required(&self.field(&below(path, name)), "");
            }
        }
        // Upstream does not check embedded objects in an update of the status.
        if flag(schema, EMBEDDED) && !is_top_level && self.root != "status" {
            check_embedded(old, fields, &self.field(path), &mut self.causes);
        }
    }

    fn items(&mut self, schema: &Value, old: Option<&Value>, items: &[Value], path: &str) {
        let key = |item: &Value| map_key(schema, item).map(|key| key.to_string());
        // In reverse, so that the first of several items with one key stays in the map.
        let old = old.into_iter().flat_map(list).rev();
        let old: BTreeMap<_, _> = old.filter_map(|item| Some((key(item)?, item))).collect();
        for (nth, item) in items.iter().enumerate() {
            let old = key(item).and_then(|key| old.get(&key).copied());
            self.value(&schema["items"], old, item, &format!("{path}[{nth}]"));
        }

        let count = items.len();
        if let Some(min) = bound(schema, "minItems").filter(|min| count < *min) {
            self.invalid(path, count.into(), &format!("have at least {min} items"));
        }
        if let Some(max) = bound(schema, "maxItems").filter(|max| count > *max) {
            self.causes.too_many(&self.field(path), count, max);
        }
    }

    fn string(&mut self, schema: &Value, actual: &str, path: &str) {
        let length = actual.chars().count();
        let pattern = text(schema, "pattern");
        if let Some(max) = bound(schema, "maxLength").filter(|max| length > *max) {
            self.causes.too_long(&self.field(path), max);
        } else if let Some(min) = bound(schema, "minLength").filter(|min| length < *min) {
            self.invalid(path, actual.into(), &format!("be at least {min} chars long"));
        } else if !pattern.is_empty() {
            match crate::pattern::compile(pattern) {
                Ok(compiled) if compiled.is_match(actual) => {}
                Ok(_) => self.invalid(path, actual.into(), &format!("match '{pattern}'")),
                Err(_) => self.causes.invalid(&self.field(path), actual, UNUSABLE_PATTERN),
            }
        }

        let format = text(schema, "format");
        if !super::formats::allows(format, actual) {
            self.type_invalid(path, format, actual);
        }
    }

    fn number(&mut self, schema: &Value, value: &Value, path: &str) {
        let Some(actual) = value.as_f64() else { return };
        let kind = text(schema, "type");
        let format = number_format(schema);
        let fits = match (kind, format) {
            (_, Some("int32")) => {
                as_integer(value).is_some_and(|whole| i32::try_from(whole).is_ok())
            }
            (_, Some("float")) => actual.abs() <= f64::from(f32::MAX),
            ("integer", _) => as_integer(value).is_some(),
            _ => true,
        };
        if !fits {
            let format = format.map_or_else(
                || "(default format)".to_owned(),
                |name| format!("with format {name}"),
            );
            self.invalid_at_root(&format!(
                "Checked value must be of type {kind} {format} in {path}"
            ));
        }

        if let Some(factor) = schema["multipleOf"].as_f64()
            && !is_multiple(actual, factor)
        {
            self.invalid(path, value.clone(), &format!("be a multiple of {factor}"));
        }

        for (name, exclusive, beyond, words) in [
            ("minimum", "exclusiveMinimum", Ordering::Less, "greater than"),
            ("maximum", "exclusiveMaximum", Ordering::Greater, "less than"),
        ] {
            let limit = &schema[name];
            let Some(order) = limit.as_f64().and_then(|limit| actual.partial_cmp(&limit)) else {
                continue;
            };
            let exclusive = flag(schema, exclusive);
            if order == beyond || (exclusive && order == Ordering::Equal) {
                let or_equal = if exclusive { "" } else { " or equal to" };
                self.invalid(path, value.clone(), &format!("be {words}{or_equal} {limit}"));
            }
        }
    }

    fn field(&self, path: &str) -> Path {
        if path.is_empty() { error_path(self.root) } else { Path::root(self.root).child(path) }
    }

    fn invalid(&mut self, path: &str, value: Value, should: &str) {
        self.causes.invalid(&self.field(path), value, &format!("{path} in body should {should}"));
    }

    /// Adds an error for which upstream names the field only in the message.
    fn invalid_at_root(&mut self, why: &str) {
        self.causes.invalid(&error_path(self.root), "", why);
    }

    fn type_invalid(&mut self, path: &str, expected: &str, actual: &str) {
        let why = format!("{path} in body must be of type {expected}: {actual:?}");
        self.causes.type_invalid(&self.field(path), actual, &why);
    }
}

/// Checks an embedded object's `apiVersion`, `kind` and `metadata`, each only if it has changed.
fn check_embedded(
    old: Option<&Value>,
    fields: &Map<String, Value>,
    path: &Path,
    causes: &mut Causes,
) {
    for name in RESOURCE_FIELDS {
        let value = fields.get(name);
        if old.is_some_and(|old| old.is_object() && old.get(name) == value) {
            continue;
        }

        let field = path.child(name);
        match (name, value) {
            ("metadata", None) => {}
            ("metadata", Some(metadata)) => meta::of_embedded(metadata, &field, causes),
            (_, None) => causes.required(&field, ""),
            (_, Some(given)) if given == "" => causes.invalid(&field, "", "must not be empty"),
            ("kind", Some(Value::String(kind))) => {
                for form in names::joined(&kind.to_lowercase(), names::dns_1035_label, ",") {
                    let why = format!("may have mixed case, but should otherwise match: {form}");
                    causes.invalid(&field, kind.as_str(), &why);
                }
            }
            (_, Some(Value::String(version))) if version.matches('/').count() > 1 => {
                let why = format!("unexpected GroupVersion string: {version}");
                causes.invalid(&field, version.as_str(), &why);
            }
            (_, Some(Value::String(_))) => {}
            (_, Some(other)) => causes.invalid(&field, other.clone(), "must be a string"),
        }
    }
}

/// The demand of `anyOf`, `oneOf` or `allOf`, if `valid` of its `total` branches do not meet it.
fn unmet_demand(keyword: &str, valid: usize, total: usize) -> Option<String> {
    Some(match (keyword, valid) {
        _ if total == 0 => return None,
        ("anyOf", 0) => "at least one schema (anyOf)".into(),
        ("oneOf", 0) => "one and only one schema (oneOf). Found none valid".into(),
        ("oneOf", 2..) => {
            format!("one and only one schema (oneOf). Found {valid} valid alternatives")
        }
        ("allOf", 0) => "all the schemas (allOf). None validated".into(),
        ("allOf", _) if valid < total => "all the schemas (allOf)".into(),
        _ => return None,
    })
}

/// The expected and the actual type, if they differ.
fn wrong_type<'a>(schema: &'a Value, value: &Value) -> Option<(&'a str, &'static str)> {
    let actual = match value {
        Value::Null if flag(schema, "nullable") => return None,
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if as_integer(value).is_some() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let expected =
        if flag(schema, INT_OR_STRING) { "integer,string" } else { text(schema, "type") };

    match (expected, actual) {
        ("", _) | ("number", "integer") | ("integer,string", "integer" | "string") => None,
        _ if expected == actual => None,
        // For some values, upstream names the formats in place of the types.
        _ => Some(match (number_format(schema), actual) {
            (Some(format), "number") => (format, "float64"),
            (Some(format), "boolean" | "object") => (format, ""),
            _ => (expected, actual),
        }),
    }
}

/// The `format` of a number, if it is known for the schema's type.
fn number_format(schema: &Value) -> Option<&str> {
    let format = text(schema, "format");
    match (text(schema, "type"), format) {
        ("integer", "int32" | "int64") | ("number", "float" | "double") => Some(format),
        _ => None,
    }
}

/// A whole number within the range of Go's `int64`, also if it is written as `1.0`.
pub(super) fn as_integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_f64()?.to_string().parse().ok())
}

/// Decimal fractions are inexact: 0.3 is a multiple of 0.1.
fn is_multiple(number: f64, factor: f64) -> bool {
    let times = number / factor;
    let tolerance = if factor.fract() == 0.0 { 0.0 } else { 1e-9 };
    (times - times.round()).abs() <= tolerance * times.abs()
}

fn bound(schema: &Value, name: &str) -> Option<usize> {
    schema.get(name).and_then(Value::as_u64).and_then(|bound| usize::try_from(bound).ok())
}

/// Whether a schema has, at any depth, a pattern that does not compile.
fn has_unusable_pattern(schema: &Value) -> bool {
    let lists = ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|word| schema[word].as_array());
    let single = ["not", "items"].into_iter().filter_map(|word| schema.get(word));
    let properties = schema["properties"].as_object().into_iter().flat_map(Map::values);
    schema["pattern"].as_str().is_some_and(|pattern| crate::pattern::compile(pattern).is_err())
        || lists.flatten().chain(single).chain(properties).any(has_unusable_pattern)
}
