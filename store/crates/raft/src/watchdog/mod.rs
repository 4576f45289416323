//! The watchdog: a member whose log, apply or large messages stand still gives way to the others.
//!
//! Heartbeats are small and need no disk, so Raft alone would keep such a leader forever. Members
//! exchange their [`vitals`], and the [`detector`] finds a member *stalled*. It is *sidelined* if a
//! quorum of the others works meanwhile. A sidelined leader refuses proposals, stops its heartbeats
//! and tells a successor to campaign.
//!
//! openraft's own transfer is of no use here. It needs openraft's core, which a stall blocks; it
//! waits for entries that may never arrive; and it cannot be called off. Safety does not depend on
//! any of this: Raft allows an election at any time, and no read relies on a leader's lease.
//!
//! A blocked Raft thread or core sends no heartbeats, so the others elect a leader as after a crash.

mod detector;
mod vitals;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use store_engine::logging;
use store_engine::wal::{Vote, Wal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub(crate) use self::detector::Stall;
use self::detector::{Detector, ELECTION, FAILED, Sample};
use self::vitals::Vitals;
use super::leadership::Progress;
use super::machine::Checkpoints;
use super::peers::{PeerAddress, Peers, TransferLeader};

/// After this many missed ticks the Raft thread is blocked, and other voters have gone on without it.
const BLOCKED: usize = 3 * ELECTION;

/// The watchdog's state, for any thread.
#[derive(Default)]
pub struct Watchdog {
    detector: Mutex<Detector>,
    sidelined: watch::Sender<Option<Stall>>,
    /// When the Raft thread counts as blocked, unless it ticks again.
    blocked_at: Mutex<Option<Instant>>,
    /// Somebody has asked for this member's health since the last tick.
    is_checked: AtomicBool,
    /// An entry that may take long is being applied, or later entries wait until it is written.
    is_applying_long: AtomicBool,
}

impl Watchdog {
    pub(super) fn set_applying_long(&self, is_applying: bool) {
        self.is_applying_long.store(is_applying, Relaxed);
    }

    pub fn is_applying_long(&self) -> bool {
        self.is_applying_long.load(Relaxed)
    }

    /// This member's vitals, for a keepalive.
    pub fn vitals(&self) -> String {
        self.detector.lock().verdict.vitals.encode()
    }

    /// A keepalive has arrived on the link for small messages.
    pub fn heard_control(&self, from: u64, vitals: Option<&str>) {
        self.detector.lock().heard_control(from, vitals.and_then(Vitals::decode));
    }

    /// The link for entries has made progress.
    pub fn heard_entries(&self, from: u64) {
        self.detector.lock().heard_entries(from);
    }

    /// Why this member fails its health checks: it is sidelined, or stalled for so long that
    /// requests time out. Also has an idle log probed, for a later check.
    pub fn check_health(&self) -> Result<(), Stall> {
        self.is_checked.store(true, Relaxed);
        let failed = {
            let detector = self.detector.lock();
            if detector.verdict.vitals.waiting >= FAILED { detector.verdict.stall } else { None }
        };
        let is_blocked = self.blocked_at.lock().is_some_and(|at| at <= Instant::now());
        let blocked = is_blocked.then_some(Stall::Thread);
        self.sidelined().or(failed).or(blocked).map_or(Ok(()), Err)
    }

    /// This member's stall, while a quorum of the others works.
    pub(super) fn sidelined(&self) -> Option<Stall> {
        *self.sidelined.borrow()
    }

    pub async fn wait_until_sidelined(&self) {
        // Cannot fail: `self` owns the sender.
        drop(self.sidelined.subscribe().wait_for(Option::is_some).await);
    }

    /// Holds apply back while only this member's log is stalled. Nothing could be spilled, and
    /// answered writes would keep clients at a member that is about to stop.
    pub(super) async fn wait_for_log(&self) {
        if self.sidelined() == Some(Stall::Log) {
            drop(self.sidelined.subscribe().wait_for(|stall| *stall != Some(Stall::Log)).await);
        }
    }

    /// Whether the log has stood still for so long that requests time out.
    pub(super) fn has_log_failed(&self) -> bool {
        let verdict = &self.detector.lock().verdict;
        verdict.stall == Some(Stall::Log) && verdict.vitals.waiting >= FAILED
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.detector.lock().verdict.stall.is_some()
    }

    pub(super) fn is_peer_stalled(&self, peer: u64) -> bool {
        self.detector.lock().is_peer_stalled(peer)
    }

    /// Whether large messages to or from a peer are lost.
    pub(super) fn is_cut_from(&self, peer: u64) -> bool {
        self.detector.lock().is_cut_from(peer)
    }

    /// Returns whether to probe the log.
    fn tick(&self, sample: Sample) -> bool {
        let is_idle = sample.submitted <= sample.synced;
        let mut detector = self.detector.lock();
        let before = detector.verdict.stall;
        detector.tick(sample);
        let stall = detector.verdict.stall;
        let sidelined = if detector.verdict.successors.is_empty() { None } else { stall };
        let wants_probe = detector.wants_probe(self.is_checked.swap(false, Relaxed));
        drop(detector);

        self.sidelined.send_if_modified(|now| std::mem::replace(now, sidelined) != sidelined);
        match stall {
            _ if stall == before => {}
            Some(stall) => logging::warn!("{stall}"),
            None => logging::info!("the member is no longer stalled"),
        }
        is_idle && wants_probe
    }
}

/// Ticks until dropped.
pub(super) async fn run(
    progress: Arc<Progress>,
    wal: Wal,
    machine: impl Checkpoints,
    election_timeout: Duration,
) {
    let ticks = |count: usize| election_timeout.mul_f64(count as f64 / ELECTION as f64);
    loop {
        // A sole voter syncs its log on this thread.
        let patience = ticks(if progress.is_sole_voter() { FAILED } else { BLOCKED });
        *progress.watchdog.blocked_at.lock() = Some(Instant::now() + patience);
        sleep(ticks(1)).await;
        let steps = progress.watchdog.is_applying_long().then(|| machine.steps());
        if progress.watchdog.tick(sample(&progress, &wal, steps, election_timeout)) {
            wal.probe();
        }
    }
}

fn sample(
    progress: &Progress,
    wal: &Wal,
    steps: Option<u64>,
    election_timeout: Duration,
) -> Sample {
    let now = progress.leadership();
    let members = progress.newest();
    let voters: Vec<_> =
        members.iter().filter(|member| member.has_vote()).map(|member| member.id).collect();
    let follower = |id: &u64| {
        progress.acks.of(*id, now.term).filter(|ack| ack.sent.elapsed() <= election_timeout)?;
        Some((*id, progress.since_last_ack(*id)? <= election_timeout))
    };
    Sample {
        me: progress.me(),
        leader: now.leader,
        followers: voters.iter().filter_map(follower).collect(),
        voters,
        submitted: wal.submitted(),
        synced: wal.completed(),
        last: progress.last(),
        committed: progress.committed(),
        applied: progress.applied(),
        steps,
    }
}

/// Tells a successor to campaign whenever this member leads and is sidelined. If that fails, the
/// missing heartbeats lead to an election. Runs until dropped.
pub(super) async fn hand_over(
    progress: Arc<Progress>,
    peers: impl Peers,
    election_timeout: Duration,
) {
    let watchdog = &progress.watchdog;
    loop {
        watchdog.wait_until_sidelined().await;
        // The entries in flight arrive meanwhile.
        sleep(election_timeout / 10).await;
        let now = progress.leadership();
        let successor = watchdog.detector.lock().verdict.successors.first().copied();
        let Some(to) = successor else { continue };
        if now.leader != Some(progress.me()) {
            continue;
        }

        logging::warn!(to = format!("{to:x}"), "this member is stalled; handing leadership over");
        let vote = Vote { term: now.term, node: progress.me(), committed: true };
        let address = PeerAddress { id: to, urls: progress.urls_of(to) };
        drop(peers.transfer(&address, TransferLeader { vote, to, last: None }).await);
        sleep(election_timeout).await;
    }
}
