//! One write of an object as text. No I/O.
//!
//! ```text
//! 2026-01-02 15:04:05.120394  changed by jane (kubectl-edit)
//!   ~ spec.replicas: 1 -> 3
//!   + metadata.labels.tier: "web"
//!   ~ data["nginx.conf"]:
//!       - listen 80;
//!       + listen 8080;
//! ```

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};
use user_client::why::author;

use crate::print::{items, text};

/// After this long, a diff of two texts settles for a result that is not the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// A time as the user's clock showed it. It is exact, so a rewind to it includes the change.
pub(super) fn time(time: Timestamp, zone: &TimeZone) -> String {
    zone.to_datetime(time).strftime("%Y-%m-%d %H:%M:%S%.6f").to_string()
}

/// A line for the write, and those of the fields that it changed.
pub(super) fn item(item: &Value, zone: &TimeZone) -> String {
    let when = api::time::parse(text(&item["time"])).map(|at| time(at, zone)).unwrap_or_default();
    let verb = match text(&item["type"]) {
        "ADDED" => "created",
        "DELETED" => "deleted",
        _ => "changed",
    };
    let object = item["object"].as_str().map(|name| format!("{name} ")).unwrap_or_default();
    let mut lines = vec![format!("{when}  {object}{verb} by {}", author(item))];
    lines.extend(items(&item["changes"]).iter().flat_map(change));
    lines.iter().map(|line| format!("{}\n", base::text::printable(line))).collect()
}

fn change(change: &Value) -> Vec<String> {
    let path = text(&change["path"]);
    match (change.get("old"), change.get("new")) {
        (Some(Value::String(old)), Some(Value::String(new)))
            if [old, new].iter().any(|side| side.trim_end().contains('\n')) =>
        {
            std::iter::once(format!("  ~ {path}:")).chain(changed_lines(old, new)).collect()
        }
        (Some(old), Some(new)) => vec![format!("  ~ {path}: {old} -> {new}")],
        (Some(old), None) => vec![format!("  - {path}: {old}")],
        (None, new) => vec![format!("  + {path}: {}", new.unwrap_or(&Value::Null))],
    }
}

/// The lines in which two texts differ, each run of them with one line around it.
fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(1) {
        if !lines.is_empty() {
            lines.push("      ...".to_owned());
        }
        for line in group.iter().flat_map(|op| diff.iter_changes(op)) {
            let sign = match line.tag() {
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
                ChangeTag::Equal => ' ',
            };
            lines.push(format!("      {sign} {}", line.value().trim_end_matches('\n')));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_write_names_its_author_and_its_fields() {
        let write = json!({
            "type": "MODIFIED", "time": "2026-01-02T13:04:05.9Z",
            "user": "jane\n", "manager": "helm", "impersonator": "admin",
            "changes": [
                {"path": "a", "old": 1, "new": "1"},
                {"path": "b", "new": {"c": true}},
                {"path": "d", "old": "e"},
                {"path": "f", "old": "1\n2\n3\n4\n5\n6\n", "new": "\u{1b}[A\n2\n3\n4\n5\n"},
            ],
        });
        let expected = r#"2026-01-02 15:04:05.900000  changed by admin as jane\n (helm)
  ~ a: 1 -> "1"
  + b: {"c":true}
  - d: "e"
  ~ f:
      - 1
      + \u{1b}[A
        2
      ...
        5
      - 6
"#;
        assert_eq!(item(&write, &TimeZone::fixed(jiff::tz::offset(2))), expected);
    }

    #[test]
    fn a_printed_time_is_read_back_exactly() {
        let written: Timestamp = "2026-01-02T13:04:05.000901Z".parse().expect("a time");
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        let moment = crate::Moment::parse(&time(written, &zone)).expect("a moment");
        assert_eq!(moment.seen_from(written, zone).ok(), Some(written));
    }

    #[test]
    fn only_components_go_by_their_short_names() {
        for (user, manager, expected) in [
            (
                "system:serviceaccount:kube-system:job-controller",
                "job-controller",
                "job-controller",
            ),
            ("system:kube-scheduler", "kube-scheduler", "kube-scheduler"),
            ("system:node:n1", "kubelet", "system:node:n1 (kubelet)"),
            (
                "system:serviceaccount:a:kubelet",
                "kubelet",
                "system:serviceaccount:a:kubelet (kubelet)",
            ),
            ("kubelet", "kubelet", "kubelet (kubelet)"),
        ] {
            assert_eq!(author(&json!({"user": user, "manager": manager})), expected);
        }
    }
}
