//! `orchestrator::api` as it was released.

pub use ::api::{
    Cidr, FieldSelector, Key, Kind, Kinds, LabelSelector, Object, OwnerReference, Quantity,
    Selector, Status, impl_defaults,
};

pub mod admission {
    pub use ::api::admission::{
        Action, Attributes, Denial, Hook, Input, Policy, declared, hooks, type_checking,
    };

    pub mod review {
        pub use ::api::admission::review::{VERSIONS, denied_status, new, patch, response};
    }
}

pub mod bytes {
    pub use ::api::bytes::{Corrupt, decode, encode};
}

pub mod cel {
    pub use ::api::cel::{Authorizer, Check, Error, Type, Value, field, optional};
}

pub mod cidr {
    pub use ::api::cidr::Cidr;
}

pub mod claim {
    pub use ::api::claim::{AllocationRequest, AllocationRequest as Choice, Claim, Pool};
}

pub mod cluster_dns {
    pub use ::api::cluster_dns::{NAME, NAMESPACE, PORT};
}

pub mod decode {
    pub use ::api::decode::{Format, in_order, is_too_deep, is_too_deep_at, value};
}

pub mod defaults {
    pub use ::api::defaults::{Fields, each, ensure, fill, inner};
}

pub mod indexes {
    pub use ::api::indexes::Indexes;
}

pub mod kinds {
    pub use ::api::kinds::{
        ADMISSION_GROUP, API_SERVICE, CERTIFICATE_SIGNING_REQUEST, CLUSTER_ROLE,
        CLUSTER_ROLE_BINDING, CLUSTER_TRUST_BUNDLE, COMPONENT_STATUS, CONFIG_MAP,
        CONTROLLER_REVISION, CRON_JOB, CSI_DRIVER, CSI_NODE, CSI_STORAGE_CAPACITY,
        CUSTOM_RESOURCE_DEFINITION, ClassChoice, DAEMON_SET, DEPLOYMENT, DEVICE_CLASS,
        DEVICE_TAINT_RULE, ENDPOINT_SLICE, ENDPOINTS, EVENT, EVENT_V1, FLOW_SCHEMA,
        HORIZONTAL_POD_AUTOSCALER, HORIZONTAL_POD_AUTOSCALER_V1, INGRESS, INGRESS_CLASS,
        IP_ADDRESS, JOB, Kind, Kinds, LEASE, LIMIT_RANGE, MUTATING_ADMISSION_POLICY,
        MUTATING_ADMISSION_POLICY_BINDING, MUTATING_WEBHOOK_CONFIGURATION, NAMESPACE,
        NETWORK_POLICY, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD,
        POD_CERTIFICATE_REQUEST, POD_DISRUPTION_BUDGET, POD_TEMPLATE, PRIORITY_CLASS,
        PRIORITY_LEVEL_CONFIGURATION, REPLICA_SET, REPLICATION_CONTROLLER, RESOURCE_CLAIM,
        RESOURCE_CLAIM_TEMPLATE, RESOURCE_QUOTA, RESOURCE_SLICE, ROLE, ROLE_BINDING, RUNTIME_CLASS,
        Resource, SCALE, SECRET, SERVICE, SERVICE_ACCOUNT, SERVICE_CIDR, STATEFUL_SET,
        STORAGE_CLASS, STORAGE_VERSION_MIGRATION, Strategy, SubresourceInfo as Subresource,
        VALIDATING_ADMISSION_POLICY, VALIDATING_ADMISSION_POLICY_BINDING,
        VALIDATING_WEBHOOK_CONFIGURATION, VOLUME_ATTACHMENT, VOLUME_ATTRIBUTES_CLASS, built_in,
        group_version, pod_of_template, qualified, version_priority as maturity, version_priority,
    };

    pub mod api_service {
        pub use ::api::kinds::api_service::{LOCAL, is_remote};
    }

    pub mod certificates {
        pub use ::api::kinds::certificates::signer;

        pub mod pod_request {
            pub use ::api::kinds::certificates::pod_request::{
                decision, status_time as second, status_time,
            };
        }

        pub mod request {
            pub use ::api::kinds::certificates::request::{
                CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVER_SIGNER, issued, parse,
            };
        }
    }

    pub mod custom {
        pub use ::api::kinds::custom::{Custom, FINALIZER, is_established, kinds_of};

        pub mod conversion {
            pub use ::api::kinds::custom::conversion::converted;
        }
    }

    pub mod endpoints {
        pub use ::api::kinds::endpoints::{
            SKIP_MIRROR, validate_endpoint_ip as unfit, validate_endpoint_ip,
        };
    }

    pub mod flow_control {

        pub mod bootstrap {
            pub use ::api::kinds::flow_control::bootstrap::{
                CATCH_ALL, EXEMPT, Specs, flow_schemas, is_mandatory, priority_levels,
            };
        }
    }

    pub mod ingress {
        pub use ::api::kinds::ingress::{
            CLASS_ANNOTATION, DEFAULT_ANNOTATION, class, is_default, unserved,
        };
    }

    pub mod mirror_pod {
        pub use ::api::kinds::mirror_pod::{ANNOTATION, api_reference, is_mirror, uses_secrets};
    }

    pub mod priority_class {
        pub use ::api::kinds::priority_class::SYSTEM;
    }

    pub mod secret {
        pub use ::api::kinds::secret::{ACCOUNT_NAME, ACCOUNT_TOKEN, ACCOUNT_UID};
    }

