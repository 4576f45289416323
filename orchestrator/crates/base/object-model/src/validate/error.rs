//! Field errors, with the messages of upstream's `field.Error`.

use serde_json::Value;

use crate::object::Object;
use crate::status::Cause;
use crate::{Kind, Status};

/// How many errors are kept for one object; a broken object may have any number.
const CAUSES_MAX: usize = 100;
/// No error is added to so much text: each may quote a long key, pattern or list of values.
const CAUSES_BYTES_MAX: usize = 1 << 20;

/// Protocols of ports.
pub const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];

/// The path of a field, like upstream's `field.Path`: `spec.containers[0].image`.
#[derive(Debug, Clone)]
pub struct Path(String);

impl std::fmt::Display for Path {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Path {
    /// The path of a top-level field.
    pub fn root(name: &str) -> Self {
        Self(name.to_owned())
    }

    /// The path of a field of this struct.
    pub fn child(&self, name: &str) -> Self {
        if self.0.is_empty() { Self::root(name) } else { Self([&self.0, ".", name].concat()) }
    }

    /// The path of an item of this list.
    pub fn item(&self, nth: usize) -> Self {
        match "0123456789".get(nth..=nth) {
            Some(digit) => self.key(digit),
            None => self.key(&nth.to_string()),
        }
    }

    /// The path of an entry of this map.
    pub fn key(&self, key: &str) -> Self {
        Self([&self.0, "[", key, "]"].concat())
    }

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{text:?}"),
        other => other.to_string(),
    }
}

fn cause(reason: &'static str, field: &str, message: String) -> Cause {
    Cause { reason, message, field: field.to_owned() }
}

/// A `Required value` error.
pub fn required(field: &str, why: &str) -> Cause {
    let message =
        if why.is_empty() { "Required value".into() } else { format!("Required value: {why}") };
    cause("FieldValueRequired", field, message)
}

/// An `Invalid value` error.
pub fn invalid_value(field: &str, value: &Value, why: &str) -> Cause {
    let message = format!("Invalid value: {}: {why}", show(value));
    cause("FieldValueInvalid", field, message)
}

/// Validates a name and returns the error messages.
pub type NameForm = fn(&str) -> Vec<String>;

/// Collects field errors, like upstream's `field.ErrorList`.
#[derive(Debug, Default)]
pub struct Causes {
    errors: Vec<Cause>,
    warnings: Vec<Cause>,
}

impl Causes {
    /// The errors, in the order in which they were added.
    pub fn into_vec(self) -> Vec<Cause> {
        self.errors
    }

    /// The 422 status for an object, if there are errors.
    pub fn into_result(self, kind: &Kind, name: &str) -> Result<(), Status> {
        if self.errors.is_empty() { Ok(()) } else { Err(Status::invalid(kind, name, self.errors)) }
    }

    fn push(&mut self, cause: Cause) {
        if !self.is_full() {
            self.errors.push(cause);
        }
    }

    /// The number of errors so far.
    pub fn count(&self) -> usize {
        self.errors.len()
    }

    /// Whether further errors are dropped.
    #[doc(hidden)]
    pub fn is_full(&self) -> bool {
        let bytes = self.errors.iter().map(|cause| cause.field.len() + cause.message.len());
        self.errors.len() >= CAUSES_MAX || bytes.sum::<usize>() >= CAUSES_BYTES_MAX
    }

    /// Appends a detail to the last error.
    pub fn explain(&mut self, why: &str) {
        if !self.is_full()
            && let Some(last) = self.errors.last_mut()
        {
            last.message = format!("{}: {why}", last.message);
        }
    }

    /// Adds a `Required value` error.
    pub fn required(&mut self, field: &Path, why: &str) {
        self.push(required(&field.0, why));
    }

    /// Adds an `Invalid value` error.
    pub fn invalid(&mut self, field: &Path, value: impl Into<Value>, why: &str) {
        self.push(invalid_value(&field.0, &value.into(), why));
    }

    /// The value's type or format differs from its schema.
    #[doc(hidden)]
    pub fn type_invalid(&mut self, field: &Path, value: &str, why: &str) {
        self.push(Cause {
            reason: "FieldValueTypeInvalid",
            ..invalid_value(&field.0, &value.into(), why)
        });
    }

