//! The sub-commands, and the flags of those that run no part of the cluster.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

pub use up::args::*;

const AFTER_HELP: &str = "\
Getting started:
  sudo orchestrator up               start a whole cluster in this terminal
In a second terminal:
  kubectl apply -f orchestrator/examples/hello.yaml
  kubectl get pods -o wide           three replicas behind a Service
  eval \"$(sudo orchestrator env)\"    then etcdctl, as root, reads the cluster's store
  sudo orchestrator down --purge     remove everything it made";

/// A Kubernetes-compatible cluster in one binary.
#[derive(Debug, Parser)]
#[command(name = "orchestrator", version, after_help = AFTER_HELP)]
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

/// Flags of `env`.
#[derive(Debug, Clone, clap::Args)]
pub struct Env {
    #[command(flatten)]
    pub data: Data,
}

/// What can be done with images.
#[derive(Debug, Clone, Subcommand)]
pub enum Image {
    /// Pull an image from its registry
    Pull(ImagePull),
    /// Import an archive (docker save, OCI; compressed or not) or an OCI layout directory
    Import(ImageImport),
    /// List the images of this node
    #[command(visible_alias = "list")]
    Ls(ImageLs),
    /// Remove an image by its name or id
    Rm(ImageRm),
}

/// Flags of `image pull`.
#[derive(Debug, Clone, clap::Args)]
pub struct ImagePull {
    #[command(flatten)]
    pub data: Data,
    #[command(flatten)]
    pub registries: Registries,
    /// Name of the image, e.g. nginx:1.27
    pub name: String,
}

/// Flags of `image import`.
#[derive(Debug, Clone, clap::Args)]
pub struct ImageImport {
    #[command(flatten)]
    pub data: Data,
    /// The archive or layout directory; - reads an archive from standard input
    pub path: PathBuf,
    /// Name to give the image, e.g. web:v1 [default: the name inside the archive]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
}

/// Flags of `image ls`.
#[derive(Debug, Clone, clap::Args)]
pub struct ImageLs {
    #[command(flatten)]
    pub data: Data,
}

/// Flags of `image rm`.
#[derive(Debug, Clone, clap::Args)]
pub struct ImageRm {
    #[command(flatten)]
    pub data: Data,
    /// Name or id of the image, as `image ls` shows them
    pub name: String,
}

/// The shim's own words; parsed by the shim, shown here only so that the name is taken.
#[derive(Debug, Clone, clap::Args)]
pub struct Shim {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    pub words: Vec<OsString>,
}
