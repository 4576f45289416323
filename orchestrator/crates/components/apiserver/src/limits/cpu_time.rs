//! The CPU time that a team's requests may take while another team waits.
//!
//! Seats bound how many requests run, not how long they compute. A few large ones keep all threads
//! busy, and everybody's requests then wait in the run queue. So each team has a leaky bucket, which
//! its requests fill with their time on a thread. While it overflows, the team's next requests wait
//! in line, but only as long as that helps somebody:
//!
//! - A team that needs little is *active*. Each of its requests makes it so for a moment, so a rare
//!   request costs the others next to nothing.
//! - The server is congested, so that this team would wait for a thread.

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
use tokio_util::task::TaskTracker;

use super::bucket::LeakyBucket;
use super::congestion::Congestion;
use super::pools::too_many_requests;
use crate::respond::Body;
use api::Status;
use streams::shares::Owner;

/// A team gets one of so many parts of all cores. Most requests of the others then find none busy.
const PARTS: u32 = 8;
/// A full bucket drains in this time.
const BURST: Duration = Duration::from_secs(4);
/// No request leaves its team a longer wait than this.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// A request keeps its team active for this time, and for as long again as it has taken.
const ACTIVE_PER_REQUEST: Duration = Duration::from_millis(50);
/// It also counts so many times its wait for a thread. The requests that have delayed it must end
/// before its team's next one can be faster.
const ACTIVE_PER_DELAY: u32 = 3;
/// How far ahead those times add up.
const ACTIVE_MAX: Duration = Duration::from_secs(1);
/// Estimates for what other tasks do: TLS, HTTP, the store, the writer of a long list.
const COST_OF_REQUEST: Duration = Duration::from_micros(100);
const NANOS_PER_BYTE: u64 = 4;
/// A response up to this size is charged for at once.
const SMALL_BODY_BYTES: usize = 64 << 10;
/// A longer search may only have waited for a node.
const COST_OF_SEARCH_MAX: Duration = Duration::from_millis(250);
/// At this number the inactive teams are forgotten.
const TEAMS_MAX: usize = 1024;

/// The teams of one server.
pub(super) struct CpuTime {
    cores: u32,
    teams: Mutex<BTreeMap<Owner, Arc<Team>>>,
    pub(super) congestion: Congestion,
}

/// The time that one team has used.
pub(super) struct Team {
    cores: u32,
    state: Mutex<State>,
    /// Held by the first of the requests that wait.
    line: tokio::sync::Mutex<()>,
    /// Counts the requests that wait.
    waiting: TaskTracker,
}

struct State {
    bucket: LeakyBucket,
    active_until: Instant,
}

impl State {
    /// Only a team whose bucket is less than half full becomes active.
    fn prolong_activity(&mut self, time: Duration, now: Instant) {
        if self.bucket.empty_at() < now + BURST / 2 {
            self.active_until = (self.active_until.max(now) + time).min(now + ACTIVE_MAX);
        }
    }
}

