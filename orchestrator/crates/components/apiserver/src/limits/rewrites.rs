//! The limits on how fast clients may fill the store with new versions.
//!
//! The store keeps each version for five to ten minutes, so a loop of writes would fill it and stop
//! all others. Each object and each [`Owner`] therefore has a leaky bucket, which new versions fill
//! by their size. While it overflows, writes get a 429, on which clients wait and retry.
//!
//! An object's bucket stops a loop over that object early, and leaves its team free to write others.
//! The owner's stops a loop over many objects, or one that deletes and creates. `system:masters` is
//! exempt from both, and the rest of [`Owner::Cluster`] from the second.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{Response, StatusCode};
use http_body::Body as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::bucket::LeakyBucket;
use crate::dispatch::AuthorizedRequest;
use crate::present::ResponseFormat;
use crate::respond::Body;
use crate::route::Target;
use api::object::Stored;
use api::{Kind, Object, Status, user};
use streams::shares::Owner;

const OBJECT_RATE: Rate = Rate { burst_mib: 64, mib_per_second: 1 };
/// In ten minutes that makes 2.5 of the store's 8 GiB.
const OWNER_RATE: Rate = Rate { burst_mib: 128, mib_per_second: 4 };
/// Smaller objects get no bucket of their own, which spares most writes that bookkeeping.
const COUNTED_BYTES_MIN: u64 = 8 << 10;
/// At this number the empty buckets are dropped. The others are bounded by what the store can write.
const BUCKETS_MAX: usize = 1024;

/// The buckets of one server.
pub(crate) struct Rewrites {
    by_path: Buckets<String>,
    by_owner: Buckets<Owner>,
}

/// What a bucket holds, and how fast it drains.
#[derive(Clone, Copy)]
struct Rate {
    burst_mib: u64,
    mib_per_second: u64,
}

struct Buckets<K> {
    rate: Rate,
    buckets: Mutex<BTreeMap<K, LeakyBucket>>,
}

impl Default for Rewrites {
    fn default() -> Self {
        Self { by_path: Buckets::new(OBJECT_RATE), by_owner: Buckets::new(OWNER_RATE) }
    }
}

impl Rewrites {
    /// Refuses a write while the bucket of its object or of its owner overflows.
    pub(crate) fn admit(&self, request: &AuthorizedRequest) -> Result<(), Status> {
        if !is_counted(request) {
            return Ok(());
        }
        let target = &request.target;
        let now = Instant::now();
        if let Some(overflow) = self.by_path.overflow(&path(target), now) {
            let resource = &target.resource;
            let name = target.name.as_deref().unwrap_or_default();
            let what = format!("{resource} {name:?} is rewritten too fast");
            return Err(OBJECT_RATE.refusal(&what, "one object may be written", overflow));
        }
        let owner = Owner::of(&request.actor);
        // A team's leaders stay elected, whatever its other programs do.
        let is_exempt = owner == Owner::Cluster || target.resource == "leases";
        if !is_exempt && let Some(overflow) = self.by_owner.overflow(&owner, now) {
            let what = format!("{owner} writes too much");
            return Err(OWNER_RATE.refusal(&what, "a user or a namespace may write", overflow));
        }
        Ok(())
    }

    /// Answers a create, an update or a patch with its result, and counts the version that it has
    /// stored. `is_rewritten` comes from [`registry::Updated`].
    pub(crate) fn respond(
        &self,
        request: &AuthorizedRequest,
        format: &ResponseFormat,
        code: StatusCode,
        kind: &Kind,
        object: Object,
        is_rewritten: bool,
    ) -> Response<Body> {
        let is_stored = is_rewritten || code == StatusCode::CREATED;
        if !is_stored || !is_counted(request) {
            return format.respond_written(code, kind, object);
        }

        // The usual response is about as long as the stored object, and saves encoding that twice.
        let stored = (!format.is_compact_object()).then(|| Stored::of(&object).as_str().len());
        let response = format.respond_written(code, kind, object);
        let bytes = stored.map_or_else(|| response.body().size_hint().lower(), |len| len as u64);
        let owner = Owner::of(&request.actor);
        let now = Instant::now();
        if bytes >= COUNTED_BYTES_MIN && request.verb != "create" {
            self.by_path.fill(path(&request.target), bytes, now);
        }
        if owner != Owner::Cluster {
            self.by_owner.fill(owner, bytes, now);
        }
        response
    }
}

/// Whether the request stores a version, and is not an administrator's.
fn is_counted(AuthorizedRequest { verb, target, actor, query, .. }: &AuthorizedRequest) -> bool {
    let stores = match *verb {
        "create" => target.subresource.is_none(),
        verb => matches!(verb, "update" | "patch"),
    };
    stores && !actor.is_in(user::MASTERS) && query.get("dryRun").is_none()
}

impl<K: Ord> Buckets<K> {
    fn new(rate: Rate) -> Self {
        Self { rate, buckets: Mutex::default() }
    }

    /// How long the bucket must drain before the next write, if at all.
    fn overflow(&self, key: &K, now: Instant) -> Option<Duration> {
        self.buckets.lock().get(key)?.overflow(now)
    }

    /// Counts a version.
    fn fill(&self, key: K, bytes: u64, now: Instant) {
        let mut buckets = self.buckets.lock();
        if buckets.len() >= BUCKETS_MAX {
            buckets.retain(|_, bucket| bucket.empty_at() > now);
        }
        let burst = self.rate.time_to_drain(self.rate.burst_mib << 20);
        let bucket = buckets.entry(key).or_insert_with(|| LeakyBucket::new(burst, now));
        bucket.fill(self.rate.time_to_drain(bytes), now);
    }
}

impl Rate {
    fn time_to_drain(self, bytes: u64) -> Duration {
        Duration::from_micros(bytes * 1_000_000 / (self.mib_per_second << 20))
    }

    fn refusal(self, what: &str, rule: &str, overflow: Duration) -> Status {
        let Self { burst_mib, mib_per_second } = self;
        let why = format!(
            "{what}: the store keeps every version for minutes, so {rule} at {mib_per_second} MiB \
             a second once it has used a burst of {burst_mib} MiB"
        );
        Status::too_many_requests(why, u32::try_from(overflow.as_secs() + 1).unwrap_or(u32::MAX))
    }
}

/// The same for all versions and subresources of an object.
fn path(Target { group, resource, namespace, name, .. }: &Target) -> String {
    let [namespace, name] = [namespace, name].map(|part| part.as_deref().unwrap_or_default());
    [name, namespace, resource, group].join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_gets_its_burst_and_then_its_rate() {
        for (rate, expected) in [(OBJECT_RATE, 64 + 100), (OWNER_RATE, 128 + 400)] {
            let (buckets, start) = (Buckets::new(rate), Instant::now());
            let mut written = 0;
            for now in (0..1000).map(|tenths| start + Duration::from_millis(100) * tenths) {
                if buckets.overflow(&"loop", now).is_none() {
                    written += 1;
                    buckets.fill("loop", 1 << 20, now);
                }
            }
            assert_eq!(written, expected);
        }
    }

    #[test]
    fn only_empty_buckets_are_dropped() {
        let (buckets, start) = (Buckets::new(OBJECT_RATE), Instant::now());
        buckets.fill(0, 128 << 20, start);
        for nth in 1..5000 {
            let now = start + Duration::from_millis(nth);
            buckets.fill(nth, COUNTED_BYTES_MIN, now);
            assert!(buckets.buckets.lock().len() <= BUCKETS_MAX);
            assert!(buckets.overflow(&0, now).is_some());
        }
    }
}
