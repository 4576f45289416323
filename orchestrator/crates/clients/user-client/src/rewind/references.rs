//! The objects and images that an object names. Pure.
//!
//! References are found by the names that Kubernetes gives such fields, at any depth. So the same
//! rules cover pods, the templates of workloads, and most custom resources.

use std::collections::BTreeSet;

use object_model::{Object, user};
use serde_json::Value;

use crate::rewind::text;

/// The kind of references to images, and of the steps for pushed ones.
pub(crate) const IMAGE: &str = "Image";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) kind: String,
    /// Empty for a cluster-scoped object.
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Target {
    pub(crate) fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

/// A field does not tell the scope of its kind, so each name is there with and without a namespace.
pub(crate) fn of(object: &Object) -> BTreeSet<Target> {
    let namespace = object.namespace().unwrap_or_default();
    let mut found = BTreeSet::new();
    for (field, value) in object.fields() {
        if !["metadata", "status", "data"].contains(&field.as_str()) {
            collect(field, value, namespace, &mut found);
        }
    }

    found.extend(object.items("/subjects").iter().filter_map(service_account));
    found.extend(object.owner_references().map(|owner| Target::new(owner.kind, "", owner.name)));
    found
}

/// The account that the subject of a binding stands for. The group of all accounts of a namespace
/// counts as its default one.
pub(crate) fn service_account(subject: &Value) -> Option<Target> {
    let name = text(&subject["name"]);
    let (namespace, name) = match text(&subject["kind"]) {
        "User" => name.strip_prefix("system:serviceaccount:")?.split_once(':')?,
        "Group" => (name.strip_prefix("system:serviceaccounts:")?, "default"),
        _ => (subject["namespace"].as_str()?, name),
    };
    Some(Target::new("ServiceAccount", namespace, name))
}

/// Whether the subject of a binding is the service account, or one of its groups.
pub(crate) fn includes(subject: &Value, account: &Target) -> bool {
    let name = text(&subject["name"]);
    if subject["kind"] == "Group" {
        let groups = user::account_groups(&account.namespace);
        return name == user::AUTHENTICATED || groups.iter().any(|group| group == name);
    }

    match service_account(subject) {
        Some(named) => named == *account,
        // In a RoleBinding, an account's namespace may be left out.
        None => subject["kind"] == "ServiceAccount" && name == account.name,
    }
}

fn collect(field: &str, value: &Value, namespace: &str, found: &mut BTreeSet<Target>) {
    let name = value.as_str().or_else(|| value["name"].as_str());
    let kind = value["kind"].as_str().or_else(|| implied_kind(field));
    if let Some((kind, name)) = kind.zip(name) {
        found.insert(Target::new(kind, value["namespace"].as_str().unwrap_or(namespace), name));
        found.insert(Target::new(kind, "", name));
    }

    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(field, item, namespace, found)),
        Value::Object(fields) => {
            fields.iter().for_each(|(field, value)| collect(field, value, namespace, found));
        }
        _ => {}
    }
}

fn implied_kind(field: &str) -> Option<&'static str> {
    Some(match field {
        "configMap" | "configMapRef" | "configMapKeyRef" => "ConfigMap",
        "secret" | "secretName" | "secretRef" | "secretKeyRef" | "imagePullSecrets" => "Secret",
        "service" | "serviceName" | "backendRefs" => "Service",
        "serviceAccountName" => "ServiceAccount",
        "claimName" => "PersistentVolumeClaim",
        "volumeName" => "PersistentVolume",
        "resourceClaimName" => "ResourceClaim",
        "resourceClaimTemplateName" => "ResourceClaimTemplate",
        "parentRefs" => "Gateway",
        "image" | "reference" => IMAGE,
        "deviceClassName" => "DeviceClass",
        "gatewayClassName" => "GatewayClass",
        "ingressClassName" => "IngressClass",
        "priorityClassName" => "PriorityClass",
        "runtimeClassName" => "RuntimeClass",
        "storageClassName" => "StorageClass",
        "volumeAttributesClassName" => "VolumeAttributesClass",
        _ => return None,
    })
}
