//! The objects that a pod needs at each start of a container, as they were last read: claims,
//! volumes, pull secrets. With them a container restarts while no master can be reached.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::Backend;
use api::{Key, Kind, Object, Status};

/// The objects of one pod.
pub struct LastKnown {
    backend: Backend,
    objects: Mutex<BTreeMap<(Kind, Key), Object>>,
}

impl LastKnown {
    pub fn new(backend: Backend) -> Self {
        Self { backend, objects: Mutex::default() }
    }

    /// The object as it is now or, without an answer, as it was last read.
    #[tasks::boxed]
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Object, Status> {
        let read = self.backend.get(kind, key).await;
        let name = (kind.clone(), key.clone());
        let mut objects = self.objects.lock();
        match read {
            Ok(mut object) => {
                object.remove(api::managed::MANAGED_FIELDS);
                objects.insert(name, object.clone());
                Ok(object)
            }
            Err(refusal) if matches!(refusal.code, 403 | 404) => {
                objects.remove(&name);
                Err(refusal)
            }
            Err(error) => objects.get(&name).cloned().ok_or(error),
        }
    }
}
