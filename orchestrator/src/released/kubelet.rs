//! `orchestrator::kubelet` as it was released.

pub use ::kubelet::{
    AtEnd, CredentialStatus, DeviceFilter, Dns, KubeletError, Leftovers, NodeOptions, Options,
    RunningPods, ServerTls, ShutdownGracePeriods, ShutdownHandle, TeardownConfig, locate_volume,
    name_servers, teardown, teardown_keeping_history,
};

use tokio_util::sync::CancellationToken;

pub struct KubeletConfig {
    pub context: ::master_runtime::Context,
    pub node_name: String,
    pub node_ip: std::net::IpAddr,
    pub data_dir: std::path::PathBuf,
    pub log_dir: std::path::PathBuf,
    pub cgroup_root: String,
    pub program: std::path::PathBuf,
    pub images: images::Sources,
    pub network: network::NetworkConfig,
    pub dns: Dns,
    pub api_service: (std::net::Ipv4Addr, u16),
    pub listener: tokio::net::TcpListener,
    pub tls: ServerTls,
    pub token_keys: pki::jwt::SigningKeys,
}

#[tasks::boxed]
pub async fn run(
    config: KubeletConfig,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    run_with(config, Options::default(), stop, shutdown).await
}

#[tasks::boxed]
pub async fn run_with(
    config: KubeletConfig,
    options: Options,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    let config = ::kubelet::KubeletConfig {
        context: config.context.into(),
        node_name: config.node_name,
        node_ip: config.node_ip,
        data_dir: config.data_dir,
        log_dir: config.log_dir,
        cgroup_root: config.cgroup_root,
        program: config.program,
        images: config.images,
        network: config.network,
        dns: config.dns,
        api_service: config.api_service,
        listener: config.listener,
        tls: config.tls,
        token_keys: config.token_keys,
    };
    ::kubelet::run_with(config, options, stop, shutdown).await
}

pub mod cgroup {
    pub use ::kubelet::cgroup::{
        child_names, create, is_mounted, is_v2, keep_from_swap, kill_all, of_pod, oom_kills,
        processes, remove, set_node_weight, update_qos_weight, weigh_class, weigh_node,
    };
}

pub mod eviction {
    pub use ::kubelet::eviction::{Amount, Policy, Signal, Writers};
}

pub mod host {
    pub use ::kubelet::host::{
        Finding, capabilities, host, memory, preflight, processors, selinux, storage,
    };
}

pub mod images {
    pub use ::kubelet::images::{
        Cause, Image, ImageConfig, ImageError, ImageStore, Imported, Login, Progress, PullError,
        Puller, Reference, ReferenceError, Sources, TESTBOX, follow_links,
    };

    pub mod gc {
        pub use ::kubelet::images::gc::{remove_unused, run};
    }

    pub mod overlay {
        pub use ::kubelet::images::overlay::mount;
    }

    pub mod registry {
        pub use ::kubelet::images::registry::{
            Credential, DEFAULT_FILE, Keyring, Registries, RegistryError,
        };
    }
}

pub mod network {
    pub use ::kubelet::network::{
        ClusterNetwork, ClusterSet, CniOptions, Finding, MeshOptions, Network, NetworkConfig,
        NetworkError, Options, Peer, Peers, Pool, Prober, Report, Route, Routed, SHARED_BRIDGE,
        VXLAN_SUFFIX, Vxlan, admit_masters, alias, claim, in_namespace, list_routes, masquerade,
        plugin_address, preflight, release, remove, remove_route_via, remove_routes, route_via,
        routed,
    };

    pub mod programs {
        pub use ::kubelet::network::programs::find;
    }

    pub mod resolv_conf {
        pub use ::kubelet::network::resolv_conf::{ResolvConf, name_servers, of_node, read};
    }
}

pub mod pod {

    pub mod conditions {
        pub use ::kubelet::pod::conditions::{KUBELET_CONDITIONS, OURS};
    }

    pub mod desired {
        pub use ::kubelet::pod::desired::{
            DesiredContainer, DesiredPod, RestartAction, RestartPolicy, ephemeral, millis,
        };
    }

    pub mod env {
        pub use ::kubelet::pod::env::{
            ConfigError, PodContext, Surroundings, environment, expand, field_value, find,
            resource_value, resource_value_of,
        };
    }

    pub mod fields {
        pub use ::kubelet::pod::fields::{field_value, resource_value, resource_value_of};
    }

    pub mod limits {
        pub use ::kubelet::pod::limits::{
            PodLimits, SHARES_MAX, SHARES_MIN, container_weight, containers, shares, weight,
        };
    }

    pub mod oci {
        pub use ::kubelet::pod::oci::{
            Bind, Host, Ingredients, Qos, SpecInput, amount, build, is_privileged,
        };
    }

    pub mod plan {
        pub use ::kubelet::pod::plan::{
            Action, Crash, CrashBackoff, FAILED_MOUNT, Failure, Memory, Observed, Plan, PlanState,
            PodFailure, SANDBOX, Seen, StartFailure, Unhealthy, Wait, any_running, ended,
            exit_status, id, is_finished, latest_attempt, newest, over, plan, runs,
        };
    }

    pub mod references {
        pub use ::kubelet::pod::references::{
            Credential, Reference, Token, projections, references, tokens,
        };
    }

    pub mod resize {
        pub use ::kubelet::pod::resize::{
            IN_PROGRESS, PENDING, Step, assign, copy, event_text, reported, step,
        };
    }

    pub mod services {
        pub use ::kubelet::pod::services::variables;
    }

    pub mod status {
        pub use ::kubelet::pod::status::{Known, StatusInput, container_id, refused, status};
    }

    pub mod stop {
        pub use ::kubelet::pod::stop::signal_number;
    }

    pub mod storage {
        pub use ::kubelet::pod::storage::{Usage, exceeded, is_limited, volumes};
    }

    pub mod support {
        pub use ::kubelet::pod::support::unsupported;
    }

    pub mod user {
        pub use ::kubelet::pod::user::{User, resolve};
    }

    pub mod wish {
        pub use ::kubelet::pod::wish::{
            DesiredContainer, DesiredPod, Next, RestartAction, RestartPolicy, Wanted, Wish,
            ephemeral, millis,
        };
    }
}

pub mod probes {
    pub use ::kubelet::probes::{
        Answer, ProbeResult, ProbeType, Purpose, Schedule, ScheduleUpdate, Taken, Target, Timing,
        ask, of, run_probe, timing,
    };

    pub mod http {
        pub use ::kubelet::probes::http::{Get, GetError, Response};
    }
}

pub mod shim {
    pub use ::kubelet::shim::{
        ContainerPhase, ContainerState, ExecRequest, Output, Pipe, SANDBOX_FILE, SOCKET_FILE,
        STATE_FILE, Sandbox, Session, Shim, ShimError, StartRequest, State, Terminal, Tmpfs, Watch,
        WindowSize, log_files, main, read,
    };
}
