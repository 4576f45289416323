//! Former names of public items, kept so that programs which use them still compile.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Cache;
use crate::view::{
    NodeSelectorTerm, OwnerReference, PersistentVolume, PersistentVolumeClaim, PodAffinityTerm,
    PreferredSchedulingTerm, TopologySpreadConstraint, View,
};
use api::{Key, Object, Status};

/// The former name of [`NodeSelectorTerm`].
#[deprecated(note = "renamed to `NodeSelectorTerm`")]
pub type NodeTerm = NodeSelectorTerm;

/// The former name of [`OwnerReference`].
#[deprecated(note = "renamed to `OwnerReference`")]
pub type Owner = OwnerReference;

/// The former name of [`PodAffinityTerm`].
#[deprecated(note = "renamed to `PodAffinityTerm`")]
pub type PodTerm = PodAffinityTerm;

/// The former name of [`PreferredSchedulingTerm`].
#[deprecated(note = "renamed to `PreferredSchedulingTerm`")]
pub type PreferredTerm = PreferredSchedulingTerm;

/// The former name of [`crate::view::IntOrPercent`].
#[deprecated(note = "renamed to `IntOrPercent`")]
pub use crate::view::IntOrPercent as Share;

/// The former name of [`TopologySpreadConstraint`].
#[deprecated(note = "renamed to `TopologySpreadConstraint`")]
pub type Spread = TopologySpreadConstraint;

impl<T: View> Cache<T> {
    /// The former name of [`Self::get_well_formed`].
    #[deprecated(note = "renamed to `get_well_formed`")]
    pub fn subject(&self, key: &Key) -> Option<Arc<T>> {
        self.get_well_formed(key)
    }
}

impl PersistentVolume {
    /// The former name of [`Self::is_accessible_from`].
    #[deprecated(note = "renamed to `is_accessible_from`")]
    pub fn reaches(&self, node: &str, labels: &BTreeMap<String, String>) -> bool {
        self.is_accessible_from(node, labels)
    }
}

impl PersistentVolumeClaim {
    /// The former name of [`Self::best_match`].
    #[deprecated(note = "renamed to `best_match`")]
    pub fn best<'a>(
        &self,
        volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
    ) -> Option<&'a Arc<PersistentVolume>> {
        self.best_match(volumes)
    }

    /// The former name of [`Self::bind_volume`].
    #[deprecated(note = "renamed to `bind_volume`")]
    pub fn take(&self, volume: &mut Object) -> Result<(), Status> {
        self.bind_volume(volume)
    }
}
