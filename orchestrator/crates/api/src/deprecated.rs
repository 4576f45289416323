//! Old names that were released, kept so that outside programs still compile.

use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Map, Value};

use crate::indexes::Indexes;
use crate::lifecycle::{self, DeleteOptions, Deletion};
use crate::resources::ResourceList;
use crate::schema::{self, FieldValidation};
use crate::{Kind, Object, Status, kinds};

#[deprecated(note = "renamed to `before_create`")]
pub fn begin(kind: &Kind, object: &mut Object, uid: &str, now: Timestamp) -> Result<(), Status> {
    lifecycle::before_create(kind, object, uid, now)
}

#[deprecated(note = "renamed to `before_delete`")]
pub fn decide(
    kind: &Kind,
    current: &Object,
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<Deletion, Status> {
    lifecycle::before_delete(kind, current, options, now)
}

#[deprecated(note = "renamed to `dedup_owner_references`")]
pub fn drop_repeated_owners(object: &mut Object) -> Option<String> {
    lifecycle::dedup_owner_references(object)
}

#[deprecated(note = "renamed to `should_delete_during_update`")]
pub fn ends_with_update(kind: &Kind, object: &Object) -> bool {
    lifecycle::should_delete_during_update(kind, object)
}

#[deprecated(note = "renamed to `decoding_error`")]
pub fn refusal(version: &str, kind: &str, why: &str) -> Status {
    schema::decoding_error(version, kind, why)
}

#[deprecated(note = "renamed to `semantic_eq`")]
pub fn same(definition_name: &str, one: Option<&Value>, other: Option<&Value>) -> bool {
    schema::semantic_eq(definition_name, one, other)
}

#[deprecated(note = "renamed to `semantic_eq_field`")]
pub fn same_field(
    definition_name: &str,
    field: &str,
    one: &Map<String, Value>,
    other: &Map<String, Value>,
) -> bool {
    schema::semantic_eq_field(definition_name, field, one, other)
}

#[deprecated(note = "renamed to `version_priority`")]
pub fn maturity(version: &str) -> Option<(u8, u32, u32)> {
    kinds::version_priority(version)
}

#[deprecated(note = "renamed to `validate_endpoint_ip`")]
pub fn unfit(address: IpAddr) -> Option<String> {
    kinds::endpoints::validate_endpoint_ip(address)
}

#[deprecated(note = "renamed to `matches_resource`")]
pub fn is_about(name: &str, kind: &Kind) -> bool {
    kinds::usage::matches_resource(name, kind)
}

#[deprecated(note = "renamed to `missing_constraints`")]
pub fn unstated(pod: &Object, hard: &ResourceList) -> Vec<String> {
    kinds::usage::missing_constraints(pod, hard)
}

#[deprecated(note = "renamed to `status_time`")]
pub fn second(request: &Object, field: &str) -> Option<i64> {
    kinds::certificates::pod_request::status_time(request, field)
}

impl FieldValidation {
    #[deprecated(note = "renamed to `enforce`")]
    pub fn judge(self, errors: Vec<String>) -> Result<Vec<String>, String> {
        self.enforce(errors)
    }
}

impl Indexes {
    #[deprecated(note = "renamed to `union`")]
    pub fn or(&self, other: &Self) -> Self {
        self.union(other)
    }

    #[deprecated(note = "renamed to `intersection`")]
    pub fn and(&self, other: &Self) -> Self {
        self.intersection(other)
    }
}
