//! The operator's settings for how pods are run.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PodSpec, SeccompProfile};

use crate::pod::limits::{NO_PIDS_LIMIT, PodLimits};
use crate::pod::sysctls::SysctlPattern;

/// But for the runtime and CDI, each has the default of Kubernetes' kubelet.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The socket of a CRI runtime, in place of the built-in one.
    pub container_runtime_endpoint: Option<PathBuf>,
    /// The most processes and threads of one pod.
    pub pod_max_pids: Option<i64>,
    /// CPU limits are not enforced.
    pub disable_cpu_cfs_quota: bool,
    /// The limits of each container's log.
    pub log_rotation: shim::LogRotation,
    /// What pods may set besides the safe sysctls.
    pub allowed_unsafe_sysctls: Vec<SysctlPattern>,
    /// A pod that names no seccomp profile gets `RuntimeDefault`.
    pub seccomp_default: bool,
    /// The folders of CDI files, if not the usual ones.
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// Only plugins offer devices.
    pub disable_cdi_resources: bool,
    /// Programs that give the node credentials for registries.
    pub credential_providers: Arc<images::registry::CredentialProviders>,
    /// When unused images are removed.
    pub image_gc: images::gc::Thresholds,
    /// Serves pushed images, and the layers of other nodes.
    pub masters: Option<component_client::Client>,
    /// On a master with an ingress proxy.
    pub routes: Option<Arc<dyn RouteUsage>>,
    /// On a master: the free bytes that its store needs on the disk of this data directory.
    pub store_reserve: Option<fn(&std::path::Path) -> u64>,
}

/// The history of the requests that this machine's ingress proxy has served.
pub trait RouteUsage: std::fmt::Debug + Send + Sync {
    /// The answer to a query string of `/stats/routes`, in lines of JSON.
    fn report(&self, query: &str) -> String;
}

impl Settings {
    pub(crate) fn pod_limits(&self, limits: PodLimits) -> PodLimits {
        PodLimits {
            pids: self.pod_max_pids.unwrap_or(NO_PIDS_LIMIT),
            ..self.container_limits(limits)
        }
    }

    pub(crate) fn container_limits(&self, limits: PodLimits) -> PodLimits {
        let cpu_quota_us = limits.cpu_quota_us.filter(|_| !self.disable_cpu_cfs_quota);
        PodLimits { cpu_quota_us, ..limits }
    }

    pub(crate) fn with_seccomp_default(&self, mut spec: PodSpec) -> PodSpec {
        if self.seccomp_default {
            let profile =
                || SeccompProfile { type_: "RuntimeDefault".into(), localhost_profile: None };
            spec.security_context
                .get_or_insert_default()
                .seccomp_profile
                .get_or_insert_with(profile);
        }
        spec
    }
}
