//! A Kubernetes-compatible orchestrator as a library: the command line, and every part of the cluster
//! under one name.
//!
//! Each part is a crate of its own in `crates/`; `ARCHITECTURE.md` has the map.

pub mod cli;
pub mod fuzzing;

pub use api::limits;
pub use {
    api, apiserver, cloud, controller_runtime as client, controllers, dns, ingress, kubeconfig,
    kubelet, pki, proxy, registry, scheduler, store_client as etcd, tasks, up,
};
