//! Runs one check on a value, for the tests of the kinds.

use serde_json::Value;

use super::error::Causes;
use crate::Object;

/// The errors of a check on a value, each as `field: message`.
pub(crate) fn messages(check: impl Fn(&Object, &mut Causes), value: Value) -> Vec<String> {
    let mut causes = Causes::default();
    check(&Object::from_value(value).expect("an object"), &mut causes);
    let causes = causes.into_vec().into_iter();
    causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
}

/// The fields for which a check reports errors.
pub(crate) fn fields(check: impl Fn(&Object, &mut Causes), value: Value) -> Vec<String> {
    let mut causes = Causes::default();
    check(&Object::from_value(value).expect("an object"), &mut causes);
    causes.into_vec().into_iter().map(|cause| cause.field).collect()
}
