//! `format.dns1123Label().validate(name)` and the like, by the checks that the API itself makes.

use std::sync::Arc;

use kube_cel::cel::objects::Opaque;

use super::{Called, url};
use crate::cel::value::{as_optional, downcast, optional};
use crate::cel::{Error, Value};
use crate::kinds::custom::formats;
use crate::validate::names;

/// Returns what is wrong with a text.
type Validator = fn(&str) -> Vec<String>;

const FORMATS: [(&str, Validator); 13] = [
    ("dns1123Label", names::dns_label),
    ("dns1123Subdomain", names::dns_subdomain),
    ("dns1035Label", names::dns_1035_label),
    ("dns1123LabelPrefix", |text| names::dns_label(&mask_trailing_dash(text))),
    ("dns1123SubdomainPrefix", |text| names::dns_subdomain(&mask_trailing_dash(text))),
    ("dns1035LabelPrefix", |text| names::dns_1035_label(&mask_trailing_dash(text))),
    ("qualifiedName", names::qualified_name),
    ("labelValue", names::label_value),
    ("uri", |text| Vec::from_iter(url::request_uri_error(text))),
    ("uuid", |text| openapi("uuid", text, "does not match the UUID format")),
    ("byte", |text| openapi("byte", text, "invalid base64")),
    ("date", |text| openapi("date", text, "invalid date")),
    ("datetime", |text| openapi("datetime", text, "invalid datetime")),
];

/// An index into [`FORMATS`].
#[derive(Debug, PartialEq, Eq)]
struct Format(usize);

impl Opaque for Format {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.NamedFormat"
    }
}

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    Ok(match (name, args) {
        ("format.named", [Value::String(name)]) => Some(optional(named(name))),
        ("validate", [format, Value::String(text)]) => {
            // Rules stored by earlier releases have no `.value()` after `format.named(…)`.
            let format = as_optional(format).flatten().unwrap_or(format);
            let (_, validate) = FORMATS[downcast::<Format>(format).ok_or(Error::Overload)?.0];
            let errors = validate(text);
            Some(optional(if errors.is_empty() { None } else { Some(Value::from(errors)) }))
        }
        _ => name.strip_prefix("format.").and_then(named),
    })
}

/// The length of the regular expression by which upstream prices a format's `validate`.
pub(in crate::cel) fn pattern_size(format: &Value) -> Option<usize> {
    Some(match FORMATS[downcast::<Format>(format)?.0].0 {
        "dns1123Subdomain" | "dns1123SubdomainPrefix" | "qualifiedName" => 60,
        "labelValue" => 40,
        "uri" => 1103,
        "uuid" => 70,
        "byte" => 84,
        "date" | "datetime" => 71,
        _ => 30,
    })
}

fn named(name: &str) -> Option<Value> {
    let index = FORMATS.iter().position(|format| format.0 == name)?;
    Some(Value::Opaque(Arc::new(Format(index))))
}

/// A prefix may end in a dash. As upstream, the byte before that dash goes unchecked.
fn mask_trailing_dash(prefix: &str) -> String {
    let start =
        prefix.strip_suffix('-').and_then(|rest| rest.strip_suffix(|last: char| last.is_ascii()));
    start.map_or_else(|| prefix.to_owned(), |start| format!("{start}a"))
}

fn openapi(format: &str, text: &str, why: &str) -> Vec<String> {
    if formats::allows(format, text) { Vec::new() } else { vec![why.to_owned()] }
}
