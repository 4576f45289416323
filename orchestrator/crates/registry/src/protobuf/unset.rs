//! Fields that Go writes even when they are unset: as `null`, or as their zero value.
//!
//! Generated clients require some of these keys, such as an Event's `eventTime`. Inside the server
//! an unset field is absent and never `null`, and earlier releases stored objects without their
//! zero values. So both are filled in where an object leaves for a client: in one pass over the
//! object, and for the watch cache once for all its readers.

use serde_json::{Map, Value};

use super::{Field, INLINE, Message, Rule, TABLE, Type, VARIANT, go};
use api::{Kind, Object};

/// Adds the fields that kube-apiserver would send and that the object lacks.
pub fn fill(kind: &Kind, object: &mut Object) {
    if kind.scheme().custom_resource().is_none() {
        walk_object(object, |plan, fields| {
            for (name, unset) in &plan.always {
                if !fields.contains_key(*name) {
                    fields.insert((*name).to_owned(), unset.clone());
                }
            }
        });
    }
}

/// Removes the nulls that [`fill`] has added to an object of a built-in kind.
pub(crate) fn remove_nulls(object: &mut Object) {
    walk_object(object, |plan, fields| {
        for (name, _) in plan.always.iter().filter(|(_, unset)| unset.is_null()) {
            if fields.get(*name).is_some_and(Value::is_null) {
                fields.remove(*name);
            }
        }
    });
}

/// The fields of one message that matter here, with those of its inlined messages.
#[derive(Default)]
pub(super) struct Plan {
    /// The fields that are always written, and their values when unset.
    always: Vec<(&'static str, Value)>,
    /// The fields that hold messages, sorted by name.
    nested: Vec<Nested>,
}

struct Nested {
    name: &'static str,
    message: &'static Message,
    is_map: bool,
}

impl Plan {
    fn of(message: &'static Message) -> Self {
        let mut plan = Self::default();
        plan.add(message);
        plan.nested.sort_by_key(|nested| nested.name);
        plan
    }

    fn add(&mut self, message: &'static Message) {
        for field in message.fields.values().filter(|field| field.name != VARIANT) {
            let (name, inner) = (field.name, message_in(&field.ty));
            if name == INLINE {
                inner.into_iter().for_each(|inner| self.add(inner));
                continue;
            }
            self.always.extend(when_unset(field).map(|unset| (name, unset)));
            let is_map = matches!(field.ty, Type::Map(_));
            self.nested.extend(inner.map(|message| Nested { name, message, is_map }));
        }
    }
}

/// The message of a field, or of its items.
fn message_in(ty: &Type) -> Option<&'static Message> {
    match ty {
        Type::Message(name) => TABLE.message(name).ok(),
        Type::List(item) | Type::Map(item) => message_in(item),
        _ => None,
    }
}

/// What Go writes for an unset field; `None` if it leaves the field out.
fn when_unset(field: &Field) -> Option<Value> {
    // `omitempty` has no effect on a struct.
    let is_struct = match &field.ty {
        Type::Time | Type::MicroTime | Type::Quantity | Type::IntOrString | Type::Json => true,
        Type::Message(name) => TABLE.message(name).is_ok_and(|message| !message.is_list),
        _ => false,
    };
    match field.rule {
        Rule::Pointer => None,
        Rule::Nullable => Some(Value::Null),
        Rule::Omit if !is_struct => None,
        Rule::Omit | Rule::Keep => Some(go::zero_of(&field.ty).unwrap_or_default()),
    }
}

type Visit = fn(&Plan, &mut Map<String, Value>);

fn walk_object(object: &mut Object, visit: Visit) {
    if let Some(message) = TABLE.message_for(object.as_value()) {
        walk(message, object.as_value_mut(), visit);
    }
}

fn walk(message: &'static Message, value: &mut Value, visit: Visit) {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Array(items) => return items.iter_mut().for_each(|one| walk(message, one, visit)),
        _ => return,
    };
    let plan = message.unset.get_or_init(|| Plan::of(message));
    visit(plan, fields);
    for (name, value) in fields.iter_mut().filter(|(_, one)| one.is_object() || one.is_array()) {
        let Ok(nth) = plan.nested.binary_search_by_key(&name.as_str(), |one| one.name) else {
            continue;
        };
        match (&plan.nested[nth], value) {
            (Nested { message, is_map: true, .. }, Value::Object(items)) => {
                items.values_mut().for_each(|one| walk(message, one, visit));
            }
            (Nested { message, .. }, value) => walk(message, value, visit),
        }
    }
}