    /// An `Invalid value` error that does not show the value.
    pub fn invalid_without_value(&mut self, field: &Path, why: &str) {
        self.push(cause("FieldValueInvalid", &field.0, format!("Invalid value: {why}")));
    }

    /// One `Invalid value` error for each message.
    #[doc(hidden)]
    pub fn invalid_all(&mut self, field: &Path, value: &str, why: Vec<String>) {
        for why in why {
            self.invalid(field, value, &why);
        }
    }

    /// Adds a `Forbidden` error.
    pub fn forbidden(&mut self, field: &Path, why: &str) {
        let message = if why.is_empty() { "Forbidden".into() } else { format!("Forbidden: {why}") };
        self.push(cause("FieldValueForbidden", &field.0, message));
    }

    #[doc(hidden)]
    pub fn duplicate(&mut self, field: &Path, value: impl Into<Value>) {
        let message = format!("Duplicate value: {}", show(&value.into()));
        self.push(cause("FieldValueDuplicate", &field.0, message));
    }

    /// Adds a `Not found` error.
    pub fn not_found(&mut self, field: &Path, value: &str) {
        self.push(cause("FieldValueNotFound", &field.0, format!("Not found: {value:?}")));
    }

    /// Adds a `Too long` error.
    pub fn too_long(&mut self, field: &Path, bytes_max: usize) {
        let unit = if bytes_max == 1 { "byte" } else { "bytes" };
        let message = format!("Too long: may not be more than {bytes_max} {unit}");
        self.push(cause("FieldValueTooLong", &field.0, message));
    }

    #[doc(hidden)]
    pub fn too_many(&mut self, field: &Path, count: usize, max: usize) {
        let unit = if max == 1 { "item" } else { "items" };
        let message = format!("Too many: {count}: must have at most {max} {unit}");
        self.push(cause("FieldValueTooMany", &field.0, message));
    }

    /// The value must be in `known`; absence is left to defaults and [`Causes::required`].
    pub fn supported(&mut self, field: &Path, value: Option<&Value>, known: &[&str]) {
        let Some(value) = value else { return };
        if !known.iter().any(|allowed| value == allowed) {
            self.unsupported(field, value, known);
        }
    }

    /// An `Unsupported value` error that lists the `known` values.
    pub fn unsupported(&mut self, field: &Path, value: &Value, known: &[&str]) {
        let quoted: Vec<String> = known.iter().map(|allowed| format!("{allowed:?}")).collect();
        let message =
            format!("Unsupported value: {}: supported values: {}", show(value), quoted.join(", "));
        self.push(cause("FieldValueNotSupported", &field.0, message));
    }

    /// The string is required and must be in `known`.
    #[doc(hidden)]
    pub fn one_of(&mut self, field: &Path, value: &str, known: &[&str]) {
        match value {
            "" => self.required(field, ""),
            value => self.supported(field, Some(&value.into()), known),
        }
    }

    /// A field of `owner`, which is at `path`, is required and must be a name of this form.
    pub fn name(&mut self, owner: &Value, field: &str, path: &Path, form: NameForm) {
        match text(owner, field) {
            "" => self.required(&path.child(field), ""),
            name => self.invalid_all(&path.child(field), name, form(name)),
        }
    }

    /// Like [`Self::name`], for an optional field.
    #[doc(hidden)]
    pub fn optional_name(&mut self, owner: &Value, field: &str, path: &Path, form: NameForm) {
        if !text(owner, field).is_empty() {
            self.name(owner, field, path, form);
        }
    }

    /// The number must not be negative.
    #[doc(hidden)]
    pub fn not_negative(&mut self, field: &Path, value: Option<&Value>) {
        if let Some(number) = value.and_then(Value::as_i64).filter(|number| *number < 0) {
            self.invalid(field, number, "must be greater than or equal to 0");
        }
    }

    /// The number must be a port.
    pub fn port(&mut self, field: &Path, value: Option<&Value>) {
        let Some(number) = value.and_then(Value::as_i64) else { return };
        if !(1..=65_535).contains(&number) {
            self.invalid(field, number, "must be between 1 and 65535, inclusive");
        }
    }

