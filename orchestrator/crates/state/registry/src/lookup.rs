//! Reads for the admission of pods: from the watch cache, without a round trip to the store.
//!
//! As with upstream's informers, another process's write is visible once its event has arrived. A
//! write of this process is visible at once, and an object that the cache lacks is looked up in the
//! store.

use super::{ListOptions, Registry, key};
use api::{Key, Kind, Object, Status};
use store_client::prefix_end;

impl Registry {
    /// One object.
    pub(super) async fn lookup(&self, kind: &Kind, key: &Key) -> Result<Object, Status> {
        let path = key::object(kind, key);
        let end = [path.as_bytes(), b"\0"].concat();
        match self.cache(kind).and_then(|cache| cache.latest(path.as_bytes(), &end)?.pop()) {
            Some(object) => Ok(object),
            None => self.get(kind, key).await,
        }
    }

    /// All objects of a kind that has few, in one namespace or in all.
    pub(super) async fn lookup_all(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
    ) -> Result<Vec<Object>, Status> {
        let prefix = key::prefix(kind, namespace).into_bytes();
        match self.cache(kind).and_then(|cache| cache.latest(&prefix, &prefix_end(&prefix))) {
            Some(objects) => Ok(objects),
            None => Ok(self.list(kind, namespace, &ListOptions::default()).await?.items),
        }
    }
}
