//! History: objects as they were, and who changed them when, from the store's own revisions.
//!
//! The store keeps old versions until they are compacted, but knows neither times nor users. So
//! each transaction that changes an object also puts one shared key, the *stamp* (`stamp.rs`):
//!
//! ```text
//! revision      7             8             9
//! stamp         10:00 jane    10:02 kubelet 10:05 joe
//! pods/a/web    created                     deleted
//! nodes/n1                    modified
//! ```
//!
//! Read at revision 9, the stamp tells who deleted the pod and when. A binary search over the
//! stamp's versions finds the revision of a time (`search.rs`), and an object's versions lead back
//! from one to the next (`changes.rs`). All of it is in the store, so every master answers alike.
//! `compact.rs` decides how long revisions stay.
//!
//! Sampling the revision every few seconds would spare the put, but could not name who deleted an
//! object, nor tell two writes within one sample apart.

mod changes;
mod definitions;
mod diff;
mod search;
pub(crate) mod stamp;

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio_util::sync::CancellationToken;

pub use self::changes::{Changes, ChangesOptions};
pub(crate) use self::search::bisect;
use self::search::entry_at;
pub use self::stamp::Sender;
use self::stamp::Stamp;
use super::{ListOptions, Listing, Registry, codec, compact, key};
use api::kinds::NAMESPACE;
use api::{Key, Kind, Object, Status, time};
use store_client::{Entry, Store, StoreError};

/// How far the clocks of masters may differ. A later time is in the future.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// The past of all objects.
#[derive(Debug)]
pub struct History {
    registry: Registry,
    /// Where earlier objects are read.
    store: Store,
    retention: Duration,
    /// The revision of the oldest stamp when it was last looked for; 0 for none.
    oldest: AtomicI64,
}

impl History {
    /// History that reaches back `retention`. With zero there is none, and the writes of `registry`
    /// are no longer stamped.
    pub fn new(registry: Registry, retention: Duration) -> Self {
        registry.shared.stamps_writes.store(!retention.is_zero(), Ordering::Relaxed);
        Self { store: registry.store().clone(), registry, retention, oldest: AtomicI64::new(0) }
    }

    /// A history that reads objects and definitions at the revisions of `store`, which may hold a
    /// backup. They are converted by the live cluster's webhooks.
    #[doc(hidden)]
    pub fn reading(&self, store: &Store) -> Self {
        Self {
            registry: self.registry.clone(),
            store: store.clone(),
            retention: self.retention,
            oldest: AtomicI64::new(0),
        }
    }

    /// How long history is kept while the store has room; zero if it is turned off.
    pub fn retention(&self) -> Duration {
        self.retention
    }

    /// Compacts what is older, once per `interval`, until cancelled.
    pub async fn compact(&self, interval: Duration, cancel: CancellationToken) {
        compact::run_keeping(self.registry.store(), interval, self.retention, cancel).await;
    }

    /// The oldest time that can be read.
    #[tasks::boxed]
    pub async fn oldest(&self) -> Result<Timestamp, Status> {
        let newest = self.registry.newest_revision().await?;
        let now = super::now();
        let oldest =
            self.oldest_stamp(newest, now).await.map_err(|error| codec::store_error(&error))?;
        Ok(oldest.map_or(now, |stamp| stamp.time().min(now)))
    }

    /// The revision that was the newest at a time.
    #[tasks::boxed]
    pub async fn revision_at(&self, at: Timestamp) -> Result<i64, Status> {
        let newest = self.registry.newest_revision().await?;
        let now = super::now();
        if is_future(at, now) {
            let at = time::seconds(at);
            let now = time::seconds(now);
            let why = format!("{at} is in the future: the cluster's time is {now}");
            return Err(Status::bad_request(why));
        }
        match self.last_stamp(at, newest, now).await {
            Ok(Some(stamp)) => Ok(stamp.revision),
            Ok(None) | Err(StoreError::Compacted { .. }) => Err(self.gone(at).await),
            Err(error) => Err(codec::store_error(&error)),
        }
    }

    /// The 410 for a time that can no longer be read.
    #[tasks::boxed]
    pub async fn gone(&self, at: Timestamp) -> Status {
        let oldest = match self.oldest().await {
            // Rounded up, so that the time which is named can be read.
            Ok(oldest) => time::seconds(oldest + SignedDuration::from_nanos(999_999_999)),
            Err(status) => return status,
        };
        let retention = SignedDuration::try_from(self.retention).unwrap_or(SignedDuration::MAX);
        Status::expired(format!(
            "there is no history of {}: the oldest time is {oldest} (--history-retention is \
             {retention:#})",
            time::seconds(at)
        ))
    }

    /// One object as it was at a revision.
    #[tasks::boxed]
    pub async fn get(&self, kind: &Kind, key: &Key, revision: i64) -> Result<Object, Status> {
        let found = entry_at(&self.store, &key::object(kind, key), revision).await;
        let found = found.map_err(|error| codec::store_error(&error))?;
        self.decode(kind, &found.ok_or_else(|| Status::not_found(kind, &key.name))?).await
    }

    /// Begins to list the objects as they were at a revision. Of a continue token only the start
    /// key counts.
    pub async fn listing(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
        options: &ListOptions,
        revision: i64,
    ) -> Result<Listing, Status> {
        self.registry.listing_at(kind, namespace, options, Some((&self.store, revision))).await
    }

    /// The revision at which today's namespace of this name was created; without one, the newest.
    #[tasks::boxed]
    pub async fn namespace_revision(&self, name: &str) -> Result<i64, Status> {
        match self.registry.entry(&NAMESPACE, &Key::cluster(name)).await {
            Ok(entry) => Ok(entry.create_revision),
            Err(status) if status.is_not_found() => self.registry.newest_revision().await,
            Err(status) => Err(status),
        }
    }

    async fn decode(&self, kind: &Kind, entry: &Entry) -> Result<Object, Status> {
        self.registry.present(kind, codec::decode(entry)?).await
    }

    async fn stamp_at(&self, revision: i64) -> Result<Option<Stamp>, StoreError> {
        let found = entry_at(self.registry.store(), key::STAMP, revision).await?;
        Ok(found.as_ref().and_then(Stamp::decode))
    }
}

fn is_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > CLOCK_SKEW
}
