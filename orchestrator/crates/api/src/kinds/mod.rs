//! Every kind the API has: what it is called, and what is particular about its objects.
//!
//! A built-in kind is one file with its [`Strategy`], and one line in the table at the end of this
//! one. Discovery, OpenAPI, routing, storage keys, watches and controllers read the [`Kinds`] that
//! are served (`registry/catalog.rs`), in which kinds also come and go at run time.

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
mod flow_control;
mod horizontal_pod_autoscaler;
pub mod ingress;
mod ingress_class;
mod job;
mod kind;
mod lease;
mod limit_range;
mod namespace;
mod network_policy;
mod node;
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
mod scale;
pub mod secret;
mod service;
mod service_account;
mod service_cidr;
mod set;
mod stateful_set;
pub mod storage;
mod storage_class;
mod storage_version_migration;
mod strategy;
pub mod usage;
mod volume_source;
mod webhook;
mod workload;

use std::sync::LazyLock;

pub use self::component_status::COMPONENT_STATUS;
pub use self::kind::{Kind, Resource, Subresource, group_version, maturity, qualified};
pub use self::pod::of_template as pod_of_template;
pub use self::scale::SCALE;
pub use self::set::Kinds;
pub use self::strategy::{ClassChoice, Strategy};
pub use self::webhook::GROUP as ADMISSION_GROUP;

