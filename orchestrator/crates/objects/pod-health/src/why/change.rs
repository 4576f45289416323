//! The last changes of the objects that a trouble involves, from the cluster's history. Pure.
//!
//! A change is blamed, and gets the command that undoes it, only if the rules find no fault in the
//! objects as they were before it. The caller tries that out. Any other change is a guess.

use std::cmp::Reverse;

use jiff::{SignedDuration, Timestamp};
use object_model::Object;
use object_model::time::age;
use serde_json::Value;

use super::related::title;
use super::{Explanation, Finding};
use crate::{LISTED_MAX, items, text, time};

/// One `apply` or `helm upgrade` pauses no longer between two writes.
const PAUSE_MAX: SignedDuration = SignedDuration::from_secs(3);
/// A longer value is not shown.
const VALUE_BYTES_MAX: usize = 100;
/// Users put passwords into these fields, and paste answers into chats.
const PRIVATE_FIELDS: [&str; 7] =
    ["data", "binaryData", "env", "command", "args", "httpHeaders", "annotations"];

/// One write of an object by a user or a user's program.
#[derive(Debug, Clone)]
pub struct Write {
    /// The kind, as a command takes it.
    pub resource: String,
    pub name: String,
    pub time: Timestamp,
    /// The entry of the history.
    item: Value,
}

/// The writes that one author has made in one go, the oldest first. Never empty.
#[derive(Debug)]
pub struct Change(Vec<Write>);

impl Write {
    /// `None` for the writes of the cluster's own components, which follow those of users, and for
    /// those that are not to be undone.
    pub fn of(resource: &str, name: &str, item: &Value) -> Option<Self> {
        let user = text(&item["user"]);
        let is_component = match user.strip_prefix("system:serviceaccount:") {
            Some(account) => account.starts_with("kube-system:"),
            None => user.is_empty() || user.starts_with("system:"),
        };
        // Whatever else an object names is better there than not.
        let is_harmless = item["type"] == "ADDED" && resource != "networkpolicy";
        // A rewind of a claim that still exists would not undo the edit, but replace its files.
        let is_edit_of_claim = resource == "persistentvolumeclaim" && !is_deletion(item);
        if is_component || is_harmless || is_edit_of_claim {
            return None;
        }

        let time = time(&item["time"])?;
        Some(Self {
            resource: resource.to_owned(),
            name: name.to_owned(),
            time,
            item: item.clone(),
        })
    }

    pub fn is_by_helm(&self) -> bool {
        text(&self.item["manager"]).eq_ignore_ascii_case("helm")
    }

    fn lines(&self) -> Vec<String> {
        let object = format!("{}/{}", self.resource, self.name);
        match text(&self.item["type"]) {
            "ADDED" => vec![format!("{object} was created.")],
            _ if is_deletion(&self.item) => vec![format!("{object} was deleted.")],
            _ => {
                let fields = items(&self.item["changes"]).iter();
                fields.map(|field| format!("{object}: {}.", describe(field))).collect()
            }
        }
    }
}

impl Change {
    /// Joins writes in any order into changes, the newest first.
    pub fn group(mut writes: Vec<Write>) -> Vec<Self> {
        writes.sort_by_key(|write| Reverse(write.time));
        let is_same = |later: &Write, earlier: &Write| {
            author(&later.item) == author(&earlier.item)
                && later.time.duration_since(earlier.time) <= PAUSE_MAX
        };
        writes.chunk_by(is_same).map(|run| Self(run.iter().rev().cloned().collect())).collect()
    }

    pub fn writes(&self) -> &[Write] {
        &self.0
    }

    /// The last moment without the change. The history counts microseconds.
    pub fn before(&self) -> Timestamp {
        self.0[0].time - SignedDuration::from_micros(1)
    }

    fn finding(&self, now: Timestamp) -> Finding {
        let first = &self.0[0];
        let cause =
            format!("{} ago, {} made this change:", age(first.time, now), author(&first.item));

        let mut lines: Vec<String> = self.0.iter().flat_map(Write::lines).collect();
        if lines.len() > LISTED_MAX {
            let more = lines.split_off(LISTED_MAX).len();
            lines.push(format!("And {more} more."));
        }
        Finding::with_remedies(cause, Vec::new()).with(lines)
    }
}

/// The object had no fault before `changes`, which have the newest first. `undo` goes back there.
pub fn blamed(object: &Object, changes: &[Change], undo: &str, now: Timestamp) -> Explanation {
    let mut findings: Vec<Finding> = changes.iter().rev().map(|it| it.finding(now)).collect();
    if let Some(last) = findings.last_mut() {
        last.remedies.push(format!("If that was a mistake, undo it: {undo}"));
    }
    let headline = format!("The trouble of {} began with a change", title(object));
    Explanation::new(&headline, findings, false)
}

/// Nothing shows that the trouble began with this change.
pub fn suspected(object: &Object, change: &Change, now: Timestamp) -> Explanation {
    let finding = change.finding(now).unproven("this change has caused the above.");
    let headline = format!("This is the last change that concerns {}", title(object));
    Explanation::new(&headline, vec![finding], false)
}

