//! `orchestrator up`: a whole cluster in one process, and the commands around it.

pub mod args;
pub mod config;
pub mod footprint;
mod later_flags;
pub mod ranges;
pub mod record;
pub mod standalone;

pub use host::runtime;

/// [`run_with`] the default options.
pub fn run(args: args::Up) -> anyhow::Result<()> {
    run_with(args, &options::UpOptions::default())
}

/// Runs a cluster until it is asked to stop.
pub fn run_with(args: args::Up, options: &options::UpOptions) -> anyhow::Result<()> {
    up::run(options.clone().with(args))
}

#[deprecated(note = "renamed to `standalone`")]
pub use self::standalone as alone;

/// `orchestrator check`.
pub mod check {
    use std::process::ExitCode;

    use super::args;
    use super::options::UpOptions;

    /// Runs `check` for a cluster with these flags. Fails if a finding is fatal.
    pub fn run(args: args::Up, options: &UpOptions) -> anyhow::Result<ExitCode> {
        admin::status::check::run(options.clone().with(args))
    }
}

/// The data directory and its lock.
pub mod data_dir {
    pub use host::data_dir::{DataDir, Error};
}

/// `orchestrator down`.
pub mod down {
    use super::args;
    pub use super::later_flags::DownOptions;

    /// [`run_with`] the default options.
    pub fn run(args: &args::Down) -> anyhow::Result<()> {
        run_with(args, &DownOptions::default())
    }

    /// Runs `down`.
    pub fn run_with(args: &args::Down, options: &DownOptions) -> anyhow::Result<()> {
        up::down::run(&options.with(args))
    }
}

/// `up --join`.
pub mod joining {
    pub use super::later_flags::JoinOptions;
}

/// Many machines on this one.
pub mod local {
    use super::args;
    use super::later_flags::{DownOptions, UpOptions};
    pub use flags::LocalFlags as LocalOptions;
    pub use local_cluster::{Command, Flags, is_cluster, on_master, restore, status};

    /// Runs a local cluster. `flags` are those that `args` and `options` were parsed from.
    pub fn up(
        args: args::Up,
        options: &UpOptions,
        local: LocalOptions,
        flags: Flags,
    ) -> anyhow::Result<()> {
        local_cluster::up(options.clone().with(args), local, flags)
    }

    /// Runs `down` for a local cluster.
    pub fn down(args: &args::Down, options: &DownOptions) -> anyhow::Result<()> {
        local_cluster::down(&options.with(args))
    }
}

/// `orchestrator node`.
pub mod members {
    pub use admin::members::{Command, Remove, run};
    pub use flags::MemberFlags as MemberOptions;
}

/// `--expose-metrics`.
pub mod monitoring {
    pub use flags::MetricsFlags as MetricsOptions;
}

/// The flags of the pod network and of DNS.
pub mod network {
    pub use flags::{
        DnsFlags as DnsOptions, NetworkFlags as NetworkOptions, ResolverFlags as ResolverOptions,
        TransportFlags as TransportOptions,
    };
}

/// Groups of flags that go with those of `args`.
pub mod options {
    pub use super::later_flags::{KubeletOptions, UpOptions};
    pub use flags::{
        FlowControlFlags as FlowControlOptions, HistoryFlags as HistoryOptions,
        HubFlags as HubOptions, ManifestFlags as ManifestOptions,
    };
}

/// The check for root.
pub mod root {
    pub use host::root::{quote, require};
}

/// `orchestrator secrets-encrypt`.
pub mod secrets_encrypt {
    pub use admin::datastore::secrets_encrypt::{Command, run};
    pub use flags::EncryptionFlags as EncryptionOptions;
}

/// `orchestrator snapshot` and `cluster-reset`.
pub mod snapshot {
    pub use admin::backup::{Command, Ls, Reset, Restore, Save, run};
    pub use flags::SnapshotFlags as SnapshotOptions;
}

/// `orchestrator status`.
pub mod status {
    pub use admin::status::run;
}

/// `orchestrator token`.
pub mod token {
    pub use admin::members::token::{Command, run};
}
