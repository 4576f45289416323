//! Former names of public items, kept so that programs which use them still compile.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::uid_precondition;
use crate::view::{
    NodeSelectorTerm, OwnerReference, PersistentVolume, PersistentVolumeClaim, PodAffinityTerm,
    PreferredSchedulingTerm, TopologySpreadConstraint, View,
};
use crate::{Cache, Context, MetadataInformers, WorkQueue};
use api::{Key, Object, Status};
use registry::DeleteOptions;

/// The former name of [`crate::metadata_informers`].
#[deprecated(note = "renamed to `metadata_informers`")]
pub mod every {
    #[expect(deprecated, reason = "keeps the former path")]
    pub use super::Every;
    pub use crate::metadata_informers::*;
}

/// The former name of [`MetadataInformers`].
#[deprecated(note = "renamed to `MetadataInformers`")]
pub type Every = MetadataInformers;

/// The former name of [`WorkQueue`].
#[deprecated(note = "renamed to `WorkQueue`")]
pub type Work<K> = WorkQueue<K>;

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

/// The former name of [`uid_precondition`].
#[deprecated(note = "renamed to `uid_precondition`")]
pub fn exactly(uid: &str) -> DeleteOptions {
    uid_precondition(uid)
}

impl<T: View> Cache<T> {
    /// The former name of [`Self::get_well_formed`].
    #[deprecated(note = "renamed to `get_well_formed`")]
    pub fn subject(&self, key: &Key) -> Option<Arc<T>> {
        self.get_well_formed(key)
    }
}

impl Context {
    /// The former name of [`Self::with_leader_election`].
    #[deprecated(note = "renamed to `with_leader_election`")]
    #[must_use]
    pub fn among_others(self, identity: &str) -> Self {
        self.with_leader_election(identity)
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
