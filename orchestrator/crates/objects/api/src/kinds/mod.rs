//! The kinds of the API: their names, and the behaviour that is specific to each.
//!
//! A built-in kind is one file with its [`strategy`], and one line in the table at the end of this
//! file. Discovery, OpenAPI, routing, storage keys, watches and controllers read the served
//! [`Kinds`] from the registry's catalog, where kinds are also added and removed at run time.

pub mod certificates;
mod admission_policy;
pub mod api_service;
mod component_status;
mod config_map;
mod controller_revision;
mod cron_job;
mod csi;
pub mod custom;
mod daemon_set;
mod data;
mod deployment;
mod device;
mod endpoint_slice;
pub mod endpoints;
mod event;
pub mod flow_control;
mod horizontal_pod_autoscaler;
pub mod ingress;
mod ingress_class;
mod job;
mod lease;
mod limit_range;
pub mod mirror_pod;
mod namespace;
mod network_policy;
pub mod node;
mod node_label;
mod persistent_volume;
mod persistent_volume_claim;
mod pod;
mod pod_disruption_budget;
mod pod_template;
pub mod priority_class;
mod replica_set;
mod replication_controller;
mod resource_quota;
mod role;
mod role_binding;
mod runtime_class;
pub mod secret;
pub mod service;
mod service_account;
pub mod service_cidr;
mod set;
mod stateful_set;
pub mod storage;
mod storage_class;
mod storage_version_migration;
pub mod usage;
mod volume_source;
mod webhook;
mod workload;

use std::sync::LazyLock;

pub use self::component_status::COMPONENT_STATUS;
pub use self::pod::of_template as pod_of_template;
pub use self::set::Kinds;
pub use self::strategy::ClassChoice;
pub use self::webhook::GROUP as ADMISSION_GROUP;
#[expect(deprecated, reason = "old names")]
pub use object_model::kind::Strategy;
pub use object_model::kind::{
    Kind, Resource, SCALE, SubresourceInfo, group_version, qualified, strategy, version_priority,
};

/// Declares a static for each built-in kind.
macro_rules! built_in {
    ($($name:ident: $strategy:expr, $text:literal;)*) => {
        $(#[doc = $text] pub static $name: LazyLock<Kind> = LazyLock::new(|| Kind::new($strategy));)*

        /// Every built-in kind, in the order of the table.
        pub fn built_in() -> impl Iterator<Item = &'static Kind> {
            [$(&$name),*].into_iter().map(|kind| &**kind)
        }
    };
}

