//! The Raft thread: one current-thread runtime for openraft's tasks, the batcher and the links.
//!
//! Starting builds openraft on the adapters, writes the initial membership on a new member, and
//! campaigns at once if this member is the only voter. Then the thread waits for three things: a
//! durable checkpoint (which lets openraft take a snapshot and purge), a shutdown request, and the
//! end of openraft. A storage error ends openraft and is reported as it is. A panic aborts the
//! process, because shared state may be half changed.

use super::forward::Forwarder;
use super::handle::{BACKLOG_MAX, Handle, Stop};
use super::heartbeats::Heartbeats;
use super::inbound::Inbound;
use super::leadership::Progress;
use super::log_store::LogStore;
use super::machine::{Checkpoints, Machine, StateMachine};
use super::members::{ChangeRequest, MembershipChanger};
use super::network::Network;
use super::peers::{PeerHandler, Peers};
use super::propose::{self, Proposal};
use super::reads::{READS_WAITING_MAX, ReadIndexer};
use super::replies::Caller;
use super::types::{Peer, Types};
use super::{
    check_quorum, confirm, election, failover, read_ahead, unapplied_auth, unapplied_leases,
    watchdog,
};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::{Raft, SnapshotPolicy};
use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;
use store_engine::limits::PROPOSALS_WAITING_MAX;
use store_engine::logging;
use store_engine::wal::writer::AbortOnPanic;
use store_engine::wal::{self, Wal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn;
use tokio_util::sync::CancellationToken;

/// Changes of members that may wait: operators make them by hand, one at a time.
const CHANGES_WAITING_MAX: usize = 16;

/// The configuration of a Raft member.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// This member.
    pub id: u64,
    /// The initial membership, used only on the member's first start. Empty when it joins an
    /// existing cluster, whose leader sends the membership.
    pub members: BTreeMap<u64, Peer>,
    /// `--force-new-cluster`: drop all other members from the membership.
    pub bereft: bool,
    pub heartbeat: Duration,
    /// The shortest time without a leader before a member stands for election; the longest is less than
    /// half as much again.
    pub election_timeout: Duration,
    /// How long a caller waits for a response.
    pub request_timeout: Duration,
    /// The size of a log segment, which bounds an entry.
    pub segment_bytes: u64,
    /// Entries that are kept behind a checkpoint for members which are a little behind.
    pub catch_up_entries: u64,
    /// The first proposal number. Random, to tell this run's proposals from those of earlier runs
    /// in the log.
    pub first_request: u64,
}

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the Raft thread cannot be started")]
    Thread(#[source] io::Error),
    #[error("the stored state cannot be used")]
    State(#[source] io::Error),
    #[error(
        "the log ends at entry {last}, but the database is at entry {applied}: log files are missing"
    )]
    LogBehind { last: u64, applied: u64 },
    #[error(
        "the log begins after entry {purged}, but the database is at entry {applied}: data files are missing"
    )]
    DataBehind { purged: u64, applied: u64 },
    #[error("member {id:x} is not part of the cluster it should form")]
    NotMember { id: u64 },
    #[error("the consensus configuration is invalid: {0}")]
    Config(String),
    #[error("consensus cannot start: {0}")]
    Raft(String),
}

type Node<S> = Raft<Types, Machine<S>>;

/// Starts the member on its own thread and returns once Raft runs.
pub async fn start<S: StateMachine>(
    config: RaftConfig,
    wal: Wal,
    machine: S,
    peers: impl Peers,
) -> Result<Handle, StartError> {
    let (proposals, proposed) = mpsc::channel(PROPOSALS_WAITING_MAX);
    let (reads, reading) = mpsc::channel(READS_WAITING_MAX);
    let (changes, changing) = mpsc::channel(CHANGES_WAITING_MAX);
    let (report, stopped) = watch::channel(None);
    let waiting = Arc::new(AtomicUsize::new(0));
    let progress = Arc::new(Progress::new(config.id).with_first_proposal_id(config.first_request));
    let stop = CancellationToken::new();
    let id = config.id;
    let request_timeout = config.request_timeout;
    let (started, outcome) = oneshot::channel();

    let member = Member {
        config,
        wal,
        progress: progress.clone(),
        proposed,
        waiting: waiting.clone(),
        reading,
        changing,
        stop: stop.clone(),
        report,
    };

    // Stops the thread if the caller gives up before Raft runs.
    let unfinished = stop.clone().drop_guard();
    let spawned = thread::Builder::new().name("raft".into()).spawn(move || {
        let _guard = AbortOnPanic("the Raft thread");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime {
            Ok(runtime) => {
                let report_exit = runtime.block_on(member.run(machine, peers, started));
                // openraft's remaining tasks hold the log and the database, and so the directory
                // locks.
                drop(runtime);
                report_exit();
            }
            Err(error) => drop(started.send(Err(StartError::Thread(error)))),
        }
    });
    spawned.map_err(StartError::Thread)?;

    let ended = |_| StartError::Raft("its thread ended".to_owned());
    let (inbound, runtime) = outcome.await.map_err(ended)??;
    unfinished.disarm();
    Ok(Handle {
        inbound: Some(inbound),
        runtime,
        proposals,
        waiting,
        reads,
        changes,
        progress,
        request_timeout,
        stop,
        stopped,
        id,
    })
}

