//! A template: an ordinary object of the hub, without what the hub has filled in for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::ADMIN_NAMESPACE;
use crate::names::{SYSTEM_NAMESPACE, member_of_namespace};
use crate::work::data;
use crate::work::model::{JsonText, Phase, WITHDRAW};
use crate::work::resource::{CLAIMS, CRDS, JOBS, ObjectId, Resource, hash, is_federation_resource};
use api::Object;
use api::object::escape;
use api::patch;
use api::validate::error::{list, text};
use controller_runtime::references::{self, Reference};

const METADATA_MAPS: [&str; 2] = ["/metadata/labels", "/metadata/annotations"];
/// Annotations that each cluster keeps for itself.
const LOCAL_ANNOTATIONS: [&str; 6] = [
    WITHDRAW,
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubectl.kubernetes.io/last-applied-configuration",
    "kubernetes.io/service-account.uid",
    "orchestrator.local/pushed-images",
];

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Template {
    pub(crate) id: ObjectId,
    pub(crate) resource: Arc<Resource>,
    pub(crate) uid: String,
    pub(crate) resource_version: i64,
    /// Whose policies select it: its own namespace, or else that of its Helm release.
    policy_namespace: Option<String>,
    pub(super) created: Timestamp,
    pub(super) generation: i64,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) replicas: Option<i64>,
    /// A Job or Pod that has ended.
    pub(super) is_finished: bool,
    /// It has the annotation [`WITHDRAW`].
    pub(super) is_withdrawn: bool,
    /// A StatefulSet that takes its claims with it.
    pub(super) deletes_claims: bool,
    pub(super) manifest: JsonText,
    pub(super) manifest_hash: u64,
    pub(super) status: JsonText,
}

impl Template {
    /// `None` for an object that is being deleted, or that the hub needs for itself.
    pub(crate) fn of(resource: &Arc<Resource>, object: Object) -> Option<Self> {
        let id = ObjectId::new(&resource.name, object.namespace(), object.name());
        if object.is_deleting() || is_hubs_own(&id, &object) {
            return None;
        }
        let release = object.annotation("meta.helm.sh/release-namespace");
        let manifest = JsonText::from(portable(&id, &object).into_value());
        Some(Self {
            resource: Arc::clone(resource),
            uid: object.uid().to_owned(),
            resource_version: object.resource_version().unwrap_or(0),
            policy_namespace: object.namespace().or(release).map(str::to_owned),
            created: object.creation_timestamp().unwrap_or_default(),
            generation: object.generation(),
            labels: object.labels().map(|(key, value)| (key.into(), value.into())).collect(),
            replicas: object.int("/spec/replicas").filter(|_| id.has_replicas()),
            is_finished: id.runs_once() && Phase::of(&id, &object).is_finished(),
            is_withdrawn: object.annotation(WITHDRAW) == Some("true"),
            deletes_claims: data::deletes_claims(&object),
            manifest_hash: hash(&[manifest.as_str()]),
            manifest,
            status: object.into_value()["status"].take().into(),
            id,
        })
    }

    /// The namespaces whose policies may select it.
    pub(crate) fn policy_namespaces(&self) -> impl Iterator<Item = &str> {
        let admins = self.id.namespace.is_empty().then_some(ADMIN_NAMESPACE);
        self.policy_namespace.as_deref().into_iter().chain(admins)
    }

    /// Whether the same policies select both versions of a template.
    pub(crate) fn is_selected_like(&self, other: &Self) -> bool {
        let [one, other] =
            [self, other].map(|it| (&it.policy_namespace, &it.labels, it.is_withdrawn));
        one == other
    }

    /// The manifest for one member, with its overrides and its allocation of divided replicas.
    pub(super) fn render(&self, patch: &Value, replicas: Option<i64>) -> Result<Object, String> {
        let mut plain = self.manifest.parse();
        let mut fixed = vec!["/apiVersion", "/kind", "/metadata/name", "/metadata/namespace"];
        if let Some(replicas) = replicas {
            plain.set("/spec/replicas", replicas);
            fixed.push("/spec/replicas");
        }
        let mut patched = patch::apply_json(&plain, patch)?;
        if let Some(field) = fixed.iter().find(|field| patched.get(field) != plain.get(field)) {
            return Err(format!("an override may not change {field}"));
        }
        let mut maps = METADATA_MAPS.iter().filter_map(|field| patched.get(field));
        if !maps.all(Value::is_object) {
            return Err("labels and annotations must be maps".to_owned());
        }
        // Divided replicas also fall when they move, and that must delete no volume.
        if replicas.is_some() {
            data::retain_when_scaled(&mut patched);
        }
        if ["/spec/replicas", "/spec/ordinals"]
            .iter()
            .any(|field| patched.get(field) != plain.get(field))
        {
            data::retain_from_now_on(&mut patched);
        }
        Ok(patched)
    }

