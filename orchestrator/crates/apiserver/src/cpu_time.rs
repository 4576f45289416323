//! The CPU time that a team's requests may take while another team works.
//!
//! Seats bound how many requests run, not how long they compute. A few large ones keep all threads
//! busy, and everybody's requests then wait in the run queue. So each team has a leaky bucket, which
//! its requests fill with their time on a thread. While it overflows, the team's next requests wait
//! in line, but only if a team that needs little is active: nobody waits for an idle server.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::num::NonZero;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::pools::too_many_requests;
use super::respond::Body;
use api::Status;
use streams::shares::Owner;

/// A team gets one of so many parts of all cores. Most requests of the others then find none busy.
const PARTS: u32 = 8;
/// A full bucket drains in this time.
const BURST: Duration = Duration::from_secs(4);
/// No request leaves its team a longer wait than this.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// How long a team counts as active after a request.
const ACTIVE: Duration = Duration::from_secs(5);
/// Estimates for what other tasks do: TLS, HTTP, the store, the writer of a long list.
const COST_OF_REQUEST: Duration = Duration::from_micros(100);
const NANOS_PER_BYTE: u64 = 4;
/// A longer search may only have waited for a node.
const COST_OF_SEARCH_MAX: Duration = Duration::from_millis(250);
/// At this number the buckets of inactive teams are dropped.
const BUCKETS_MAX: usize = 1024;

/// The buckets of one server.
pub(crate) struct CpuTime {
    cores: u32,
    buckets: Mutex<BTreeMap<Owner, Arc<Bucket>>>,
}

/// The time that one team has used.
pub(crate) struct Bucket {
    cores: u32,
    state: Mutex<State>,
    /// Held by the first of the requests that wait.
    line: tokio::sync::Mutex<()>,
}

struct State {
    empty_at: Instant,
    /// The last request that found the bucket less than half full.
    light_at: Instant,
}

impl CpuTime {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { cores: u32::try_from(cores).unwrap_or(u32::MAX), buckets: Mutex::default() }
    }

    /// Waits until the team may begin a request, or fails with 429 after `longest`. Returns the
    /// bucket that the request is to be charged to.
    pub(crate) async fn admit(
        &self,
        owner: &Owner,
        longest: Duration,
    ) -> Result<Arc<Bucket>, Status> {
        let bucket = self.bucket(owner, Instant::now());
        let turn = async {
            let _first = bucket.line.lock().await;
            while let Some(wait) = self.wait_for(&bucket, Instant::now()) {
                sleep(wait).await;
            }
        };
        if timeout(longest, turn).await.is_err() {
            let why = format!(
                "{owner} has used up its CPU time: while other teams work, each gets 1/{PARTS} of \
                 the {} cores of an API server",
                self.cores
            );
            return Err(too_many_requests(why, 1));
        }
        bucket.charge(COST_OF_REQUEST, Instant::now());
        Ok(bucket)
    }

    /// The owner's bucket, with a note of this request.
    fn bucket(&self, owner: &Owner, now: Instant) -> Arc<Bucket> {
        let mut buckets = self.buckets.lock();
        if let Some(bucket) = buckets.get(owner) {
            let mut state = bucket.state.lock();
            if state.empty_at < now + BURST / 2 {
                state.light_at = now;
            }
            return Arc::clone(bucket);
        }
        if buckets.len() >= BUCKETS_MAX {
            buckets.retain(|_, bucket| {
                Arc::strong_count(bucket) > 1 || bucket.state.lock().empty_at + ACTIVE > now
            });
        }
        let state = Mutex::new(State { empty_at: now, light_at: now });
        let bucket = Bucket { cores: self.cores, state, line: tokio::sync::Mutex::default() };
        Arc::clone(buckets.entry(owner.clone()).or_insert_with(|| Arc::new(bucket)))
    }

    /// How long the bucket must drain before the next request, if at all.
    fn wait_for(&self, bucket: &Arc<Bucket>, now: Instant) -> Option<Duration> {
        let overflow = bucket.state.lock().empty_at.saturating_duration_since(now + BURST);
        if overflow.is_zero() {
            return None;
        }
        let is_active = |other: &Arc<Bucket>| {
            !Arc::ptr_eq(other, bucket) && other.state.lock().light_at + ACTIVE > now
        };
        if self.buckets.lock().values().any(is_active) {
            return Some(overflow);
        }
        // What it has used alone has delayed nobody.
        bucket.state.lock().empty_at = now + BURST;
        None
    }
}

impl Bucket {
    fn charge(&self, time: Duration, now: Instant) {
        let mut state = self.state.lock();
        let empty_at = state.empty_at.max(now) + time * PARTS / self.cores;
        state.empty_at = empty_at.min(now + BURST + DEBT_MAX);
    }
}

