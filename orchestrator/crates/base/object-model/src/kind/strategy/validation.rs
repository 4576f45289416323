//! The kind-specific validation, and the warnings that are common to create and update.

use crate::lifecycle::Subresource;
use crate::object::Object;
use crate::validate::error::Causes;
use crate::validate::{Limits, names};

/// The rules for a kind's objects beyond their schema. `api::validate` calls these methods
/// after it has validated the metadata.
pub trait Validation {
    /// The error messages for `metadata.name`.
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::dns_subdomain(name)
    }

    /// Validates an object on create and on update. `before` is the stored object, whose faults some
    /// kinds tolerate.
    fn validate(
        &self,
        _object: &Object,
        _before: Option<&Object>,
        _limits: Limits,
        _causes: &mut Causes,
    ) {
    }

    /// The further rules for a new object.
    fn validate_create(&self, _object: &Object, _causes: &mut Causes) {}

    /// The further rules for an update, such as immutable fields.
    fn validate_update(&self, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// Whether the update to `after` may keep a fault that `before` has. All may be kept by default.
    fn ratchets(&self, _before: &Object, _after: &Object, _fault: &crate::status::Cause) -> bool {
        true
    }

    /// The rules that apply only to writes in this version. Both objects are in the storage version.
    fn validate_version(&self, _before: Option<&Object>, _after: &Object, _causes: &mut Causes) {}

    /// Validates an update of the `status` subresource.
    fn validate_status_update(&self, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// Validates an update of the `approval` subresource.
    fn validate_approval(&self, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// Validates a change of the spec through a subresource such as `resize`.
    fn validate_subresource(
        &self,
        _subresource: Subresource,
        _before: &Object,
        _after: &Object,
        _causes: &mut Causes,
    ) {
    }

    /// The warnings about a valid spec, on create and whenever an update changes it.
    fn spec_warnings(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }

    /// Why stored objects have no effect, if no controller acts on the kind yet. A client that writes
    /// one gets this as a warning.
    fn inactive_reason(&self) -> Option<&'static str> {
        None
    }

    /// The warning for every request to a deprecated kind.
    fn deprecation_warning(&self) -> Option<&str> {
        None
    }
}