/// Names the built-in kinds, for whoever works with one of them.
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
        "How little and how much one pod, container or claim may ask for.";
    NAMESPACE: namespace::Namespaces, "A space for names.";
    NODE: node::Nodes, "A machine that runs pods.";
    PERSISTENT_VOLUME_CLAIM: persistent_volume_claim::PersistentVolumeClaims,
        "A wish for a volume that outlives pods.";
    PERSISTENT_VOLUME: persistent_volume::PersistentVolumes, "Storage that outlives pods.";
    POD: pod::Pods, "Containers that run together on one node.";
    POD_TEMPLATE: pod_template::PodTemplates, "What pods are made from, by itself.";
    RESOURCE_QUOTA: resource_quota::ResourceQuotas, "How much a namespace may hold and ask for.";
    SECRET: secret::Secrets, "Configuration that is secret.";
    REPLICATION_CONTROLLER: replication_controller::ReplicationControllers,
        "What ReplicaSets were at first.";
    SERVICE_ACCOUNT: service_account::ServiceAccounts, "An identity for the processes of pods.";
    SERVICE: service::Services, "A stable address for a set of pods.";
    API_SERVICE: api_service::ApiServices, "Who serves a version of a group.";
    DEPLOYMENT: deployment::Deployments, "Replicated pods with rolling updates.";
    CONTROLLER_REVISION: controller_revision::ControllerRevisions,
        "A template that a StatefulSet or DaemonSet has had.";
    DAEMON_SET: daemon_set::DaemonSets, "A pod on every node that fits.";
    STATEFUL_SET: stateful_set::StatefulSets, "Pods with names and disks that stay.";
    REPLICA_SET: replica_set::ReplicaSets, "So many pods of one template.";
    EVENT_V1: event::EventsV1, "The same reports under the names of their own group.";
    HORIZONTAL_POD_AUTOSCALER: horizontal_pod_autoscaler::HorizontalPodAutoscalers,
        "As many pods as their load asks for.";
    HORIZONTAL_POD_AUTOSCALER_V1: horizontal_pod_autoscaler::HorizontalPodAutoscalersV1,
        "The same in an older form.";
    JOB: job::Jobs, "Pods that run until enough of them have succeeded.";
    CRON_JOB: cron_job::CronJobs, "Jobs at the times of a schedule.";
    CERTIFICATE_SIGNING_REQUEST: certificates::request::SigningRequests, "A wish for a certificate.";
    CLUSTER_TRUST_BUNDLE: certificates::trust_bundle::TrustBundles, "Certificates of authorities.";
    POD_CERTIFICATE_REQUEST: certificates::pod_request::PodRequests, "A pod's wish for a certificate.";
    INGRESS: ingress::Ingresses, "Rules by which requests from outside reach services.";
    INGRESS_CLASS: ingress_class::IngressClasses, "Which controller serves the Ingresses of a class.";
    IP_ADDRESS: service_cidr::IpAddresses, "An address that is taken.";
    NETWORK_POLICY: network_policy::NetworkPolicies, "Which traffic pods take and send.";
    SERVICE_CIDR: service_cidr::ServiceCidrs, "A range for the addresses of services.";
    POD_DISRUPTION_BUDGET: pod_disruption_budget::PodDisruptionBudgets,
        "How many pods may be evicted at once.";
    CLUSTER_ROLE_BINDING: role_binding::ClusterRoleBindings, "Who has a role everywhere.";
    CLUSTER_ROLE: role::ClusterRoles, "What may be done everywhere.";
    ROLE_BINDING: role_binding::RoleBindings, "Who has a role in a namespace.";
    ROLE: role::Roles, "What may be done in a namespace.";
    CSI_DRIVER: csi::Drivers, "What a driver of volumes needs and can do.";
    CSI_NODE: csi::Nodes, "The drivers of volumes of a node.";
    CSI_STORAGE_CAPACITY: csi::Capacities, "How much storage a class has left somewhere.";
    STORAGE_CLASS: storage_class::StorageClasses, "Volumes that are made on demand.";
    VOLUME_ATTACHMENT: csi::Attachments, "That a volume is, or shall be, attached to a node.";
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
    CUSTOM_RESOURCE_DEFINITION: custom::Definitions, "A kind that somebody adds to the API.";
    PRIORITY_CLASS: priority_class::PriorityClasses, "A name for how important pods are.";
    LEASE: lease::Leases, "A claim that must be renewed: heartbeats and leadership.";
    RUNTIME_CLASS: runtime_class::RuntimeClasses, "Which runtime runs a pod.";
    ENDPOINT_SLICE: endpoint_slice::EndpointSlices, "The addresses behind a service.";
    DEVICE_CLASS: device::Devices::Classes, "Devices that are alike.";
    DEVICE_TAINT_RULE: device::Devices::TaintRules, "Devices that pods should keep off.";
    RESOURCE_CLAIM: device::Devices::Claims, "A wish for devices.";
    RESOURCE_CLAIM_TEMPLATE: device::Devices::ClaimTemplates, "What such wishes are made from.";
    RESOURCE_SLICE: device::Devices::Slices, "Devices that a driver offers.";
    FLOW_SCHEMA: flow_control::FlowSchemas, "Which requests have which priority.";
    PRIORITY_LEVEL_CONFIGURATION: flow_control::PriorityLevels, "A share of the API server.";
    STORAGE_VERSION_MIGRATION: storage_version_migration::Migrations, "A wish to store a kind anew.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_found_by_all_their_names() {
        let kinds = Kinds::default();
        for kind in built_in() {
            assert_eq!(kinds.find(&kind.group, &kind.version, &kind.plural), Some(kind));
            assert_eq!(kinds.of(&kind.api_version(), &kind.kind), Some(kind));
            assert_eq!(kinds.iter().filter(|other| *other == kind).count(), 1);
        }
    }

    /// Goal: nobody relies on a kind that changes nothing without having been told.
    #[test]
    fn the_readme_names_every_kind_without_effect() {
        let readme = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../README.md");
        let readme = std::fs::read_to_string(readme).expect("the repository's README");
        let row = readme.lines().find(|line| line.starts_with("| kinds stored without effect |"));
        let row = row.expect("the row of such kinds");
        let named: std::collections::BTreeSet<&str> =
            row.split(|letter: char| !letter.is_alphanumeric()).collect();
        for kind in built_in() {
            let inactive = kind.stored().strategy().inactive().is_some();
            assert_eq!(named.contains(kind.kind.as_str()), inactive, "{}", kind.kind);
        }
    }

    #[test]
    fn names_are_qualified_by_group() {
        assert_eq!(DEPLOYMENT.resource(), "deployments.apps");
        assert_eq!(POD.qualified_kind(), "Pod");
        assert_eq!(EVENT_V1.stored(), &*EVENT);
    }
}