    /// The objects that a manifest of this template names, whether or not the hub has them.
    pub(super) fn dependencies(&self, manifest: &Object) -> BTreeSet<ObjectId> {
        if self.resource.is_custom {
            return BTreeSet::from([ObjectId::new(CRDS, None, &self.resource.name)]);
        }
        let mut found = BTreeSet::new();
        let mut add = |resource: &str, name: &str| {
            if !name.is_empty() {
                found.insert(ObjectId::new(resource, manifest.namespace(), name));
            }
        };
        let pod = ["/spec/jobTemplate/spec/template/spec", "/spec/template/spec", "/spec"];
        let pod = pod.iter().find_map(|field| manifest.get(field)).unwrap_or(&Value::Null);
        for reference in references::of_spec(pod) {
            match reference {
                Reference::ConfigMap(name) => add("configmaps", &name),
                Reference::Secret(name) => add("secrets", &name),
            }
        }
        add("serviceaccounts", text(pod, "serviceAccountName"));
        for volume in list(&pod["volumes"]) {
            add(CLAIMS, text(&volume["persistentVolumeClaim"], "claimName"));
            add("secrets", text(&volume["csi"]["nodePublishSecretRef"], "name"));
        }
        // The pull Secrets of a pod and of a ServiceAccount, then an Ingress's TLS Secrets.
        for secret in
            list(&pod["imagePullSecrets"]).iter().chain(manifest.items("/imagePullSecrets"))
        {
            add("secrets", text(secret, "name"));
        }
        for certificate in manifest.items("/spec/tls") {
            add("secrets", text(certificate, "secretName"));
        }
        found
    }
}

fn is_hubs_own(id: &ObjectId, object: &Object) -> bool {
    let is_reserved = |name: &str| name == SYSTEM_NAMESPACE || member_of_namespace(name).is_some();
    let is_own = match (id.resource.as_str(), id.name.as_str()) {
        ("configmaps", "kube-root-ca.crt") | ("serviceaccounts", "default") => true,
        ("services" | "endpoints" | "endpointslices.discovery.k8s.io", "kubernetes") => {
            id.namespace == "default"
        }
        ("secrets", _) => matches!(
            object.text("/type"),
            Some("helm.sh/release.v1" | "bootstrap.kubernetes.io/token")
        ),
        ("configmaps", name) => name.starts_with("sh.helm.release.v1."),
        ("namespaces", name) => is_reserved(name),
        (CRDS, name) => is_federation_resource(name),
        (_, name) => name.starts_with("system:federation:"),
    };
    is_own || is_reserved(&id.namespace) || object.label("kubernetes.io/bootstrapping").is_some()
}

/// The object as its author would have written it for any cluster.
fn portable(id: &ObjectId, object: &Object) -> Object {
    let mut manifest = object.clone();
    remove(&mut manifest, "", &["metadata", "status"]);
    // An override can add to these only if they exist.
    for field in METADATA_MAPS {
        manifest.set(field, object.get(field).cloned().unwrap_or_else(|| json!({})));
    }
    manifest.copy(object, "/metadata/name");
    manifest.copy(object, "/metadata/namespace");
    remove(&mut manifest, "/metadata/annotations", &LOCAL_ANNOTATIONS);
    match id.resource.as_str() {
        "services" => strip_service(object, &mut manifest),
        "pods" => strip_pod(&mut manifest),
        JOBS => strip_job(&mut manifest),
        CLAIMS => strip_unowned(object, &mut manifest, &["storageClassName"]),
        "ingresses.networking.k8s.io" => {
            strip_unowned(object, &mut manifest, &["ingressClassName"])
        }
        "secrets" if object.text("/type") == Some("kubernetes.io/service-account-token") => {
            remove(&mut manifest, "/data", &["token", "ca.crt", "namespace"]);
        }
        "clusterroles.rbac.authorization.k8s.io" if object.get("/aggregationRule").is_some() => {
            manifest.remove("/rules");
        }
        _ => {}
    }
    manifest
}

fn strip_service(service: &Object, manifest: &mut Object) {
    manifest.remove("/spec/clusterIPs");
    if service.text("/spec/clusterIP") != Some("None") {
        manifest.remove("/spec/clusterIP");
    }
    strip_unowned(service, manifest, &["healthCheckNodePort", "ipFamilies", "ipFamilyPolicy"]);
    for (nth, port) in service.items("/spec/ports").iter().enumerate() {
        let key = json!({"port": port["port"], "protocol": port["protocol"]});
        if !has_manager(service, &format!("f:ports/k:{key}/f:nodePort")) {
            manifest.remove(&format!("/spec/ports/{nth}/nodePort"));
        }
    }
}

/// Removes what admission has added.
fn strip_pod(pod: &mut Object) {
    remove(pod, "/spec", &["priority", "preemptionPolicy", "overhead", "ephemeralContainers"]);
    let mut lists = vec!["/spec/volumes".to_owned()];
    for field in ["/spec/initContainers", "/spec/containers"] {
        lists.extend((0..pod.items(field).len()).map(|nth| format!("{field}/{nth}/volumeMounts")));
    }
    for field in lists {
        if let Some(Value::Array(items)) = pod.as_value_mut().pointer_mut(&field) {
            items.retain(|item| !text(item, "name").starts_with("kube-api-access-"));
        }
    }
}

fn strip_job(job: &mut Object) {
    // It expires on the hub. A member could delete it before the agent has seen the result.
    job.remove("/spec/ttlSecondsAfterFinished");
    if !job.flag("/spec/manualSelector") {
        job.remove("/spec/selector");
        for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
            remove(job, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
        }
    }
}

/// Removes those `fields` of the spec that no client has set.
fn strip_unowned(object: &Object, manifest: &mut Object, fields: &[&str]) {
    for field in fields.iter().filter(|field| !has_manager(object, &format!("f:{field}"))) {
        manifest.remove(&format!("/spec/{field}"));
    }
}

/// What the server allocates or admission adds has no field manager. `path` starts at the spec.
fn has_manager(object: &Object, path: &str) -> bool {
    let pointer = format!("/fieldsV1/f:spec/{path}");
    object.items("/metadata/managedFields").iter().any(|entry| entry.pointer(&pointer).is_some())
}

fn remove(object: &mut Object, parent: &str, fields: &[&str]) {
    for field in fields {
        object.remove(&format!("{parent}/{}", escape(field)));
    }
}
