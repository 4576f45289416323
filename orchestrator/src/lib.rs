//! A Kubernetes-compatible orchestrator as a library.
//!
//! A program embeds the whole command line with [`cli::main`], and connects a cloud with
//! [`cloud::Provider`]. `docs/reference/library.md` says what else is kept from release to release.

pub mod cli;
#[doc(hidden)]
pub mod fuzzing;
mod released;

pub use self::released::{cloud, up};

#[doc(hidden)]
pub use self::released::{
    api, api::limits, apiserver, client, controllers, dns, etcd, ingress, kubeconfig, kubelet, pki,
    proxy, registry, scheduler, tasks,
};
