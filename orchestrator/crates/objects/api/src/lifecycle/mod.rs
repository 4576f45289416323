//! The generic part of create, update and delete: how the object that a client sent becomes the
//! stored one. Upstream has this in `rest.BeforeCreate`, `BeforeUpdate` and `BeforeDelete`.
//!
//! Client and server share the metadata. Only the server sets the uid, the timestamps and
//! `generation`, which counts changes of the desired state so that a controller knows whether it
//! has observed them all. Spec and status have different writers, so a write to one [`Subresource`]
//! never touches the other.
//!
//! Deletion takes two steps for an object with finalizers, or a pod that must stop first: the
//! object gets a `deletionTimestamp`, and is removed once the last finalizer is gone and the grace
//! period is over.

mod delete;

use jiff::Timestamp;
use serde_json::{Value, json};

pub(crate) use self::delete::GRACE_MAX_S;
pub use self::delete::{Deletion, before_delete, mark_as_deleting};
use super::object::Object;
use super::status::Status;
use super::{schema, time};
use object_model::kind::Kind;
pub use object_model::lifecycle::*;

/// Longest name that `generateName` makes, so that it is still a DNS label.
const GENERATED_MAX: usize = 63;
/// Letters and digits of generated names: no vowels, so that no word appears.
pub const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// Length of the random suffix of a generated name.
pub const SUFFIX_LENGTH: usize = 5;

/// The name made from a `generateName` and some random letters.
pub fn generated_name(prefix: &str, suffix: &str) -> String {
    let keep = prefix.len().min(GENERATED_MAX - suffix.len());
    let end = (0..=keep).rev().find(|at| prefix.is_char_boundary(*at)).unwrap_or(0);
    format!("{}{suffix}", &prefix[..end])
}

/// Removes the `resourceVersion` of a new object, and fails if it named a revision.
pub fn clear_resource_version(object: &mut Object) -> Result<(), Status> {
    match object.remove("/metadata/resourceVersion").as_ref().and_then(Value::as_str) {
        None | Some("" | "0") => Ok(()),
        Some(_) => {
            Err(Status::bad_request("resourceVersion should not be set on objects to be created"))
        }
    }
}

/// Sets the server-owned fields of a new object: uid, timestamps, generation and status.
pub fn before_create(
    kind: &Kind,
    object: &mut Object,
    uid: &str,
    now: Timestamp,
) -> Result<(), Status> {
    clear_resource_version(object)?;
    for field in [
        "/metadata/deletionTimestamp",
        "/metadata/deletionGracePeriodSeconds",
        "/metadata/selfLink",
    ] {
        object.remove(field);
    }

    object.set("/metadata/uid", uid);
    object.set("/metadata/creationTimestamp", time::seconds(now));
    if kind.has_generation {
        object.set("/metadata/generation", 1);
    }

    if kind.has_status() {
        match kind.create_strategy().initial_status(object) {
            Some(Value::Null) => drop(object.remove("/status")),
            Some(status) => object.set("/status", status),
            None => {}
        }
    }

    kind.create_strategy().prepare_for_create(object);
    Ok(())
}

/// Combines the client's object with the stored one: everything outside the subresource being
/// written comes from `current`.
pub fn merge(kind: &Kind, subresource: Subresource, current: &Object, desired: Object) -> Object {
    let mut next = match subresource {
        Subresource::Main => {
            let mut next = desired;
            if kind.has_status() {
                next.copy(current, "/status");
            }
            next
        }
        Subresource::Status if kind.scheme().custom_resource().is_some() => {
            let mut next = current.clone();
            next.copy(&desired, "/status");
            next
        }
        Subresource::Status => {
            let mut next = desired;
            kind.update_strategy()
                .status_reset_fields()
                .iter()
                .for_each(|field| next.copy(current, field));
            next
        }
        Subresource::Scale => {
            let mut next = current.clone();
            // Go clients omit a zero.
            next.set(
                kind.update_strategy().replicas_paths().0,
                desired.int("/spec/replicas").unwrap_or(0),
            );
            next
        }
        Subresource::Approval => {
            let mut next = desired;
            next.copy(current, "/spec");
            next.copy(current, "/status/certificate");
            next
        }
        Subresource::EphemeralContainers | Subresource::Resize => {
            kind.update_strategy().merge_subresource(subresource, current, &desired)
        }
        Subresource::Finalize => {
            let mut next = desired;
            next.copy(current, "/status");
            next
        }
    };

    if next.field("metadata") != current.field("metadata") {
        keep_server_fields(&mut next, current);
    }
    next.remove("/metadata/selfLink");
    if subresource != Subresource::Main {
        next.copy(current, "/metadata/generateName");
    }

    // The deployment controller sets the revision annotation in a status update, which must not
    // bump the generation.
    let counts = kind.has_generation || kind.update_strategy().has_generation_once_changed();
    if counts && subresource != Subresource::Status && desired_state_changed(kind, current, &next) {
        next.set("/metadata/generation", current.generation() + 1);
    }
    next
}

