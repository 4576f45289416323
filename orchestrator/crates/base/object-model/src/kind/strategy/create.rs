//! The kind-specific part of a create.

use serde_json::{Value, json};

use crate::kind::Kind;
use crate::object::Object;

/// How a kind's objects are created, after upstream's `rest.RESTCreateStrategy`.
pub trait CreateStrategy {
    /// The status that replaces the client's in a new object: null for no status, `None` to keep the
    /// client's.
    fn initial_status(&self, _object: &Object) -> Option<Value> {
        Some(json!({}))
    }

    /// How to find the default class, if the new object names no class.
    fn default_class(&self, _object: &Object) -> Option<ClassChoice> {
        None
    }

    /// Sets the other server-owned fields of a new object.
    fn prepare_for_create(&self, _object: &mut Object) {}

    /// The warnings about a valid new object.
    fn warnings_on_create(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }
}

/// How to find the default class, such as a `StorageClass`, for an object that names none.
#[derive(Clone, Copy)]
pub struct ClassChoice {
    /// The kind of the classes.
    pub of: &'static Kind,
    /// JSON pointer to the field that names the class.
    pub field: &'static str,
    /// Whether a class is marked as the default.
    pub is_default: fn(&Object) -> bool,
}
