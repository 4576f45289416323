//! Validation of objects beyond their schema.
//!
//! Every error names a field and has Kubernetes' message, and all errors are reported at once. An
//! update is validated twice: the new object by the rules for any object, and the change by the
//! rules of immutability.

pub mod condition;
pub mod ip;
pub mod meta;
#[cfg(test)]
pub(crate) mod testing;

use self::error::Causes;
pub use self::error::{invalid_value, required};
use super::lifecycle::Subresource;
use super::object::Object;
use super::status::Cause;
use super::warnings::Warnings;
use object_model::kind::Kind;
pub use object_model::validate::*;

/// Validates a new object. The registry checks the families and addresses of a Service itself,
/// because it knows all ranges.
pub fn create(kind: &Kind, object: &Object, limits: Limits) -> Vec<Cause> {
    let mut causes = Causes::default();
    meta::check(kind, object, &mut causes);
    meta::name_prefix(kind, object, &mut causes);
    kind.validation().validate(object, None, limits, &mut causes);
    kind.validation().validate_create(object, &mut causes);
    causes.into_vec()
}

/// Validates an update of an object or subresource. Errors that the stored object already had
/// are ratcheted away: an older version may have stored it, and its finalizers must stay removable.
/// `warnings` gets the rules that unchanged values of a custom object break.
pub fn update(
    kind: &Kind,
    subresource: Subresource,
    before: &Object,
    after: &Object,
    limits: Limits,
    warnings: &Warnings,
) -> Vec<Cause> {
    let mut causes = Causes::default();
    // Every error in unchanged metadata would be ratcheted away.
    if before.field("metadata") != after.field("metadata") {
        meta::check(kind, after, &mut causes);
        meta::check_change(before, after, &mut causes);
    }
    match subresource {
        Subresource::Main | Subresource::Scale => {
            kind.validation().validate(after, Some(before), limits, &mut causes);
            kind.validation().validate_update(before, after, &mut causes);
        }
        Subresource::Status => kind.validation().validate_status_update(before, after, &mut causes),
        Subresource::Approval => kind.validation().validate_approval(before, after, &mut causes),
        Subresource::EphemeralContainers | Subresource::Resize => {
            kind.validation().validate(after, Some(before), limits, &mut causes);
            kind.validation().validate_subresource(subresource, before, after, &mut causes);
        }

        Subresource::Finalize => {
            for (path, name) in
                error::strings(&after["spec"], "finalizers", &error::Path::root("spec"))
            {
                causes.invalid_all(&path, name, meta::finalizer(name));
            }
        }
    }
    error::warnings(&causes).for_each(|text| warnings.add(text));

    let mut causes = causes.into_vec();
    if !causes.is_empty() {
        let mut known = Causes::default();
        meta::check(kind, before, &mut known);
        kind.validation().validate(before, None, limits, &mut known);
        let mut known = known.into_vec();
        known.retain(|fault| kind.validation().ratchets(before, after, fault));
        ratchet(&mut causes, known);
    }
    causes
}

/// Drops the causes that the object had before, also where their item has moved in its list.
fn ratchet(causes: &mut Vec<Cause>, known: Vec<Cause>) {
    let (same, gone): (Vec<_>, Vec<_>) =
        known.into_iter().partition(|cause| causes.contains(cause));
    let without_indexes = |cause: &Cause| {
        let steps = cause.field.split(['[', ']']).filter(|step| step.parse::<usize>().is_err());
        (steps.collect::<String>(), cause.message.replace(&cause.field, ""))
    };
    let mut gone: Vec<_> = gone.iter().map(without_indexes).collect();
    causes.retain(|cause| !same.contains(cause));
    causes.retain(|cause| {
        let cause = without_indexes(cause);
        gone.iter().position(|known| *known == cause).map(|nth| gone.swap_remove(nth)).is_none()
    });
}

/// Validates a write in the version `kind`, beyond the rules of the storage version.
pub fn version(kind: &Kind, before: Option<&Object>, after: &Object) -> Vec<Cause> {
    let mut causes = Causes::default();
    kind.validation().validate_version(before, after, &mut causes);
    causes.into_vec()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;

    #[test]
    fn what_an_older_version_stored_can_be_changed_still() {
        let limits = Limits {
            service_cidr: "10.96.0.0/16".parse().expect("a range"),
            node_ports: (30_000, 32_767),
        };
        let pod = |finalizers: &[&str], image: &str| {
            let container = json!({"name": "A_B", "image": image});
            let metadata = json!({"name": "p", "namespace": "a", "finalizers": finalizers});
            let mut pod = Object::from_value(json!({
                "metadata": metadata, "spec": {"containers": [container]},
            }))
            .expect("an object");
            kinds::POD.scheme().set_defaults(&mut pod);
            pod
        };
        let old = pod(&["example.com/hold"], "a:1");
        assert!(!create(&kinds::POD, &old, limits).is_empty(), "the name is refused today");
        let warnings = Warnings::default();
        let update =
            |new: &Object| update(&kinds::POD, Subresource::Main, &old, new, limits, &warnings);
        assert!(update(&pod(&[], "a:1")).is_empty());
        let fields: Vec<_> = update(&pod(&["no name"], "")).into_iter().map(|c| c.field).collect();
        assert_eq!(
            fields,
            ["metadata.finalizers", "metadata.finalizers[0]", "spec.containers[0].image"]
        );
    }
}