fn keep_server_fields(next: &mut Object, current: &Object) {
    for field in [
        "/metadata/name",
        "/metadata/namespace",
        "/metadata/uid",
        "/metadata/creationTimestamp",
        "/metadata/deletionTimestamp",
        "/metadata/deletionGracePeriodSeconds",
        "/metadata/generation",
        "/metadata/resourceVersion",
    ] {
        next.copy(current, field);
    }
}

/// Whether the desired state differs: for most kinds, anything outside metadata and status.
fn desired_state_changed(kind: &Kind, before: &Object, after: &Object) -> bool {
    if kind.update_strategy().metadata_bumps_generation(before, after) {
        return true;
    }
    let outside = |field: &&str| match *field {
        "metadata" | "apiVersion" | "kind" => false,
        "status" => !kind.has_status(),
        _ => true,
    };
    let mut fields = before.differences(after).filter(outside);
    !fields.all(|name| schema::semantic_eq_as(&kind.definition, name, &before[name], &after[name]))
}

/// Whether an update leaves a terminating object with nothing to wait for, so that it is deleted
/// instead of written.
pub fn should_delete_during_update(kind: &Kind, object: &Object) -> bool {
    object.is_deleting()
        && object.finalizers().next().is_none()
        && object.int("/metadata/deletionGracePeriodSeconds").unwrap_or(0) == 0
        && !kind.delete_strategy().is_removal_blocked(object)
}

/// The Scale of an object that has replicas.
pub fn scale(kind: &Kind, object: &Object) -> Object {
    let selector = kind.update_strategy().scale_selector(object);
    let (desired, present) = kind.update_strategy().replicas_paths();
    let metadata = |field: &str| object.get(&format!("/metadata/{field}")).cloned();
    let mut scale = json!({
        "apiVersion": "autoscaling/v1", "kind": "Scale",
        "metadata": {},
        "spec": {},
        "status": {"replicas": object.int(present).unwrap_or(0)},
    });

    if let Some(replicas) = object.int(desired).filter(|replicas| *replicas != 0) {
        scale["spec"]["replicas"] = replicas.into();
    }
    if !selector.is_empty() {
        scale["status"]["selector"] = selector.into();
    }

    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = metadata(field) {
            scale["metadata"][field] = value;
        }
    }
    Object::from_value(scale).expect("made as a JSON object above")
}

/// Drops owner references that repeat an earlier one, and returns the warning about them.
pub fn dedup_owner_references(object: &mut Object) -> Option<String> {
    dedup_owners(object, "")
}

/// [`dedup_owner_references`] for the result of mutating admission.
pub fn dedup_mutated_owner_references(object: &mut Object) -> Option<String> {
    dedup_owners(object, " after mutating admission happens")
}