/// The parts of a [`Handle`] that the thread makes.
type Started = (Weak<dyn PeerHandler>, tokio::runtime::Handle);

/// Everything the thread owns.
struct Member {
    config: RaftConfig,
    wal: Wal,
    progress: Arc<Progress>,
    proposed: mpsc::Receiver<Proposal>,
    waiting: Arc<AtomicUsize>,
    reading: mpsc::Receiver<Caller>,
    changing: mpsc::Receiver<ChangeRequest>,
    stop: CancellationToken,
    report: watch::Sender<Option<Stop>>,
}

impl Member {
    /// Runs Raft until it stops. Returns a function that reports the stop or the failed start; call
    /// it after all resources are released.
    async fn run<S: StateMachine>(
        self,
        machine: S,
        peers: impl Peers,
        started: oneshot::Sender<Result<Started, StartError>>,
    ) -> Box<dyn FnOnce()> {
        let checkpoints = machine.checkpoints();
        let log = LogStore::new(self.wal.clone(), self.progress.clone());
        match self.start_raft(log.clone(), machine, peers.clone()).await {
            Ok(raft) => self.serve(raft, log, checkpoints, peers, started).await,
            Err(error) => {
                self.wal.close();
                Box::new(move || drop(started.send(Err(error))))
            }
        }
    }

    /// Runs the tasks around a started Raft until it stops.
    async fn serve<S: StateMachine>(
        self,
        raft: Node<S>,
        log: LogStore,
        checkpoints: S::Checkpoints,
        peers: impl Peers,
        started: oneshot::Sender<Result<Started, StartError>>,
    ) -> Box<dyn FnOnce()> {
        let progress = self.progress;
        let RaftConfig { segment_bytes, heartbeat, election_timeout, request_timeout, .. } =
            self.config;
        let forwarder = Forwarder {
            raft: raft.clone(),
            progress: progress.clone(),
            peers: peers.clone(),
            request_timeout,
        };
        let (heartbeats, deliver_heartbeats) = Heartbeats::new(raft.clone(), progress.clone());
        let reads = ReadIndexer {
            raft: raft.clone(),
            progress: progress.clone(),
            peers: peers.clone(),
            heartbeats: heartbeats.clone(),
            election_timeout,
        };
        let snapshot_receiver = Arc::default();
        let inbound: Arc<dyn PeerHandler> = Arc::new(Inbound {
            raft: raft.clone(),
            progress: progress.clone(),
            heartbeats,
            checkpoints: checkpoints.clone(),
            snapshot_receiver: Arc::clone(&snapshot_receiver),
            election_timeout,
            request_timeout,
        });
        let changes = MembershipChanger {
            raft: raft.clone(),
            progress: progress.clone(),
            election_timeout,
            request_timeout,
        };

        // Ends only with the runtime: apply may wait for it, and openraft's shutdown for apply.
        spawn(watchdog::run(
            progress.clone(),
            self.wal.clone(),
            checkpoints.clone(),
            election_timeout,
        ));
        let helpers = [
            spawn(propose::batch(self.proposed, self.waiting, forwarder, segment_bytes)),
            spawn(reads.run(self.reading)),
            spawn(watchdog::hand_over(progress.clone(), peers.clone(), election_timeout)),
            spawn(failover::run(raft.clone(), progress.clone(), peers.clone(), election_timeout)),
            spawn(read_ahead::run(progress.clone(), log.clone(), checkpoints.clone())),
            spawn(confirm::request_acks(progress.clone(), peers)),
            spawn(changes.run(self.changing)),
            spawn(deliver_heartbeats),
            spawn(unapplied_auth::run(progress.clone(), log.clone())),
            spawn(unapplied_leases::inherit(progress.clone(), log.clone(), heartbeat)),
            spawn(check_quorum::watch(raft.clone(), progress.clone(), heartbeat, election_timeout)),
            spawn(election::run(raft.clone(), progress.clone(), election_timeout)),
            spawn(snapshot_receiver.expire_partial()),
        ];

        // The send fails only if the caller gave up, and then it has cancelled `stop`.
        drop(started.send(Ok((Arc::downgrade(&inbound), tokio::runtime::Handle::current()))));
        let log = Log { wal: &self.wal, log, catch_up_entries: self.config.catch_up_entries };
        let stop = supervise(&raft, log, checkpoints, &progress, self.stop).await;

        drop(inbound);
        helpers.iter().for_each(tokio::task::JoinHandle::abort);
        shut_down(raft).await;
        self.wal.close();
        let report = self.report;
        Box::new(move || drop(report.send_replace(Some(stop))))
    }

