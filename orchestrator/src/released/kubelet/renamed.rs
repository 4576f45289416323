//! Former names of released items, kept as deprecated aliases.

use std::io;

use k8s_openapi::api::core::v1::Probe;
use shim::{ContainerPhase, ContainerState, State};

use super::probes::{Target, run_probe};
use ::kubelet::pod::desired::{DesiredContainer, DesiredPod};
use ::kubelet::pod::{conditions, plan, status};
use ::kubelet::probes::{ProbeResult, ScheduleUpdate};
use ::node_host::cgroup;
use ::pod_spec::{container, env, oci};

#[deprecated(note = "renamed to `ShutdownHandle`")]
pub type AtEnd = ::kubelet::ShutdownHandle;

#[deprecated(note = "renamed to `TeardownConfig`")]
pub type Leftovers = ::kubelet::TeardownConfig;

#[deprecated(note = "renamed to `set_node_weight`")]
pub fn weigh_node(cgroup_root: &str, processors: i64) -> io::Result<()> {
    cgroup::set_node_weight(cgroup_root, processors)
}

#[deprecated(note = "renamed to `update_qos_weight`")]
pub fn weigh_class(pod_cgroup: &str) -> io::Result<()> {
    cgroup::update_qos_weight(pod_cgroup)
}

#[deprecated(note = "renamed to `KUBELET_CONDITIONS`")]
pub const OURS: [&str; 5] = conditions::KUBELET_CONDITIONS;

#[deprecated(note = "renamed to `PodContext`")]
pub type Surroundings = env::PodContext;

#[deprecated(note = "renamed to `SpecInput`")]
pub type Ingredients<'a> = oci::SpecInput<'a>;

#[deprecated(note = "renamed to `StatusInput`")]
pub type Known<'a> = status::StatusInput<'a>;

#[deprecated(note = "renamed to `Observed`")]
pub type Seen = plan::Observed;

#[deprecated(note = "renamed to `PlanState`")]
pub type Memory = plan::PlanState;

#[deprecated(note = "renamed to `StartFailure`")]
pub type Wait = plan::StartFailure;

#[deprecated(note = "renamed to `CrashBackoff`")]
pub type Crash = plan::CrashBackoff;

#[deprecated(note = "renamed to `PodFailure`")]
pub type Failure = plan::PodFailure;

#[deprecated(note = "renamed to `latest_attempt`")]
pub fn newest<'a>(state: &'a State, name: &str) -> Option<(&'a String, &'a ContainerState)> {
    container::latest_attempt(state, name)
}

#[deprecated(note = "renamed to `exit_status`")]
pub fn ended(phase: &ContainerPhase) -> Option<(i32, i64)> {
    container::exit_status(phase)
}

#[deprecated(note = "renamed to `any_running`")]
pub fn runs(state: &State) -> bool {
    plan::any_running(state)
}

#[deprecated(note = "renamed to `is_finished`")]
pub fn over(desired_pod: &DesiredPod, state: &State) -> bool {
    plan::is_finished(desired_pod, state)
}

#[deprecated(note = "renamed to `ProbeType`")]
pub use ::kubelet::probes::ProbeType as Purpose;

#[deprecated(note = "renamed to `ScheduleUpdate`")]
pub type Taken = ScheduleUpdate;

/// [`ProbeResult`] with its former variant names: a variant with data cannot have an alias.
#[deprecated(note = "renamed to `ProbeResult`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Good,
    Doubtful(String),
    Bad(String),
    Unasked(String),
}

#[deprecated(note = "renamed to `run_probe`")]
pub async fn ask(probe: &Probe, target: &Target) -> Answer {
    match run_probe(probe, target).await {
        ProbeResult::Success => Answer::Good,
        ProbeResult::Warning(text) => Answer::Doubtful(text),
        ProbeResult::Failure(text) => Answer::Bad(text),
        ProbeResult::Unknown(text) => Answer::Unasked(text),
    }
}

#[deprecated(note = "renamed to `DesiredPod`")]
pub type Wish = DesiredPod;

#[deprecated(note = "renamed to `DesiredContainer`")]
pub type Wanted = DesiredContainer;
