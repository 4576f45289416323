//! A StatefulSet's PersistentVolumeClaims: one per pod and claim template. A claim outlives its
//! pod, so that the replacement of the same name finds its data.
//!
//! A retention policy of `Delete` gives the claims an owner, with which the garbage collector
//! deletes them:
//!
//! | policy | owner |
//! |---|---|
//! | `whenDeleted: Delete` | the set |
//! | `whenScaled: Delete` | the pod, once it is outside the desired replicas |

use std::sync::Arc;

use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::plan::is_in_range;
use crate::write;
use api::kinds::{PERSISTENT_VOLUME_CLAIM, POD, STATEFUL_SET};
use api::{Key, Kind, Object};
use controller_runtime::view::{
    Meta, ObjectRef, OwnerReference, PersistentVolumeClaim, Pod, StatefulSet,
};
use controller_runtime::{Cache, Error, Severity};
use master_runtime::Api;
use registry::Subresource;

/// The name of a pod's claim.
pub(super) fn name(template: &str, pod: &str) -> String {
    format!("{template}-{pod}")
}

/// The names of the sets that a claim `<template>-<set>-<ordinal>` may belong to: the name of a
/// template can hold dashes too.
pub(super) fn possible_sets(claim: &str) -> impl Iterator<Item = &str> {
    let (stem, _ordinal) = claim.rsplit_once('-').unwrap_or_default();
    stem.match_indices('-').map(move |(dash, _)| &stem[dash + 1..])
}

/// The volume claim templates, with their names.
pub(super) fn templates(set: &StatefulSet) -> impl Iterator<Item = (&str, &Value)> {
    let all = set.spec.volume_claim_templates.iter();
    all.filter_map(|template| Some((template.pointer("/metadata/name")?.as_str()?, template)))
}

/// Whether the StatefulSet or the pod should own a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Owners {
    set: bool,
    pod: bool,
    /// The claim has another controller, so neither may own it.
    conflict: bool,
}

fn owners(claim: &Meta, set: &StatefulSet, pod: &Meta) -> Option<Owners> {
    let is = |owner: &OwnerReference, kind: &Kind, name: &str| {
        owner.kind == kind.kind && owner.api_version == kind.api_version() && owner.name == name
    };
    let of_set = |owner: &&OwnerReference| is(owner, &STATEFUL_SET, &set.meta.name);
    let of_pod = |owner: &&OwnerReference| is(owner, &POD, &pod.name);
    let all = || claim.owners.iter();
    if all().filter(of_set).any(|owner| owner.uid != set.meta.uid)
        || all().filter(of_pod).any(|owner| owner.uid != pod.uid)
    {
        // The claim belongs to an earlier set or pod of that name, and is deleted with it.
        return None;
    }
    let policy = &set.spec.persistent_volume_claim_retention_policy;
    let deleted = policy.when_deleted == "Delete";
    let scaled = policy.when_scaled == "Delete";
    let is_scaled_away = !is_in_range(set, pod);
    let has_other_controller =
        all().any(|owner| owner.controller && !of_set(&owner) && !of_pod(&owner));
    let conflict = has_other_controller && (deleted || scaled);
    let desired = Owners {
        set: deleted && !(scaled && is_scaled_away) && !conflict,
        pod: scaled && is_scaled_away && !conflict,
        conflict,
    };
    let has = Owners {
        set: all().any(|owner| of_set(&owner)),
        pod: all().any(|owner| of_pod(&owner)),
        conflict,
    };
    let has_plain_reference =
        all().any(|owner| !owner.controller && (of_set(&owner) || of_pod(&owner)));
    (has != desired || has_plain_reference).then_some(desired)
}

/// Creates a StatefulSet's claims and maintains their owner references.
pub(super) struct Claims<'a> {
    pub(super) set: &'a StatefulSet,
    pub(super) owner: &'a ObjectRef,
    pub(super) cache: &'a Cache<PersistentVolumeClaim>,
    pub(super) api: &'a Api,
}

