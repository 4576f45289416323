//! Probes as they were released: of a container of the built-in runtime.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Probe};

pub use super::renamed::{Answer, Purpose, Taken, ask};
pub use ::kubelet::probes::{ProbeResult, ProbeType, Schedule, ScheduleUpdate, Timing, of, timing};
use ::kubelet::probes::{ProbeTarget, probe_once};
use ::shim::Shim;

pub mod http {
    pub use ::kubelet::probes::http::{Get, GetError, Response};
}

/// A running container, as probes and hooks reach it.
#[derive(Debug, Clone)]
pub struct Target {
    /// The container's id.
    pub id: String,
    /// The container's spec.
    pub container: Container,
    /// The pod's IP address.
    pub address: IpAddr,
    /// The pod's shim.
    pub shim: Shim,
}

/// Runs a probe once.
pub async fn run_probe(probe: &Probe, target: &Target) -> ProbeResult {
    let target = Box::new(ProbeTarget {
        id: target.id.clone(),
        container: target.container.clone(),
        address: target.address,
        runtime: Arc::new(target.shim.clone()),
    });
    probe_once(probe, &target).await
}
