//! The names, labels and API paths that hub and members agree on.

use api::Key;
use user_client::escape;

/// The group and version of the federation's own kinds.
pub const API_VERSION: &str = "federation.orchestrator.local/v1alpha1";
pub const GROUP: &str = "federation.orchestrator.local";
/// On the hub, the namespace of the ClusterProfiles. On a member, that of its credential.
pub const SYSTEM_NAMESPACE: &str = "federation-system";
/// The field manager of all that hub and agent apply.
pub const FIELD_MANAGER: &str = "orchestrator-federation";

const MEMBER_NAMESPACE_PREFIX: &str = join::rotation::MEMBER_NAMESPACE_PREFIX;

/// The one namespace of the hub that a member reaches.
pub fn member_namespace(member: &str) -> String {
    format!("{MEMBER_NAMESPACE_PREFIX}{member}")
}

/// The member to which a namespace of the hub belongs.
pub fn member_of_namespace(namespace: &str) -> Option<&str> {
    namespace.strip_prefix(MEMBER_NAMESPACE_PREFIX)
}

/// A kind that is known without discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    pub api_version: &'static str,
    pub kind: &'static str,
    pub plural: &'static str,
}

pub const CLUSTER_PROFILE: Kind =
    Kind::new("multicluster.x-k8s.io/v1alpha1", "ClusterProfile", "clusterprofiles");
pub const CRD: Kind =
    Kind::new("apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions");
pub(crate) const EVENT: Kind = Kind::new("v1", "Event", "events");
pub const LEASE: Kind = Kind::new("coordination.k8s.io/v1", "Lease", "leases");
pub const NAMESPACE: Kind = Kind::new("v1", "Namespace", "namespaces");
pub const NODE: Kind = Kind::new("v1", "Node", "nodes");
pub(crate) const POD: Kind = Kind::new("v1", "Pod", "pods");
pub const SECRET: Kind = Kind::new("v1", "Secret", "secrets");
pub const WORK: Kind = Kind::new(API_VERSION, "Work", "works");

impl Kind {
    pub const fn new(api_version: &'static str, kind: &'static str, plural: &'static str) -> Self {
        Self { api_version, kind, plural }
    }

    /// The path of the objects in one namespace, or in all.
    pub fn list_path(&self, namespace: Option<&str>) -> String {
        let root = if self.api_version.contains('/') { "apis" } else { "api" };
        let scope = namespace.map(|name| format!("/namespaces/{}", escape(name)));
        format!("/{root}/{}{}/{}", self.api_version, scope.unwrap_or_default(), self.plural)
    }

    /// The path of one object.
    pub fn path(&self, key: &Key) -> String {
        format!("{}/{}", self.list_path(key.namespace.as_deref()), escape(&key.name))
    }

    /// `fields`, with the `apiVersion`, `kind`, name and namespace of an object added.
    pub fn object(&self, key: &Key, mut fields: serde_json::Value) -> serde_json::Value {
        fields["apiVersion"] = self.api_version.into();
        fields["kind"] = self.kind.into();
        fields["metadata"]["name"] = key.name.as_str().into();
        if let Some(namespace) = &key.namespace {
            fields["metadata"]["namespace"] = namespace.as_str().into();
        }
        fields
    }
}
