//! Whether this node's logs reach their sinks.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};

use pod_logs::sink::Report;

use crate::status::{Health, Line};

const SUBJECT: &str = "log sinks";
/// A sink may restart for this long before that is a problem.
const PATIENCE: SignedDuration = SignedDuration::from_secs(30);

/// The lines about each log sink; none without `--log-sink`.
pub(crate) fn all(data_dir: &Path, now: Timestamp) -> Vec<Line> {
    match Report::read_all(data_dir) {
        Ok(reports) => reports.iter().flat_map(|report| judge(report, now)).collect(),
        Err(error) => {
            vec![Health::Problem.line(SUBJECT, format!("cannot read their state: {error}"))]
        }
    }
}

fn judge(report: &Report, now: Timestamp) -> Vec<Line> {
    let Report { sink, waiting, stalled_since, dropped, last_dropped, lost_bytes } = report;
    let stalled_since = stalled_since.and_then(|second| Timestamp::from_second(second).ok());
    let stalled_since = stalled_since.filter(|since| now.duration_since(*since) >= PATIENCE);
    let (health, text) = match (waiting, stalled_since) {
        (None, _) => (Health::Ok, format!("shipping to {sink}")),
        (Some(why), None) => (Health::Warning, format!("lines wait for {sink}: {why}")),
        (Some(why), Some(since)) => {
            let age = api::time::age(since, now);
            (Health::Problem, format!("shipping to {sink} has stood still for {age}: {why}"))
        }
    };

    let mut lines = vec![health.line(SUBJECT, text)];
    if *dropped > 0 {
        let text = format!("lines rejected by {sink}: {dropped}, last of {last_dropped}");
        lines.push(Health::Warning.line(SUBJECT, text));
    }
    if *lost_bytes > 0 {
        let text = format!("{lost_bytes} bytes of logs were removed before they reached {sink}");
        lines.push(Health::Warning.line(SUBJECT, text));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shipping_that_stands_still_is_a_problem() {
        let start = Timestamp::UNIX_EPOCH;
        let health = |report: &Report, seconds| {
            let lines = judge(report, start + SignedDuration::from_secs(seconds));
            Vec::from_iter(lines.iter().map(|line| line.health))
        };
        let mut report = Report::default();
        assert_eq!(health(&report, 90), [Health::Ok]);
        report.waiting = Some("full".into());
        assert_eq!(health(&report, 90), [Health::Warning]);
        report.stalled_since = Some(start.as_second());
        assert_eq!(health(&report, 5), [Health::Warning]);
        report.dropped = 1;
        report.lost_bytes = 1;
        assert_eq!(health(&report, 90), [Health::Problem, Health::Warning, Health::Warning]);
    }
}
