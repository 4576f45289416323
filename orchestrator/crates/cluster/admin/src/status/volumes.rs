//! The volumes of the default class whose node is gone, or whose restore needs attention. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use api::Object;
use api::kinds::storage::LOCAL_PATH_NODE;
use api::volume_requests::{Phase, STALLED, Volume};

use crate::status::{Health, Line};

const SUBJECT: &str = "volumes";
/// How long it is shown that a recovery has passed over a damaged backup.
const DAMAGE_SHOWN: SignedDuration = SignedDuration::from_hours(24);

/// Takes in the PersistentVolumes one by one.
#[derive(Default)]
pub(crate) struct VolumeTally {
    /// The number of bound volumes on each node, but for those that are being recovered.
    by_node: BTreeMap<String, usize>,
    /// For each node, why the recovery of one of those volumes has failed.
    failures: BTreeMap<String, String>,
    lines: Vec<Line>,
}

impl VolumeTally {
    pub(crate) fn add(&mut self, object: &Object, now: Timestamp) {
        if object.text("/status/phase") != Some("Bound") {
            return;
        }

        let volume = Volume::of(object).unwrap_or_default();
        if let Some(text) = trouble(&volume, object.annotation(STALLED), now) {
            let field = |name| object.text(&format!("/spec/claimRef/{name}")).unwrap_or_default();
            let text = format!("claim {}/{} {text}", field("namespace"), field("name"));
            self.lines.push(Health::Warning.line(SUBJECT, advice::with_missing_flags(&text)));
        }

        let is_being_recovered = volume.is_recovering() && volume.open_request().is_some();
        if let Some(node) = object.annotation(LOCAL_PATH_NODE)
            && !is_being_recovered
        {
            *self.by_node.entry(node.to_owned()).or_default() += 1;
            if let Some(status) = volume.answer()
                && status.phase == Phase::Failed
                && volume.is_recovering()
            {
                self.failures.insert(node.to_owned(), status.message.clone());
            }
        }
    }

    /// Whether [`Self::lines`] needs the nodes.
    pub(crate) fn has_bound(&self) -> bool {
        !self.by_node.is_empty()
    }

    /// A warning for each node that has bound volumes and is not `reporting`: it is gone or silent.
    /// Those about restores follow.
    pub(crate) fn lines(self, reporting: &BTreeSet<String>) -> Vec<Line> {
        let mut lines = Vec::new();
        for (node, count) in self.by_node.iter().filter(|(node, _)| !reporting.contains(*node)) {
            let volumes = if *count == 1 { "volume" } else { "volumes" };
            let next = match self.failures.get(node) {
                Some(why) => format!("a recovery has failed: {}", advice::with_missing_flags(why)),
                None => format!(
                    "if it is gone for good, run: {}",
                    advice::command!("node remove {}", node)
                ),
            };
            let text = format!("node {node} is unreachable and holds {count} {volumes}; {next}");
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        lines.extend(self.lines);
        lines
    }
}

/// What a volume's request waits for, or has lost. `stalled` is the annotation [`STALLED`].
fn trouble(volume: &Volume, stalled: Option<&str>, now: Timestamp) -> Option<String> {
    let status = volume.answer()?;
    let message = &status.message;
    match (status.phase, stalled) {
        (Phase::Pending, _) if !message.is_empty() => Some(format!("waits: {message}")),
        (Phase::Copying, Some(why)) => Some(format!("waits: {why}")),
        _ => {
            let damage = status.damage.as_ref()?;
            let is_recent = now.duration_since(api::time::parse(&damage.found)?) < DAMAGE_SHOWN;
            is_recent.then(|| format!("loses writes: {}", damage.warning()))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lost_node_names_its_remedy() {
        let mut tally = VolumeTally::default();
        for annotations in [json!({}), json!({LOCAL_PATH_NODE: "a"}), json!({LOCAL_PATH_NODE: "b"})]
        {
            let volume = json!({
                "metadata": {"name": "pv", "annotations": annotations},
                "spec": {"claimRef": {"namespace": "shop", "name": "db"}}, "status": {"phase": "Bound"},
            });
            tally.add(&Object::from_value(volume).expect("an object"), Timestamp::UNIX_EPOCH);
        }
        let lines = tally.lines(&["a".to_owned()].into());
        assert!(matches!(&lines[..], [line] if line.text.ends_with("node remove b")), "{lines:?}");
    }

    #[test]
    fn a_recovery_shows_what_it_waits_for_and_for_a_day_what_it_has_lost() {
        let shown = |status: serde_json::Value, stalled, hours: i64| {
            let request = json!({"id": "", "action": "RecoverIfLost"});
            let volume = Volume {
                request: serde_json::from_value(request).ok(),
                status: serde_json::from_value(status).ok(),
                ..Volume::default()
            };
            trouble(&volume, stalled, Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours))
        };
        let pending = json!({"phase": "Pending", "message": "no room"});
        assert_eq!(shown(pending, None, 0).as_deref(), Some("waits: no room"));
        let copying = json!({"phase": "Copying"});
        assert_eq!(shown(copying.clone(), Some("503"), 0).as_deref(), Some("waits: 503"));
        assert_eq!(shown(copying, None, 0), None);

        let older = json!({"phase": "Succeeded", "damage": {"found": "1970-01-01T00:00:00Z"}});
        assert!(shown(older.clone(), None, 23).is_some_and(|text| text.contains("OLDER")));
        assert_eq!(shown(older, None, 24), None);
    }
}
