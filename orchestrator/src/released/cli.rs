//! The modules of `orchestrator::cli` that the command line itself no longer uses.

/// The log of the process.
pub mod logging {
    #[doc(hidden)]
    pub use logging::tracing;
    pub use logging::{BoundedFile, debug, error, filter, info, to_file, to_stderr, warn};
}

pub use super::up::root;

/// The grammar as it was first released. Programs may match on its `Command` exhaustively, so it
/// takes no new sub-commands or flags.
pub mod args {
    use clap::{Parser, Subcommand};

    pub use crate::cli::arguments::{Env, Image, ImageImport, ImageLs, ImagePull, ImageRm, Shim};
    pub use crate::released::up::args::{
        Access, Apiserver, Cidrs, Component, Data, Dns, Down, Exposure, Ingress, IngressPorts,
        Kubelet, Log, Proxy, Registries, Store, Up,
    };

    /// A Kubernetes-compatible cluster in one binary.
    #[derive(Debug, Parser)]
    #[command(name = "orchestrator", version)]
    pub struct Args {
        #[command(subcommand)]
        pub command: Command,
    }

    /// Every role of the binary.
    #[derive(Debug, Subcommand)]
    pub enum Command {
        /// Start a whole cluster in this process: store, API server, scheduler, controllers, node
        Up(Up),
        /// Stop `up` if it runs, then remove every pod, mount, namespace, cgroup, table and bridge it made
        Down(Down),
        /// Print the variables that point kubectl and etcdctl at this cluster: eval "$(orchestrator env)"
        Env(Env),
        /// Pull, import, list and remove container images of this node
        #[command(subcommand)]
        Image(Image),
        /// Run the API server alone against a store
        Apiserver(Apiserver),
        /// Run the scheduler alone against a store
        Scheduler(Component),
        /// Run the controllers alone against a store
        Controllers(Component),
        /// Run the node agent alone against a store
        Kubelet(Kubelet),
        /// Run the Service proxy alone against a store
        Proxy(Proxy),
        /// Run the cluster's DNS server alone against a store
        Dns(Dns),
        /// Run the ingress controller alone against a store
        Ingress(Ingress),
        /// Run the cloud controller of this machine alone against a store
        CloudController(Proxy),
        /// Hold the containers of one pod (started by the kubelet)
        #[command(hide = true, disable_help_flag = true)]
        Shim(Shim),
        /// Print the version
        Version,
    }
}
