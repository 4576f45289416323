//! The directories that the controller fills, and its record of the unfinished ones. Pure.
//!
//! Before a copy begins, its target is written into an annotation of the target's Node. That record
//! outlasts the user's objects, and the user cannot change it. It is removed when a content or a
//! PersistentVolume names the directory, or when the directory goes into the node's trash.

use std::path::{Path, PathBuf};

use api::Object;
use api::object::escape;
use controller_runtime::local_path::{self, ROOT_ANNOTATION, VOLUME_PREFIX};
use controller_runtime::view::{Meta, Node, PersistentVolumeClaim};

const SNAPSHOT_PREFIX: &str = "snapshot-";
const UNFINISHED_PREFIX: &str = "unfinished.local-path.orchestrator.local/";

/// The object for which a directory is filled, by its uid.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Snapshot(String),
    Claim(String),
}

impl Owner {
    /// The beginning of the name of the owner's directory. For a claim, that is its volume's name.
    pub(crate) fn id(&self) -> String {
        match self {
            Self::Snapshot(uid) => format!("{SNAPSHOT_PREFIX}{uid}"),
            Self::Claim(uid) => format!("{VOLUME_PREFIX}{uid}"),
        }
    }

    pub(crate) fn parse(id: &str) -> Option<Self> {
        let snapshot = id.strip_prefix(SNAPSHOT_PREFIX).map(|uid| Self::Snapshot(uid.to_owned()));
        snapshot.or_else(|| Some(Self::Claim(id.strip_prefix(VOLUME_PREFIX)?.to_owned())))
    }

    /// The owners that have an unfinished directory on a node.
    pub(crate) fn all_on(node: &Node) -> Vec<Self> {
        let ids =
            node.meta.annotations.keys().filter_map(|key| key.strip_prefix(UNFINISHED_PREFIX));
        ids.filter_map(Self::parse).collect()
    }

    /// The owner's unfinished directory on a node.
    pub(crate) fn unfinished_on(&self, node: &Node) -> Option<Directory> {
        Directory::at(&node.meta.name, Path::new(node.meta.annotation(&self.annotation())?))
    }

    /// Records the owner's unfinished directory in a Node; `None` removes the record.
    pub(crate) fn set_unfinished(&self, node: &mut Object, name: Option<&str>) {
        let key = self.annotation();
        match name {
            Some(name) => node.set_annotation(&key, name),
            None => drop(node.remove(&format!("/metadata/annotations/{}", escape(&key)))),
        }
    }

    fn annotation(&self) -> String {
        format!("{UNFINISHED_PREFIX}{}", self.id())
    }
}

/// A directory in the storage folder of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) node: String,
    pub(crate) name: String,
}

impl Directory {
    pub(crate) fn at(node: &str, path: &Path) -> Option<Self> {
        Some(Self { node: node.to_owned(), name: path.file_name()?.to_str()?.to_owned() })
    }

    /// The directory of a new snapshot. The snapshot's name is cut, to fit a file name's 255 bytes.
    pub(crate) fn of_snapshot(node: &str, Meta { uid, namespace, name, .. }: &Meta) -> Self {
        let name = format!("{SNAPSHOT_PREFIX}{uid}_{namespace}_{name:.128}");
        Self { node: node.to_owned(), name }
    }

    /// The directory of a claim's new volume.
    pub(crate) fn of_claim(node: &str, claim: &PersistentVolumeClaim) -> Self {
        let name = local_path::path("", &local_path::volume_name(claim), claim);
        Self { node: node.to_owned(), name: name.to_string_lossy().into_owned() }
    }

    /// Parses a `snapshotHandle`. It refuses any that names a volume, or leaves the storage folder.
    pub(crate) fn of_handle(handle: &str) -> Result<Self, String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        match handle.split_once('/') {
            Some((node, name))
                if !node.is_empty()
                    && name.starts_with(SNAPSHOT_PREFIX)
                    && name.contains('_')
                    && name.chars().all(is_plain) =>
            {
                Ok(Self { node: node.to_owned(), name: name.to_owned() })
            }
            _ => Err(format!("the handle {handle:?} is not NODE/snapshot-UID_NAMESPACE_NAME")),
        }
    }

    /// The `snapshotHandle` of a snapshot's directory.
    pub(crate) fn handle(&self) -> String {
        format!("{}/{}", self.node, self.name)
    }

    /// The directory's path, if its node has a storage folder.
    pub(crate) fn path(&self, node: &Node) -> Option<PathBuf> {
        Some(Path::new(node.meta.annotation(ROOT_ANNOTATION)?).join(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_leads_only_to_a_snapshot() {
        let handle = "node-1/snapshot-1a_team_daily.1";
        assert_eq!(Directory::of_handle(handle).map(|it| it.handle()).as_deref(), Ok(handle));
        for refused in [
            "",
            "snapshot-1_a_b",
            "/snapshot-1_a_b",
            "n/pvc-1_a_b",
            "n/.bin",
            "n/snapshot-1_a_b/../pvc-1_a_b",
            "n/../snapshot-1_a_b",
            "n//etc",
        ] {
            Directory::of_handle(refused).expect_err(refused);
        }
    }
}
