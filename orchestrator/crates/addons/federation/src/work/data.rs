//! How deleting or scaling an object of a built-in kind can destroy data. Pure.

use api::Object;
use api::validate::error::text;

pub(crate) const WHEN_SCALED: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenScaled";
const WHEN_DELETED: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted";
/// Marks the copy of a StatefulSet that an override has scaled. The end of the override scales it
/// again, maybe after the member has left and joined, when no Work remembers.
const RETAIN_CLAIMS: &str = "federation.orchestrator.local/retain-claims";

/// Whether it is a StatefulSet that takes its claims with it.
pub(crate) fn deletes_claims(object: &Object) -> bool {
    object.text(WHEN_DELETED) == Some("Delete")
        && !object.items("/spec/volumeClaimTemplates").is_empty()
}

pub(crate) fn retain_when_scaled(manifest: &mut Object) {
    if manifest.text(WHEN_SCALED) == Some("Delete") {
        manifest.set(WHEN_SCALED, "Retain");
    }
}

/// As [`retain_when_scaled`], and for all later manifests of the same copy.
pub(crate) fn retain_from_now_on(manifest: &mut Object) {
    if manifest.kind() == "StatefulSet" {
        retain_when_scaled(manifest);
        manifest.set_annotation(RETAIN_CLAIMS, "true");
    }
}

pub(super) fn inherit_retention(manifest: &mut Object, live: &Object) {
    if live.annotation(RETAIN_CLAIMS).is_some() {
        retain_from_now_on(manifest);
    }
}

/// Keeps the claims of replicas that the member has added, as by an autoscaler that is now withdrawn.
pub(super) fn retain_if_scaled_back(manifest: &mut Object, live: &Object) {
    let managers = live.items("/metadata/managedFields");
    if manifest.int("/spec/replicas") < live.int("/spec/replicas")
        && managers.iter().any(|manager| manager["subresource"] == "scale")
    {
        retain_from_now_on(manifest);
    }
}

/// Why the deletion of a copy could destroy data, as far as the copy itself shows.
pub(super) fn risk(copy: &Object) -> Option<String> {
    if deletes_claims(copy) {
        return Some("its claims have the policy whenDeleted: Delete".to_owned());
    }
    // Their finalizers release load balancers.
    if matches!(copy.kind(), "Service" | "Ingress") {
        return None;
    }
    let finalizer = copy.finalizers().find(|name| !is_of_kubernetes(name))?;
    Some(format!("it has the finalizer {finalizer}"))
}

fn is_of_kubernetes(finalizer: &str) -> bool {
    match finalizer.split_once('/') {
        Some((domain, _)) => domain == "kubernetes.io" || domain.ends_with(".kubernetes.io"),
        None => matches!(finalizer, "orphan" | "foregroundDeletion"),
    }
}

/// Whether a claim is that of an ephemeral volume, which ends with its pod like an `emptyDir`.
pub(super) fn is_ephemeral(claim: &str, pod: &Object) -> bool {
    let mut volumes =
        pod.items("/spec/volumes").iter().filter(|volume| volume["ephemeral"].is_object());
    pod.kind() == "Pod"
        && volumes.any(|volume| claim == format!("{}-{}", pod.name(), text(volume, "name")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_operators_finalizer_and_when_deleted_are_risks() {
        let with = |kind: &str, finalizer: &str| {
            json!({
                "kind": kind, "metadata": {"finalizers": [finalizer]},
            })
        };
        let set = |policy: &str| {
            json!({
                "spec": {
                    "volumeClaimTemplates": [{}],
                    "persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy},
                },
            })
        };
        for (copy, expected) in [
            (with("Secret", "example.com/drop-database"), true),
            (with("Pod", "batch.kubernetes.io/job-tracking"), false),
            (with("Ingress", "example.com/load-balancer"), false),
            (set("Delete"), true),
            (set("Retain"), false),
        ] {
            let copy = Object::from_value(copy).unwrap();
            assert_eq!(risk(&copy).is_some(), expected, "{copy:?}");
        }
    }

    #[test]
    fn only_the_claim_of_an_ephemeral_volume_is_scratch_space() {
        let volumes = json!([{"name": "tmp", "ephemeral": {}}, {"name": "db"}]);
        let pod = json!({"kind": "Pod", "metadata": {"name": "a"}, "spec": {"volumes": volumes}});
        let pod = Object::from_value(pod).unwrap();
        assert_eq!(["a-tmp", "a-db"].map(|claim| is_ephemeral(claim, &pod)), [true, false]);
    }
}
