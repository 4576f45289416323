//! Checks an object against the schema of its kind, with the error messages of Go's decoder.
//!
//! A value of the wrong type is always an error. An unknown field is dropped, warned of or an
//! error, according to `fieldValidation`. A null is the same as an absent field, and so is an empty
//! optional list or map: Go treats them alike, and a comparison of two objects must not see a
//! meaningless difference. For the same reason a quantity, a time or base64 is rewritten to the
//! form that Go would write.

use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{FieldValidation, Shape};
use crate::object::Object;
use crate::status::Status;
use crate::{bytes, quantity, time};
use object_model::kind::Kind;

/// How many unknown fields are reported for one object.
const UNKNOWN_FIELDS_MAX: usize = 100;

/// Checks an object, and drops nulls and unknown fields. Returns warnings.
pub fn check(
    kind: &Kind,
    object: &mut Object,
    validation: FieldValidation,
) -> Result<Vec<String>, Status> {
    let refuse = |why: String| decoding_error(&kind.version, &kind.kind, &why);
    let unknown = unknown_fields_of(kind, object.as_value_mut()).map_err(refuse)?;
    let errors = unknown.iter().map(|path| unknown_field(path)).collect();
    validation.enforce(errors).map_err(refuse)
}

/// [`unknown_fields_of`] for an object that shares its unchanged parts with the stored one.
pub fn check_changed(kind: &Kind, object: &mut Object) -> Result<Vec<String>, String> {
    object.edit_shallow(|changed| unknown_fields_of(kind, changed))
}

/// The same as [`unknown_fields`] for an object of a kind, which may bring a schema of its own.
pub fn unknown_fields_of(kind: &Kind, object: &mut Value) -> Result<Vec<String>, String> {
    let own = kind.scheme().prune_unknown_fields(object);
    own.unwrap_or_else(|| unknown_fields(&kind.definition, object))
}

/// Checks a value against a definition, and drops nulls and unknown fields. Returns the paths of
/// the unknown fields, or the first type error.
pub fn unknown_fields(definition_name: &str, value: &mut Value) -> Result<Vec<String>, String> {
    let walk = Walk::over(definition_name, value);
    walk.error.map_or(Ok(walk.unknown), Err)
}

/// The message about an unknown field.
pub fn unknown_field(path: &str) -> String {
    format!("unknown field {path:?}")
}

/// The 400 status for an object that cannot be decoded as its kind.
pub fn decoding_error(version: &str, kind: &str, why: &str) -> Status {
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {why}"
    ))
}

impl FieldValidation {
    /// Turns messages about unknown or duplicate fields into warnings, nothing, or an error.
    pub fn enforce(self, errors: Vec<String>) -> Result<Vec<String>, String> {
        match self {
            Self::Ignore => Ok(Vec::new()),
            Self::Warn => Ok(errors),
            Self::Strict if errors.is_empty() => Ok(errors),
            Self::Strict => Err(format!("strict decoding error: {}", errors.join(", "))),
        }
    }
}

/// Drops mistyped fields from a stored value, so that the rest can be read. Returns the first type
/// error, if any.
pub fn salvage(definition_name: &str, value: &mut Value) -> Option<String> {
    Walk::over(definition_name, value).error
}

/// Deserializes a stored object. Also accepts a number for a quantity, which older versions stored
/// as it was sent.
pub fn typed<T: DeserializeOwned>(
    definition_name: &str,
    object: &Object,
) -> Result<T, serde_json::Error> {
    object.typed().or_else(|error| {
        let mut value = object.as_value().clone();
        match salvage(definition_name, &mut value) {
            // By reference, as above: by value, all of `T`'s parser would be compiled a second time.
            None => T::deserialize(&value),
            Some(_) => Err(error),
        }
    })
}

