//! Defaulting, conversion and schema of a kind.

use jiff::Timestamp;
use serde_json::Value;

use crate::kind::Kind;
use crate::kind::custom::Custom;
use crate::object::Object;

/// The shape of a kind's objects: their defaults, versions and schema, and where generic code finds
/// their fields. Upstream registers most of this in a `runtime.Scheme`.
pub trait Scheme {
    /// Sets the fields that the client left unset. Must be idempotent.
    fn set_defaults(&self, _object: &mut Object) {}

    /// Sets the unset fields whose default is the time of the write.
    fn set_time_defaults(&self, _object: &mut Object, _now: Timestamp) {}

    /// The storage version, if it is not this kind. Its rules then apply, except for names,
    /// defaults, field selectors and columns.
    fn storage_kind(&self) -> Option<&Kind> {
        None
    }

    /// Converts an object from the storage version to this one.
    fn convert_from_storage(&self, object: Object) -> Object {
        object
    }

    /// Converts an object from this version to the storage version.
    fn convert_to_storage(&self, object: Object) -> Object {
        object
    }

    /// Drops unknown fields and returns their paths, or returns a type error. `None` leaves both to
    /// the built-in schema.
    fn prune_unknown_fields(&self, _object: &mut Value) -> Option<Result<Vec<String>, String>> {
        None
    }

    /// The version of a CRD that this kind serves, if it is a custom resource.
    fn custom_resource(&self) -> Option<&Custom> {
        None
    }

    /// The OpenAPI schema of a kind that the built-in schema does not have.
    fn openapi_schema(&self) -> Option<Value> {
        None
    }

    /// The fields beyond name and namespace that a field selector may use, with their JSON pointers.
    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// The node whose kubelet must see the object.
    fn node_name<'a>(&self, _object: &'a Object) -> Option<&'a str> {
        None
    }

    /// The phase of an object that has ended for good. Tables mark its row as completed.
    fn terminal_phase<'a>(&self, _object: &'a Object) -> Option<&'a str> {
        None
    }
}
