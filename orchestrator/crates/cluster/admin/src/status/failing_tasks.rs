//! The background tasks that keep failing, on any machine.
//!
//! A machine that has some renews a [`Report`]: a master in the store, a node on its Lease.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use api::kinds::LEASE;
use api::{NODE_LEASE_NAMESPACE, Object};
use registry::{ListOptions, Registry, key};
use store_client::Range;
use tasks::health::{FailingTask, Severity};

use crate::status::clocks::Clocks;
use crate::status::{Health, Line};

/// The annotation of a node's Lease that holds its report.
pub const ANNOTATION: &str = "orchestrator.local/failing-tasks";
pub(super) const SUBJECT: &str = "tasks";
/// An older report is left from a stopped process or a restored snapshot.
const AGE_MAX_SECONDS: u64 = 60;
/// Words of the errors that a broken webhook causes in tasks.
const WEBHOOK_ERRORS: [&str; 2] = ["failed calling webhook", "so no write is admitted"];

/// The failing tasks of one machine.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// Seconds since 1970, by that machine's clock.
    pub written_at: i64,
    pub tasks: Vec<FailingTask>,
}

/// The lines about all masters and nodes.
pub(super) async fn all(registry: &Registry, clocks: &Clocks) -> anyhow::Result<Vec<Line>> {
    let now = Timestamp::now();
    let mut lines = Vec::new();
    for entry in registry.store().range(&Range::prefix(key::FAILING_TASKS)).await?.entries {
        let path = String::from_utf8_lossy(&entry.key);
        let master = path.trim_start_matches(key::FAILING_TASKS);
        lines.extend(judge(master, &entry.value, clocks.time_on(master, now)));
    }

    let leases = registry.list(&LEASE, Some(NODE_LEASE_NAMESPACE), &ListOptions::default()).await?;
    for lease in &leases.items {
        lines.extend(of_node(lease, clocks.time_on(lease.name(), now)));
    }

    lines.sort_by_key(|line| line.health != Health::Problem);
    Ok(lines)
}

/// The lines about the node of this Lease, problems first. `now` is by the node's clock.
pub(super) fn of_node(lease: &Object, now: Timestamp) -> Vec<Line> {
    let Some(report) = lease.annotation(ANNOTATION) else { return Vec::new() };
    let mut lines = judge(lease.name(), report.as_bytes(), now);
    lines.sort_by_key(|line| line.health != Health::Problem);
    lines
}

/// Removes the tasks that fail because of a webhook, if another line has the remedy for that.
pub(super) fn remove_explained(lines: &mut Vec<Line>) {
    if lines.iter().any(|line| line.subject == "webhooks" && line.health == Health::Problem) {
        for words in WEBHOOK_ERRORS {
            lines.retain(|line| line.subject != SUBJECT || !line.text.contains(words));
        }
    }
}

fn judge(machine: &str, report: &[u8], now: Timestamp) -> Vec<Line> {
    let Ok(report) = serde_json::from_slice::<Report>(report) else {
        let text = format!("{machine} reports failing tasks in an unknown format; see its log");
        return vec![Health::Warning.line(SUBJECT, text)];
    };
    if now.as_second().abs_diff(report.written_at) > AGE_MAX_SECONDS {
        return Vec::new();
    }

    let line = |FailingTask { severity, summary, error, seconds, restarts, .. }| {
        let health = match severity {
            Severity::Warning => Health::Warning,
            Severity::Problem => Health::Problem,
        };
        let duration = base::duration::format(Duration::from_secs(seconds));
        let extent = match restarts {
            0 if seconds == 0 => "just now".to_owned(),
            0 => format!("retried for {duration}"),
            1 => "once".to_owned(),
            _ => format!("{restarts} times in {duration}"),
        };
        health.line(SUBJECT, format!("{machine}: {summary} ({extent}): {error}"))
    };
    report.tasks.into_iter().filter(FailingTask::is_persistent).map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines_for(error: &str, seconds: u64, report_age: i64) -> Vec<Line> {
        let task = json!({"severity": "Problem", "summary": "cannot write", "error": error, "seconds": seconds});
        let report = json!({"written_at": 0, "tasks": [task]}).to_string();
        judge("n1", report.as_bytes(), Timestamp::from_second(report_age).expect("a time"))
    }

    #[test]
    fn only_a_persistent_failure_in_a_fresh_report_is_shown() {
        let text = "n1: cannot write (retried for 1m30s): refused";
        assert_eq!(lines_for("refused", 90, 10), [Health::Problem.line(SUBJECT, text)]);
        assert!(lines_for("refused", 30, 10).is_empty());
        assert!(lines_for("refused", 90, 600).is_empty());
    }

    #[test]
    fn a_single_restart_is_a_warning() {
        let task = json!({
            "severity": "Warning", "summary": "restarted proxy", "error": "boom",
            "seconds": 0, "restarts": 1,
        });
        let report = json!({"written_at": 0, "tasks": [task]}).to_string();
        let line = Health::Warning.line(SUBJECT, "n1: restarted proxy (once): boom");
        assert_eq!(judge("n1", report.as_bytes(), Timestamp::UNIX_EPOCH), [line]);
    }

    #[test]
    fn a_full_disk_here_does_not_hide_that_of_another_machine() {
        let mut lines = lines_for("No space left on device", 90, 0);
        lines.push(Health::Problem.line("disk", "it is full"));
        remove_explained(&mut lines);
        assert_eq!(lines.len(), 2);
    }

    #[test]
    fn a_cause_is_named_once() {
        let mut lines =
            [lines_for("failed calling webhook", 90, 0), lines_for("refused", 90, 0)].concat();
        remove_explained(&mut lines);
        assert_eq!(lines.len(), 2);

        lines.push(Health::Problem.line("webhooks", "no endpoint"));
        remove_explained(&mut lines);
        assert!(lines.len() == 2 && lines[0].text.ends_with("refused"), "{lines:?}");
    }
}
