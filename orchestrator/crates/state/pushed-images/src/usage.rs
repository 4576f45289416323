//! The storage that a namespace's images use, which its limits are checked against.
//!
//! Each request of a push needs the sums, and reading all records for each would make a push slower
//! with every image. So a master keeps the sums and adds its own writes to them. The store counts the
//! writes of each key, and all additions write one common key: if that count is not the expected one,
//! another master has written, and the records are read again. The same goes for removals.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::ImageRegistry;
use crate::digest::{Blob, Digest};
use crate::limits::RECORD_BYTES_MAX;
use crate::records::{Namespace, Repository, Snapshot};
use crate::respond::Error;
use registry::key;
use store_client::{Range, Txn, TxnResponse};

/// The namespaces whose sums are kept, and the bytes of all their records.
const NAMESPACES_MAX: usize = 64;
const KEPT_BYTES_MAX: usize = 2 * RECORD_BYTES_MAX;

/// By the prefix of the namespace's records.
#[derive(Default)]
pub(crate) struct Usages(Mutex<BTreeMap<String, Usage>>);

#[derive(Default)]
pub(crate) struct Usage {
    /// The repositories that have each piece of content.
    pub(crate) holders: BTreeMap<Digest, BTreeSet<String>>,
    content_bytes: u64,
    /// An upper bound: a record that is written again counts twice.
    record_bytes: usize,
    read_at: i64,
    writes: Writes,
}

/// The transactions that have added records to any namespace, and removed some from this one.
#[derive(Default, PartialEq)]
struct Writes {
    additions: i64,
    removals: i64,
}

impl Writes {
    fn request(namespace: &Namespace) -> Txn {
        let removed = key::images_removed(&namespace.prefix);
        Txn::new().read(&Range::key(key::IMAGES_IN_USE)).read(&Range::key(removed))
    }

    fn of(response: &TxnResponse) -> Self {
        let count = |nth| response.entry(nth).map_or(0, |entry| entry.version);
        Self { additions: count(0), removals: count(1) }
    }
}

impl Usage {
    /// Refuses a record with `more_bytes` of new content. Returns the bytes of the present content.
    pub(crate) fn admit(&self, namespace: &Namespace, more_bytes: u64) -> Result<u64, Error> {
        namespace.check_records(self.record_bytes)?;
        if more_bytes > 0 {
            namespace.check_bytes(self.content_bytes.saturating_add(more_bytes))?;
        }
        Ok(self.content_bytes)
    }

    fn add(&mut self, repository: &str, blob: &Blob) {
        let holders = self.holders.entry(blob.digest.clone()).or_default();
        if holders.is_empty() {
            self.content_bytes += blob.size;
        }
        holders.insert(repository.to_owned());
    }
}

impl Usages {
    /// Counts a transaction of this master, which has added records at `revision`.
    pub(crate) fn add(&self, to: &Repository, blob: &Blob, record_bytes: usize, revision: i64) {
        let mut usages = self.0.lock();
        for (prefix, usage) in usages.iter_mut().filter(|(_, usage)| usage.read_at < revision) {
            usage.writes.additions += 1;
            if *prefix == to.namespace.prefix {
                usage.record_bytes += record_bytes;
                usage.add(&to.path.name, blob);
            }
        }
    }
}

impl ImageRegistry {
    /// Calls `read` with the current usage of a namespace.
    pub(crate) async fn with_usage<T>(
        &self,
        namespace: &Namespace,
        read: impl FnOnce(&Usage) -> T,
    ) -> Result<T, Error> {
        let writes = Writes::of(&self.objects.store().txn(Writes::request(namespace)).await?);
        if let Some(usage) = self.usages.0.lock().get(&namespace.prefix)
            && usage.writes == writes
            && usage.record_bytes < RECORD_BYTES_MAX
        {
            return Ok(read(usage));
        }

        let usage = self.read_usage(namespace).await?;
        let mut usages = self.usages.0.lock();
        usages.remove(&namespace.prefix);
        while usages.len() >= NAMESPACES_MAX
            || usages.values().map(|kept| kept.record_bytes).sum::<usize>() > KEPT_BYTES_MAX
        {
            let oldest = usages.values().map(|kept| kept.read_at).min();
            usages.retain(|_, kept| Some(kept.read_at) != oldest);
        }
        Ok(read(usages.entry(namespace.prefix.clone()).or_insert(usage)))
    }

    #[tasks::boxed]
    async fn read_usage(&self, namespace: &Namespace) -> Result<Usage, Error> {
        let request = Writes::request(namespace).read(&Range::prefix(namespace.prefix.clone()));
        let found = self.objects.store().txn(request).await?;
        let snapshot = Snapshot::of(found.reads.last().map_or(&[], Vec::as_slice), found.revision)?;

        let mut usage = Usage {
            record_bytes: snapshot.record_bytes,
            read_at: found.revision,
            writes: Writes::of(&found),
            ..Usage::default()
        };
        for (repository, contents) in &snapshot.repositories {
            contents.content().for_each(|blob| usage.add(repository, &blob));
        }
        Ok(usage)
    }
}
