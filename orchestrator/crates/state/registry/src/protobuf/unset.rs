//! Fields that Go writes even when they are unset: as `null`, or as their zero value.
//!
//! Generated clients require some of these keys, such as an Event's `eventTime`. Inside the server
//! an unset field is absent and never `null`, and earlier releases stored objects without their
//! zero values. So both are filled in where an object leaves for a client: into a tree here, and
//! into text by [`transcode`](super::transcode).

use serde_json::Value;

use super::{Field, Message, Rule, TABLE, Type, go};
use api::{Kind, Object};

/// Adds the fields that kube-apiserver would send and that the object lacks.
pub fn fill(kind: &Kind, object: &mut Object) {
    if kind.scheme().custom_resource().is_none()
        && let Some(message) = TABLE.message_for(object.as_value())
    {
        fill_message(message, object.as_value_mut());
    }
}

/// A field that is always written.
pub(super) struct Unset {
    pub(super) name: &'static str,
    /// Its value when unset, without the nulls within it.
    pub(super) zero: Value,
    /// `"name":value`, with those nulls.
    pub(super) member: String,
}

impl Unset {
    pub(super) fn of(field: &Field) -> Option<Self> {
        let name = field.name;
        let zero = when_unset(field)?;
        let mut filled = zero.clone();
        fill_value(&field.ty, &mut filled);
        Some(Self { name, zero, member: format!("\"{name}\":{filled}") })
    }
}

/// What Go writes for an unset field; `None` if it leaves the field out.
fn when_unset(field: &Field) -> Option<Value> {
    // `omitempty` has no effect on a struct.
    let is_struct = match &field.ty {
        Type::Time | Type::MicroTime | Type::Quantity | Type::IntOrString | Type::Json => true,
        Type::Message(id) => !id.get().is_list,
        _ => false,
    };
    match field.rule {
        Rule::Pointer => None,
        Rule::Nullable => Some(Value::Null),
        Rule::Omit if !is_struct => None,
        Rule::Omit | Rule::Keep => Some(go::zero_of(&field.ty).unwrap_or_default()),
    }
}

fn fill_message(message: &'static Message, value: &mut Value) {
    let Value::Object(fields) = value else { return };
    let layout = message.layout();
    for unset in &layout.unset {
        if !fields.contains_key(unset.name) {
            fields.insert(unset.name.to_owned(), unset.zero.clone());
        }
    }
    for (name, value) in fields.iter_mut().filter(|(_, one)| one.is_object() || one.is_array()) {
        if let Some(member) = layout.member(name) {
            fill_value(&member.field.ty, value);
        }
    }
}

fn fill_value(ty: &Type, value: &mut Value) {
    match (ty, value) {
        (Type::Message(id), value) => fill_message(id.get(), value),
        (Type::List(item), Value::Array(items)) => {
            items.iter_mut().for_each(|element| fill_value(item, element));
        }
        (Type::Map(item), Value::Object(items)) => {
            items.values_mut().for_each(|element| fill_value(item, element));
        }
        _ => {}
    }
}
