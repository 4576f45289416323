//! Requests to move or restore a volume, as annotations of its PersistentVolume. Pure.
//!
//! A user writes a [`Request`], and cancels it by removing it. The mover answers in a [`Status`].
//! A volume that has to move with another has no request of its own: the other's status lists it.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Object;
use crate::kinds::storage::{
    HELD, LOCAL_PATH_EPHEMERAL, LOCAL_PATH_NODE, LOCAL_PATH_PROVISIONER, PROVISIONED_BY,
};

/// The annotation with a [`Request`].
pub const REQUEST: &str = "orchestrator.local/volume-request";
/// The annotation with a [`Status`].
pub const STATUS: &str = "orchestrator.local/volume-status";
/// The annotation with the bytes that the present step has copied.
pub const COPIED_BYTES: &str = "orchestrator.local/volume-copied-bytes";
/// The annotation with the error that the present step waits out.
pub const STALLED: &str = "orchestrator.local/volume-stalled";
/// The annotation with a list of [`OldCopy`].
pub const OLD_COPIES: &str = "orchestrator.local/volume-old-copies";
/// The annotation with the time of the volume's last backup.
pub const LAST_BACKUP: &str = "orchestrator.local/last-backup";
/// The annotation of a claim that, with `"false"`, leaves it out of the backups.
pub const BACKUP_ENABLED: &str = "orchestrator.local/backup";

/// A user's request to move, restore or recover a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Request {
    /// Tells this request from the volume's previous one.
    pub id: String,
    pub action: Action,
    /// The node that had the volume when the request was made. Empty for a new volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: String,
    /// The target node. Without one, the constraints of the volume's pods decide.
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Option<String>,
    /// The claim whose backups are read, in the namespace of the volume's own claim.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claim: Option<String>,
    /// The id of the backup to read, or a prefix of that id.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: Option<String>,
    /// Without `version`, the newest backup at or before this time is read.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_time")]
    pub at: Option<Timestamp>,
    /// The URL of the backup location to read, if that is not the cluster's own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub location: Option<String>,
    /// Pods without a controller may be deleted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force: bool,
    /// Pods are deleted whatever their disruption budgets allow.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disable_eviction: bool,
    /// Overrides the grace period of the pods that are stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grace_period_seconds: Option<i64>,
}

/// What a request does to the volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Copy the present files to another node.
    #[default]
    Move,
    /// Replace the files by those of a backup.
    Restore,
    /// Give up the node, and fill the volume from a backup on another.
    Recover,
    /// After a restore of the cluster, or the removal of a node: recover if the node is deleted, or
    /// lacks the directory. The former directory stays wherever it is.
    RecoverIfLost,
}

/// The progress of a request, as the mover reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The id of the request that this status answers.
    pub id: String,
    pub phase: Phase,
    /// What the request waits for, or why it has ended.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// The number of attempts that have failed. Of a restore, interruptions are not counted.
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
    /// The node that the volumes go to.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    /// The volumes of the last attempt, this one among them.
    #[serde(skip_serializing_if = "is_default")]
    pub transfers: Vec<Transfer>,
    /// The value of the annotation [`HELD`] on those volumes, new each time that pods are stopped.
    #[serde(skip_serializing_if = "is_default")]
    pub hold: String,
    /// The uids of the pods that were bound before the hold, and so may be running.
    #[serde(skip_serializing_if = "is_default")]
    pub pods: Vec<String>,
    /// The nodes on which the volumes have found no room. They are tried last.
    #[serde(skip_serializing_if = "is_default")]
    pub full_nodes: Vec<String>,
    /// The oldest backup that a recovery has passed over.
    #[serde(skip_serializing_if = "is_default")]
    pub damage: Option<Damage>,
}

/// A backup that could not be restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Damage {
    /// The [`Backup::time`] of that backup.
    pub time: String,
    /// When the damage was found.
    pub found: String,
    pub cause: String,
}

impl Damage {
    /// What the user must know of it.
    pub fn warning(&self) -> String {
        let Self { time, cause, .. } = self;
        format!("the backup of {time} is damaged, so an OLDER one is restored: {cause}")
    }
}

/// The step that a request has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Pending,
    /// The new directories are being filled, while the pods still run.
    Copying,
    /// A disruption budget allows no eviction.
    Blocked,
    /// New containers are being kept from starting.
    Holding,
    /// The pods are evicted, and the last changes copied.
    Stopping,
    /// The new directories are complete. There is no way back.
    Switching,
    Succeeded,
    Failed,
    Cancelled,
}

impl Phase {
    /// Whether the request has ended.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled)
    }

    /// Whether the directories of [`Status::transfers`] belong to the request.
    pub fn is_active(self) -> bool {
        self != Self::Pending && !self.is_final()
    }
}

/// The new directory of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub volume: String,
    pub path: String,
    /// The backup that fills the directory. Without one, a move copies the volume's present
    /// directory, and a recovery leaves the new one empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: Option<Backup>,
    /// About how much of the disk the directory will take; 0 if that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bytes: u64,
    /// The path of an interrupted attempt's directory on the same node. It is renamed to `path`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resumes: Option<String>,
}

/// One backup of a volume: a version in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The repository's folder in the backup place.
    pub volume: String,
    pub version: String,
    /// When the backup was made, in whole seconds.
    pub time: String,
}

/// A directory of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Directory {
    pub node: String,
    pub path: String,
}

/// A directory that has yet to go into its node's trash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OldCopy {
    pub directory: Directory,
    /// The uid of the Node that was told to discard it. A machine that joins again has another uid.
    #[serde(default, skip_serializing_if = "is_default")]
    pub node_uid: String,
}

