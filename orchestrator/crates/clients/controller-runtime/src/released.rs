//! Former names of public items, kept so that programs which use them still compile.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Cache;
use crate::view::{PersistentVolume, PersistentVolumeClaim, View};
use api::{Key, Object, Status};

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