impl Claims<'_> {
    fn get(&self, name: &str) -> Option<Arc<PersistentVolumeClaim>> {
        self.cache.get(&Key::namespaced(&self.set.meta.namespace, name))
    }

    /// Updates the owners of the pods' claims, and creates the missing claims of pending pods.
    pub(super) async fn sync(&self, pods: &[Arc<Pod>]) -> Result<(), Error> {
        for pod in pods {
            if pod.phase == "Pending" && !pod.meta.is_deleting() && is_in_range(self.set, &pod.meta)
            {
                self.create(&pod.meta.name).await?;
            }
            for (template, _) in templates(self.set) {
                let Some(claim) = self.get(&name(template, &pod.meta.name)) else { continue };
                if let Some(owners) = owners(&claim.meta, self.set, &pod.meta) {
                    self.own(&claim.meta, pod, owners).await?;
                }
            }
        }
        Ok(())
    }

    async fn own(&self, claim: &Meta, pod: &Pod, owners: Owners) -> Result<(), Error> {
        if owners.conflict {
            let message = format!(
                "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a managing \
                 controller, the retention policy is ignored for this claim",
                claim.name
            );
            self.api.report(self.owner, Severity::Warning, "ConflictingController", message);
        }
        let pod = ObjectRef::to(pod);
        let change = |stored: &mut Object| {
            let desired =
                owners.set.then_some(self.owner).into_iter().chain(owners.pod.then_some(&pod));
            let references = desired.map(ObjectRef::controller_reference);
            write::replace_owners(stored, &[&self.owner.uid, &pod.uid], references);
        };
        let written =
            write::edit(&PERSISTENT_VOLUME_CLAIM, claim, Subresource::Main, &change, self.api);
        write::ignore_not_found(written.await)
    }

    /// The claims of a pod that exist.
    pub(super) fn of(&self, pod: &str) -> impl Iterator<Item = Arc<PersistentVolumeClaim>> {
        templates(self.set).filter_map(move |(template, _)| self.get(&name(template, pod)))
    }

    /// Whether a new pod must wait for the claims that its predecessor owned to be deleted.
    pub(super) fn are_stale(&self, pod: &str) -> bool {
        let of_pod = |owner: &OwnerReference| owner.kind == POD.kind && owner.name == pod;
        self.of(pod).any(|claim| claim.meta.owners.iter().any(of_pod))
    }

    /// Makes the claims that a pod lacks.
    pub(super) async fn create(&self, pod: &str) -> Result<(), Error> {
        let missing =
            templates(self.set).filter(|(prefix, _)| self.get(&name(prefix, pod)).is_none());
        let create = |(prefix, template): (&str, &Value)| {
            let name = name(prefix, pod);
            let claim = claim_for(self.set, prefix, template, pod);
            async move {
                let made = self.api.create(&PERSISTENT_VOLUME_CLAIM, claim).await;
                let whose = format!("Pod {pod} in StatefulSet {}", self.owner.key.name);
                let made = match made {
                    Err(Error::Refused(status)) if status.is_already_exists() => return Ok(()),
                    made => made.map(|_| format!("Create Claim {name} {whose} success")),
                };
                let failure = format!("Create Claim {name} for {whose} failed error");
                write::report(self.owner, "Create", made, &failure, self.api)
            }
        };
        try_join_all(missing.map(create)).await.map(drop)
    }
}

