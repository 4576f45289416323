//! What CSI drivers publish about their free space.

use serde::Deserialize;

use super::{Meta, View, or_default};
use api::Quantity;
use api::selector::LabelSelector;

/// A CSIDriver: the capabilities of a driver.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct CsiDriver {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    #[serde(deserialize_with = "or_default")]
    spec: DriverSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DriverSpec {
    storage_capacity: Option<bool>,
}

impl CsiDriver {
    /// Whether the scheduler is to consult the driver's [`CsiStorageCapacity`] objects.
    pub fn publishes_capacity(&self) -> bool {
        self.spec.storage_capacity == Some(true)
    }
}

/// A CSIStorageCapacity: the free space of one storage class on some nodes.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CsiStorageCapacity {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The class whose volumes take this space.
    pub storage_class_name: String,
    /// The nodes that reach the space. Without a selector, no node does.
    pub node_topology: Option<LabelSelector>,
    /// The free space, if the driver knows it.
    pub capacity: Option<Quantity>,
    maximum_volume_size: Option<Quantity>,
}

impl CsiStorageCapacity {
    /// The largest volume that the driver can make here; `None` if it can make none.
    pub fn volume_size_max(&self) -> Option<Quantity> {
        self.maximum_volume_size.or(self.capacity)
    }
}

view!(CsiDriver, CsiStorageCapacity);
