//! Leaves out the defaults that an older member does not know. Pure.
//!
//! The hub fills in the defaults of its release. The default of a new field is the behaviour from
//! before the field existed, so an object means the same without it. Any other value does not.
//!
//! An API server names an unknown field only in the text of its refusal. Misreading that text loses
//! nothing, because a field goes only if defaulting brings it back.

use std::collections::BTreeSet;

use serde_json::Value;

use api::{Kind, Object, schema};

/// The fields that a refusal calls unknown, without the positions in lists: `spec.containers.new`.
pub(super) fn unknown_fields(refusal: &str) -> BTreeSet<String> {
    let plain = without_brackets(refusal);
    // An apply says `.spec.new: field not declared in schema`, others `unknown field "spec.new"`.
    let of_apply = plain
        .rsplit(": field not declared in schema")
        .skip(1)
        .filter_map(|before| before.rsplit(' ').next()?.strip_prefix('.'));
    let of_others =
        plain.split("unknown field \"").skip(1).filter_map(|after| Some(after.split_once('"')?.0));
    of_apply.chain(of_others).map(str::to_owned).collect()
}

/// `config` without `field`, if it has that field, and everywhere with the default value.
pub(super) fn without(kind: &Kind, config: &Object, field: &str) -> Option<Object> {
    let mut reduced = config.clone();
    remove(reduced.as_value_mut(), field);
    (reduced != *config && defaulted(kind, &reduced)? == defaulted(kind, config)?)
        .then_some(reduced)
}

/// The object as this release would store it, and the fields that this release does not know.
fn defaulted(kind: &Kind, object: &Object) -> Option<(Object, Vec<String>)> {
    let mut object = object.clone();
    let unknown = schema::unknown_fields_of(kind, object.as_value_mut()).ok()?;
    kind.scheme().set_defaults(&mut object);
    Some((object, unknown))
}

fn remove(value: &mut Value, field: &str) {
    match (value, field.split_once('.')) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| remove(item, field)),
        (Value::Object(fields), Some((name, rest))) => {
            fields.get_mut(name).into_iter().for_each(|below| remove(below, rest));
        }
        (Value::Object(fields), None) => drop(fields.remove(field)),
        _ => {}
    }
}

fn without_brackets(text: &str) -> String {
    let mut parts = text.split('[');
    let first = parts.next();
    let others = parts.map(|part| part.split_once(']').map_or(part, |(_, after)| after));
    first.into_iter().chain(others).collect()
}
