//! CronJobs as their controller sees them.

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::{Meta, View, or_default, time};

/// A CronJob.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct CronJob {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The desired state.
    #[serde(default)]
    pub spec: CronJobSpec,
    /// The observed state.
    #[serde(default, deserialize_with = "or_default")]
    pub status: CronJobStatus,
}

/// The spec of a CronJob.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CronJobSpec {
    /// The cron expression that says when a Job is due.
    pub schedule: String,
    /// The time zone of the schedule.
    pub time_zone: Option<String>,
    /// How late a Job may still be started.
    pub starting_deadline_seconds: Option<i64>,
    /// What becomes of a Job that still runs when the next is due: `Allow`, `Forbid`, `Replace`.
    #[serde(deserialize_with = "or_default")]
    pub concurrency_policy: String,
    /// Nothing begins while set.
    #[serde(deserialize_with = "or_default")]
    pub suspend: bool,
    /// Metadata and spec of its Jobs.
    pub job_template: Value,
    /// Jobs to keep that were complete.
    pub successful_jobs_history_limit: Option<usize>,
    /// Jobs to keep that failed.
    pub failed_jobs_history_limit: Option<usize>,
}

/// The status of a CronJob.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CronJobStatus {
    /// Jobs that have not ended.
    #[serde(deserialize_with = "or_default")]
    pub active: Vec<Reference>,
    /// When a Job was last due.
    #[serde(deserialize_with = "time")]
    pub last_schedule_time: Option<Timestamp>,
    /// When a Job was last complete.
    #[serde(deserialize_with = "time")]
    pub last_successful_time: Option<Timestamp>,
}

/// A reference to a Job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Reference {
    /// The Job's name.
    pub name: String,
    /// The Job's uid.
    pub uid: String,
    /// The revision the Job was seen at.
    #[serde(deserialize_with = "or_default")]
    pub resource_version: String,
}

view!(CronJob);
