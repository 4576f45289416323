//! The volumes of the local-path provisioner, and how its controller asks a node for them. Pure.
//!
//! A node may neither list claims nor write volumes, but it follows and annotates its own Node. So
//! each open order is an annotation there, named after its volume:
//!
//! ```text
//! controller   adds      local-path.orchestrator.local/pvc-UID: {"action":"Make","path":"…"}
//! kubelet      answers   … "done":true, or "error":"…" while it goes on trying
//! controller   creates or releases the PersistentVolume, and removes the annotation
//! ```
//!
//! An older kubelet cannot read an order with a new action. So an order grows by fields, which such
//! a kubelet ignores and leaves out of its answer: the answer shows what was really done.

pub mod trash;
mod objects;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use self::objects::{
    CLASS, ENFORCE_SIZE, FINALIZER, NODE_ANNOTATION, PROVISIONER, SIZED_ANNOTATION, SIZED_CLASS,
    VOLUME_PREFIX, enforced_size, enforced_size_for, former_volume, generation, generation_path,
    is_ephemeral, node_affinity, path, place, unsupported, volume, volume_name,
};
use crate::view::Meta;
use api::Object;
use api::object::escape;

/// The annotation by which a kubelet offers volumes: the directory in which it makes them.
pub const ROOT_ANNOTATION: &str = "orchestrator.local/local-path-root";
/// The last part of that directory's path.
pub const ROOT: &str = "storage";
/// Followed by the name of a volume.
pub const ORDER_PREFIX: &str = "local-path.orchestrator.local/";

/// The action to take on a volume's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Make the directory.
    Make,
    /// Remove the directory if it is empty: it was made for a claim that no longer wants it.
    Discard,
    /// Remove the directory with all its files.
    Remove,
}

/// An order to a node, with the node's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Order {
    /// The action that the node is to take.
    pub action: Action,
    /// The path that the PersistentVolume has, or will have.
    pub path: PathBuf,
    /// With `Make`: the volume holds at most so many bytes. A smaller one grows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// With `Make`: the volume has files already, and is not made if it is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exists: bool,
    /// The uid of a deleted claim. `Make` takes its files from the trash, and `Discard` returns them.
    #[serde(default, rename = "fromBin", skip_serializing_if = "Option::is_none")]
    pub from_trash: Option<String>,
    /// With `Remove`: the files go to the trash, as those of this claim.
    #[serde(default, rename = "toBin", skip_serializing_if = "Option::is_none")]
    pub to_trash: Option<trash::DeletedClaim>,
    /// The node has done it.
    #[serde(default)]
    pub done: bool,
    /// Why the node's last attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Order {
    /// An order that is not answered yet.
    pub fn new(action: Action, path: PathBuf) -> Self {
        Self {
            action,
            path,
            size: None,
            exists: false,
            from_trash: None,
            to_trash: None,
            done: false,
            error: None,
        }
    }

    /// Whether the node still has to act. An order that is done and has an error is one that an
    /// older kubelet has misunderstood: that kubelet leaves it alone, and its successor does not.
    pub fn is_open(&self) -> bool {
        !self.done || self.error.is_some()
    }

    /// The volumes for which a Node has orders.
    pub fn volumes(node: &Meta) -> impl Iterator<Item = &str> {
        node.annotations.keys().filter_map(|key| key.strip_prefix(ORDER_PREFIX))
    }

    /// The order for a volume in a cached Node.
    pub fn cached(node: &Meta, volume: &str) -> Option<Self> {
        serde_json::from_str(node.annotation(&annotation(volume))?).ok()
    }

    /// The order for a volume in a Node.
    pub fn read(node: &Object, volume: &str) -> Option<Self> {
        serde_json::from_str(node.annotation(&annotation(volume))?).ok()
    }

    /// Puts the order for a volume into a Node; `None` removes it.
    pub fn write(order: Option<&Self>, node: &mut Object, volume: &str) {
        let key = annotation(volume);
        match order.and_then(|order| serde_json::to_string(order).ok()) {
            Some(text) => node.set_annotation(&key, &text),
            None => remove_annotation(node, &key),
        }
    }
}

fn annotation(volume: &str) -> String {
    format!("{ORDER_PREFIX}{volume}")
}

fn remove_annotation(node: &mut Object, key: &str) {
    node.remove(&format!("/metadata/annotations/{}", escape(key)));
}

/// The name of a volume's directory, if `path` has the form that this provisioner gives it:
/// `…/storage/VOLUME_NAMESPACE_CLAIM[_GENERATION]`.
pub fn directory_name<'a>(volume: &str, path: &'a Path) -> Option<&'a str> {
    let name = path.file_name()?.to_str()?;
    (name.split_once('_')?.0 == volume && path.parent()?.ends_with(ROOT)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_order_has_the_text_that_older_releases_write() {
        let text = r#"{"action":"Make","path":"/storage/v_n_c","done":false}"#;
        let order = Order::new(Action::Make, "/storage/v_n_c".into());
        assert_eq!(serde_json::to_string(&order).expect("is JSON"), text);
        assert_eq!(serde_json::from_str::<Order>(text).expect("is read"), order);
    }
}
