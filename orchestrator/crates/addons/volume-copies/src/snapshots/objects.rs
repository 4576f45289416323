//! The three kinds of `snapshot.storage.k8s.io`, as the controller reads them. Pure.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;

use api::{Key, Kind};
use controller_runtime::local_path::PROVISIONER;
use controller_runtime::view::{Meta, Typed, View};
use registry::builtin_crds::VOLUME_SNAPSHOTS;

pub(crate) const API_VERSION: &str = "snapshot.storage.k8s.io/v1";
pub(crate) const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";

/// The finalizer that holds a snapshot until the claims that ask for it are filled.
pub(crate) const SNAPSHOT_AS_SOURCE: &str =
    "snapshot.storage.kubernetes.io/volumesnapshot-as-source-protection";
/// The finalizer that holds a snapshot until its content is deleted too.
pub(crate) const SNAPSHOT_BOUND: &str =
    "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection";
/// The finalizer that holds a content until its snapshot is gone and its directory is reclaimed.
pub(crate) const CONTENT_BOUND: &str =
    "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// The finalizer that holds a claim until its snapshots are taken.
pub(crate) const CLAIM_AS_SOURCE: &str = "snapshot.storage.kubernetes.io/pvc-as-source-protection";
/// The finalizer that holds a claim until its clones are filled.
pub(crate) const CLONING: &str = "provisioner.storage.kubernetes.io/cloning-protection";

/// A VolumeSnapshot: a user's request for a snapshot.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Snapshot {
    #[serde(rename = "metadata")]
    pub(crate) meta: Meta,
    pub(crate) spec: SnapshotSpec,
    pub(crate) status: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SnapshotSpec {
    source: Value,
    pub(crate) volume_snapshot_class_name: Option<String>,
}

/// A VolumeSnapshotContent: the record of a snapshot's files. Only administrators may write it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Content {
    #[serde(rename = "metadata")]
    pub(crate) meta: Meta,
    spec: Value,
    pub(crate) status: Value,
}

/// A VolumeSnapshotClass.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Class {
    #[serde(rename = "metadata")]
    pub(crate) meta: Meta,
    driver: String,
    pub(crate) deletion_policy: String,
    pub(crate) parameters: BTreeMap<String, String>,
}

impl Snapshot {
    /// The claim to take the snapshot from; `None` if the snapshot is pre-provisioned.
    pub(crate) fn claim(&self) -> Option<Key> {
        let name = self.spec.source["persistentVolumeClaimName"].as_str()?;
        Some(Key::namespaced(&self.meta.namespace, name))
    }

    /// The key of the snapshot's content, whether or not that exists. The status is ignored, since
    /// a user may have written it.
    pub(crate) fn content(&self) -> Key {
        match self.spec.source["volumeSnapshotContentName"].as_str() {
            Some(name) => Key::cluster(name),
            None => Content::key_for(&self.meta.uid),
        }
    }

    pub(crate) fn was_bound(&self) -> bool {
        self.status["boundVolumeSnapshotContentName"].is_string()
    }

    /// Whether the snapshot's copy was completed. Its node may have left since.
    pub(crate) fn was_taken(&self) -> bool {
        self.is_ready() || self.status["creationTime"].is_string()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.status["readyToUse"] == true
    }
}

impl Content {
    /// The name of the content that is created for the snapshot with this uid.
    pub(crate) fn key_for(snapshot: &str) -> Key {
        Key::cluster(format!("snapcontent-{snapshot}"))
    }

    pub(crate) fn is_ours(&self) -> bool {
        self.spec["driver"] == PROVISIONER && self.meta.malformed.is_none()
    }

    /// The snapshot that the content is bound to or reserved for.
    pub(crate) fn snapshot(&self) -> Key {
        Key::namespaced(self.reference("namespace"), self.reference("name"))
    }

    /// The UID of that snapshot; empty while the content is only reserved.
    pub(crate) fn snapshot_uid(&self) -> &str {
        self.reference("uid")
    }

    fn reference(&self, field: &str) -> &str {
        self.spec["volumeSnapshotRef"][field].as_str().unwrap_or_default()
    }

    pub(crate) fn is_bound_to(&self, snapshot: &Snapshot) -> bool {
        self.snapshot() == snapshot.meta.key() && self.snapshot_uid() == snapshot.meta.uid
    }

    /// The PersistentVolume to copy; `None` if the content is pre-provisioned.
    pub(crate) fn volume(&self) -> Option<&str> {
        self.spec["source"]["volumeHandle"].as_str()
    }

    /// The `snapshotHandle`, which says where the files are. `None` until they are complete.
    pub(crate) fn handle(&self) -> Option<&str> {
        let given = self.spec["source"]["snapshotHandle"].as_str();
        given.or_else(|| self.status["snapshotHandle"].as_str())
    }

    pub(crate) fn deletes_files(&self) -> bool {
        self.spec["deletionPolicy"] == "Delete"
    }
}

impl Class {
    pub(crate) fn is_ours(&self) -> bool {
        self.driver == PROVISIONER
    }

    pub(crate) fn is_our_default(&self) -> bool {
        self.is_ours() && self.meta.annotation(DEFAULT_CLASS) == Some("true")
    }
}

macro_rules! typed {
    ($view:ty, $kind:literal, $plural:literal, namespaced: $namespaced:literal) => {
        impl View for $view {
            fn meta(&self) -> &Meta {
                &self.meta
            }

            fn meta_mut(&mut self) -> &mut Meta {
                &mut self.meta
            }
        }

        impl Typed for $view {
            fn kind() -> &'static Kind {
                static KIND: LazyLock<Kind> =
                    LazyLock::new(|| VOLUME_SNAPSHOTS.watched($kind, $plural, $namespaced));
                &KIND
            }
        }
    };
}

typed!(Snapshot, "VolumeSnapshot", "volumesnapshots", namespaced: true);
typed!(Content, "VolumeSnapshotContent", "volumesnapshotcontents", namespaced: false);
typed!(Class, "VolumeSnapshotClass", "volumesnapshotclasses", namespaced: false);