    /// Builds openraft on the adapters and makes sure that there is a configuration.
    async fn start_raft<S: StateMachine>(
        &self,
        mut log: LogStore,
        machine: S,
        peers: impl Peers,
    ) -> Result<Node<S>, StartError> {
        let id = self.config.id;
        let config = Arc::new(openraft_config(&self.config)?);

        // The log and the state machine must fit together before openraft reads them.
        if let Some(checkpoint) = machine.checkpoints().durable() {
            self.wal.covered(checkpoint.index);
        }
        machine.stay_behind(&self.wal);
        let machine = Machine::new(machine, self.progress.clone()).map_err(StartError::State)?;
        if let Some(installed) = machine.installed() {
            log.align_with_snapshot(installed).await.map_err(StartError::State)?;
        }
        check_log_matches_state(&self.wal, &machine)?;
        if self.config.bereft
            && let Some(peer) = self.config.members.get(&id)
        {
            log.force_new_cluster(id, peer.clone()).await.map_err(StartError::State)?;
        }

        let progress = Arc::clone(&self.progress);
        let network: Network<_, S::Checkpoints> =
            Network { peers, progress, snapshots: PhantomData };
        let machine = machine.with_log(log.clone());
        let raft = Raft::new(id, config, network, log, machine).await;
        let raft = raft.map_err(|error| match error {
            RaftError::APIError(error) => StartError::Config(error.to_string()),
            RaftError::Fatal(error) => StartError::Raft(fatal_text(&error)),
        })?;

        let formed_before = raft.is_initialized().await;
        let formed_before = formed_before.map_err(|error| StartError::Raft(fatal_text(&error)))?;
        if !formed_before && !self.config.members.is_empty() {
            if !self.config.members.contains_key(&id) {
                return Err(StartError::NotMember { id });
            }
            // A sole voter elects itself with this entry. In a larger cluster each member writes
            // the same one.
            let formed = raft.initialize(self.config.members.clone()).await;
            formed.map_err(|error| StartError::Raft(error.to_string()))?;
        }

        let known = raft.with_raft_state(|state| {
            [state.membership_state.committed().clone(), state.membership_state.effective().clone()]
        });
        for known in known.await.map_err(|error| StartError::Raft(fatal_text(&error)))? {
            if let Some(at) = known.log_id() {
                self.progress.configured(known.membership(), at.index);
            }
        }

        if formed_before && self.progress.is_sole_voter() {
            // Nobody else can lead: there is no reason to wait for a timeout.
            let elected = raft.trigger().elect(false).await;
            elected.map_err(|error| StartError::Raft(fatal_text(&error)))?;
        }
        Ok(raft)
    }
}

async fn shut_down<S: StateMachine>(raft: Node<S>) {
    if let Err(error) = raft.shutdown().await {
        logging::error!(%error, "a consensus task panicked; the process cannot go on");
        std::process::abort();
    }
}

/// Fails if the log and the state machine do not overlap: entries between them are lost, or one of
/// the two belongs to another member or time.
pub(crate) fn check_log_matches_state<S: StateMachine>(
    wal: &Wal,
    machine: &Machine<S>,
) -> Result<(), StartError> {
    let state = wal.state();
    let last = state.last.map_or(0, |last| last.index);
    let applied = machine.applied().unwrap_or(0);
    match state.purged {
        _ if applied > last && machine.installed().is_none() => {
            Err(StartError::LogBehind { last, applied })
        }
        Some(wal::LogId { index: purged, .. }) if purged > applied => {
            Err(StartError::DataBehind { purged, applied })
        }
        _ => Ok(()),
    }
}

