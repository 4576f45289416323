//! The grammar as it was released. Programs may match on [`Command`] exhaustively, so it cannot
//! take new sub-commands or flags.

use clap::{Parser, Subcommand};

use super::args::{Apiserver, Component, Dns, Down, Env, Image, Ingress, Kubelet, Proxy, Shim, Up};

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
    /// Run the cluster's name server alone against a store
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
