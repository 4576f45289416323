//! Watches of the objects that a volume waits for: its VolumeAttachment, and its claim, which may
//! grow. A node may read them only by name.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use super::Item;
use super::operations::Operation;
use api::{Key, Kind};
use controller_runtime::backend::Scope;
use controller_runtime::view::CsiVolume;

/// The running watches of each volume. Dropping one ends it.
#[derive(Default)]
pub(super) struct Watches(BTreeMap<CsiVolume, BTreeMap<(Kind, Key), JoinSet<()>>>);

impl Watches {
    pub(super) fn end(&mut self, volume: &CsiVolume) {
        self.0.remove(volume);
    }
}

impl Operation<'_> {
    /// Queues the volume at every change of an object, for as long as a pod uses the volume.
    pub(super) fn watch(&self, kind: &Kind, key: &Key) {
        let start = || {
            let scope = Scope::Named(key.clone());
            let mut reflector = self.api.context().backend().reflector(kind, scope);
            let work = self.csi.work.clone();
            let volume = self.volume.clone();
            let mut task = JoinSet::new();
            task.spawn(async move {
                loop {
                    if reflector.next(drop).await.is_ok_and(|update| !update.items.is_empty()) {
                        work.add(Item::Volume(volume.clone()));
                    }
                }
            });
            task
        };

        let mut state = self.csi.state.lock();
        let watches = state.watches.0.entry(self.volume.clone()).or_default();
        watches.entry((kind.clone(), key.clone())).or_insert_with(start);
    }
}
