//! `orchestrator::kubelet` as it was released.

mod config;
mod renamed;

pub use ::base::resolv_conf::name_servers;
pub use ::container_runtime::device_filter::DeviceFilter;
pub use ::kubelet::{
    CredentialStatus, Dns, KubeletError, NodeOptions, RunningPods, ServerTls, ShutdownGracePeriods,
    ShutdownHandle, TeardownConfig, teardown, teardown_keeping_history,
};
pub use ::pod_volumes::local_path::locate as locate_volume;

pub use self::config::{KubeletConfig, Options, run, run_with};
pub use crate::released::kubelet::renamed::{AtEnd, Leftovers};

pub mod cgroup {
    pub use crate::released::kubelet::renamed::{weigh_class, weigh_node};
    pub use ::node_host::cgroup::{
        child_names, create, is_mounted, is_v2, keep_from_swap, kill_all, of_pod, oom_kills,
        processes, remove, set_node_weight, update_qos_weight,
    };
}

pub mod eviction {
    pub use ::kubelet::eviction::{Amount, Policy, Signal, Writers};
}

pub mod host {
    pub use ::container_runtime::preflight::{Finding, preflight};
    pub use ::node_host::machine::{capabilities, host, memory, processors, selinux, storage};
}

pub mod images {
    pub use ::images::{
        Cause, Image, ImageConfig, ImageError, ImageStore, Imported, Login, Progress, PullError,
        Puller, Reference, ReferenceError, Sources,
    };
    pub use linux::rootfs::{TESTBOX, follow_links};

    pub mod gc {
        use std::sync::Arc;

        use ::images::ImageStore;
        use ::images::gc::Thresholds;
        use tokio_util::sync::CancellationToken;

        pub use ::images::gc::remove_unused;

        /// Syncs and collects images periodically until `stop`, by the default thresholds.
        pub async fn run(store: ImageStore, stop: CancellationToken) {
            ::images::gc::run(store, Thresholds::default(), Arc::new(|| false), stop).await;
        }
    }

    pub mod overlay {
        pub use linux::rootfs::overlay::mount;
    }

    pub mod registry {
        pub use ::images::registry::{
            Credential, DEFAULT_FILE, Keyring, Registries, RegistryError,
        };
    }
}

pub mod network;

pub mod pod {

    pub mod conditions {
        pub use crate::released::kubelet::renamed::OURS;
        pub use ::kubelet::pod::conditions::KUBELET_CONDITIONS;
    }

    pub mod desired {
        pub use ::kubelet::pod::desired::{
            DesiredContainer, DesiredPod, RestartAction, RestartPolicy, millis,
        };
        pub use ::pod_spec::container::ephemeral;
    }

    pub mod env {
        pub use crate::released::kubelet::renamed::Surroundings;
        pub use ::pod_spec::env::{
            ConfigError, PodContext, environment, expand, field_value, find, resource_value,
            resource_value_of,
        };
    }

    pub mod fields {
        pub use ::pod_spec::fields::{field_value, resource_value, resource_value_of};
    }

    pub mod limits {
        pub use ::pod_spec::limits::{
            PodLimits, SHARES_MAX, SHARES_MIN, container_weight, containers, shares, weight,
        };
    }

    pub mod oci {
        pub use crate::released::kubelet::renamed::Ingredients;
        pub use ::pod_spec::oci::{Bind, Host, Qos, SpecInput, amount, build, is_privileged};
    }

    pub mod plan {
        pub use crate::released::kubelet::renamed::{
            Crash, Failure, Memory, Seen, Wait, ended, newest, over, runs,
        };
        pub use ::kubelet::pod::plan::{
            Action, CrashBackoff, FAILED_MOUNT, Observed, Plan, PlanState, PodFailure, SANDBOX,
            StartFailure, Unhealthy, any_running, is_finished, plan,
        };
        pub use ::pod_spec::container::{exit_status, id, latest_attempt};
    }

    pub mod references {
        pub use ::pod_spec::references::{
            Credential, Reference, Token, projections, references, tokens,
        };
    }

    pub mod resize {
        pub use ::kubelet::pod::resize::{
            IN_PROGRESS, PENDING, Step, assign, copy, event_text, reported, step,
        };
    }

    pub mod services {
        pub use ::pod_spec::services::variables;
    }

    pub mod status {
        pub use crate::released::kubelet::renamed::Known;
        pub use ::kubelet::pod::status::{StatusInput, refused, status};
        pub use ::pod_spec::container::container_id;
    }

    pub mod stop {
        pub use ::pod_spec::container::signal_number;
    }

    pub mod storage {
        pub use ::pod_spec::storage::{Usage, exceeded, is_limited, volumes};
    }

    pub mod support {
        pub use ::pod_spec::support::unsupported;
    }

    pub mod user {
        pub use ::pod_spec::user::{User, resolve};
    }

    #[deprecated(note = "renamed to `desired`")]
    pub mod wish {
        pub use crate::released::kubelet::renamed::{Wanted, Wish};
        pub use ::kubelet::pod::desired::{
            DesiredContainer, DesiredPod, RestartAction, RestartPolicy, millis,
        };
        pub use ::kubelet::released::Next;
        pub use ::pod_spec::container::ephemeral;
    }
}

pub mod probes;

pub mod shim {
    pub use ::shim::{
        ContainerPhase, ContainerState, ExecRequest, Output, Pipe, SANDBOX_FILE, SOCKET_FILE,
        STATE_FILE, Sandbox, Session, Shim, ShimError, StartRequest, State, Terminal, Tmpfs, Watch,
        WindowSize, log_files, main, read,
    };
}
