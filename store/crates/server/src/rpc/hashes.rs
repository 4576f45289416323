//! A cache of HashKV's answers about revisions that were then compacted to.
//!
//! A digest counts every version up to its revision, but of those up to the compacted revision only
//! what is still needed. So a compaction *to* the very revision that was hashed changes its digest,
//! although nobody has changed a key: a client that compares before and after would see corruption.
//! etcd hashes everything in each compaction and remembers the last ten results, reported with the
//! previous compacted revision. Here a compaction reads no more than it removes, so the last ten
//! digests that were *asked for* are remembered: a client that compares has requested the digest
//! before.

use std::collections::VecDeque;

use parking_lot::Mutex;
use store_engine::command::Revision;
use store_engine::limits::HASH_KV_CACHE_MAX;
use store_engine::machine::digest::Digest;

#[derive(Default)]
pub struct HashKvCache(Mutex<VecDeque<Digest>>);

impl HashKvCache {
    /// Caches a digest, replacing an older one for the same revision.
    pub(super) fn remember(&self, digest: Digest) {
        let mut cache = self.0.lock();
        cache.retain(|other| other.revision != digest.revision);
        if cache.len() == HASH_KV_CACHE_MAX {
            cache.pop_front();
        }
        cache.push_back(digest);
    }

    /// The response from before the compaction to a revision.
    pub(super) fn before(&self, compacted: Revision) -> Option<Digest> {
        let cache = self.0.lock();
        let found = cache.iter().find(|digest| digest.revision == compacted);
        found.copied().filter(|digest| digest.compacted < compacted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(revision: i64, compacted: i64) -> Digest {
        let (revision, compacted) = (Revision(revision), Revision(compacted));
        Digest { hash: u32::try_from(revision.0).expect("small"), revision, compacted }
    }

    #[test]
    fn an_answer_outlives_the_compaction_to_its_revision() {
        let cache = HashKvCache::default();
        cache.remember(digest(5, -1));
        assert_eq!(cache.before(Revision(5)), Some(digest(5, -1)));
        assert_eq!(cache.before(Revision(6)), None);
        // Asked for again after the compaction: there is nothing from before any more.
        cache.remember(digest(5, 5));
        assert_eq!(cache.before(Revision(5)), None);
    }

    #[test]
    fn only_the_last_answers_are_kept() {
        let cache = HashKvCache::default();
        let many = i64::try_from(HASH_KV_CACHE_MAX).expect("few") + 2;
        (1..=many).for_each(|revision| cache.remember(digest(revision, 0)));
        assert_eq!(cache.before(Revision(2)), None);
        assert_eq!(cache.before(Revision(3)), Some(digest(3, 0)));
    }
}