impl CpuTime {
    pub(super) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            cores: u32::try_from(cores).unwrap_or(u32::MAX),
            teams: Mutex::default(),
            congestion: Congestion::default(),
        }
    }

    /// Waits until the team may begin a request, or fails with 429 after `longest`. Returns the
    /// team that the request is to be charged to, and the time at which it begins.
    pub(super) async fn admit(
        &self,
        owner: &Owner,
        longest: Duration,
    ) -> Result<(Arc<Team>, Instant), Status> {
        let mut now = Instant::now();
        let team = self.team(owner, now);
        if !team.waiting.is_empty() || self.wait_for(&team, now).is_some() {
            Box::pin(self.wait_in_line(owner, &team, longest)).await?;
            now = Instant::now();
        }

        team.charge(COST_OF_REQUEST, now);
        Ok((team, now))
    }

    async fn wait_in_line(
        &self,
        owner: &Owner,
        team: &Arc<Team>,
        longest: Duration,
    ) -> Result<(), Status> {
        let _counted = team.waiting.token();
        let turn = async {
            let _first = team.line.lock().await;
            while let Some(wait) = self.wait_for(team, Instant::now()) {
                // The other team may be done before the bucket has drained.
                sleep(wait.min(ACTIVE_PER_REQUEST)).await;
            }
        };
        if timeout(longest, turn).await.is_err() {
            let why = format!(
                "{owner} has used up its CPU time: while other teams wait, each gets 1/{PARTS} of \
                 the {} cores of an API server",
                self.cores
            );
            return Err(too_many_requests(why, 1));
        }
        Ok(())
    }

    /// The owner's team, with a note of this request.
    fn team(&self, owner: &Owner, now: Instant) -> Arc<Team> {
        let mut teams = self.teams.lock();
        if let Some(team) = teams.get(owner) {
            let active = ACTIVE_PER_REQUEST + self.congestion.delay(now) * ACTIVE_PER_DELAY;
            team.state.lock().prolong_activity(active, now);
            return Arc::clone(team);
        }
        if teams.len() >= TEAMS_MAX {
            teams.retain(|_, team| {
                Arc::strong_count(team) > 1
                    || team.state.lock().bucket.empty_at() + ACTIVE_MAX > now
            });
        }
        let bucket = LeakyBucket::new(BURST, now);
        let state = Mutex::new(State { bucket, active_until: now + ACTIVE_PER_REQUEST });
        let team = Team {
            cores: self.cores,
            state,
            line: tokio::sync::Mutex::default(),
            waiting: TaskTracker::new(),
        };
        Arc::clone(teams.entry(owner.clone()).or_insert_with(|| Arc::new(team)))
    }

    /// How long the team's bucket must drain before the next request, if at all.
    fn wait_for(&self, team: &Arc<Team>, now: Instant) -> Option<Duration> {
        let mut state = team.state.lock();
        let overflow = state.bucket.overflow(now)?;

        let is_active =
            |other: &Arc<Team>| !Arc::ptr_eq(other, team) && other.state.lock().active_until > now;
        if self.congestion.is_present(now) {
            // The lock of all teams is taken before that of one.
            drop(state);
            if self.teams.lock().values().any(is_active) {
                return Some(overflow);
            }
            state = team.state.lock();
        }

        // What it has used so far has delayed nobody.
        state.bucket.cap_overflow(Duration::ZERO, now);
        None
    }
}

impl Team {
    fn charge(&self, time: Duration, now: Instant) {
        let mut state = self.state.lock();
        state.bucket.fill(time * PARTS / self.cores, now);
        state.bucket.cap_overflow(DEBT_MAX, now);
    }
}

/// Charges one request to its team, from when that is known.
#[derive(Default)]
pub(crate) struct Meter(OnceLock<Charge>);

struct Charge {
    team: Arc<Team>,
    /// The events of a watch or a followed log are free: no wait of the team would slow them.
    is_endless: bool,
    began: Instant,
}

impl Meter {
    pub(super) fn start(&self, team: Arc<Team>, is_endless: bool, began: Instant) {
        self.0.get_or_init(|| Charge { team, is_endless, began });
    }

    /// Runs the request's handler, and charges for the time in which it is polled.
    pub(crate) fn run<T>(
        &self,
        mut handler: impl Future<Output = T> + Unpin,
    ) -> impl Future<Output = T> + Unpin {
        poll_fn(move |context| {
            let began = Instant::now();
            let polled = Pin::new(&mut handler).poll(context);
            self.charge(|now| now - began);
            polled
        })
    }

    /// Charges for a request's body.
    pub(super) fn received(&self, bytes: usize) {
        if bytes > 0 {
            self.charge(|_| cost_of(bytes));
        }
    }

    /// Charges for a search of logs. Its work is done by kubelets, and one of them is on this machine.
    pub(crate) fn searched(&self, time: Duration) {
        self.charge(|_| time.min(COST_OF_SEARCH_MAX));
    }

