//! The data that stays on a node's disk when its pods have left. Pure.

use std::fmt;

use object_model::storage::{LOCAL_PATH_EPHEMERAL, LOCAL_PATH_NODE, LOCAL_PATH_PROVISIONER};
use object_model::{Key, Object};
use serde_json::{Value, json};

/// A Node has an annotation with this prefix for each deleted claim in its trash.
const TRASH_PREFIX: &str = "bin.orchestrator.local/";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// Files that no other node has.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// The volume of a claim. Only those of the built-in provisioner can be moved.
    Bound {
        claim: Key,
        is_movable: bool,
    },
    /// A volume that has outlived its claim.
    Released {
        volume: String,
        claim: Option<Key>,
    },
    Snapshot(Key),
    /// The files of a deleted claim, which a rewind would bring back.
    InTrash(Key),
}

/// All that a drain leaves on the node.
#[derive(Debug)]
pub struct LeftBehind {
    pub data: Vec<Data>,
    /// A line for each kind of data that could not be listed.
    pub unknown: Vec<String>,
}

impl LeftBehind {
    /// A line for each item. Empty only if the node is known to hold nothing.
    pub fn lines(&self) -> Vec<String> {
        self.data.iter().map(Data::to_string).chain(self.unknown.iter().cloned()).collect()
    }

    /// The lines below a heading, for a terminal.
    pub fn describe(&self, node: &str) -> Option<String> {
        let lines = self.lines().join("\n  ");
        if lines.is_empty() {
            return None;
        }
        Some(format!("this data stays on the disk of {node}:\n  {lines}"))
    }
}

impl fmt::Display for Data {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bound { claim, is_movable: true } => write!(out, "the volume of claim {claim}"),
            Self::Bound { claim, is_movable: false } => {
                write!(out, "the volume of claim {claim}, which --move-volumes cannot move")
            }
            Self::Released { volume, claim: Some(claim) } => {
                write!(out, "the volume {volume}, released by claim {claim}")
            }
            Self::Released { volume, claim: None } => {
                write!(out, "the volume {volume}, which has no claim")
            }
            Self::Snapshot(snapshot) => write!(out, "the VolumeSnapshot {snapshot}"),
            Self::InTrash(claim) => write!(out, "the deleted claim {claim}, in the trash"),
        }
    }
}

/// Finds a node's data among all PersistentVolumes and VolumeSnapshotContents.
pub(crate) fn on_node(
    name: &str,
    node: Option<&Object>,
    volumes: &[Object],
    contents: &[Object],
) -> Vec<Data> {
    let hostname = node.and_then(|node| node.label(HOSTNAME_LABEL)).unwrap_or(name);
    let mut data = Vec::new();
    data.extend(volumes.iter().filter_map(|volume| of_volume(volume, name, hostname)));
    data.extend(contents.iter().filter_map(|content| of_snapshot(content, name)));

    let annotations = node.into_iter().flat_map(Object::annotations);
    for (_, claim) in annotations.filter(|(key, _)| key.starts_with(TRASH_PREFIX)) {
        data.extend(key_in(&serde_json::from_str(claim).unwrap_or_default()).map(Data::InTrash));
    }

    data.sort();
    data
}

fn of_volume(volume: &Object, node: &str, hostname: &str) -> Option<Data> {
    let provisioned_on = volume.annotation(LOCAL_PATH_NODE);
    let is_here = match provisioned_on {
        Some(holder) => holder == node,
        None => is_pinned_to(volume, hostname),
    };
    // An ephemeral volume is meant to go with its pod.
    if !is_here || volume.annotation(LOCAL_PATH_EPHEMERAL).is_some() {
        return None;
    }

    let is_released = matches!(volume.text("/status/phase"), Some("Released" | "Failed"));
    Some(match volume.get("/spec/claimRef").and_then(key_in) {
        Some(claim) if !is_released => Data::Bound { claim, is_movable: provisioned_on.is_some() },
        claim => Data::Released { volume: volume.name().to_owned(), claim },
    })
}

/// Whether the volume's node affinity admits only this host. CSI drivers for local disks have
/// topology keys of their own, so any key counts.
fn is_pinned_to(volume: &Object, hostname: &str) -> bool {
    let names_only_host = |term: &Value| {
        let lists = ["matchExpressions", "matchFields"].map(|list| term[list].as_array());
        let mut requirements = lists.into_iter().flatten().flatten();
        requirements.any(|rule| rule["operator"] == "In" && rule["values"] == json!([hostname]))
    };
    let terms = volume.items("/spec/nodeAffinity/required/nodeSelectorTerms");
    !terms.is_empty() && terms.iter().all(names_only_host)
}

/// A snapshot of the built-in provisioner, if it is on the node. Its handle is `NODE/DIRECTORY`.
fn of_snapshot(content: &Object, node: &str) -> Option<Data> {
    let given = content.text("/spec/source/snapshotHandle");
    let (holder, _) = given.or_else(|| content.text("/status/snapshotHandle"))?.split_once('/')?;
    if holder != node || content.text("/spec/driver") != Some(LOCAL_PATH_PROVISIONER) {
        return None;
    }
    key_in(content.get("/spec/volumeSnapshotRef")?).map(Data::Snapshot)
}

fn key_in(reference: &Value) -> Option<Key> {
    Some(Key::namespaced(reference["namespace"].as_str()?, reference["name"].as_str()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).expect("an object")
    }

    fn volume(claim: &str, phase: &str, annotations: &Value, hosts: &[&str]) -> Object {
        let host = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": hosts});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
        object(json!({
            "metadata": {"name": "pv", "annotations": annotations},
            "spec": {"claimRef": {"namespace": "a", "name": claim}, "nodeAffinity": affinity},
            "status": {"phase": phase},
        }))
    }

    #[test]
    fn all_data_that_only_this_node_has_is_named() {
        let here = json!({LOCAL_PATH_NODE: "n1"});
        let volumes = [
            volume("db", "Bound", &here, &[]),
            volume("kept", "Released", &here, &[]),
            volume("moved", "Bound", &json!({LOCAL_PATH_NODE: "n2"}), &["n1"]),
            volume("tmp", "Bound", &json!({LOCAL_PATH_NODE: "n1", LOCAL_PATH_EPHEMERAL: ""}), &[]),
            volume("static", "Bound", &json!({}), &["n1"]),
            volume("shared", "Bound", &json!({}), &["n1", "n2"]),
        ];
        let contents = ["n1", "n10"].map(|node| {
            let snapshot = json!({"namespace": "a", "name": format!("on-{node}")});
            object(json!({
                "spec": {"driver": LOCAL_PATH_PROVISIONER, "volumeSnapshotRef": snapshot},
                "status": {"snapshotHandle": format!("{node}/snapshot-1_a_b")},
            }))
        });
        let mut node = object(json!({}));
        node.set_annotation(&format!("{TRASH_PREFIX}1"), r#"{"namespace": "a", "name": "old"}"#);

        let data = on_node("n1", Some(&node), &volumes, &contents);
        let expected = [
            "the volume of claim a/db",
            "the volume of claim a/static, which --move-volumes cannot move",
            "the volume pv, released by claim a/kept",
            "the VolumeSnapshot a/on-n1",
            "the deleted claim a/old, in the trash",
        ];
        assert_eq!(LeftBehind { data, unknown: Vec::new() }.lines(), expected);
    }
}