/// The position in the object, as a linked list to the root. It is formatted only for an error.
#[derive(Clone, Copy)]
struct Location<'a> {
    above: Option<&'a Self>,
    step: Step<'a>,
    /// Name of the innermost definition.
    owner: &'a str,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Root,
    Field(&'a str),
    Key(&'a str),
    Item(usize),
}

impl<'a> Location<'a> {
    fn below(&'a self, step: Step<'a>) -> Self {
        Self { above: Some(self), step, owner: self.owner }
    }

    /// `spec.containers[0].image`.
    fn path(&self) -> String {
        let mut path = self.above.map_or_else(String::new, Self::path);
        match self.step {
            Step::Root => {}
            Step::Field(name) | Step::Key(name) => {
                let dot = if path.is_empty() { "" } else { "." };
                let _ = write!(path, "{dot}{name}");
            }
            Step::Item(nth) => {
                let _ = write!(path, "[{nth}]");
            }
        }
        path
    }

    /// `spec.containers.image`.
    fn go_path(&self) -> String {
        let path = self.above.map_or_else(String::new, Self::go_path);
        match self.step {
            Step::Field(name) if path.is_empty() => name.to_owned(),
            Step::Field(name) => format!("{path}.{name}"),
            Step::Root | Step::Key(_) | Step::Item(_) => path,
        }
    }
}

struct Walk {
    unknown: Vec<String>,
    /// The first value of a wrong type.
    error: Option<String>,
}

impl Walk {
    fn over(definition_name: &str, value: &mut Value) -> Self {
        let mut walk = Self { unknown: Vec::new(), error: None };
        let owner = definition_name;
        walk.object(definition_name, value, &Location { above: None, step: Step::Root, owner });
        walk
    }

    /// This method and those below return whether to keep the value; a mistyped one is dropped.
    fn object(
        &mut self,
        definition_name: &str,
        value: &mut Value,
        location: &Location<'_>,
    ) -> bool {
        let Some(definition) = super::get(definition_name) else { return true };
        if definition.opaque {
            return true;
        }
        let Value::Object(fields) = value else {
            return self.mismatch(value, location, &go_name(definition_name));
        };

        fields.retain(|name, value| match definition.fields.get(name) {
            Some(_) if value.is_null() => false,
            // An empty list is meaningful only here: see `Managers::from_request`.
            Some(field) if name == "managedFields" && is_empty(&field.shape, value) => true,
            Some(field) if is_empty(&field.shape, value) && !definition.required.contains(name) => {
                false
            }
            Some(field) => self.value(
                &field.shape,
                value,
                &Location { owner: definition_name, ..location.below(Step::Field(name)) },
            ),
            None => {
                if self.unknown.len() < UNKNOWN_FIELDS_MAX {
                    self.unknown.push(location.below(Step::Field(name)).path());
                }
                false
            }
        });
        true
    }

    fn value(&mut self, shape: &Shape, value: &mut Value, location: &Location<'_>) -> bool {
        match (shape, value) {
            (Shape::Any, _) => true,
            (Shape::Ref(name), value) => self.object(name, value, location),
            (Shape::List(items), Value::Array(values)) => {
                let mut nth = 0;
                values.retain_mut(|value| {
                    let step = Step::Item(nth);
                    nth += 1;
                    self.item(items, value, &location.below(step))
                });
                true
            }
            (Shape::Map(items), Value::Object(fields)) => {
                fields
                    .retain(|key, value| self.item(items, value, &location.below(Step::Key(key))));
                true
            }
            (shape, value) => match canonical(shape, value) {
                Ok(()) => true,
                Err(ScalarError::Type) => self.mismatch(value, location, &go_type(shape)),
                Err(ScalarError::Text(why)) => {
                    self.error.get_or_insert(why);
                    false
                }
            },
        }
    }

    /// Checks an element of a list or a map, where a null becomes the type's zero value.
    fn item(&mut self, shape: &Shape, value: &mut Value, location: &Location<'_>) -> bool {
        if value.is_null() {
            *value = zero(shape);
        }
        self.value(shape, value, location)
    }

    fn mismatch(&mut self, value: &Value, location: &Location<'_>, expected: &str) -> bool {
        if self.error.is_some() {
            return false;
        }

        let actual = match value {
            Value::Null => "null".into(),
            Value::Bool(_) => "bool".into(),
            Value::Number(number) if expected.starts_with("int") && !number.is_i64() => {
                format!("number {number}")
            }
            Value::Number(_) => "number".to_owned(),
            Value::String(_) => "string".into(),
            Value::Array(_) => "array".into(),
            Value::Object(_) => "object".into(),
        };

        self.error = Some(format!(
            "json: cannot unmarshal {actual} into Go struct field {}.{} of type {expected}",
            location.owner.rsplit('.').next().unwrap_or_default(),
            location.go_path()
        ));
        false
    }
}

/// Whether a value is an empty list or map.
fn is_empty(shape: &Shape, value: &Value) -> bool {
    match (shape, value) {
        (Shape::List(_), Value::Array(items)) => items.is_empty(),
        (Shape::Map(_), Value::Object(fields)) => fields.is_empty(),
        _ => false,
    }
}

/// Go's zero value, which a null element decodes to.
fn zero(shape: &Shape) -> Value {
    match shape {
        Shape::Text | Shape::Bytes => json!(""),
        Shape::Int32 | Shape::Int64 | Shape::Number | Shape::IntOrText => json!(0),
        Shape::Boolean => json!(false),
        Shape::Quantity => json!("0"),
        // Raw JSON, such as a value of a CRD's `enum`, can hold null.
        Shape::Ref(name) if super::get(name).is_some_and(|found| found.opaque) => Value::Null,
        Shape::Ref(_) => Value::Object(Map::new()),
        Shape::Time | Shape::MicroTime | Shape::List(_) | Shape::Map(_) | Shape::Any => Value::Null,
    }
}

enum ScalarError {
    /// The value has the wrong JSON type.
    Type,
    /// The JSON type is right, but the text does not parse, for this reason.
    Text(String),
}

/// Checks a scalar, and rewrites it to the form that Go would write.
fn canonical(shape: &Shape, value: &mut Value) -> Result<(), ScalarError> {
    let small = |value: &Value| value.as_i64().is_some_and(|n| i32::try_from(n).is_ok());
    let fits = match shape {
        Shape::Text => value.is_string(),
        Shape::Int32 => small(value),
        Shape::Int64 => value.is_i64(),
        Shape::Number => value.is_number(),
        Shape::Boolean => value.is_boolean(),
        Shape::IntOrText => value.is_string() || small(value),
        Shape::List(_) | Shape::Map(_) => value.is_null(),
        Shape::Ref(_) | Shape::Any => true,
        Shape::Quantity => {
            *value = match quantity::canonical(value) {
                Some(text) => text.into(),
                None => return Err(value.as_str().map_or(ScalarError::Type, bad_quantity)),
            };
            true
        }
        Shape::Time | Shape::MicroTime => {
            let text = value.as_str().ok_or(ScalarError::Type)?;
            let at = time::parse(text).ok_or_else(|| bad_time(text))?;
            let write = if *shape == Shape::Time { time::seconds } else { time::micros };
            *value = write(at).into();
            true
        }
        Shape::Bytes => {
            let read = match &*value {
                Value::String(text) => {
                    bytes::decode(text).map_err(|error| ScalarError::Text(error.to_string()))?
                }
                Value::Array(items) => bytes::from_array(items).ok_or(ScalarError::Type)?,
                _ => return Err(ScalarError::Type),
            };
            *value = bytes::encode(&read).into();
            true
        }
    };
    if fits { Ok(()) } else { Err(ScalarError::Type) }
}

fn bad_quantity(text: &str) -> ScalarError {
    let number = text.trim().trim_start_matches(['+', '-']);
    ScalarError::Text(if number.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        "unable to parse quantity's suffix".into()
    } else {
        "quantities must match the regular expression \
         '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
            .into()
    })
}

