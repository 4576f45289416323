//! Field selectors: `metadata.name=a,status.phase!=Running`.
//!
//! Only equality is supported, and only on the fields that Kubernetes offers for each kind, because
//! clients rely on exactly these. Any other field is an error, never ignored: a selector that
//! silently selects everything deletes everything.

use serde_json::Value;

use crate::kind::Kind;
use crate::object::Object;
use crate::status::Status;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    /// The field as the client writes it.
    field: String,
    pointer: String,
    /// The field's index among the kind's selectable fields.
    nth: usize,
    value: String,
    equal: bool,
}

/// All terms must hold. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

const METADATA: &[(&str, &str)] =
    &[("metadata.name", "/metadata/name"), ("metadata.namespace", "/metadata/namespace")];

impl FieldSelector {
    /// Selects the object of one name.
    pub fn name(name: &str) -> Self {
        let (field, pointer) = METADATA[0];
        let term = Term {
            field: field.into(),
            pointer: pointer.into(),
            nth: 0,
            value: name.to_owned(),
            equal: true,
        };
        Self { terms: vec![term] }
    }

    /// Whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// The value a field must have, if the selector names one.
    pub fn required(&self, field: &str) -> Option<&str> {
        let term = self.terms.iter().find(|term| term.equal && term.field == field)?;
        Some(&term.value)
    }

    /// Reads `fieldSelector=` for a kind.
    pub fn parse(kind: &Kind, text: &str) -> Result<Self, Status> {
        let mut terms = Vec::new();
        for part in split(text) {
            if part.is_empty() {
                continue;
            }
            terms.push(term(kind, &part)?);
        }
        Ok(Self { terms })
    }

    /// Whether every term holds for an object, given the nth of its [`values`].
    pub(super) fn matches_values<'a>(&self, value: impl Fn(usize) -> Option<&'a str>) -> bool {
        self.terms.iter().all(|term| (value(term.nth) == Some(term.value.as_str())) == term.equal)
    }

    /// Whether every term holds.
    pub fn matches(&self, object: &Object) -> bool {
        self.terms
            .iter()
            .all(|term| (field_value(object, &term.pointer) == term.value) == term.equal)
    }
}

/// The selectable fields of a kind, each with its JSON pointer.
fn selectable(kind: &Kind) -> impl Iterator<Item = (&str, &str)> {
    let custom =
        kind.scheme().custom_resource().into_iter().flat_map(|custom| custom.selectable_fields());
    METADATA
        .iter()
        .chain(kind.scheme().field_selectors())
        .map(|(name, pointer)| (&**name, &**pointer))
        .chain(custom)
}

/// An object's value for each selectable field.
pub(super) fn values(kind: &Kind, object: &Object) -> Vec<String> {
    selectable(kind).map(|(_, pointer)| field_value(object, pointer)).collect()
}

/// A field as text, the way selectors compare it.
fn field_value(object: &Object, pointer: &str) -> String {
    match object.get(pointer) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Null) | None => match pointer {
            "/spec/unschedulable" | "/spec/hostNetwork" => "false".into(),
            "/status/replicas" | "/status/succeeded" => "0".into(),
            // Old event reporters set `source.component`, new ones `reportingComponent`.
            "/source/component" => {
                object.text("/reportingComponent").unwrap_or_default().to_owned()
            }
            _ => String::new(),
        },
        Some(other) => other.to_string(),
    }
}

/// Splits at unescaped commas; the backslashes stay.
fn split(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut escaped = false;
    for c in text.chars() {
        let last = parts.last_mut().expect("begins with one part");
        match c {
            ',' if !escaped => parts.push(String::new()),
            _ => last.push(c),
        }
        escaped = c == '\\' && !escaped;
    }
    parts
}

fn unescape(value: &str) -> Result<String, Status> {
    let mut plain = String::new();
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(hidden @ ('\\' | ',' | '=')) => plain.push(hidden),
                other => {
                    let sequence = other.map_or_else(|| "\\".into(), |c| format!("\\{c}"));
                    return Err(Status::bad_request(format!(
                        "invalid field selector: invalid escape sequence: {sequence}"
                    )));
                }
            },
            ',' | '=' => {
                return Err(Status::bad_request(format!(
                    "invalid field selector: unescaped character: {c}"
                )));
            }
            _ => plain.push(c),
        }
    }
    Ok(plain)
}

fn term(kind: &Kind, part: &str) -> Result<Term, Status> {
    let Some(at) = part.find('=') else {
        return Err(Status::bad_request(format!(
            "invalid selector: '{part}'; can't understand '{part}'"
        )));
    };
    let left = &part[..at];
    let right = &part[at + 1..];
    let (field, equal) = match left.strip_suffix('!') {
        Some(field) => (field, false),
        None => (left, true),
    };
    let value = unescape(if equal { right.strip_prefix('=').unwrap_or(right) } else { right })?;
    let known = selectable(kind).enumerate().find(|(_, (name, _))| *name == field);
    let offered = |name: &str| {
        kind.namespaced
            || kind.scheme().field_selectors().is_empty()
            || name != "metadata.namespace"
    };
    match known {
        Some((nth, (name, pointer))) if offered(name) => {
            Ok(Term { field: field.to_owned(), pointer: pointer.into(), nth, value, equal })
        }
        _ => Err(unsupported(kind, field)),
    }
}

fn unsupported(kind: &Kind, field: &str) -> Status {
    let message = if kind.scheme().field_selectors().is_empty()
        && kind.scheme().custom_resource().is_none()
    {
        format!(
            "{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
        )
    } else {
        format!("field label not supported: {field}")
    };
    Status::bad_request(message)
}
