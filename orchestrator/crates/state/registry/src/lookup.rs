//! Reads for the admission of pods: from the watch cache, without a round trip to the store.
//!
//! As with upstream's informers, another process's write is visible once its event has arrived. A
//! write of this process is visible at once, and an object that the cache lacks is looked up in the
//! store.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Encoded, ListOptions, Registry, key};
use api::{Key, Kind, Object, Status};
use store_client::prefix_end;

/// How many decoded objects are kept.
const DECODED_MAX: usize = 64;
/// An object whose JSON is longer than this is decoded each time.
const OBJECT_BYTES_MAX: usize = 16 << 10;

/// The cached objects that were decoded last: the pods of a workload all read the same namespace,
/// account and classes. Each version is another [`Encoded`], so an entry cannot be outdated.
#[derive(Debug, Default)]
pub(super) struct RecentLookups(Mutex<VecDeque<(Weak<Encoded>, Arc<Object>)>>);

impl RecentLookups {
    fn decode(&self, encoded: &Arc<Encoded>) -> Arc<Object> {
        let is_same = |known: &Weak<Encoded>| std::ptr::eq(known.as_ptr(), Arc::as_ptr(encoded));
        if let Some((_, object)) = self.0.lock().iter().find(|(known, _)| is_same(known)) {
            return Arc::clone(object);
        }

        let object = Arc::new(encoded.decode_on_demand());
        if encoded.plain_bytes() <= OBJECT_BYTES_MAX {
            let mut newest_first = self.0.lock();
            newest_first.truncate(DECODED_MAX - 1);
            newest_first.push_front((Arc::downgrade(encoded), Arc::clone(&object)));
        }
        object
    }
}

impl Registry {
    /// One object.
    pub(super) async fn lookup(&self, kind: &Kind, key: &Key) -> Result<Arc<Object>, Status> {
        let path = key::object(kind, key);
        let end = [path.as_bytes(), b"\0"].concat();
        match self.cache(kind).and_then(|cache| cache.latest(path.as_bytes(), &end)?.pop()) {
            Some(found) => Ok(self.shared.recent_lookups.decode(&found)),
            None => self.get(kind, key).await.map(Arc::new),
        }
    }

    /// All objects of a kind that has few, in one namespace or in all.
    pub(super) async fn lookup_all(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let prefix = key::prefix(kind, namespace).into_bytes();
        match self.cache(kind).and_then(|cache| cache.latest(&prefix, &prefix_end(&prefix))) {
            Some(found) => {
                Ok(found.iter().map(|one| self.shared.recent_lookups.decode(one)).collect())
            }
            None => self.lookup_all_in_store(kind, namespace).await,
        }
    }

    /// [`Self::lookup_all`] for a caller that must see the writes of other processes at once.
    pub(super) async fn lookup_all_in_store(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let list = self.list(kind, namespace, &ListOptions::default()).await?;
        Ok(list.items.into_iter().map(Arc::new).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Compressor;
    use crate::item::tests::entry;
    use api::kinds::NAMESPACE;

    fn namespace(revision: i64) -> Arc<Encoded> {
        let object = Object::new(&NAMESPACE, &Key::cluster("a"));
        Encoded::stored(&NAMESPACE, &entry(&NAMESPACE, &object, revision)).expect("canonical")
    }

    #[test]
    fn a_large_object_is_not_kept_even_if_it_compresses_well() {
        let mut object = Object::new(&NAMESPACE, &Key::cluster("a"));
        object.set("/metadata/annotations/a", "x".repeat(OBJECT_BYTES_MAX));
        let stored = entry(&NAMESPACE, &object, 1);
        let mut compressor = Compressor::default();
        let large = Encoded::cached(&NAMESPACE, &stored, &Arc::default(), Some(&mut compressor));
        let large = large.expect("readable");
        assert!(large.bytes() < OBJECT_BYTES_MAX);

        let recent = RecentLookups::default();
        assert!(!Arc::ptr_eq(&recent.decode(&large), &recent.decode(&large)));
    }

    #[test]
    fn a_version_is_decoded_once_until_others_displace_it() {
        let (recent, first) = (RecentLookups::default(), namespace(1));
        let decoded = recent.decode(&first);
        assert!(Arc::ptr_eq(&decoded, &recent.decode(&first)));

        for revision in (2_i64..).take(DECODED_MAX) {
            assert_eq!(recent.decode(&namespace(revision)).resource_version(), Some(revision));
        }
        assert!(!Arc::ptr_eq(&decoded, &recent.decode(&first)));
    }
}
