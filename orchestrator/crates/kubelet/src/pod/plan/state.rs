//! The planner's state between calls: backoffs, stops in progress, and why the pod failed.

use std::collections::BTreeMap;

use crate::pod::stop::Stop;

/// The waiting reason of a container whose volumes cannot be set up.
pub const FAILED_MOUNT: &str = "FailedMount";

/// A container that could not be started, and when to try again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartFailure {
    /// `ErrImagePull`, `CreateContainerConfigError`, …
    pub reason: &'static str,
    /// The message for the container's status.
    pub message: String,
    /// When it failed.
    pub failed_ms: i64,
    /// When to try again.
    pub until_ms: i64,
}

/// The restart backoff of a container that exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashBackoff {
    /// The attempt that ended.
    pub attempt: u32,
    /// The length of the backoff.
    pub delay_ms: i64,
    /// When it is over.
    pub until_ms: i64,
}

/// Why the kubelet fails a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFailure {
    /// `DeadlineExceeded`, `Evicted`.
    pub reason: String,
    /// The message for the pod's status.
    pub message: String,
    /// A grace period that shortens the pod's own.
    pub grace_ms: Option<i64>,
}

/// The state that the planner keeps between calls.
#[derive(Debug, Clone, Default)]
pub struct PlanState {
    /// Containers that could not be started, by name.
    pub waits: BTreeMap<String, StartFailure>,
    /// Restart backoffs, by container name.
    pub crashes: BTreeMap<String, CrashBackoff>,
    /// Set once the kubelet has decided to fail the pod.
    pub failed: Option<PodFailure>,
    pub(in crate::pod) stops: BTreeMap<String, Stop>,
    /// When the termination of the whole pod began.
    pub(in crate::pod) stopping_ms: Option<i64>,
}

impl PlanState {
    /// The initial state, with the failure that an earlier kubelet reported, if any.
    pub fn with_failure(failed: Option<PodFailure>) -> Self {
        Self { failed, ..Self::default() }
    }
}
