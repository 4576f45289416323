//! Jobs as their controllers see them.

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::{Condition, Meta, View, or_default, time};
use api::LabelSelector;

/// A Job.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Job {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default)]
    pub spec: JobSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: JobStatus,
}

/// The spec of a Job.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobSpec {
    /// Pods that run at the same time.
    pub parallelism: i64,
    /// Successes required. If absent, one is enough, and the pods that are running then may finish.
    pub completions: Option<i64>,
    /// The Job fails when it has been active for so long.
    pub active_deadline_seconds: Option<i64>,
    /// Failures that are tolerated.
    pub backoff_limit: i64,
    /// Failures that are tolerated for each index.
    pub backoff_limit_per_index: Option<i64>,
    /// Failed indexes that are tolerated.
    pub max_failed_indexes: Option<i64>,
    /// The Job is deleted this many seconds after it has finished.
    pub ttl_seconds_after_finished: Option<i64>,
    /// `Indexed` when each pod has a completion index.
    #[serde(deserialize_with = "or_default")]
    pub completion_mode: String,
    /// No pod runs while set.
    #[serde(deserialize_with = "or_default")]
    pub suspend: bool,
    /// `Failed` when a pod is replaced only after it has ended.
    #[serde(deserialize_with = "or_default")]
    pub pod_replacement_policy: String,
    /// The rules for handling a failed pod.
    pub pod_failure_policy: Option<FailurePolicy>,
    /// When an indexed Job has succeeded early.
    pub success_policy: Option<SuccessPolicy>,
    /// The controller that manages it, if that is not the built-in one.
    pub managed_by: Option<String>,
    /// Selects the Job's pods.
    pub selector: LabelSelector,
    /// The pod template.
    pub template: Value,
}

impl Default for JobSpec {
    fn default() -> Self {
        Self {
            parallelism: 1,
            completions: None,
            active_deadline_seconds: None,
            backoff_limit: 6,
            backoff_limit_per_index: None,
            max_failed_indexes: None,
            ttl_seconds_after_finished: None,
            completion_mode: String::new(),
            suspend: false,
            pod_replacement_policy: String::new(),
            pod_failure_policy: None,
            success_policy: None,
            managed_by: None,
            selector: LabelSelector::default(),
            template: Value::Null,
        }
    }
}

/// How a pod's failure is handled: the first matching rule decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct FailurePolicy {
    /// The rules.
    #[serde(default, deserialize_with = "or_default")]
    pub rules: Vec<FailureRule>,
}

/// A rule that matches by exit codes or by conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailureRule {
    /// `FailJob`, `FailIndex`, `Ignore` or `Count`.
    pub action: String,
    /// Matches a pod with a container that exited with such a code.
    pub on_exit_codes: Option<ExitCodes>,
    /// Matches a pod that has one of these conditions.
    #[serde(deserialize_with = "or_default")]
    pub on_pod_conditions: Vec<PodConditionPattern>,
}

/// Codes that containers end with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExitCodes {
    /// The container; any if absent.
    pub container_name: Option<String>,
    /// `In` or `NotIn`.
    pub operator: String,
    /// The codes.
    #[serde(deserialize_with = "or_default")]
    pub values: Vec<i64>,
}

/// A condition of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct PodConditionPattern {
    /// The condition's `type`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
}

/// When an indexed Job has succeeded before all indexes have: when one rule holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct SuccessPolicy {
    /// The rules.
    #[serde(default, deserialize_with = "or_default")]
    pub rules: Vec<SuccessRule>,
}

/// So many successes, among these indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SuccessRule {
    /// The indexes; all if absent.
    pub succeeded_indexes: Option<String>,
    /// How many of the indexes must succeed; all if absent.
    pub succeeded_count: Option<i64>,
}

/// The status of a Job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobStatus {
    /// Conditions.
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
    /// When the Job was started or last resumed.
    #[serde(deserialize_with = "time")]
    pub start_time: Option<Timestamp>,
    /// When the Job completed.
    #[serde(deserialize_with = "time")]
    pub completion_time: Option<Timestamp>,
    /// Pods that have not ended and are not being deleted.
    #[serde(deserialize_with = "or_default")]
    pub active: i64,
    /// The number of active pods that are ready.
    #[serde(deserialize_with = "or_default")]
    pub ready: i64,
    /// Terminating pods.
    #[serde(deserialize_with = "or_default")]
    pub terminating: i64,
    /// Pods that succeeded.
    #[serde(deserialize_with = "or_default")]
    pub succeeded: i64,
    /// Pods that failed.
    #[serde(deserialize_with = "or_default")]
    pub failed: i64,
    /// Indexes that succeeded.
    #[serde(deserialize_with = "or_default")]
    pub completed_indexes: String,
    /// Indexes that failed, if failures are counted by index.
    pub failed_indexes: Option<String>,
    /// Pods that ended and are about to be counted.
    #[serde(rename = "uncountedTerminatedPods", deserialize_with = "or_default")]
    pub uncounted: Uncounted,
}

/// Pods that ended and are about to be counted, by uid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Uncounted {
    /// The uids of pods that succeeded.
    #[serde(deserialize_with = "or_default")]
    pub succeeded: Vec<String>,
    /// Without.
    #[serde(deserialize_with = "or_default")]
    pub failed: Vec<String>,
}

impl Job {
    /// Whether each pod has a completion index.
    pub fn is_indexed(&self) -> bool {
        self.spec.completion_mode == "Indexed"
    }

    /// The condition of a type, if it is true.
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.kind == kind && condition.is_true())
    }

    /// The condition that says how it ended, if it has.
    pub fn end(&self) -> Option<&Condition> {
        self.condition("Complete").or_else(|| self.condition("Failed"))
    }

    /// Whether an external controller manages it.
    pub fn is_managed_elsewhere(&self) -> bool {
        self.spec.managed_by.as_deref().is_some_and(|who| who != "kubernetes.io/job-controller")
    }
}

view!(Job);
