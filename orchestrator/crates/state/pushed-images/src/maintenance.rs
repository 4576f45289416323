//! Keeps this master's disk equal to the records, and collects the records that are garbage.
//!
//! Every master makes its own passes, without an election: each removal is a compare-and-swap. A pass
//! follows each change of the records, and runs by a timer too. Until the first push there is only an
//! idle watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use api::kinds::{
    CONTROLLER_REVISION, CRON_JOB, DAEMON_SET, DEPLOYMENT, JOB, POD, REPLICA_SET,
    REPLICATION_CONTROLLER, STATEFUL_SET,
};
use base::backoff::Backoff;
use registry::{ListOptions, key};
use store_client::{Range, Txn, WatchFrom, prefix_end};

use crate::ImageRegistry;
use crate::contents::Name;
use crate::digest::{Blob, Digest};
use crate::disk::PIN;
use crate::limits::UPLOAD_IDLE_MAX;
use crate::records::{Namespace, Repository, Snapshot};
use crate::respond::Error;

/// Between two passes without a change.
const PERIOD: Duration = Duration::from_mins(5);
/// The least pause between two passes. With many records it is so many times the time of reading them.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_PER_READ: u32 = 20;
const CANNOT_MAINTAIN: &str = "maintenance of the pushed images failed";
const LACKS_BLOBS: &str = "this master lacks parts of pushed images";

/// The outcome of a pass.
struct Pass {
    /// Changes after this revision need another.
    revision: i64,
    reading_took: Duration,
    /// This master still lacks content.
    is_incomplete: bool,
    /// A file waits for the end of its pin.
    has_pinned_garbage: bool,
}

impl ImageRegistry {
    /// Never returns.
    #[tasks::boxed]
    pub async fn maintain(&self) {
        let started = Instant::now();
        let mut backoff = Backoff::new(Duration::from_secs(1), PERIOD);
        loop {
            self.uploads.expire("", UPLOAD_IDLE_MAX);
            let pass = match self.pass(started).await {
                Ok(pass) => pass,
                Err(error) => {
                    // The API server reports a store that is away.
                    if self.disk.is_used() {
                        tasks::retrying!(CANNOT_MAINTAIN, error, PERIOD);
                    }
                    backoff.wait().await;
                    continue;
                }
            };
            tasks::health::succeeded(CANNOT_MAINTAIN);

            let wait = if pass.is_incomplete {
                backoff.next_delay()
            } else {
                tasks::health::succeeded(LACKS_BLOBS);
                backoff.reset();
                if pass.has_pinned_garbage { PIN / 4 } else { PERIOD }
            };
            tokio::select! {
                _ = timeout(wait, self.changed(pass.revision)) => {}
                () = self.replicas.is_behind.notified() => {}
            }
            sleep(PAUSE_MIN.max(pass.reading_took * PAUSE_PER_READ)).await;
        }
    }

    /// Returns after a change of the records, or when the watch fails.
    async fn changed(&self, revision: i64) {
        let from = WatchFrom {
            key: key::IMAGES.into(),
            range_end: prefix_end(key::IMAGES.as_bytes()),
            start_revision: revision + 1,
            ..WatchFrom::default()
        };
        if let Ok(mut watch) = self.objects.store().watch(from).await {
            watch.recv().await;
        }
    }

    async fn pass(&self, started: Instant) -> Result<Pass, Error> {
        let began = Instant::now();
        // Content that gets its record after this moment still has a pin now.
        let unpinned = self.disk.expire_pins(began);
        self.garbage.lock().note_pushed(unpinned);
        let in_use = self.objects.store().range(&Range::key(key::IMAGES_IN_USE)).await?;
        let mut recorded = BTreeMap::new();
        if !in_use.entries.is_empty() {
            self.objects.expect_pushed_images();
            recorded = self.read_and_collect().boxed().await?;
        }
        let reading_took = began.elapsed();
        let disk = Arc::clone(&self.disk);
        let on_disk = tasks::try_blocking(move || disk.list()).await?;
        let unneeded = self.garbage.lock().unneeded_files(&on_disk, &recorded, began);
        let mut has_pinned_garbage = false;
        for digest in unneeded {
            let disk = Arc::clone(&self.disk);
            // The pins of the process before this one are lost.
            has_pinned_garbage |=
                began < started + PIN || !tasks::try_blocking(move || disk.remove(&digest)).await?;
        }
        recorded.retain(|digest, size| on_disk.get(digest) != Some(size));
        let is_incomplete = !self.catch_up(recorded).await;
        Ok(Pass { revision: in_use.revision, reading_took, is_incomplete, has_pinned_garbage })
    }

