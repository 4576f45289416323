//! How the local-path controller asks a node for directories. Pure.
//!
//! A node may neither list claims nor write volumes, but it follows and annotates its own Node. So
//! each open order is an annotation there, named after its volume:
//!
//! ```text
//! controller   adds      local-path.orchestrator.local/pvc-UID: {"action":"Make","path":"…"}
//! kubelet      answers   … "done":true, or "error":"…" while it goes on trying
//! controller   creates or releases the PersistentVolume, and removes the annotation
//! ```

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::view::Meta;
use api::Object;
use api::object::escape;

/// The annotation by which a kubelet offers volumes: the directory in which it makes them.
pub const ROOT_ANNOTATION: &str = "orchestrator.local/local-path-root";
/// The last part of that directory's path.
pub const ROOT: &str = "storage";
const ORDER_PREFIX: &str = "local-path.orchestrator.local/";

/// What is to happen to a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Make it.
    Make,
    /// Remove it if it is empty: it was made for a claim that no longer wants it.
    Discard,
    /// Remove it with all its files.
    Remove,
}

/// An order to a node, with the node's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Order {
    /// What to do.
    pub action: Action,
    /// The path that the PersistentVolume has, or will have.
    pub path: PathBuf,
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
        Self { action, path, done: false, error: None }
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
            None => drop(node.remove(&format!("/metadata/annotations/{}", escape(&key)))),
        }
    }
}

fn annotation(volume: &str) -> String {
    format!("{ORDER_PREFIX}{volume}")
}

/// The name of a volume's directory, if `path` has the form that this provisioner gives it:
/// `…/storage/VOLUME_NAMESPACE_CLAIM`.
pub fn directory_name<'a>(volume: &str, path: &'a Path) -> Option<&'a str> {
    let name = path.file_name()?.to_str()?;
    (name.split_once('_')?.0 == volume && path.parent()?.ends_with(ROOT)).then_some(name)
}
