//! An IPAddress.

use serde::Deserialize;

use super::{Meta, View, or_default};
use api::Key;

/// The record of an allocated address, which is its name.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct IpAddress {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    #[serde(default, deserialize_with = "or_default")]
    spec: Spec,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Spec {
    #[serde(rename = "parentRef", default, deserialize_with = "or_default")]
    parent: ParentReference,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ParentReference {
    namespace: String,
    name: String,
}

impl IpAddress {
    /// The name of the object that holds the address.
    pub fn parent(&self) -> Key {
        Key::namespaced(&self.spec.parent.namespace, &self.spec.parent.name)
    }
}

view!(IpAddress);
