//! Migration between client-side apply and server-side apply.
//!
//! `kubectl apply` keeps its last configuration in an annotation. With `--server-side` it may take
//! those fields without force, and the annotation is kept up to date so that it can switch back.

use serde_json::Value;

use super::{FieldSet, Type};
use crate::Object;
use crate::object::escape;
use crate::validate::meta::ANNOTATIONS_BYTES_MAX;

/// The only field manager that is migrated.
pub const MANAGER: &str = "kubectl";
/// Holds the last configuration.
pub(crate) const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The fields that are still as client-side apply left them.
pub fn unchanged(of: Type<'_>, live: &Object) -> FieldSet {
    let last =
        live.annotation(ANNOTATION).and_then(|text| serde_json::from_str::<Value>(text).ok());
    let Some(last) = last.filter(|last| last["apiVersion"] == live.api_version()) else {
        return FieldSet::default();
    };
    let mut fields = of.fields(&last);
    let since = of.compare(&last, live.as_value());
    fields.subtract(&since.changed);
    fields.subtract(&since.removed);
    fields
}

/// Writes `config` into the annotation if the object has it, or removes it if it would not fit.
pub fn update(object: &mut Object, config: &Object) {
    if object.annotation(ANNOTATION).is_none_or(str::is_empty) {
        return;
    }
    let pointer = format!("/metadata/annotations/{}", escape(ANNOTATION));
    let mut config = config.clone();
    config.remove(&pointer);
    object.set(&pointer, format!("{}\n", config.as_value()));
    let bytes: usize = object.annotations().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > ANNOTATIONS_BYTES_MAX {
        object.remove(&pointer);
    }
}