/// The claim of a pod, as JSON.
fn claim_for(set: &StatefulSet, template: &str, claim: &Value, pod: &str) -> Value {
    let mut labels = claim.pointer("/metadata/labels").cloned().unwrap_or_default();
    if !labels.is_object() {
        labels = json!({});
    }
    if let Some(Value::Object(selected)) = set.spec.selector.to_json().get("matchLabels") {
        selected.iter().for_each(|(label, value)| labels[label.as_str()] = value.clone());
    }
    json!({
        "apiVersion": PERSISTENT_VOLUME_CLAIM.api_version(),
        "kind": PERSISTENT_VOLUME_CLAIM.kind,
        "metadata": {
            "name": name(template, pod),
            "namespace": set.meta.namespace,
            "labels": labels,
            "annotations": claim.pointer("/metadata/annotations"),
            "finalizers": claim.pointer("/metadata/finalizers"),
            "ownerReferences": claim.pointer("/metadata/ownerReferences"),
        },
        "spec": claim["spec"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(deleted: &str, scaled: &str) -> StatefulSet {
        let policy = json!({"whenDeleted": deleted, "whenScaled": scaled});
        let selector = json!({"matchLabels": {"app": "db"}});
        serde_json::from_value(json!({
            "metadata": {"name": "db", "namespace": "ns", "uid": "s"},
            "spec": {"replicas": 1, "persistentVolumeClaimRetentionPolicy": policy,
                     "selector": selector, "template": {}},
        }))
        .expect("a valid set")
    }

    fn claim(owners: &[(&str, &str, &str, bool)]) -> Meta {
        let owner = |(kind, name, uid, controller): &(&str, &str, &str, bool)| {
            let version = if *kind == "Pod" { "v1" } else { "apps/v1" };
            json!({"apiVersion": version, "kind": kind, "name": name, "uid": uid,
                   "controller": controller})
        };
        let owners: Vec<Value> = owners.iter().map(owner).collect();
        serde_json::from_value(json!({"name": "c", "ownerReferences": owners})).expect("valid")
    }

    fn pod(ordinal: i64) -> Meta {
        let name = format!("db-{ordinal}");
        serde_json::from_value(json!({"name": name, "uid": "p"})).expect("valid")
    }

    #[test]
    fn the_policy_says_with_whom_a_claim_goes() {
        let (keep, go) = ("Retain", "Delete");
        for (deleted, scaled, ordinal, owner) in [
            (keep, keep, 0, (false, false)),
            (go, keep, 0, (true, false)),
            (go, keep, 1, (true, false)),
            (keep, go, 0, (false, false)),
            (keep, go, 1, (false, true)),
            (go, go, 0, (true, false)),
            (go, go, 1, (false, true)),
        ] {
            let set = set(deleted, scaled);
            let desired = owners(&claim(&[]), &set, &pod(ordinal));
            let desired = desired.map_or((false, false), |desired| (desired.set, desired.pod));
            assert_eq!(desired, owner, "{deleted} {scaled} {ordinal}");
        }
        let owned = claim(&[("StatefulSet", "db", "s", true)]);
        assert_eq!(owners(&owned, &set(go, keep), &pod(0)), None, "it is as it should be");
        assert!(owners(&owned, &set(keep, keep), &pod(0)).is_some_and(|desired| !desired.set));
        let half = claim(&[("StatefulSet", "db", "s", false)]);
        assert!(owners(&half, &set(go, keep), &pod(0)).is_some_and(|desired| desired.set));
    }

    #[test]
    fn claims_of_others_are_left_alone() {
        let older = claim(&[("StatefulSet", "db", "older", true)]);
        assert_eq!(owners(&older, &set("Delete", "Delete"), &pod(0)), None);
        let theirs = claim(&[("Backup", "b", "b", true)]);
        assert_eq!(owners(&theirs, &set("Delete", "Retain"), &pod(0)), None);
        let both = claim(&[("Backup", "b", "b", true), ("StatefulSet", "db", "s", true)]);
        let desired = owners(&both, &set("Delete", "Retain"), &pod(0)).expect("one is too many");
        assert!(desired.conflict && !desired.set && !desired.pod);
    }

    #[test]
    fn a_claim_is_the_template_with_the_labels_of_the_set() {
        let template = json!({"spec": {"x": 1}, "metadata": {
            "labels": {"a": "b"}, "finalizers": ["a.b/c"], "ownerReferences": [{"uid": "o"}],
        }});
        let claim = claim_for(&set("Retain", "Retain"), "data", &template, "db-0");
        assert_eq!(claim["metadata"]["name"], "data-db-0");
        assert_eq!(claim["metadata"]["labels"], json!({"a": "b", "app": "db"}));
        for pointer in ["/spec", "/metadata/finalizers", "/metadata/ownerReferences"] {
            assert_eq!(claim.pointer(pointer), template.pointer(pointer));
        }
    }

    #[test]
    fn a_claim_leads_back_to_its_set() {
        let claim = name("my-data", "my-db-12");
        assert_eq!(Vec::from_iter(possible_sets(&claim)), ["data-my-db", "my-db", "db"]);
        assert_eq!(possible_sets("plain").count(), 0);
    }
}
