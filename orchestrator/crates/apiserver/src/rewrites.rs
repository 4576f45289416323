//! The limit on how fast clients may rewrite one object.
//!
//! The store keeps each version for five to ten minutes, so a loop over one large object would fill
//! it and stop all writes. Each object therefore has a leaky bucket, which its new versions fill by
//! their size. While it overflows, updates and patches get a 429, on which clients wait and retry.
//!
//! Objects are counted apart, so that no amount of ordinary work adds up to a refusal. As in flow
//! control, `system:masters` is exempt.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{Response, StatusCode};
use http_body::Body as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::dispatch::AuthorizedRequest;
use super::present::ResponseFormat;
use super::respond::Body;
use super::route::Target;
use api::object::Stored;
use api::{Kind, Object, Status, user};

/// How fast a bucket drains.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// What a bucket holds.
const BURST_BYTES: u64 = 64 << 20;
/// Smaller objects are not counted, which spares most writes all bookkeeping.
const COUNTED_BYTES_MIN: u64 = 8 << 10;
/// At this number the empty buckets are dropped. The others are bounded by what the store can write.
const BUCKETS_MAX: usize = 1024;

/// The buckets of one server, by the paths of their objects.
#[derive(Default)]
pub(crate) struct Rewrites(Mutex<BTreeMap<String, Bucket>>);

struct Bucket {
    empty_at: Instant,
    /// The version that was counted last. A request that returns it again has stored nothing.
    revision: Option<i64>,
}

impl Rewrites {
    /// Refuses an update or a patch of an object whose bucket overflows.
    pub(super) fn admit(&self, request: &AuthorizedRequest) -> Result<(), Status> {
        let AuthorizedRequest { verb, target, actor, .. } = request;
        if !matches!(*verb, "update" | "patch") || actor.is_in(user::MASTERS) {
            return Ok(());
        }
        let overflow = self.overflow(&path(target), Instant::now());
        if overflow.is_zero() {
            return Ok(());
        }
        let why = format!(
            "{} {:?} is rewritten too fast: the store keeps every version for minutes, so one \
             object may be written at {} MiB a second once it has used a burst of {} MiB",
            target.resource,
            target.name.as_deref().unwrap_or_default(),
            BYTES_PER_SECOND >> 20,
            BURST_BYTES >> 20,
        );
        let seconds = u32::try_from(overflow.as_secs() + 1).unwrap_or(u32::MAX);
        Err(Status::too_many_requests(why, seconds))
    }

    /// Answers an update or a patch with its result, and counts that version.
    pub(super) fn respond(
        &self,
        request: &AuthorizedRequest,
        format: &ResponseFormat,
        code: StatusCode,
        kind: &Kind,
        object: Object,
    ) -> Response<Body> {
        let revision = object.resource_version();
        // The usual response is about as long as the stored object, and saves encoding that twice.
        let stored = (!format.is_compact_object()).then(|| Stored::of(&object).as_str().len());
        let response = format.respond_written(code, kind, object);
        let bytes = stored.map_or_else(|| response.body().size_hint().lower(), |len| len as u64);
        if bytes >= COUNTED_BYTES_MIN && !request.actor.is_in(user::MASTERS) {
            self.fill(path(&request.target), revision, bytes, Instant::now());
        }
        response
    }

    /// How long the bucket must drain before the next write.
    fn overflow(&self, path: &str, now: Instant) -> Duration {
        let empty_at = self.0.lock().get(path).map_or(now, |bucket| bucket.empty_at);
        empty_at.saturating_duration_since(now + time_to_drain(BURST_BYTES))
    }

    fn fill(&self, path: String, revision: Option<i64>, bytes: u64, now: Instant) {
        let mut buckets = self.0.lock();
        if buckets.len() >= BUCKETS_MAX {
            buckets.retain(|_, bucket| bucket.empty_at > now);
        }
        let bucket = buckets.entry(path).or_insert(Bucket { empty_at: now, revision: None });
        if std::mem::replace(&mut bucket.revision, revision) != revision {
            bucket.empty_at = bucket.empty_at.max(now) + time_to_drain(bytes);
        }
    }
}

fn time_to_drain(bytes: u64) -> Duration {
    Duration::from_micros(bytes * 1_000_000 / BYTES_PER_SECOND)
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
        let (rewrites, start) = (Rewrites::default(), Instant::now());
        let mut written = 0;
        for now in (0..1000).map(|tenths| start + Duration::from_millis(100) * tenths) {
            if rewrites.overflow("loop", now).is_zero() {
                written += 1;
                rewrites.fill("loop".into(), Some(written), 1 << 20, now);
            }
            rewrites.fill("unchanged".into(), Some(1), 1 << 20, now);
            assert!(rewrites.overflow("unchanged", now).is_zero());
        }
        assert_eq!(written, 64 + 100);
    }

    #[test]
    fn only_empty_buckets_are_dropped() {
        let (rewrites, start) = (Rewrites::default(), Instant::now());
        rewrites.fill("loop".into(), Some(1), 2 * BURST_BYTES, start);
        for nth in 0..5000 {
            let now = start + Duration::from_millis(nth);
            rewrites.fill(nth.to_string(), Some(1), COUNTED_BYTES_MIN, now);
            assert!(rewrites.0.lock().len() <= BUCKETS_MAX);
            assert!(!rewrites.overflow("loop", now).is_zero());
        }
    }
}
