//! The volumes of the default class whose last backup has failed, or whose node is gone. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Health, Line};
use api::Object;
use api::kinds::storage::LOCAL_PATH_NODE;
use volume_backup::volume::{FAILURE, LAST_BACKUP, parse_failure};

const SUBJECT: &str = "volumes";

/// Takes in the PersistentVolumes one by one.
#[derive(Default)]
pub(crate) struct VolumeTally {
    failures: Vec<Line>,
    /// The number of bound volumes on each node.
    by_node: BTreeMap<String, usize>,
    /// The times of the last backups, in RFC 3339.
    backups: Vec<String>,
}

impl VolumeTally {
    pub(crate) fn add(&mut self, volume: &Object) {
        let Some(node) = volume.annotation(LOCAL_PATH_NODE) else { return };
        if volume.text("/status/phase") == Some("Bound") {
            *self.by_node.entry(node.to_owned()).or_default() += 1;
        }
        let last = volume.annotation(LAST_BACKUP);
        let Some((time, cause)) = volume.annotation(FAILURE).and_then(parse_failure) else {
            return self.backups.extend(last.map(str::to_owned));
        };
        let claim = volume.text("/spec/claimRef/namespace").zip(volume.text("/spec/claimRef/name"));
        let title = claim.map_or_else(|| volume.name().into(), |(of, name)| format!("{of}/{name}"));
        let time = api::time::seconds(time);
        let last =
            last.map_or_else(|| "it has none".into(), |last| format!("its last is of {last}"));
        let text = format!("the backup of {title} failed at {time}, and {last}: {cause}");
        self.failures.push(Health::Problem.line(SUBJECT, text));
    }

    /// Whether [`Self::lines`] needs the nodes.
    pub(crate) fn has_bound(&self) -> bool {
        !self.by_node.is_empty()
    }

    /// `reporting` are the nodes that exist and are not silent.
    pub(crate) fn lines(self, reporting: &BTreeSet<String>) -> Vec<Line> {
        let Self { failures: mut lines, by_node, backups } = self;
        for (node, count) in by_node.iter().filter(|(node, _)| !reporting.contains(*node)) {
            let text = format!(
                "{node} has {count} and does not report; if it is gone for good, run: orchestrator \
                 volume recover --node {node}"
            );
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        if let Some(oldest) = backups.iter().min() {
            let text = format!("{} backed up, the oldest at {oldest}", backups.len());
            lines.push(Health::Ok.line(SUBJECT, text));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_failed_backup_is_a_problem_and_a_lost_node_names_its_remedy() {
        let mut tally = VolumeTally::default();
        for annotations in [
            json!({}),
            json!({LOCAL_PATH_NODE: "a", LAST_BACKUP: "2030-01-02T00:00:00Z"}),
            json!({LOCAL_PATH_NODE: "b", FAILURE: "2030-01-03T00:00:00Z no room"}),
        ] {
            let volume = json!({
                "metadata": {"name": "pv", "annotations": annotations},
                "spec": {"claimRef": {"namespace": "shop", "name": "db"}}, "status": {"phase": "Bound"},
            });
            tally.add(&Object::from_value(volume).expect("an object"));
        }
        let lines = tally.lines(&["a".to_owned()].into());
        let failure =
            "the backup of shop/db failed at 2030-01-03T00:00:00Z, and it has none: no room";
        assert_eq!(lines[0], Health::Problem.line(SUBJECT, failure));
        assert!(lines[1].text.ends_with("volume recover --node b"), "{lines:?}");
        assert_eq!(lines[2].text, "1 backed up, the oldest at 2030-01-02T00:00:00Z");
    }
}
