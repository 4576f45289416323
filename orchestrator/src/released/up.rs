//! `orchestrator::up` as it was released.

pub use ::up::{run, run_with, runtime};

pub mod alone {
    pub use ::up::alone::{
        apiserver, apiserver_with, apiserver_with_flow_control, cloud_controller, controllers,
        controllers_with, dns, dns_with, dns_with_metrics, ingress, kubelet, kubelet_with, proxy,
        proxy_with, scheduler, scheduler_with,
    };
}

pub mod args {
    pub use ::up::args::{
        Access, Apiserver, Cidrs, Component, Data, Dns, Down, Exposure, Ingress, IngressPorts,
        Kubelet, Log, Proxy, Registries, Store, Up,
    };
}

pub mod check {
    pub use ::up::check::run;
}

pub mod config {
    pub use ::up::config::{
        Config, NodeConfig, StoreConfig, StoreListen, absolute, check_endpoints, image_sources,
        node_name,
    };
}

pub mod data_dir {
    pub use ::up::data_dir::{DataDir, Error};
}

pub mod down {
    pub use ::up::down::{DownOptions, run, run_with};
}

pub mod footprint {
    pub use ::up::footprint::{Footprint, bridge_behind};
}

pub mod joining {
    pub use ::up::joining::JoinOptions;
}

pub mod local {
    pub use ::up::local::{
        Command, Flags, LocalOptions, down, is_cluster, on_master, restore, status, up,
    };
}

pub mod members {
    pub use ::up::members::{Command, MemberOptions, Remove, run};
}

pub mod monitoring {
    pub use ::up::monitoring::MetricsOptions;
}

pub mod network {
    pub use ::up::network::{DnsOptions, NetworkOptions, ResolverOptions, TransportOptions};
}

pub mod options {
    pub use ::up::options::{
        FlowControlOptions, HistoryOptions, HubOptions, KubeletOptions, ManifestOptions, UpOptions,
    };
}

pub mod ranges {
    pub use ::up::ranges::{Ranges, RequestedRanges, Wanted};
}

pub mod record {
    pub use ::up::record::{KubeconfigEntry, NodeTrace, Record, StoreAccess};
}

pub mod root {
    pub use ::up::root::{quote, require};
}

pub mod secrets_encrypt {
    pub use ::up::secrets_encrypt::{Command, EncryptionOptions, run};
}

pub mod snapshot {
    pub use ::up::snapshot::{Command, Ls, Reset, Restore, Save, SnapshotOptions, run};
}

pub mod standalone {
    pub use ::up::standalone::{
        apiserver, apiserver_with, apiserver_with_flow_control, cloud_controller, controllers,
        controllers_with, dns, dns_with, dns_with_metrics, ingress, kubelet, kubelet_with, proxy,
        proxy_with, scheduler, scheduler_with,
    };
}

pub mod status {
    pub use ::up::status::run;
}

pub mod token {
    pub use ::up::token::{Command, run};
}