/// Who has made a write of the history, as in `jane (kubectl-edit)`.
pub fn author(item: &Value) -> String {
    let [user, manager, impersonator] =
        ["user", "manager", "impersonator"].map(|name| text(&item[name]));
    let component = user.strip_prefix("system:");
    let component = component.map(|name| name.trim_start_matches("serviceaccount:kube-system:"));
    match impersonator {
        _ if user.is_empty() => "an unknown user, at this time or later".to_owned(),
        "" if component == Some(manager) => manager.to_owned(),
        "" => format!("{user} ({manager})"),
        _ => format!("{impersonator} as {user} ({manager})"),
    }
}

/// The deletion of an object with finalizers only marks it.
fn is_deletion(item: &Value) -> bool {
    let mut fields = items(&item["changes"]).iter();
    item["type"] == "DELETED" || fields.any(|field| field["path"] == "metadata.deletionTimestamp")
}

/// `spec.replicas was 1, and became 3`.
fn describe(field: &Value) -> String {
    let path = text(&field["path"]);
    let is_private = path.split(['.', '[']).any(|part| PRIVATE_FIELDS.contains(&part));
    // A list or an object may have private fields inside.
    let shown = |value: &Value| {
        let is_plain = !is_private && !value.is_array() && !value.is_object();
        Some(value.to_string()).filter(|text| is_plain && text.len() <= VALUE_BYTES_MAX)
    };

    match (field.get("old").map(shown), field.get("new").map(shown)) {
        (Some(Some(old)), Some(Some(new))) => format!("{path} was {old}, and became {new}"),
        (None, Some(Some(new))) => format!("{path} was set to {new}"),
        (None, _) => format!("{path} was added"),
        (_, None) => format!("{path} was removed"),
        _ => format!("{path} was changed"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::why::Level;
    use crate::why::observed_tests::{NOW, says};
    use crate::why::related::tests::object;

    fn write(age: i64, user: &str, kind: &str, changes: &Value) -> Option<Write> {
        let time = Timestamp::from_second(-age).expect("a time").to_string();
        let item =
            json!({"type": kind, "time": time, "user": user, "manager": "k", "changes": changes});
        Write::of("deployment", "web", &item)
    }

    #[test]
    fn the_writes_of_one_user_in_one_go_are_one_change() {
        let writes = [
            (61, "jane", "MODIFIED"),
            (9, "joe", "DELETED"),
            (10, "jane", "MODIFIED"),
            (60, "jane", "MODIFIED"),
            (8, "system:serviceaccount:kube-system:deployment-controller", "MODIFIED"),
            (5, "system:serviceaccount:ci:deployer", "MODIFIED"),
            (99, "jane", "ADDED"),
        ];
        let writes =
            writes.iter().filter_map(|(age, user, kind)| write(*age, user, kind, &json!([])));

        let changes = Change::group(writes.collect());
        let ages = |change: &Change| change.0.iter().map(|it| -it.time.as_second()).collect();
        let ages: Vec<Vec<i64>> = changes.iter().map(ages).collect();
        assert_eq!(ages, [vec![5], vec![9], vec![10], vec![61, 60]]);
        assert_eq!(changes[3].before().to_string(), "1969-12-31T23:58:58.999999Z");
    }

    #[test]
    fn a_claim_is_a_suspect_only_for_its_deletion() {
        let lines = |path: &str| {
            let changes = json!([{"path": path, "new": "x"}]);
            let item = json!({"type": "MODIFIED", "time": NOW.to_string(), "user": "jane", "changes": changes});
            Write::of("persistentvolumeclaim", "data", &item).map(|write| write.lines().concat())
        };
        assert_eq!(lines("spec.resources.requests.storage"), None);
        let deleted = lines("metadata.deletionTimestamp");
        assert_eq!(deleted.as_deref(), Some("persistentvolumeclaim/data was deleted."));
    }

    #[test]
    fn only_a_blamed_change_gets_a_command_and_none_shows_a_password() {
        let fields = json!([
            {"path": "spec.containers[name=c].image", "old": "a:1", "new": "a:2"},
            {"path": "spec.containers[name=c].env[name=KEY].value", "old": "a", "new": "hunter2"},
            {"path": "spec.containers[name=d]", "new": {"args": ["hunter2"]}},
        ]);
        let changes = Change::group(write(12, "jane", "MODIFIED", &fields).into_iter().collect());
        let web = object("Deployment", "web", "spec: {}");

        let expected = r#"The trouble of Deployment ns/web began with a change.

12s ago, jane (k) made this change:
  deployment/web: spec.containers[name=c].image was "a:1", and became "a:2".
  deployment/web: spec.containers[name=c].env[name=KEY].value was changed.
  deployment/web: spec.containers[name=d] was added.
  -> If that was a mistake, undo it: UNDO
"#;
        assert_eq!(blamed(&web, &changes, "UNDO", NOW).text, expected);
        says(&suspected(&web, &changes[0], NOW), Level::Doubt, "was added.\n  ?  A guess: ");
    }
}