fn openraft_config(config: &RaftConfig) -> Result<openraft::Config, StartError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    // openraft's timers are off (see `election`). What is left of this range are the deadline of a
    // vote, and the leader's lease, which must end before a follower campaigns.
    let election_timeout_max = millis(election::leader_lease(config.election_timeout));
    let election_timeout_min = election_timeout_max.saturating_sub(1);

    let config = openraft::Config {
        // This interval is also the deadline of a heartbeat's reply, and etcd's users set theirs to
        // about one round trip. So this is as long as allowed, and `check_quorum` sends
        // the heartbeats.
        heartbeat_interval: election_timeout_min.saturating_sub(1).max(1),
        enable_tick: false,
        enable_elect: false,
        election_timeout_min,
        election_timeout_max,
        // A checkpoint that became durable asks for a snapshot; a count of entries never does.
        snapshot_policy: SnapshotPolicy::Never,
        // How many entries to keep depends on their size: the log knows, and asks for each purge.
        max_in_snapshot_log_to_keep: u64::MAX,
        // Our state machine is durable only as far as its last checkpoint.
        enable_leader_restore: Some(false),
        // The core sends no heartbeats while this queue is full. So a leader that applies a long
        // entry refuses proposals sooner than that.
        state_machine_channel_size: Some(BACKLOG_MAX + BACKLOG_MAX / 2),
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| StartError::Config(error.to_string()))
}

/// The parts of the log that purging needs.
struct Log<'a> {
    wal: &'a Wal,
    log: LogStore,
    catch_up_entries: u64,
}

/// The message of a member that stops because it has lost entries: it could help to elect a leader
/// without them.
const REVERTED: &str = "the log lacks entries that this member has acknowledged. Was the raft log \
    corrupted, truncated, or lost?";

/// Purges the log after each checkpoint, until the member is stopped or fails.
async fn supervise<S: StateMachine>(
    raft: &Node<S>,
    log: Log<'_>,
    mut checkpoints: S::Checkpoints,
    progress: &Progress,
    stop: CancellationToken,
) -> Stop {
    let mut snapshots = raft.watch_snapshot_progress();
    loop {
        // An error of openraft's means that its core has ended, which the next turn reports.
        tokio::select! {
            () = stop.cancelled() => return Stop::Asked,
            () = progress.reverted.cancelled() => {
                let remedy = store_engine::remedy::remedies().replace_data;
                return Stop::Failed(format!("{REVERTED} {remedy}"));
            }
            next = checkpoints.next() => {
                if let Err(failure) = next {
                    return Stop::Failed(failure.to_string());
                }
                if let Some(durable) = checkpoints.durable() {
                    log.wal.covered(durable.index);
                }
                drop(raft.trigger().snapshot().await);
            }
            covered = snapshots.next() => {
                // Ends only with openraft's core.
                let Ok(covered) = covered else { return Stop::Failed(shutdown_reason(raft)) };
                let Some(covered) = covered else { continue };
                // What openraft has seen as a snapshot may have been read for another member.
                let durable = checkpoints.durable().map_or(0, |durable| durable.index);
                let upto = log.log.purgeable(covered.index.min(durable), log.catch_up_entries);
                if upto > 0 {
                    drop(raft.trigger().purge_log(upto).await);
                }
            }
        }
    }
}

/// Why openraft's core ended, from its last metrics.
fn shutdown_reason<S: StateMachine>(raft: &Node<S>) -> String {
    match &raft.metrics().borrow_watched().running_state {
        Err(error) => fatal_text(error),
        Ok(()) => "consensus has ended".to_owned(),
    }
}

fn fatal_text(error: &Fatal<Types>) -> String {
    match error {
        // Keep only the disk's error; openraft's context is of no use to operators.
        Fatal::StorageError(error) => {
            let text = error.to_string();
            text.rsplit_once("Error: ").map_or(&*text, |(_, fault)| fault).to_owned()
        }
        Fatal::Panicked => "a consensus task panicked".to_owned(),
        Fatal::Stopped => "consensus was stopped".to_owned(),
    }
}