    /// Fetches blobs one at a time, which leaves room for pushes. Returns whether all have come.
    async fn catch_up(&self, missing: BTreeMap<Digest, u64>) -> bool {
        if missing.is_empty() {
            return true;
        }
        let count = missing.len();
        let mut failures = 0;
        let mut last_error = None;
        for (digest, size) in missing {
            if let Err(error) = self.fetch(Blob { digest, size }).await {
                (failures, last_error) = (failures + 1, Some(error));
            }
        }
        let Some(error) = last_error else {
            logging::info!(blobs = count, "this master has caught up with the pushed images");
            return true;
        };
        logging::warn!(blobs = failures, %error, "{LACKS_BLOBS}");
        tasks::health::warning(LACKS_BLOBS, &error, PERIOD);
        false
    }

    /// Collects the garbage of one namespace after the other. Returns the content of all records.
    async fn read_and_collect(&self) -> Result<BTreeMap<Digest, u64>, Error> {
        let mut content = BTreeMap::new();
        let mut prefixes = BTreeSet::new();
        let all = Range { limit: 1, keys_only: true, ..Range::prefix(key::IMAGE_RECORDS) };
        let mut from = all.key.clone();
        loop {
            let next = self.objects.store().range(&Range { key: from, ..all.clone() }).await?;
            let Some(entry) = next.entries.first() else { break };
            let Some((name, prefix)) = key::parse_images_of(&entry.key) else {
                from = Bytes::from([&entry.key[..], b"\0"].concat());
                continue;
            };
            from = prefix_end(prefix.as_bytes());
            let snapshot = self.snapshot(prefix).await?;
            // Also of what is removed now, or its files would count as never recorded.
            content.extend(snapshot.content());
            match self.namespace(name).await?.filter(|namespace| namespace.prefix == prefix) {
                Some(namespace) => self.collect(&namespace, &snapshot).await?,
                None => self.collect_orphans(prefix).await?,
            }
            let names = snapshot.repositories.keys();
            prefixes.insert(prefix.to_owned());
            prefixes.extend(names.map(|name| key::image_repository(prefix, name)));
        }
        self.garbage.lock().retain(&|prefix| prefixes.contains(prefix));
        Ok(content)
    }

    async fn collect(&self, namespace: &Namespace, snapshot: &Snapshot) -> Result<(), Error> {
        let now = Instant::now();
        let mut used = None;
        for (name, contents) in &snapshot.repositories {
            let prefix = key::image_repository(&namespace.prefix, name);
            if !self.garbage.lock().mark(&prefix, contents, now) {
                continue;
            }
            let used: &BTreeSet<Digest> = match &mut used {
                Some(used) => used,
                none => none.insert(self.digests_in_workloads(&namespace.name).await?),
            };
            let is_used = |digest: &Digest| used.contains(digest);
            let names = self.garbage.lock().collect(&prefix, contents, &is_used, now);
            self.remove(namespace, name, &names, snapshot.revision).await?;
        }
        Ok(())
    }

    /// The digests in the pods and templates that may use the images of a namespace.
    async fn digests_in_workloads(&self, namespace: &str) -> Result<BTreeSet<Digest>, Error> {
        let scope = Some(namespace)
            .filter(|name| *name != object_model::image_name::pushed::PUBLIC_NAMESPACE);
        let mut digests = BTreeSet::new();
        for kind in [
            &POD,
            &DEPLOYMENT,
            &REPLICA_SET,
            &STATEFUL_SET,
            &DAEMON_SET,
            &CONTROLLER_REVISION,
            &JOB,
            &CRON_JOB,
            &REPLICATION_CONTROLLER,
        ] {
            let mut listing = self.objects.listing(kind, scope, &ListOptions::default()).await?;
            while let Some(object) = listing.next().await? {
                digests.extend(digests_in(&object.as_value().to_string()));
            }
        }
        Ok(digests)
    }

    /// A client that is told that the repository has something will not upload it. So a record that
    /// is close to its removal is written again, which gives it a new grace on every master.
    pub(crate) async fn postpone_collection(
        &self,
        repository: &Repository,
        name: &Name,
    ) -> Result<(), Error> {
        let ageing = self.garbage.lock().ageing(&repository.prefix(), name, Instant::now());
        let Some(revision) = ageing else { return Ok(()) };
        let store = self.objects.store();
        if let Some(entry) = store.get(repository.key(name)).await? {
            let txn = Txn::new().when_modified_at(entry.key.clone(), revision);
            store.txn(txn.put(entry.key, entry.value)).await?;
        }
        Ok(())
    }
}

/// The digests after an `@` in a JSON text. A pod's annotation has several, with commas between.
fn digests_in(text: &str) -> impl Iterator<Item = Digest> {
    text.split('@').skip(1).filter_map(|rest| Digest::parse(rest.split(['"', ',']).next()?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::of;

    #[test]
    fn an_image_with_a_digest_is_found_anywhere_in_a_workload() {
        let template =
            serde_json::json!({"a": "me@example.org", "b": [format!("shop:v1@{}", of(""))]});
        assert_eq!(Vec::from_iter(digests_in(&template.to_string())), [of("")]);

        let annotation = serde_json::json!(format!("a=x:1@{},b=y:1@{}", of("x"), of("y")));
        assert_eq!(Vec::from_iter(digests_in(&annotation.to_string())), [of("x"), of("y")]);
    }
}