/// All that requests read and write of a PersistentVolume. What cannot be parsed counts as absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    /// `None` until a volume that was made for a restore is filled.
    pub directory: Option<Directory>,
    pub request: Option<Request>,
    pub status: Option<Status>,
    /// The value of the annotation [`HELD`].
    pub hold: Option<String>,
    pub old_copies: Vec<OldCopy>,
}

impl Volume {
    /// Reads a PersistentVolume. `None` for a volume of another provisioner, or an ephemeral one.
    pub fn of(volume: &Object) -> Option<Self> {
        Self::parse(volume.name(), volume.text("/spec/local/path")?, &|key| volume.annotation(key))
    }

    /// As [`Self::of`], from the parts of the object.
    pub fn parse<'a>(
        name: &str,
        path: &str,
        annotation: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Option<Self> {
        let is_local = annotation(PROVISIONED_BY) == Some(LOCAL_PATH_PROVISIONER);
        if !is_local || annotation(LOCAL_PATH_EPHEMERAL).is_some() {
            return None;
        }

        let directory = |node: &str| Directory { node: node.to_owned(), path: path.to_owned() };
        Some(Self {
            name: name.to_owned(),
            directory: annotation(LOCAL_PATH_NODE).map(directory),
            request: from_json(annotation(REQUEST)),
            status: from_json(annotation(STATUS)),
            hold: annotation(HELD).map(str::to_owned),
            old_copies: from_json(annotation(OLD_COPIES)).unwrap_or_default(),
        })
    }

    /// The node that has the volume's directory. Empty if there is no directory yet.
    pub fn node(&self) -> &str {
        self.directory.as_ref().map_or("", |directory| &directory.node)
    }

    /// The status that answers the present request.
    pub fn answer(&self) -> Option<&Status> {
        let id = &self.request.as_ref()?.id;
        self.status.as_ref().filter(|status| status.id == *id)
    }

    /// Whether the volume's last request is to recover lost files.
    pub fn is_recovering(&self) -> bool {
        let Some(request) = &self.request else { return false };
        matches!(request.action, Action::Recover | Action::RecoverIfLost)
    }

    /// The request, unless it has ended.
    pub fn open_request(&self) -> Option<&Request> {
        let has_ended = self.answer().is_some_and(|status| status.phase.is_final());
        if has_ended { None } else { self.request.as_ref() }
    }

    /// The status, while its request has directories. That request may have been cancelled.
    pub fn active_status(&self) -> Option<&Status> {
        self.status.as_ref().filter(|status| status.phase.is_active())
    }
}

/// The claims in `first`, and all that have to be on one node with them. `claims_beside` lists the
/// claims that share a pod with a given claim.
pub fn group(
    first: impl IntoIterator<Item = String>,
    claims_beside: &dyn Fn(&str) -> Vec<String>,
) -> BTreeSet<String> {
    let mut group = BTreeSet::new();
    let mut to_visit = Vec::from_iter(first);
    while let Some(claim) = to_visit.pop() {
        if group.insert(claim.clone()) {
            to_visit.extend(claims_beside(&claim));
        }
    }
    group
}

/// Encodes a value as the text of its annotation.
pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("these types have only strings as keys")
}

fn from_json<T: DeserializeOwned>(text: Option<&str>) -> Option<T> {
    serde_json::from_str(text?).ok()
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Serde's functions for an optional time in RFC 3339.
mod optional_time {
    use jiff::Timestamp;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(super) fn serialize<S: Serializer>(
        time: &Option<Timestamp>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        time.map(|time| time.to_string()).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Timestamp>, D::Error> {
        let text = Option::<String>::deserialize(from)?;
        text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Masters and command lines of different releases read these texts.
    #[test]
    fn the_annotations_keep_their_format() {
        let request = r#"{"id":"1","action":"Restore","from":"a","to":"b","claim":"c","version":"0f","at":"2026-01-02T03:04:05Z","force":true,"disableEviction":true,"gracePeriodSeconds":3}"#;
        let status = r#"{"id":"1","phase":"Stopping","message":"m","failures":1,"node":"b","transfers":[{"volume":"v","path":"/storage/v_n_c_7","backup":{"volume":"w","version":"0f","time":"t"}}],"hold":"v/8","pods":["u"]}"#;
        let old = r#"[{"directory":{"node":"a","path":"/storage/v_n_c"},"nodeUid":"u"}]"#;
        let annotation = |key: &str| match key {
            PROVISIONED_BY => Some(LOCAL_PATH_PROVISIONER),
            REQUEST => Some(request),
            STATUS => Some(status),
            OLD_COPIES => Some(old),
            _ => None,
        };
        let volume = Volume::parse("v", "/storage/v_n_c", &annotation).expect("is ours");
        assert_eq!(to_json(&volume.open_request()), request);
        assert_eq!(to_json(&volume.answer()), status);
        assert_eq!(to_json(&volume.old_copies), old);
    }

    #[test]
    fn a_request_with_an_unknown_field_is_not_carried_out_without_it() {
        assert!(from_json::<Request>(Some(r#"{"id":"1","action":"Move"}"#)).is_some());
        assert!(from_json::<Request>(Some(r#"{"id":"1","action":"Move","too":"b"}"#)).is_none());
    }

    #[test]
    fn a_group_follows_shared_claims_from_pod_to_pod() {
        let pods = [["a", "b"], ["b", "c"], ["d", "e"]];
        let beside = |claim: &str| {
            let users = pods.iter().filter(|claims| claims.contains(&claim));
            users.flatten().map(|&claim| claim.to_owned()).collect()
        };
        assert_eq!(Vec::from_iter(group(["a".to_owned()], &beside)), ["a", "b", "c"]);
    }
}