// Groups stand in the order in which clients should try them.
built_in! {
    CONFIG_MAP: config_map::ConfigMaps, "Configuration that is not secret.";
    ENDPOINTS: endpoints::Endpoints, "All addresses behind a service, in the older form.";
    EVENT: event::Events, "A report of something that happened; gone after an hour.";
    LIMIT_RANGE: limit_range::LimitRanges,
        "The minimum and maximum resources of a pod, container or claim.";
    NAMESPACE: namespace::Namespaces, "A scope for the names of objects.";
    NODE: node::Nodes, "A machine that runs pods.";
    PERSISTENT_VOLUME_CLAIM: persistent_volume_claim::PersistentVolumeClaims,
        "A request for a volume that outlives pods.";
    PERSISTENT_VOLUME: persistent_volume::PersistentVolumes, "Storage that outlives pods.";
    POD: pod::Pods, "Containers that run together on one node.";
    POD_TEMPLATE: pod_template::PodTemplates, "A standalone pod template.";
    RESOURCE_QUOTA: resource_quota::ResourceQuotas, "Limits on the total usage of a namespace.";
    SECRET: secret::Secrets, "Configuration that is secret.";
    REPLICATION_CONTROLLER: replication_controller::ReplicationControllers,
        "The predecessor of ReplicaSets.";
    SERVICE_ACCOUNT: service_account::ServiceAccounts, "An identity for the processes of pods.";
    SERVICE: service::Services, "A stable address for a set of pods.";
    API_SERVICE: api_service::ApiServices, "The server of a group version.";
    DEPLOYMENT: deployment::Deployments, "Replicated pods with rolling updates.";
    CONTROLLER_REVISION: controller_revision::ControllerRevisions,
        "A template that a StatefulSet or DaemonSet has had.";
    DAEMON_SET: daemon_set::DaemonSets, "A pod on every node that fits.";
    STATEFUL_SET: stateful_set::StatefulSets, "Pods with stable names and volumes.";
    REPLICA_SET: replica_set::ReplicaSets, "A fixed number of pods from one template.";
    EVENT_V1: event::EventsV1, "Events as `events.k8s.io/v1` serves them.";
    HORIZONTAL_POD_AUTOSCALER: horizontal_pod_autoscaler::HorizontalPodAutoscalers,
        "Scales a workload by its metrics.";
    HORIZONTAL_POD_AUTOSCALER_V1: horizontal_pod_autoscaler::HorizontalPodAutoscalersV1,
        "Autoscalers as `autoscaling/v1` serves them.";
    JOB: job::Jobs, "Pods that run until enough of them have succeeded.";
    CRON_JOB: cron_job::CronJobs, "Jobs at the times of a schedule.";
    CERTIFICATE_SIGNING_REQUEST: certificates::request::SigningRequests, "A request for a certificate.";
    CLUSTER_TRUST_BUNDLE: certificates::trust_bundle::TrustBundles, "Certificates of CAs.";
    POD_CERTIFICATE_REQUEST: certificates::pod_request::PodRequests, "A pod's certificate request.";
    INGRESS: ingress::Ingresses, "Rules by which requests from outside reach services.";
    INGRESS_CLASS: ingress_class::IngressClasses, "Which controller serves the Ingresses of a class.";
    IP_ADDRESS: service_cidr::IpAddresses, "An allocated IP address.";
    NETWORK_POLICY: network_policy::NetworkPolicies, "The allowed traffic of pods.";
    SERVICE_CIDR: service_cidr::ServiceCidrs, "A range for the addresses of services.";
    POD_DISRUPTION_BUDGET: pod_disruption_budget::PodDisruptionBudgets,
        "How many pods may be evicted at once.";
    CLUSTER_ROLE_BINDING: role_binding::ClusterRoleBindings, "Grants a role cluster-wide.";
    CLUSTER_ROLE: role::ClusterRoles, "Cluster-wide RBAC rules.";
    ROLE_BINDING: role_binding::RoleBindings, "Grants a role in a namespace.";
    ROLE: role::Roles, "RBAC rules for a namespace.";
    CSI_DRIVER: csi::Drivers, "The capabilities of a CSI driver.";
    CSI_NODE: csi::Nodes, "The CSI drivers on a node.";
    CSI_STORAGE_CAPACITY: csi::Capacities, "The free capacity of a storage class.";
    STORAGE_CLASS: storage_class::StorageClasses, "Volumes that are made on demand.";
    VOLUME_ATTACHMENT: csi::Attachments, "The attachment of a volume to a node.";
    VOLUME_ATTRIBUTES_CLASS: csi::AttributesClasses,
        "Properties of volumes that can change while they are used.";
    MUTATING_ADMISSION_POLICY: admission_policy::Policies::Mutating,
        "Expressions that change objects before they are stored.";
    MUTATING_ADMISSION_POLICY_BINDING:
        admission_policy::Bindings(admission_policy::Policies::Mutating),
        "Where such a policy is in effect, and with which parameters.";
    MUTATING_WEBHOOK_CONFIGURATION: webhook::Webhooks::Mutating,
        "Programs that change objects before they are stored.";
    VALIDATING_ADMISSION_POLICY: admission_policy::Policies::Validating,
        "Expressions that refuse objects before they are stored.";
    VALIDATING_ADMISSION_POLICY_BINDING:
        admission_policy::Bindings(admission_policy::Policies::Validating),
        "Where such a policy is in effect, and with which parameters.";
    VALIDATING_WEBHOOK_CONFIGURATION: webhook::Webhooks::Validating,
        "Programs that refuse objects before they are stored.";
    CUSTOM_RESOURCE_DEFINITION: custom::Definitions, "A kind that a user adds to the API.";
    PRIORITY_CLASS: priority_class::PriorityClasses, "A named pod priority.";
    LEASE: lease::Leases, "A renewable lock, for heartbeats and leader election.";
    RUNTIME_CLASS: runtime_class::RuntimeClasses, "Which runtime runs a pod.";
    ENDPOINT_SLICE: endpoint_slice::EndpointSlices, "The addresses behind a service.";
    DEVICE_CLASS: device::Devices::Classes, "Devices that are alike.";
    DEVICE_TAINT_RULE: device::Devices::TaintRules, "Devices that pods should keep off.";
    RESOURCE_CLAIM: device::Devices::Claims, "A request for devices.";
    RESOURCE_CLAIM_TEMPLATE: device::Devices::ClaimTemplates, "A template for such claims.";
    RESOURCE_SLICE: device::Devices::Slices, "Devices that a driver offers.";
    FLOW_SCHEMA: flow_control::FlowSchemas, "Which requests have which priority.";
    PRIORITY_LEVEL_CONFIGURATION: flow_control::PriorityLevels, "A share of the API server.";
    STORAGE_VERSION_MIGRATION: storage_version_migration::Migrations, "A request to rewrite a kind.";
}

#[cfg(test)]
mod tests;