    /// The value at a pointer must not change.
    pub fn unchanged(&mut self, before: &Object, after: &Object, pointer: &str) {
        let field = pointer.trim_start_matches('/').replace('/', ".");
        self.unchanged_at(before, after, pointer, &field);
    }

    /// Like [`Self::unchanged`], where upstream's generated validation does not show the value.
    pub fn immutable(&mut self, before: &Object, after: &Object, pointer: &str) {
        if !before.same_at(after, pointer) {
            self.invalid(
                &Path::root(&pointer[1..].replace('/', ".")),
                Value::Null,
                "field is immutable",
            );
        }
    }

    /// Like [`Self::unchanged`], reported under the path `field`.
    #[doc(hidden)]
    pub fn unchanged_at(&mut self, before: &Object, after: &Object, pointer: &str, field: &str) {
        if !before.same_at(after, pointer) {
            let value = after.get(pointer).cloned().unwrap_or_default();
            self.invalid(&Path::root(field), value, "field is immutable");
        }
    }
}

/// Adds the errors of another list.
pub fn append(causes: &mut Causes, other: Causes) {
    other.errors.into_iter().for_each(|cause| causes.push(cause));
}

/// The errors so far.
pub fn collected(causes: &Causes) -> &[Cause] {
    &causes.errors
}

/// Keeps the errors that `report` adds as warnings, which refuse nothing.
pub fn as_warnings(causes: &mut Causes, report: impl FnOnce(&mut Causes)) {
    let mut tolerated =
        Causes { errors: std::mem::take(&mut causes.warnings), warnings: Vec::new() };
    report(&mut tolerated);
    causes.warnings = tolerated.errors;
}

/// The texts of the warnings.
pub fn warnings(causes: &Causes) -> impl Iterator<Item = String> {
    causes.warnings.iter().map(|cause| format!("{}: {}", cause.field, cause.message))
}

/// The text at a field, empty when absent.
pub fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or("")
}

/// The number in a field; zero where there is none.
pub fn integer(value: &Value, field: &str) -> i64 {
    value[field].as_i64().unwrap_or(0)
}

/// The strings of the list at a field, each with its path.
pub fn strings<'a>(
    value: &'a Value,
    field: &str,
    path: &Path,
) -> impl Iterator<Item = (Path, &'a str)> + use<'a> {
    items(value, field, path).map(|(path, item)| (path, item.as_str().unwrap_or("")))
}

/// The items of a list; empty for any other value.
#[inline]
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The items of the list at a field, each with its path.
pub fn items<'a>(
    value: &'a Value,
    field: &str,
    path: &Path,
) -> impl Iterator<Item = (Path, &'a Value)> + use<'a> {
    let items = list(&value[field]);
    let path = if items.is_empty() { Path::root("") } else { path.child(field) };
    items.iter().enumerate().map(move |(nth, item)| (path.item(nth), item))
}

/// The entries of the map at a field.
pub fn entries<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    value.get(field).and_then(Value::as_object).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn complaints_read_as_in_kubernetes() {
        let mut causes = Causes::default();
        let path = Path::root("spec").child("ports").item(0);
        causes.required(&path, "");
        causes.invalid(&path, 0, "must be between 1 and 65535, inclusive");
        causes.invalid(&path, json!({"a": "b"}), "bad");
        causes.supported(&path, Some(&json!("x")), &["A", "B"]);
        causes.duplicate(&path, "x");
        causes.forbidden(&path, "no");
        causes.not_found(&path, "v");
        causes.too_many(&path, 3, 2);
        assert_eq!(path.0, "spec.ports[0]");
        let errors: Vec<String> = causes.into_vec().into_iter().map(|c| c.message).collect();
        assert_eq!(
            errors,
            [
                "Required value",
                "Invalid value: 0: must be between 1 and 65535, inclusive",
                "Invalid value: {\"a\":\"b\"}: bad",
                "Unsupported value: \"x\": supported values: \"A\", \"B\"",
                "Duplicate value: \"x\"",
                "Forbidden: no",
                "Not found: \"v\"",
                "Too many: 3: must have at most 2 items",
            ]
        );
    }
}