    /// Charges for the response's body: for a small one now, for another while it is sent.
    pub(crate) fn finish(self, response: Response<Body>) -> Response<Body> {
        let Some(Charge { team, is_endless, began }) = self.0.into_inner() else {
            return response;
        };
        let now = Instant::now();
        team.state.lock().prolong_activity(now - began, now);

        if is_endless {
            return response;
        }
        let length = http_body::Body::size_hint(response.body()).exact();
        if let Some(Ok(bytes @ 0..=SMALL_BODY_BYTES)) = length.map(usize::try_from) {
            team.charge(cost_of(bytes), now);
            return response;
        }
        response.map(|body| Charged { body, team }.boxed_unsync())
    }

    /// Charges the team, if there is one. `time` is given the present instant.
    fn charge(&self, time: impl FnOnce(Instant) -> Duration) {
        if let Some(Charge { team, .. }) = self.0.get() {
            let now = Instant::now();
            team.charge(time(now), now);
        }
    }
}

fn cost_of(bytes: usize) -> Duration {
    Duration::from_nanos(bytes as u64 * NANOS_PER_BYTE)
}

struct Charged {
    body: Body,
    team: Arc<Team>,
}

impl http_body::Body for Charged {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body, team } = self.get_mut();
        let began = Instant::now();
        let polled = Pin::new(body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            let now = Instant::now();
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            team.charge(now - began + cost_of(bytes), now);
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

    fn owner(name: &str) -> Owner {
        Owner::Namespace(name.into())
    }

    /// For 100 s a loop tries a request in each tick, and another team one of `cost` in every
    /// `period` ticks. Probes are late by `lateness`. Returns how many of the loop's are let in.
    fn admitted(cost: Duration, period: u32, lateness: Duration) -> usize {
        let server = two_cores();
        let start = Instant::now();
        let request = |name, cost, now| {
            let team = server.team(&owner(name), now);
            server.wait_for(&team, now).is_none().then(|| team.charge(cost, now))
        };
        let run_tick = |tick: u32| {
            let now = start + TICK * tick;
            server.congestion.record(lateness, now);
            if tick.is_multiple_of(period) {
                request("other", cost, now).expect("it never waits");
            }
            request("loop", TICK, now)
        };
        (0..1000).filter_map(run_tick).count()
    }

    #[test]
    fn a_loop_is_slowed_only_while_a_team_that_needs_little_waits() {
        let little = TICK / 100;
        let late = TICK / 10;
        assert_eq!(admitted(little, 1, late), 260, "a burst, and a quarter of a core");
        assert_eq!(admitted(little, 1, Duration::from_millis(2)), 1000, "threads are free");
        assert_eq!(admitted(TICK, 1, late), 1000, "both need much");
        assert!(admitted(little, 30, late) > 960, "one read in three seconds");
        assert!(admitted(little, 3, TICK) < 300, "its requests are rare because they wait");
    }

    #[tokio::test]
    async fn a_request_that_waits_too_long_is_told_the_limit() {
        let (server, heavy, now) = (two_cores(), owner("heavy"), Instant::now());
        let team = server.team(&heavy, now);
        team.charge(Duration::from_secs(3600), now);
        server.team(&owner("light"), now + Duration::from_secs(3600));
        server.congestion.record(TICK, now + Duration::from_secs(3600));
        assert_eq!(server.wait_for(&team, now), Some(DEBT_MAX));
        let refusal = server.admit(&heavy, Duration::ZERO).await.err().expect("refused");
        assert!(refusal.code == 429 && refusal.message.contains("1/8 of the 2 cores"), "{refusal}");
    }

    #[test]
    fn the_buckets_of_inactive_teams_are_dropped() {
        let (server, start) = (two_cores(), Instant::now());
        for tick in 0..3000 {
            server.team(&owner(&tick.to_string()), start + TICK * tick);
            assert!(server.teams.lock().len() <= TEAMS_MAX);
        }
    }
}
