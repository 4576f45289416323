//! `orchestrator::client::view` as it was released.

use ::api::kinds::{ENDPOINT_SLICE, Kind};
use ::controller_runtime::view::or_default;
use serde::Deserialize;
use serde_json::Value;

pub use self::{
    IntOrPercent as Share, NodeSelectorTerm as NodeTerm, OwnerReference as Owner,
    PodAffinityTerm as PodTerm, PreferredSchedulingTerm as PreferredTerm,
    TopologySpreadConstraint as Spread,
};
pub use super::pod::{HostPort, Pod};
pub use ::controller_runtime::view::{
    Affinity, ClaimUse, ClusterTrustBundle, Condition, Container, ContainerPort,
    ControllerRevision, CronJob, CronJobStatus, CsiNode, CsiVolume, DaemonSet, DaemonSetStatus,
    Deployment, DeploymentStatus, Effect, Exit, FailurePolicy, FailureRule, Index, Ingress,
    IngressClass, IntOrPercent, IpAddress, Job, JobSpec, JobStatus, Lease, Meta, NAME_FIELD,
    Namespace, NetworkPolicy, Node, NodeAffinity, NodeSelectorTerm, Object, ObjectRef,
    OwnerReference, PersistentVolume, PersistentVolumeClaim, PodAffinityTerm, PodDisruptionBudget,
    PolicyRule, PreferredSchedulingTerm, Reference, ReplicaSet, ReplicaSetStatus,
    ReplicationController, SERVICE_NAME_LABEL, Service, ServicePort, StatefulSet,
    StatefulSetStatus, StorageClass, Strategy, SuccessPolicy, SuccessRule, TRIGGER_TIME_ANNOTATION,
    Taint, TargetPort, Toleration, TopologySpreadConstraint, Typed, Uncounted, View,
    VolumeAttachment,
};

pub mod discovery {
    pub use ::controller_runtime::view::discovery::{
        Endpoint, EndpointConditions, EndpointList, EndpointSlice, Endpoints, Names, SliceIndex,
        SubsetsDigest, TargetRef, hash,
    };
}

pub mod rbac {
    pub use ::controller_runtime::view::rbac::{
        Aggregation, Binding, ClusterRole, ClusterRoleBinding, Named, Role, RoleBinding, Rules,
        subject_index,
    };
}

/// An EndpointSlice whose endpoints stay JSON.
#[deprecated(note = "use `discovery::EndpointSlice`, which takes far less memory")]
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndpointSlice {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// `IPv4`, `IPv6` or `FQDN`.
    #[serde(default, deserialize_with = "or_default")]
    pub address_type: String,
    /// The endpoints.
    #[serde(default, deserialize_with = "or_default")]
    pub endpoints: Vec<Value>,
    /// The ports all of them have.
    #[serde(default, deserialize_with = "or_default")]
    pub ports: Vec<Value>,
}

impl View for EndpointSlice {
    fn meta(&self) -> &Meta {
        &self.meta
    }

    fn meta_mut(&mut self) -> &mut Meta {
        &mut self.meta
    }

    fn index(&self, add: &mut dyn FnMut(Index, &str)) {
        if let Some(service) = self.meta.labels.get(SERVICE_NAME_LABEL) {
            add(Index::Service, &format!("{}/{service}", self.meta.namespace));
        }
        let addresses =
            self.endpoints.iter().filter_map(|endpoint| endpoint["addresses"].as_array());
        for address in addresses.flatten().filter_map(Value::as_str) {
            add(Index::Address, address);
        }
    }
}

impl Typed for EndpointSlice {
    fn kind() -> &'static Kind {
        &ENDPOINT_SLICE
    }
}
