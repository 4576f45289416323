//! The kinds whose objects can be placed, and the identity of such an object in all clusters.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::names::GROUP;
use api::Object;
use api::kinds::{built_in, group_version, qualified};
use api::validate::error::text;
use controller_runtime::Describe;
use user_client::escape;

pub(crate) const CRDS: &str = "customresourcedefinitions.apiextensions.k8s.io";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
pub(crate) const DAEMON_SETS: &str = "daemonsets.apps";
pub(crate) const JOBS: &str = "jobs.batch";
pub(crate) const NAMESPACES: &str = "namespaces";
pub(crate) const STATEFUL_SETS: &str = "statefulsets.apps";
pub(crate) const VOLUMES: &str = "persistentvolumes";
const REPLICATED: [&str; 4] =
    ["deployments.apps", STATEFUL_SETS, "replicasets.apps", "replicationcontrollers"];

/// Built-in kinds that record the state of one cluster.
const LOCAL_KINDS: &[&str] = &[
    "CSINode",
    "CSIStorageCapacity",
    "CertificateSigningRequest",
    "ControllerRevision",
    "Event",
    "IPAddress",
    "Lease",
    "Node",
    "PodCertificateRequest",
    "ResourceSlice",
    "ServiceCIDR",
    "StorageVersionMigration",
    "VolumeAttachment",
];

/// Kinds that do nothing on a hub, and travel only by a policy. Workloads and custom kinds do too.
const POLICY_KINDS: &[&str] = &[
    "CronJob",
    "HorizontalPodAutoscaler",
    "Ingress",
    "NetworkPolicy",
    "PodDisruptionBudget",
    "Service",
];

/// A kind in one version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Resource {
    /// With its group: `deployments.apps`, `pods`.
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) kind: String,
    pub(crate) is_custom: bool,
    pub(crate) has_status: bool,
}

/// Names a template on the hub, and its copy in each member.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ObjectId {
    /// Empty for a cluster-scoped kind.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    /// As [`Resource::name`].
    pub(crate) resource: String,
    pub(crate) name: String,
}

impl Describe for ObjectId {
    fn describe(&self) -> String {
        let Self { namespace, resource, name } = self;
        if namespace.is_empty() {
            format!("{resource} {name}")
        } else {
            format!("{resource} {namespace}/{name}")
        }
    }
}

impl Resource {
    pub(crate) fn built_in() -> impl Iterator<Item = Self> {
        let kinds = built_in().filter(|kind| {
            kind.stored() == *kind
                && kind.verbs.contains(&"watch")
                && !LOCAL_KINDS.contains(&kind.kind.as_str())
        });
        kinds.map(|kind| Self {
            name: kind.resource(),
            version: kind.version.clone(),
            kind: kind.kind.clone(),
            is_custom: false,
            has_status: kind.has_status(),
        })
    }

    /// The kind that a CRD serves, if possible in its storage version, which needs no conversion.
    pub(crate) fn of_crd(crd: &Object) -> Option<Self> {
        crd.condition("Established").filter(|condition| condition["status"] == "True")?;
        let served = crd.items("/spec/versions").iter().filter(|version| version["served"] == true);
        let version = served.max_by_key(|version| version["storage"] == true)?;
        let kind = crd.text("/spec/names/kind")?;
        (!is_federation_resource(crd.name()) || kind == "ServiceExport").then(|| Self {
            name: crd.name().to_owned(),
            version: text(version, "name").to_owned(),
            kind: kind.to_owned(),
            is_custom: true,
            has_status: version["subresources"]["status"].is_object(),
        })
    }

    /// Whether an object of it that no policy selects is likely a mistake. Other kinds may be
    /// dependencies, or serve the hub itself.
    pub(crate) fn needs_policy(&self) -> bool {
        self.is_custom || has_pods(&self.name) || POLICY_KINDS.contains(&self.kind.as_str())
    }

    pub(crate) fn group(&self) -> &str {
        split(&self.name).1
    }

    pub(crate) fn api_version(&self) -> String {
        group_version(self.group(), &self.version)
    }
}

impl ObjectId {
    pub(crate) fn new(resource: &str, namespace: Option<&str>, name: &str) -> Self {
        let namespace = namespace.unwrap_or_default().to_owned();
        Self { namespace, resource: resource.to_owned(), name: name.to_owned() }
    }

    /// The workload that a HorizontalPodAutoscaler scales, if it is of a built-in kind.
    pub(crate) fn scaled_by(autoscaler: &Object) -> Option<Self> {
        let target = autoscaler.get("/spec/scaleTargetRef")?;
        let plural = format!("{}s", text(target, "kind").to_lowercase());
        let resource = qualified(&plural, group_of(text(target, "apiVersion")));
        Some(Self::new(&resource, autoscaler.namespace(), text(target, "name")))
            .filter(Self::has_replicas)
    }

    pub(crate) fn path(&self, version: &str) -> String {
        format!("{}/{}", list_path(&self.resource, version, &self.namespace), escape(&self.name))
    }

    /// The name of its Works: as much of its own as is valid there, and a hash.
    pub(crate) fn work_name(&self) -> String {
        let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
        let readable = String::from_iter(self.name.chars().take(40).map(valid));
        let hash = hash(&[&self.namespace, &self.resource, &self.name]);
        format!("{}-{readable}-{hash:016x}", split(&self.resource).0)
    }

    /// Whether its `spec.replicas` can be divided.
    pub(crate) fn has_replicas(&self) -> bool {
        REPLICATED.contains(&self.resource.as_str())
    }

    /// Whether it is a pod, or has a selector of its pods.
    pub(crate) fn has_pods(&self) -> bool {
        has_pods(&self.resource)
    }

    /// Whether it runs to an end, after which it must not run again.
    pub(crate) fn runs_once(&self) -> bool {
        matches!(self.resource.as_str(), JOBS | "pods")
    }

    /// Whether its deletion would delete other objects, which may be a member's own.
    pub(crate) fn contains_objects(&self) -> bool {
        matches!(self.resource.as_str(), CRDS | NAMESPACES)
    }
}

/// The path of a resource's objects in one namespace, or with `""` in all.
pub(crate) fn list_path(resource: &str, version: &str, namespace: &str) -> String {
    let (plural, group) = split(resource);
    let root = if group.is_empty() { "api" } else { "apis" };
    let scope = if namespace.is_empty() { "" } else { "/namespaces/" };
    format!("/{root}/{}{scope}{}/{plural}", group_version(group, version), escape(namespace))
}

/// Whether hub and agent install the resource's CRD themselves.
pub(crate) fn is_federation_resource(resource: &str) -> bool {
    matches!(split(resource).1, GROUP | "multicluster.x-k8s.io" | "about.k8s.io")
}

pub(crate) fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// The same in every process and release.
pub(crate) fn hash(parts: &[&str]) -> u64 {
    let digest = parts
        .iter()
        .fold(Sha256::new(), |digest, part| digest.chain_update(part).chain_update([0]));
    digest.finalize().iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

fn has_pods(resource: &str) -> bool {
    REPLICATED.contains(&resource) || matches!(resource, DAEMON_SETS | JOBS | "pods")
}

/// The plural and the group.
fn split(resource: &str) -> (&str, &str) {
    resource.split_once('.').unwrap_or((resource, ""))
}