/// Charges one request to its team, from when that is known.
#[derive(Default)]
pub(crate) struct Meter(OnceLock<Charge>);

struct Charge {
    bucket: Arc<Bucket>,
    /// The events of a watch or a followed log are free: no wait of the team would slow them.
    is_endless: bool,
}

impl Meter {
    pub(crate) fn start(&self, bucket: Arc<Bucket>, is_endless: bool) {
        self.0.get_or_init(|| Charge { bucket, is_endless });
    }

    /// Runs the request's handler, and charges for the time in which it is polled.
    pub(crate) fn run<T>(
        &self,
        mut handler: impl Future<Output = T> + Unpin,
    ) -> impl Future<Output = T> + Unpin {
        poll_fn(move |context| {
            let began = Instant::now();
            let polled = Pin::new(&mut handler).poll(context);
            self.charge(|| began.elapsed());
            polled
        })
    }

    /// Charges for a request's body.
    pub(crate) fn received(&self, bytes: usize) {
        self.charge(|| cost_of(bytes));
    }

    /// Charges for a search of logs. Its work is done by kubelets, and one of them is on this machine.
    pub(crate) fn searched(&self, time: Duration) {
        self.charge(|| time.min(COST_OF_SEARCH_MAX));
    }

    /// Has the response's body charged for while it is sent.
    pub(crate) fn finish(self, response: Response<Body>) -> Response<Body> {
        match self.0.into_inner() {
            Some(Charge { bucket, is_endless: false }) => {
                response.map(|body| Charged { body, bucket }.boxed_unsync())
            }
            _ => response,
        }
    }

    fn charge(&self, time: impl FnOnce() -> Duration) {
        if let Some(Charge { bucket, .. }) = self.0.get() {
            bucket.charge(time(), Instant::now());
        }
    }
}

fn cost_of(bytes: usize) -> Duration {
    Duration::from_nanos(bytes as u64 * NANOS_PER_BYTE)
}

struct Charged {
    body: Body,
    bucket: Arc<Bucket>,
}

impl http_body::Body for Charged {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body, bucket } = self.get_mut();
        let began = Instant::now();
        let polled = Pin::new(body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            let (now, bytes) = (Instant::now(), frame.data_ref().map_or(0, Bytes::len));
            bucket.charge(now - began + cost_of(bytes), now);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    fn two_cores() -> CpuTime {
        CpuTime { cores: 2, ..CpuTime::new() }
    }

    fn team(name: &str) -> Owner {
        Owner::Namespace(name.into())
    }

    /// Each team tries a request of its cost in each tick of 100 s. Returns how many are let in.
    fn admitted<const TEAMS: usize>(costs: [Duration; TEAMS]) -> [u32; TEAMS] {
        let (server, start, mut counts) = (two_cores(), Instant::now(), [0; TEAMS]);
        for now in (0..1000).map(|tick| start + TICK * tick) {
            for (nth, cost) in costs.into_iter().enumerate() {
                let bucket = server.bucket(&team(&nth.to_string()), now);
                if server.wait_for(&bucket, now).is_none() {
                    bucket.charge(cost, now);
                    counts[nth] += 1;
                }
            }
        }
        counts
    }

    #[test]
    fn a_loop_is_slowed_only_beside_a_team_that_needs_little() {
        assert_eq!(admitted([TICK]), [1000]);
        assert!(admitted([TICK, TICK]).iter().all(|count| *count > 950));
        assert_eq!(admitted([TICK, TICK / 100]), [260, 1000], "a burst, and a quarter of a core");
    }

    #[tokio::test]
    async fn a_request_that_waits_too_long_is_told_the_limit() {
        let (server, heavy, now) = (two_cores(), team("heavy"), Instant::now());
        let bucket = server.bucket(&heavy, now);
        bucket.charge(Duration::from_secs(3600), now);
        server.bucket(&team("light"), now + Duration::from_secs(3600));
        assert_eq!(server.wait_for(&bucket, now), Some(DEBT_MAX));
        let refusal = server.admit(&heavy, Duration::ZERO).await.err().expect("refused");
        assert!(refusal.code == 429 && refusal.message.contains("1/8 of the 2 cores"), "{refusal}");
    }

    #[test]
    fn the_buckets_of_inactive_teams_are_dropped() {
        let (server, start) = (two_cores(), Instant::now());
        for tick in 0..3000 {
            server.bucket(&team(&tick.to_string()), start + TICK * tick);
            assert!(server.buckets.lock().len() <= BUCKETS_MAX);
        }
    }
}