    pub mod storage {
        pub use ::api::kinds::storage::{
            BIND_COMPLETED, BOUND_BY_CONTROLLER, CLAIM_PROTECTION, CLASS_ANNOTATION,
            PROVISIONED_BY, SELECTED_NODE, VOLUME_PROTECTION,
        };
    }

    pub mod strategy {
        pub use ::api::kinds::strategy::{
            Allocation, ClassChoice, CreateStrategy, DeleteStrategy, KindStrategy, Scheme,
            TableConvertor, UpdateStrategy, Validation, impl_defaults,
        };
    }

    pub mod usage {
        pub use ::api::kinds::usage::{
            in_scope, is_counted, matches_resource as is_about, matches_resource, may_grow,
            missing_constraints, missing_constraints as unstated, of, show,
        };
    }
}

pub mod lifecycle {
    pub use ::api::lifecycle::{
        DeleteOptions, Deletion, FOREGROUND, ORPHAN, Preconditions, Propagation, SUFFIX_ALPHABET,
        SUFFIX_LENGTH, Subresource as Part, before_create, before_create as begin, before_delete,
        before_delete as decide, clear_resource_version, dedup_owner_references,
        dedup_owner_references as drop_repeated_owners, generated_name, mark_as_deleting, merge,
        scale, should_delete_during_update as ends_with_update, should_delete_during_update,
    };
}

pub mod limits {
    pub use ::api::limits::{
        BODIES_KIB_MAX, BODY_BYTES_MAX, CACHE_BYTES_MAX, CONNECTIONS_MAX, CONTROL_BYTES_MAX,
        DECODED_KIB_MAX, DEPTH_MAX, HANDSHAKE_TIMEOUT, HEADERS_BYTES_MAX, HISTORY_BYTES_MAX,
        IDLE_TIMEOUT, KUBELET_CONNECTIONS_MAX, LARGE_BODIES_MAX, LARGE_BODY_BYTES, LINGER,
        LIST_STALL, LISTS_MAX, LONG_RUNNING_MAX, MESSAGE_BYTES_MAX, NODE_CONNECTIONS_MAX,
        NODE_HEARTBEATS_MAX, NODE_LONG_RUNNING_MAX, NODE_REQUESTS_MAX, NODE_STREAMS_MAX,
        PATCH_COPIED_BYTES_MAX, PATCH_OPERATIONS_MAX, PROTOBUF_DEPTH_MAX, READS_MAX,
        REQUEST_TIMEOUT, RESERVED_MAX, STREAMS_MAX, TUNNEL_STREAMS_MAX, UNAUTHENTICATED_MAX,
        UNREAD_MS_MAX, WEBHOOK_ANSWER_BYTES_MAX, WRITES_MAX, YAML_REPLAYED_MAX,
    };
}

pub mod managed {
    pub use ::api::managed::{
        Comparison, Entry, FieldSet, MANAGED_FIELDS, Manager, Managers, Type, conflict,
    };

    pub mod last_applied {
        pub use ::api::managed::last_applied::{MANAGER, unchanged, update};
    }
}

pub mod object {
    pub use ::api::object::{Key, Object, OwnerReference, escape, set};
}

pub mod patch {
    pub use ::api::patch::{Patch, apply};
}

pub mod pod_security {
    pub use ::api::pod_security::{Level, Policy, Standard, Violation};
}

pub mod quantity {
    pub use ::api::quantity::{Format, Quantity, canonical, rounded_to_milli};
}

pub mod rbac {
    pub use ::api::rbac::{Attributes, Rule, describe, path_matches, uncovered};
}

pub mod resources {
    pub use ::api::resources::{
        Container, ContainerStatusResources, ContainerStatusResources as Granted, PodResources,
        QosClass, RESIZABLE, ResourceList as Amounts, ResourceList, Resources, add, raise, read,
        scalar,
    };
}

pub mod schedule {
    pub use ::api::schedule::{Schedule, Times, zone};
}

pub mod schema {
    pub use ::api::schema::{
        DELETE_OPTIONS, Definition, Field, FieldValidation, METADATA, Published, SCALE, Shape,
        check, decoding_error, decoding_error as refusal, definitions, field, get, salvage,
        semantic_eq as same, semantic_eq, semantic_eq_field as same_field, semantic_eq_field,
        typed, unknown_field, unknown_fields, unknown_fields_of,
    };
}

pub mod selector {
    pub use ::api::selector::{
        FieldSelector, LabelSelector, Operator, Requirement, Selectable, Selector, map_matches,
    };
}

pub mod status {
    pub use ::api::status::{Cause, Details, Status, aggregate, deleted, quoted, success};
}

pub mod table {
    pub use ::api::table::{
        CREATED, Column, Include, Layout, age, column, flag, joined, name, number, partial, render,
        texts, wide,
    };
}

pub mod time {
    pub use ::api::time::{age, duration_seconds, human, micros, openapi_duration, parse, seconds};
}

pub mod user {
    pub use ::api::user::{
        ANONYMOUS, AUTHENTICATED, CREDENTIAL_ID, MASTERS, NODE_PREFIX, NODES, UNAUTHENTICATED,
        account, account_groups, of_account,
    };
}

pub mod validate;

pub mod warnings {
    pub use ::api::warnings::Warnings;
}

pub mod x509 {
    pub use ::api::x509::{CERTIFICATE, Request, blocks, certificate, common_name, to_pem};
}
