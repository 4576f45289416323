//! An entry of the catalog: one snapshot, or one version of a volume or of the images. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The [`Files::volume`] of the pushed images.
pub const IMAGES: &str = "pushed-images";

/// A version of the objects, of a volume or of the pushed images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// Orders the entries of a timeline, including the inherited ones.
    pub sequence: u64,
    /// The timeline that has written the data, and alone may delete them.
    pub timeline: String,
    /// When the data had this state. It is shown and searched, but decides no order or deletion.
    #[serde(with = "super::rfc3339")]
    pub time: Timestamp,
    /// The [`Heartbeat::age`](super::Heartbeat::age) at which it was listed.
    pub age: u64,
    /// The store's revision that it belongs to; 0 for the data of version 0.2.0.
    pub revision: i64,
    pub origin: Origin,
    /// The age at which its data were found to be damaged, or gone from the place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since: Option<u64>,
    /// A prune has begun to delete its data, so it stays expired even if the retention is raised.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_being_pruned: bool,
    pub content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Content {
    Snapshot(Snapshot),
    Files(Files),
}

/// A snapshot file, which holds the objects and the keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Snapshot {
    pub name: String,
    pub master: String,
    /// Its path on that master, if the file is outside the place.
    pub path: Option<PathBuf>,
    /// The [`Files::id`] that it names for each volume.
    pub volumes: BTreeMap<String, String>,
    /// With [`Origin::Keys`], the digest of the cluster's keys.
    pub keys: String,
}

/// A version in a restic repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Files {
    /// The name of the PersistentVolume, or [`IMAGES`].
    pub volume: String,
    /// The PersistentVolumeClaim, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// The repository's folder in the place.
    pub repository: String,
    /// The id of the restic snapshot.
    pub id: String,
    /// What was copied: the volume's directory, or a digest of the set of image blobs.
    pub source: String,
    pub bytes: u64,
    pub bytes_added: u64,
    /// Shared by the versions that were taken in one pause of their pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<String>,
    /// The number of versions in the `set`.
    pub set_size: u32,
    /// The PersistentVolumeClaim as it was: its name, labels, annotations and spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim_object: Option<serde_json::Value>,
}

/// Why a version was made. Retention counts the versions of each origin apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// `snapshot save`
    Snapshot,
    /// The schedule of snapshots.
    ScheduledSnapshot,
    /// The schedule of volumes.
    Schedule,
    /// `volume backup`
    Request,
    /// The data were new to the timeline, or their last backup had failed.
    Automatic,
    /// An earlier version has become the volume's content again.
    Restore,
    /// A master's keys or settings have changed.
    Keys,
    /// Another program has written it into the repository.
    Other,
}

impl Origin {
    /// The name that commands print.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::ScheduledSnapshot => "scheduled-snapshot",
            Self::Schedule => "schedule",
            Self::Request => "request",
            Self::Automatic => "automatic",
            Self::Restore => "restore",
            Self::Keys => "keys",
            Self::Other => "<other>",
        }
    }
}

impl Entry {
    /// An entry for [`Catalog::add`](super::Catalog::add), which numbers it.
    pub fn new(timeline: &str, origin: Origin, time: Timestamp, content: Content) -> Self {
        Self {
            sequence: 0,
            timeline: timeline.to_owned(),
            time,
            age: 0,
            revision: 0,
            origin,
            missing_since: None,
            is_being_pruned: false,
            content,
        }
    }

    pub fn snapshot(&self) -> Option<&Snapshot> {
        match &self.content {
            Content::Snapshot(snapshot) => Some(snapshot),
            Content::Files(_) => None,
        }
    }

    pub fn files(&self) -> Option<&Files> {
        match &self.content {
            Content::Files(files) => Some(files),
            Content::Snapshot(_) => None,
        }
    }

    /// Equal for all entries that list the same data, in any timeline.
    pub fn data_id(&self) -> String {
        match &self.content {
            Content::Files(files) => files.id.clone(),
            Content::Snapshot(Snapshot { name, path: None, .. }) => Snapshot::data_id(name),
            Content::Snapshot(Snapshot { master, path: Some(path), .. }) => {
                Snapshot::data_id(&format!("{master}:{}", path.display()))
            }
        }
    }

    /// Its name in the mirror. It has the data id, so that other timelines can see which data are
    /// needed without having the passphrase.
    pub(super) fn file_name(&self) -> String {
        format!("{:020}-{}", self.sequence, self.data_id())
    }
}

impl Snapshot {
    /// The [`Entry::data_id`] of the snapshot with this name in the place.
    pub fn data_id(name: &str) -> String {
        hex::encode(Sha256::digest(name))
    }

    pub fn is_in_place(&self) -> bool {
        self.path.is_none()
    }
}

/// The versions of volumes and images among `entries`, in their order.
pub fn versions(entries: &[Entry]) -> impl DoubleEndedIterator<Item = (&Entry, &Files)> {
    entries.iter().filter_map(|entry| Some((entry, entry.files()?)))
}

/// The sound snapshots in the place, oldest first. A snapshot may be listed long after it was saved,
/// so its revision comes before its sequence number.
pub fn snapshots(entries: &[Entry]) -> Vec<(&Entry, &Snapshot)> {
    let sound = entries.iter().filter(|entry| entry.missing_since.is_none());
    let all = sound.filter_map(|entry| Some((entry, entry.snapshot()?)));
    let mut in_place = Vec::from_iter(all.filter(|(_, snapshot)| snapshot.is_in_place()));
    in_place.sort_by_key(|(entry, _)| (entry.revision, entry.sequence));
    in_place
}