fn dedup_owners(object: &mut Object, when: &str) -> Option<String> {
    let owners =
        object.get_mut("/metadata/ownerReferences")?.as_array_mut().filter(|all| all.len() > 1)?;
    let mut seen = std::collections::BTreeSet::new();
    let repeated: Vec<Value> =
        owners.extract_if(.., |owner| !seen.insert(owner.to_string())).collect();
    let uids: Vec<&str> = repeated.iter().filter_map(|owner| owner["uid"].as_str()).collect();
    (!uids.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner \
             references in 1.20+, and may reject such requests as early as 1.24; please fix your \
             requests; duplicate UID(s) observed: {}",
            uids.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;

    fn deployment() -> Object {
        let value = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "a", "uid": "1", "generation": 3,
                "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"replicas": 1}, "status": {"replicas": 1},
        });
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn a_wish_raises_the_generation_and_a_status_does_not() {
        let mut desired = deployment();
        desired.set("/spec/replicas", 2);
        desired.set("/status/replicas", 9);
        desired.set("/metadata/uid", "forged");
        let next = merge(&kinds::DEPLOYMENT, Subresource::Main, &deployment(), desired.clone());
        assert_eq!(next.generation(), 4);
        assert_eq!(next.int("/status/replicas"), Some(1));
        assert_eq!(next.uid(), "1");

        // The controller sets its revision annotation this way; the desired state is unchanged.
        desired.set_annotation("a", "b");
        let next = merge(&kinds::DEPLOYMENT, Subresource::Status, &deployment(), desired);
        assert_eq!((next.generation(), next.annotation("a")), (3, Some("b")));
        assert_eq!(next.int("/spec/replicas"), Some(1));
        assert_eq!(next.int("/status/replicas"), Some(9));
    }

    #[test]
    fn a_controller_reports_on_an_ingress_without_changing_it() {
        let value = |spec: &str, label: &str, host: &str| {
            let value = json!({
                "metadata": {"name": "i", "uid": "1", "generation": 2, "labels": {"a": label}},
                "spec": {"ingressClassName": spec}, "status": {"loadBalancer": {"ingress": [host]}},
            });
            Object::from_value(value).expect("an object")
        };
        let (current, desired) = (value("x", "old", "h"), value("y", "new", "g"));
        let next = merge(&kinds::INGRESS, Subresource::Status, &current, desired.clone());
        assert_eq!(next, value("x", "new", "g"));
        let mut next = merge(&kinds::INGRESS, Subresource::Main, &current, desired);
        assert_eq!(next.generation(), 3);
        next.set("/metadata/generation", 2);
        assert_eq!(next, value("y", "new", "h"));
    }

    #[test]
    fn labels_alone_leave_the_generation() {
        let mut desired = deployment();
        desired.set_label("a", "b");
        let next = merge(&kinds::DEPLOYMENT, Subresource::Main, &deployment(), desired.clone());
        assert_eq!(next.generation(), 3);
        desired.set_annotation("a", "b");
        let next = merge(&kinds::DEPLOYMENT, Subresource::Main, &deployment(), desired);
        assert_eq!(next.generation(), 4);
    }

    #[test]
    fn scaling_changes_replicas_only() {
        let mut desired = scale(&kinds::DEPLOYMENT, &deployment());
        desired.set("/spec/replicas", 5);
        let next = merge(&kinds::DEPLOYMENT, Subresource::Scale, &deployment(), desired);
        assert_eq!((next.int("/spec/replicas"), next.generation()), (Some(5), 4));
    }

    #[test]
    fn generated_names_stay_labels() {
        assert_eq!(generated_name("web-", "bcdfg"), "web-bcdfg");
        assert_eq!(generated_name(&"a".repeat(80), "bcdfg").len(), GENERATED_MAX);
    }

    #[test]
    fn a_new_object_starts_without_claims() {
        let mut object = deployment();
        object.set("/metadata/deletionTimestamp", "2026-01-01T00:00:00Z");
        before_create(&kinds::DEPLOYMENT, &mut object, "u", Timestamp::UNIX_EPOCH).expect("valid");
        assert!(!object.is_deleting());
        assert_eq!((object.generation(), object.uid()), (1, "u"));
        assert_eq!(object.get("/status"), Some(&json!({})));
        object.set_resource_version(7);
        assert!(
            before_create(&kinds::DEPLOYMENT, &mut object, "u", Timestamp::UNIX_EPOCH).is_err()
        );
    }

    #[test]
    fn a_new_pod_has_the_class_that_it_keeps() {
        let limits = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        let pod =
            json!({"metadata": {"name": "p"}, "spec": {"containers": [{"resources": limits}]}});
        let mut pod = Object::from_value(pod).expect("an object");
        before_create(&kinds::POD, &mut pod, "u", Timestamp::UNIX_EPOCH).expect("valid");
        assert_eq!(pod.text("/status/qosClass"), Some("Guaranteed"));
    }
}
