//! What the planner keeps between calls: back-offs, stops under way, and why the pod failed.

use std::collections::BTreeMap;

use crate::pod::stop::Stop;

/// Why a container waits whose volumes cannot be set up.
pub const FAILED_MOUNT: &str = "FailedMount";

/// A container that could not be started, and when to try again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartFailure {
    /// `ErrImagePull`, `CreateContainerConfigError`, …
    pub reason: &'static str,
    /// Whole sentence.
    pub message: String,
    /// When it failed.
    pub failed_ms: i64,
    /// When to try again.
    pub until_ms: i64,
}

/// How long a container that ended must wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashBackoff {
    /// The attempt that ended.
    pub attempt: u32,
    /// The wait.
    pub delay_ms: i64,
    /// When it is over.
    pub until_ms: i64,
}

/// Why the node ends a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFailure {
    /// `DeadlineExceeded`, `Evicted`.
    pub reason: String,
    /// Whole sentence.
    pub message: String,
    /// Its own grace, instead of the pod's.
    pub grace_ms: Option<i64>,
}

/// What is remembered between plans.
#[derive(Debug, Clone, Default)]
pub struct PlanState {
    /// Containers that could not be started, by name.
    pub waits: BTreeMap<String, StartFailure>,
    /// Containers that ended and wait, by name.
    pub crashes: BTreeMap<String, CrashBackoff>,
    /// The pod is to end by the node's decision.
    pub failed: Option<PodFailure>,
    pub(in crate::pod) stops: BTreeMap<String, Stop>,
    /// Since when the whole pod stops.
    pub(in crate::pod) stopping_ms: Option<i64>,
}

impl PlanState {
    /// What a kubelet remembers of a pod that has failed before its time, if it has.
    pub fn with_failure(failed: Option<PodFailure>) -> Self {
        Self { failed, ..Self::default() }
    }
}