fn bad_time(text: &str) -> ScalarError {
    let layout = "2006-01-02T15:04:05Z07:00";
    ScalarError::Text(format!(
        "parsing time {text:?} as {layout:?}: cannot parse {text:?} as \"2006\""
    ))
}

/// The Go type of a definition as the decoder names it: `v1.Container`.
fn go_name(definition_name: &str) -> String {
    let mut parts = definition_name.rsplit('.');
    let name = parts.next().unwrap_or("");
    let package = parts.next().unwrap_or("");
    format!("{package}.{name}")
}

fn go_type(shape: &Shape) -> String {
    match shape {
        Shape::Text => "string".into(),
        Shape::Int32 => "int32".into(),
        Shape::Int64 => "int64".into(),
        Shape::Number => "float64".into(),
        Shape::Boolean => "bool".into(),
        Shape::Quantity => "resource.Quantity".into(),
        Shape::IntOrText => "intstr.IntOrString".into(),
        Shape::Time => "v1.Time".into(),
        Shape::MicroTime => "v1.MicroTime".into(),
        Shape::Bytes => "[]uint8".into(),
        Shape::Ref(name) => go_name(name),
        Shape::List(items) => format!("[]{}", go_type(items)),
        Shape::Map(items) => format!("map[string]{}", go_type(items)),
        Shape::Any => "interface {}".into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;

    fn run(value: Value, validation: FieldValidation) -> (Value, Result<Vec<String>, String>) {
        let mut object = Object::from_value(value).expect("an object");
        let actual = check(&kinds::POD, &mut object, validation).map_err(|status| status.message);
        (object.into_value(), actual)
    }

    #[test]
    fn unknown_fields_are_dropped_warned_of_or_refused() {
        let pod = || json!({"spec": {"foo": 1, "containers": [{"name": "a", "imag": "b"}]}});
        let (left, actual) = run(pod(), FieldValidation::Warn);
        assert_eq!(left, json!({"spec": {"containers": [{"name": "a"}]}}));
        assert_eq!(
            actual,
            Ok(vec![
                "unknown field \"spec.containers[0].imag\"".into(),
                "unknown field \"spec.foo\"".into()
            ])
        );
        assert_eq!(run(pod(), FieldValidation::Ignore).1, Ok(Vec::new()));
        assert_eq!(
            run(pod(), FieldValidation::Strict).1,
            Err(
                "Pod in version \"v1\" cannot be handled as a Pod: strict decoding error: unknown \
                 field \"spec.containers[0].imag\", unknown field \"spec.foo\""
                    .into()
            )
        );
    }

    #[test]
    fn wrong_types_are_refused_in_words_of_go() {
        for (spec, why) in [
            (
                json!({"containers": {}}),
                "json: cannot unmarshal object into Go struct field PodSpec.spec.containers of \
                 type []v1.Container",
            ),
            (
                json!({"containers": [{"image": 5}]}),
                "json: cannot unmarshal number into Go struct field Container.spec.containers.image \
                 of type string",
            ),
            (
                json!({"priority": 1.5}),
                "json: cannot unmarshal number 1.5 into Go struct field PodSpec.spec.priority of \
                 type int32",
            ),
            (
                json!({"overhead": {"cpu": "a lot"}}),
                "quantities must match the regular expression \
                 '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
            ),
        ] {
            let actual = run(json!({"spec": spec}), FieldValidation::Ignore).1;
            let prefix = "Pod in version \"v1\" cannot be handled as a Pod: ";
            assert_eq!(actual, Err(format!("{prefix}{why}")));
        }
    }

    #[test]
    fn empty_lists_and_maps_are_absent_unless_required() {
        let (left, _) = run(
            json!({
                "metadata": {"labels": {}, "finalizers": []},
                "spec": {"containers": [], "nodeSelector": {}, "securityContext": {}},
            }),
            FieldValidation::Strict,
        );
        let expected = json!({"metadata": {}, "spec": {"containers": [], "securityContext": {}}});
        assert_eq!(left, expected);
    }

    #[test]
    fn nulls_are_absent() {
        let (left, _) = run(
            json!({"metadata": {"creationTimestamp": null, "labels": {"a": null}}, "spec": null}),
            FieldValidation::Strict,
        );
        assert_eq!(left, json!({"metadata": {"labels": {"a": ""}}}));
    }

    #[test]
    fn values_take_the_form_go_writes() {
        let limits = |cpu: Value| json!({"containers": [{"resources": {"limits": {"cpu": cpu}}}]});
        for sent in [json!(1), json!(1.0), json!("1000m"), json!(" 1 ")] {
            let (left, _) = run(json!({"spec": limits(sent)}), FieldValidation::Strict);
            assert_eq!(left, json!({"spec": limits(json!("1"))}));
        }
        let secret = |text: &str| {
            let mut secret = json!({"data": {"k": text}});
            unknown_fields(&kinds::SECRET.definition, &mut secret).map(|_| secret)
        };
        assert_eq!(secret("eHh4\neHh4\n"), Ok(json!({"data": {"k": "eHh4eHh4"}})));
        assert_eq!(secret("admin"), Err("illegal base64 data at input byte 4".into()));
        let at = json!({"metadata": {"deletionTimestamp": "2026-01-01T02:00:00.5+02:00"}});
        let (left, _) = run(at, FieldValidation::Strict);
        assert_eq!(left, json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    }

    #[test]
    fn nulls_in_lists_are_zero_values() {
        let spec = json!({
            "containers": [null, {"args": ["a", null], "resources": {"limits": {"cpu": null}}}],
        });
        let (left, actual) = run(json!({"spec": spec}), FieldValidation::Strict);
        assert_eq!(actual, Ok(Vec::new()));
        let expected = json!({"containers": [
            {}, {"args": ["a", ""], "resources": {"limits": {"cpu": "0"}}},
        ]});
        assert_eq!(left, json!({"spec": expected}));
    }

    #[test]
    fn what_has_a_wrong_type_is_dropped_from_a_stored_object() {
        let mut pod = json!({
            "metadata": {"name": "p", "labels": {"a": "b", "c": 1}, "ownerReferences": [{"uid": "u"}]},
            "spec": {"nodeName": "n", "priority": "high", "containers": ["x", {"name": "a"}]},
        });
        let why = salvage(&kinds::POD.definition, &mut pod).expect("three values are wrong");
        assert!(why.contains("cannot unmarshal number into Go struct field ObjectMeta"), "{why}");
        let expected = json!({
            "metadata": {"name": "p", "labels": {"a": "b"}, "ownerReferences": [{"uid": "u"}]},
            "spec": {"nodeName": "n", "containers": [{"name": "a"}]},
        });
        assert_eq!(pod, expected);
    }

    #[test]
    fn numbers_that_were_stored_for_quantities_are_read_into_types() {
        let pod = |spec: Value| {
            let pod = Object::from_value(json!({"spec": spec})).expect("an object");
            typed::<k8s_openapi::api::core::v1::Pod>(&kinds::POD.definition, &pod)
        };
        let limits = json!({"cpu": 1, "memory": "1Gi"});
        let containers = json!([{"name": "c", "resources": {"limits": limits}}]);
        let read = pod(json!({"containers": containers})).expect("a pod");
        let read = serde_json::to_value(read).expect("JSON");
        assert_eq!(
            read["spec"]["containers"][0]["resources"]["limits"],
            json!({"cpu": "1", "memory": "1Gi"})
        );
        assert!(pod(json!({"containers": containers, "priority": "high"})).is_err());
    }

    #[test]
    fn bytes_may_be_an_array_of_numbers() {
        let read = |sent: Value| {
            let mut secret = json!({"data": {"k": sent}});
            unknown_fields(&kinds::SECRET.definition, &mut secret).ok()?;
            Some(secret["data"]["k"].take())
        };
        assert_eq!(read(json!([104, 105, null])), Some(json!("aGkA")));
        assert_eq!(read(json!([])), Some(json!("")));
        for wrong in [json!([256]), json!([-1]), json!([1.5]), json!(["a"])] {
            assert_eq!(read(wrong), None);
        }
    }
}
