//! A node's trash, as its Node shows it. Files wait there for as long as history lasts.
//!
//! | annotation | written by | meaning |
//! |---|---|---|
//! | `orchestrator.local/bin-retention` | the controller | how long files wait |
//! | `bin.orchestrator.local/UID` | the kubelet | the trash has the files of this [`DeletedClaim`] |
//! | `retire.orchestrator.local/HASH` | a master | this directory is to go there; the kubelet removes the annotation |
//!
//! A new claim asks for a deleted one by its data source. It gets the files only in the namespace
//! that the entry names by uid, so a later namespace of the same name does not. Whoever may write
//! Nodes can hand an entry to another namespace, as the rewind of a deleted namespace does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::remove_annotation;
use crate::view::{Meta, PersistentVolumeClaim};
use api::Object;

/// Followed by the uid of a deleted claim.
pub const CLAIM_PREFIX: &str = "bin.orchestrator.local/";
const RETIRE_PREFIX: &str = "retire.orchestrator.local/";
const RETENTION_ANNOTATION: &str = "orchestrator.local/bin-retention";

/// The claim whose files are in the trash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedClaim {
    /// The claim's uid.
    pub uid: String,
    /// The name of the claim's namespace.
    pub namespace: String,
    /// Empty if the namespace was gone before the volume.
    pub namespace_uid: String,
    /// The claim's name.
    pub name: String,
    /// The capacity of the claim's volume.
    pub bytes: i64,
}

impl DeletedClaim {
    /// The uids of the deleted claims that a Node shows.
    pub fn uids(node: &Meta) -> impl Iterator<Item = &str> {
        node.annotations.keys().filter_map(|key| key.strip_prefix(CLAIM_PREFIX))
    }

    /// The deleted claim with this uid in a node's trash.
    pub fn cached(node: &Meta, uid: &str) -> Option<Self> {
        serde_json::from_str(node.annotation(&format!("{CLAIM_PREFIX}{uid}"))?).ok()
    }

    /// Removes a deleted claim from a Node.
    pub fn remove(uid: &str, node: &mut Object) {
        remove_annotation(node, &format!("{CLAIM_PREFIX}{uid}"));
    }

    /// Adds the claims that a Node lacks. A listed claim may have been handed over, and stays as is.
    pub fn add(all: &[Self], node: &mut Object) {
        for claim in all {
            let key = format!("{CLAIM_PREFIX}{}", claim.uid);
            if node.annotation(&key).is_none() {
                node.set_annotation(&key, &serde_json::json!(claim).to_string());
            }
        }
    }
}

/// The uid of the deleted claim whose files a claim asks for.
pub fn source(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source = claim.spec.data_source_ref.as_ref()?;
    let is_ours = source["apiGroup"] == "orchestrator.local" && source["kind"] == "DeletedClaim";
    if is_ours { source["name"].as_str() } else { None }
}

/// How long a node's trash keeps files; `None` until a controller has written that.
pub fn retention(node: &Meta) -> Option<Duration> {
    base::duration::parse(node.annotation(RETENTION_ANNOTATION)?)
}

/// Sets the [`retention`].
pub fn set_retention(node: &mut Object, retention: Duration) {
    node.set_annotation(RETENTION_ANNOTATION, &base::duration::format(retention));
}

/// Asks a node to put a directory that no volume names any more into its trash, if it has it.
pub fn retire(node: &mut Object, path: &Path) {
    node.set_annotation(&retire_key(path), &path.to_string_lossy());
}

/// Whether the node has yet to [`retire`] this directory. It must not be filled meanwhile.
pub fn is_retiring(node: &Meta, path: &Path) -> bool {
    node.annotation(&retire_key(path)).is_some()
}

/// The directories that the node has yet to [`retire`].
pub fn retiring(node: &Meta) -> impl Iterator<Item = PathBuf> {
    let own = node.annotations.iter().filter(|(key, _)| key.starts_with(RETIRE_PREFIX));
    own.map(|(_, path)| path.into())
}

/// The kubelet's answer to [`retire`].
pub fn set_retired(node: &mut Object, path: &Path) {
    remove_annotation(node, &retire_key(path));
}

/// A directory's name is too long for an annotation's.
fn retire_key(path: &Path) -> String {
    let digest = Sha256::digest(path.file_name().unwrap_or_default().as_encoded_bytes());
    format!("{RETIRE_PREFIX}{}", hex::encode(&digest[..16]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn meta(node: &Object) -> Meta {
        serde_json::from_value(node["metadata"].clone()).expect("metadata")
    }

    #[test]
    fn an_entry_that_was_handed_over_is_not_overwritten() {
        let claim = |uid: &str, namespace_uid: &str| DeletedClaim {
            uid: uid.into(),
            namespace_uid: namespace_uid.into(),
            ..DeletedClaim::default()
        };
        let mut node = Object::from_value(json!({"metadata": {}})).expect("an object");
        set_retention(&mut node, Duration::ZERO);
        DeletedClaim::add(&[claim("a", "old"), claim("b", "new")], &mut node);
        DeletedClaim::add(&[claim("b", "old"), claim("c", "old")], &mut node);
        DeletedClaim::remove("a", &mut node);
        let node = meta(&node);
        assert_eq!(Vec::from_iter(DeletedClaim::uids(&node)), ["b", "c"]);
        assert_eq!(DeletedClaim::cached(&node, "b"), Some(claim("b", "new")));
        assert_eq!(retention(&node), Some(Duration::ZERO));
    }

    #[test]
    fn each_generation_is_retired_by_itself() {
        let [first, second] = ["/storage/v_n_c", "/storage/v_n_c_1"].map(Path::new);
        let mut node = Object::from_value(json!({"metadata": {}})).expect("an object");
        retire(&mut node, first);
        retire(&mut node, second);
        set_retired(&mut node, first);
        assert_eq!(Vec::from_iter(retiring(&meta(&node))), [second]);
        assert!(!is_retiring(&meta(&node), first));
    }
}
