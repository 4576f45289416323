//! One member, put together: the composition root.
//!
//! Starting goes bottom-up (disk, log, machine, raft, leases, listeners); stopping is the same list
//! backwards with deadlines. A program that embeds a store uses what the `store` binary uses:
//! [`Node::start`], [`Node::connect`] for a client without a socket, and [`Node::shutdown`].

mod backup;
mod bootstrap;
mod data;
mod history;
mod listeners;
mod managed;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use store_config::{BackupConfig, Config, ConfigError, StorageKind};
use store_engine::command::{Command, Outcome, Refusal, Revision, Sender};
use store_engine::engine::{Applied, Observer, Reader};
use store_engine::fault::{Fault, StopReason};
use store_engine::limits::{ABANDONED_WAITERS_MAX, SPILL_LAST_DEADLINE};
use store_engine::random::Random;
use store_engine::wal;
use store_raft::{self as raft, Peer, RaftConfig, Unavailable};
use store_server::auth::{Gate, TokenError};
use store_server::ids::Ids;
use store_server::listen::{Threads, Workers};
use store_server::metrics::Metrics;
use store_server::rpc::{self, Leases, Member, Router, SharedHub};
use store_server::slow::Slow;
use store_server::tasks::Tasks;
use store_server::tls::TlsError;
use store_tools::backup::{Monitor, Status as BackupStatus};
use store_tools::offline::{TakeoverError, rejoin};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};

use self::backup::Backup;
use self::bootstrap::{Bootstrapped, PendingCheck};
use self::listeners::Listeners;
use crate::changes::Changes;
use crate::cluster::{self, corruption, repair};
use crate::compactor::Compactor;

/// Why a node cannot start: one line, with causes as sources.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A directory cannot be made or used.
    #[error("{path}: {reason}", path = .path.display())]
    Directory {
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A directory of etcd's cannot be taken over.
    #[error("{}", .path.display())]
    Takeover {
        /// Which.
        path: PathBuf,
        /// Why not, and what to do.
        #[source]
        reason: TakeoverError,
    },
    /// `--initial-cluster-state=existing` without data and without peers.
    #[error("--initial-cluster-state=existing: --initial-cluster names no other member")]
    Joining,
    /// The member cannot found or join a cluster as it was asked to.
    #[error(transparent)]
    Cluster(#[from] ConfigError),
    /// The data cannot be opened.
    #[error(transparent)]
    Engine(#[from] Fault),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] wal::Fault),
    /// Consensus cannot start.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
    /// Certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Tokens cannot be made or checked.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// An address is taken, or not ours.
    #[error("{0}")]
    Listen(String),
    /// Threads or runtimes cannot be made.
    #[error("cannot start the client workers")]
    Workers(#[source] io::Error),
    /// The member came up and cannot serve.
    #[error("the member cannot serve: {0}")]
    Unavailable(Unavailable),
}

/// A running member.
pub struct Node {
    member: Arc<Member>,
    workers: Workers,
    threads: Threads,
    tasks: Tasks,
    addresses: Vec<SocketAddr>,
    /// The data outlive the process.
    persistent: bool,
    backup: Backup,
    /// The earliest time to stop for a repair.
    repair_at: Instant,
}

/// The components that see every applied entry, before its callers get their responses.
#[derive(Clone)]
struct ApplyObservers {
    watching: Arc<SharedHub>,
    leases: Arc<Leases>,
    gate: Arc<Gate>,
    metrics: Arc<Metrics>,
    slow: Arc<Slow>,
    changes: Arc<Changes>,
    backup: Arc<Monitor>,
}

impl ApplyObservers {
    fn new(config: &Config, reader: &Reader, gate: Gate, log: wal::Tail) -> Self {
        gate.caught_up(reader.view().auth());
        let lease_checkpoints = config.gates.enabled(store_config::Gate::LeaseCheckpoint);
        let backup = Arc::new(Monitor::new(config.cluster.backup.as_ref(), reader, log));
        Self {
            watching: Arc::new(SharedHub::new(reader.view().revision())),
            leases: Arc::new(Leases::new(lease_checkpoints)),
            gate: Arc::new(gate),
            metrics: Arc::new(Metrics::new(config.http.metrics_extensive, Some(backup.clone()))),
            slow: Arc::new(Slow::new(config.slow)),
            changes: Arc::new(Changes::new(reader.clone())),
            backup,
        }
    }

    fn on_applied(&self, commands: &[Command], applied: &mut Applied, took: Duration) {
        self.backup.applied(commands, applied);
        self.watching.publish(std::mem::take(&mut applied.events));
        rpc::observe(&self.leases, commands, &applied.outcomes);
        self.gate.observe(commands, &applied.outcomes);
        self.changes.applied(commands, &applied.outcomes);
        let slow = self.slow.apply(commands.len(), took);
        self.metrics.applied(commands, &applied.outcomes, took, slow);
    }
}

/// What happens on the applying thread after each entry.
struct Applying {
    observers: ApplyObservers,
    checkpoints: CountedCheckpoints,
}

impl Applying {
    fn new(config: &Config, reader: &Reader, observers: &ApplyObservers) -> Self {
        let checkpoints = CountedCheckpoints::new(config, reader.clone());
        Self { observers: observers.clone(), checkpoints }
    }
}

impl Observer for Applying {
    fn applied(&mut self, commands: &[Command], applied: &mut Applied, took: Duration) {
        self.observers.on_applied(commands, applied, took);
        if commands.iter().any(|command| matches!(command.parts().1, Command::Auth(_))) {
            self.observers.gate.caught_up(self.checkpoints.reader.view().auth());
        }
        self.checkpoints.applied(applied.index);
    }

    fn wants_replaced(&self) -> bool {
        self.observers.watching.wants_previous()
    }

    fn reads_large_deletes(&self) -> bool {
        true
    }

    fn read_large_delete(&mut self) -> Result<(), Fault> {
        self.observers.watching.publish_large_delete(&self.checkpoints.reader.view())
    }

    fn installed(&mut self) {
        // Leases are counted by the leader, which never installs a snapshot.
        self.observers.watching.jump(self.checkpoints.reader.view().revision());
        self.observers.gate.forget_all();
        self.observers.gate.caught_up(self.checkpoints.reader.view().auth());
        self.observers.changes.alarms();
        self.observers.backup.installed(&self.checkpoints.reader);
    }
}

/// What a single voter waits between becoming leader and serving, at most.
const READY_DEADLINE: Duration = Duration::from_secs(60);

impl Node {
    /// Starts a member and returns once it serves. In a cluster it serves before it has found its
    /// peers: until then serializable reads work, and other requests wait ([`Node::ready`]).
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_boxed(config).await
    }

    /// An async function is compiled in each crate that awaits it.
    #[inline(never)]
    fn start_boxed(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::assemble(config))
    }

    async fn assemble(config: Config) -> Result<Self, StartError> {
        let gate = gate(&config)?;
        // Sockets first: a port in use must be reported before any data are touched.
        let listeners = Listeners::bind(&config).await?;
        let random = Random::from_system();
        let Bootstrapped { engine, wal, ids, peers, members, check, repair_at } =
            Box::pin(bootstrap::bootstrap(&config, &listeners, &random)).await?;
        let reader = engine.reader();

        let observers = ApplyObservers::new(&config, &reader, gate, wal.tail());
        let tasks = Tasks::new();
        let stop = CancellationToken::new();
        let wal_timings = wal.timings();
        let applying = Box::new(Applying::new(&config, &reader, &observers));
        let deadline = Duration::from_secs(5) + 2 * config.raft.election_timeout;
        let raft_config = raft_config(&config, ids, members, deadline, &random);
        let transport = rpc::Transport::new(peers.clone(), config.raft.election_timeout);
        let raft =
            raft::start_member(raft_config, wal, engine, applying, transport.boxed()).await?;
        // Dropping this future stops everything it has started.
        let unfinished = [stop.clone().drop_guard(), raft.stop_on_drop()];

        let (abandoned_waiters, abandoned) = mpsc::channel(ABANDONED_WAITERS_MAX);
        let member = Arc::new(Member {
            abandoned_waiters,
            ids,
            quota_bytes: config.disk.quota_bytes,
            lease_ttl_min: lease_ttl_min(config.raft.election_timeout),
            reader,
            raft,
            peers,
            links: transport.links,
            promotions: 0.into(),
            wal: wal_timings,
            hashes: rpc::HashKvCache::default(),
            gates: config.gates.clone(),
            watching: Arc::clone(&observers.watching),
            leases: Arc::clone(&observers.leases),
            ready: CancellationToken::new(),
            stopping: stop.child_token(),
            stopping_peers: stop,
            drains: tokio::sync::watch::Sender::default(),
            slow_reads: rpc::slow_reads(),
            catch_ups: rpc::catch_ups(),
            snapshots: rpc::snapshot::turns(),
            random,
            gate: Arc::clone(&observers.gate),
            deadline,
            election_timeout: config.raft.election_timeout,
            requests: config.requests,
            config: config.member.clone(),
            cluster: config.cluster.clone(),
        });
        let served = serve(&member, &config, observers.clone(), abandoned, listeners, &tasks).await;
        let (workers, threads, addresses, published) = match served {
            Ok(served) => served,
            Err(error) => {
                drop(unfinished);
                tasks.finish().await;
                member.raft.stopped().await;
                return Err(error);
            }
        };

        start_cluster_tasks(&member, &config, published, check, &tasks);
        for guard in unfinished {
            guard.disarm();
        }
        let persistent = config.disk.storage == StorageKind::Disk;
        let backup = Backup::start(&member, &config, observers.backup);
        Ok(Self { member, workers, threads, tasks, addresses, persistent, backup, repair_at })
    }

    /// Closes all TLS connections within four election timeouts, after their running calls. A
    /// certificate is checked only in the handshake, so this ends the access of a CA that was removed.
    #[doc(hidden)]
    pub fn drain_tls_connections(&self) {
        self.member.drains.send_modify(|drains| drains.closing = std::mem::take(&mut drains.open));
    }

    /// Whether a connection from before [`Self::drain_tls_connections`] is still open.
    #[doc(hidden)]
    pub fn is_draining(&self) -> bool {
        !self.member.drains.borrow().closing.is_empty()
    }

    /// Waits until the member has caught up with a majority that knows its client URLs.
    pub async fn ready(&self) {
        self.member.ready.cancelled().await;
    }

    /// The state of the continuous backup, if one is configured.
    pub fn backup_status(&self) -> Option<BackupStatus> {
        self.backup.status()
    }

    /// Starts, replaces or stops this member's continuous backup, for a program that keeps the
    /// settings itself: the store neither replicates nor remembers them. Call it on every member,
    /// soon after each start. A backup that runs gets a few seconds to save its last changes.
    pub fn set_backup(&self, config: Option<BackupConfig>) -> BoxFuture<'_, ()> {
        Box::pin(self.backup.replace(config))
    }

    /// A client in this process: gRPC over a pipe instead of a socket.
    pub fn connect(&self) -> Channel {
        let workers = self.workers.clone();
        rpc::channel::lazy(&Endpoint::from_static("http://in-process"), move || {
            let workers = workers.clone();
            async move { workers.pipe().await }
        })
    }

    /// A function that answers unary gRPC calls in the caller's task, without the HTTP/2 and the
    /// changes of thread of [`Node::connect`]. A stream would keep a stopped store's files open.
    pub fn unary_handler(
        &self,
    ) -> impl Fn(http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> + use<> {
        let workers = Arc::new(self.workers.clone());
        move |request| Arc::clone(&workers).call(request)
    }

    /// Functions that answer `KV.Txn` and `Watch.Watch` in the caller's task, without encoding. A
    /// watch requires a leader. Unless it is polled or dropped, it keeps a stopped store's files open.
    ///
    /// From now on a sole voter gathers the writes of a burst for a few milliseconds.
    #[doc(hidden)]
    pub fn typed_handlers(&self) -> (rpc::TxnHandler, rpc::WatchHandler) {
        self.member.raft.delay_commits();
        self.workers.embedded_client().into_handlers()
    }

    /// The ports it listens on, in the order of the configured client URLs, then the HTTP-only ones,
    /// then the metrics and the peer URLs: what port 0 became. Sockets in the file system are not among them,
    /// and a port with both schemes comes once, for its `https` URL.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Looks once for the members that are not at their peer URLs, also at the `candidates`, and
    /// calls them where they answer over TLS. They learn that this member is at `own_url`.
    #[doc(hidden)]
    pub fn locate_peers<'a>(
        &'a self,
        own_url: &'a str,
        candidates: Vec<String>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.member.locate_peers(own_url, candidates))
    }

    /// The space quota that is in force, as far as this member has applied the log.
    #[doc(hidden)]
    pub fn quota_bytes(&self) -> Option<u64> {
        self.member.quota_in_force()
    }

    /// What [`Node::failed`] says of a member that was removed, which is no failure of its own.
    pub const REMOVED: &str = rpc::REMOVED;

    /// What [`Node::failed`] says of a member that only has to be shut down and started again.
    #[doc(hidden)]
    pub const REPAIR: &str = "this member's files are damaged; its next start fetches new ones";

    /// Waits until the member has stopped by itself, or has nothing more to do, and says why.
    pub async fn failed(&self) -> String {
        match self.stopped().await {
            StopReason::Removed => Self::REMOVED.to_owned(),
            StopReason::Repair => Self::REPAIR.to_owned(),
            StopReason::Failed(reason) => reason,
        }
    }

    /// [`Node::failed`], for callers that decide by the reason.
    #[doc(hidden)]
    pub async fn stopped(&self) -> StopReason {
        let mut fault = self.member.reader.fault();
        let repair_at = self.repair_at;
        let reason = tokio::select! {
            () = cluster::removed(&self.member) => return StopReason::Removed,
            verdict = cluster::fence::verdict(&self.member) => return verdict,
            () = repair::wait_until_due(&self.member, repair_at).boxed(), if self.persistent => {
                return StopReason::Repair;
            }
            stopped = self.member.raft.stopped() => match stopped {
                raft::Stop::Asked => std::future::pending().await,
                raft::Stop::Failed(reason) => reason,
            },
            fault = fault.wait_for(Option::is_some) => match fault.as_deref() {
                Ok(Some(fault)) => fault.to_string(),
                _ => std::future::pending().await,
            },
        };

        let is_damaged = matches!(*self.member.reader.fault().borrow(), Some(Fault::Damaged(_)));
        if is_damaged && self.persistent && repair::prepare_restart(&self.member, repair_at).await {
            tracing::error!(reason, "the store cannot go on with these files");
            return StopReason::Repair;
        }
        StopReason::Failed(reason)
    }

    /// Transfers leadership, answers the requests in flight, and then stops the peer port, Raft and
    /// storage. Acknowledged writes are already durable; within a deadline they are also spilled,
    /// so that the next start need not replay them.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_in_order())
    }

    async fn stop_in_order(self) {
        let raft = &self.member.raft;
        cluster::step_down(raft).await;
        let term = raft.status().term;
        self.member.stopping.cancel();
        self.workers.clients_drained().await;
        if raft.status().term != term {
            // This member may have won an election meanwhile.
            cluster::step_down(raft).await;
        }
        self.member.stopping_peers.cancel();
        self.tasks.finish().await;
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || threads.join()).await;
        drop(joined);
        self.backup.stop().await;
        if self.persistent {
            write_out(&self.member.reader).await;
        }
        raft.shutdown().await;
    }
}

/// Starts serving, once Raft runs. The returned flag says whether the member has already published
/// its attributes.
async fn serve(
    member: &Arc<Member>,
    config: &Config,
    observers: ApplyObservers,
    abandoned: mpsc::Receiver<rpc::queue::AbandonedWaiter>,
    listeners: Listeners,
    tasks: &Tasks,
) -> Result<(Workers, Threads, Vec<SocketAddr>, bool), StartError> {
    let raft = &member.raft;
    let reader = &member.reader;
    let stop = &member.stopping;
    let mut leadership = raft.subscribe();
    let extend = config.raft.election_timeout;
    let ApplyObservers { leases, metrics, slow, .. } = observers;
    let alone = raft.is_sole_voter();
    if alone {
        // Nobody else can lead, so there is nothing to serve before this one does.
        // An entry that cannot be replayed stops the member, and only the engine knows why.
        let cause = |error| reader.fault().borrow().clone().map_or(error, StartError::Engine);
        await_leadership(raft).await.map_err(cause)?;
        leadership.mark_unchanged();
        leases.promote(raft.status().term, raft, reader, extend);
        cluster::publish(member).await.map_err(StartError::Unavailable).map_err(cause)?;
    } else {
        leadership.mark_changed();
    }

    // Renewals need the lessor until the last one is answered.
    let drained = &member.stopping_peers;
    tasks.spawn(
        "lease leadership",
        Arc::clone(&leases).follow_leadership(
            leadership,
            raft.clone(),
            reader.clone(),
            extend,
            drained.clone(),
        ),
    );
    tasks.spawn(
        "abandoned waiters",
        rpc::queue::remove_abandoned(abandoned, raft.clone(), stop.clone()),
    );
    tasks.spawn(
        "lease checkpoints",
        Arc::clone(&leases).run_checkpoints(raft.clone(), drained.clone()),
    );
    tasks.spawn("lease clock", leases.run_expiry(raft.clone(), reader.clone(), drained.clone()));
    tasks.spawn("compaction log", log_compactions(reader.clone(), stop.clone()));
    let compactor = Compactor::new(config.compaction);
    tasks.spawn("compaction", compact(compactor, Arc::clone(member), stop.clone()));
    let router = Router::new(Arc::clone(member), metrics, &config.listen, &config.http, slow);
    let (workers, threads) = Workers::start(&Arc::new(router)).map_err(StartError::Workers)?;
    let addresses = listeners.serve(&workers, tasks);
    Ok((workers, threads, addresses, alone))
}

/// Starts what a member does for its cluster.
fn start_cluster_tasks(
    member: &Arc<Member>,
    config: &Config,
    published: bool,
    check: PendingCheck,
    tasks: &Tasks,
) {
    let own = || Arc::clone(member);
    let spawn = |what, task: BoxFuture<'static, ()>| {
        tasks.spawn(what, member.stopping.clone().run_until_cancelled_owned(task).map(drop));
    };
    spawn("damage", cluster::damage::report(own()).boxed());
    spawn("probes", cluster::probe(own()).boxed());
    spawn("clocks", rpc::compare_clocks(own()).boxed());
    spawn("links", rpc::link::maintain(own()));
    spawn("fence", cluster::fence::run(own()).boxed());
    if let Some(path) = config.cluster.desired_members_file.clone() {
        let asks = cluster::managed::ask_if_removed(own(), path.clone(), rpc::Dialer::new(config));
        spawn("early removal", asks.boxed());
        spawn("desired members", cluster::managed::remove_unlisted(own(), path).boxed());
        spawn("removal", managed::mark_when_removed(own(), config.disk.data_dir.clone()).boxed());
    }
    if let Some(delay) = config.cluster.auto_defrag_delay {
        member.reader.shrink_after(delay);
    }
    if let Some(every) = config.cluster.checks.corruption {
        spawn("corruption check", corruption::periodic_check(own(), every).boxed());
    }
    if config.gates.enabled(store_config::Gate::CompactHashCheck) {
        let every = config.cluster.checks.compaction;
        spawn("compaction hash check", corruption::compact_hash_check(own(), every).boxed());
    }
    let member = own();
    let data_dir = config.disk.data_dir.clone();
    let publishing = async move {
        if !published {
            cluster::publish_with_retry(&member).await;
            member.raft.joined().await;
        }
        tracing::info!(
            member = format!("{:x}", member.ids.member.0),
            cluster = format!("{:x}", member.ids.cluster),
            "ready to serve client requests"
        );
        member.ready.cancel();
        if check != PendingCheck::None {
            corruption::check_until_confirmed(&member, check == PendingCheck::Repaired).await;
        }
        if check == PendingCheck::Repaired
            && let Err(error) = rejoin::done(&data_dir)
        {
            tracing::warn!(%error, "cannot remove the marker that made this member rejoin");
        }
    };
    spawn("introduction", publishing.boxed());
}

/// Writes everything applied, so that the next start needs no log for it, unless that times out or
/// fails.
async fn write_out(reader: &Reader) {
    let mut durable = reader.durable();
    let mut fault = reader.fault();
    let wanted = reader.request_checkpoint();
    let written = async {
        tokio::select! {
            written = durable.wait_for(|durable| durable.index >= wanted) => drop(written),
            failed = fault.wait_for(Option::is_some) => drop(failed),
        }
    };
    if tokio::time::timeout(SPILL_LAST_DEADLINE, written).await.is_err() {
        tracing::info!("the last changes stay in the log; the next start replays them");
    }
}

/// Builds the authenticator. A required client certificate also identifies its user.
fn gate(config: &Config) -> Result<Gate, TokenError> {
    let names_count = config.listen.tls.as_ref().is_some_and(|tls| tls.client_cert_auth);
    Gate::new(&config.auth, names_count)
}

fn raft_config(
    config: &Config,
    ids: Ids,
    members: BTreeMap<u64, Peer>,
    request_timeout: Duration,
    random: &Random,
) -> RaftConfig {
    RaftConfig {
        id: ids.member.0,
        members,
        bereft: config.cluster.force_new_cluster,
        heartbeat: config.raft.heartbeat,
        election_timeout: config.raft.election_timeout,
        request_timeout,
        segment_bytes: data::segment_bytes(config),
        catch_up_entries: config.cluster.catch_up_entries,
        first_request: u64::from_le_bytes(random.secret()),
    }
}

/// etcd's rule: one and a half election timeouts, in whole seconds.
fn lease_ttl_min(election_timeout: Duration) -> i64 {
    let seconds = election_timeout.mul_f64(1.5).as_millis().div_ceil(1000);
    i64::try_from(seconds).expect("the election timeout is below a minute")
}

async fn await_leadership(raft: &raft::Handle) -> Result<(), StartError> {
    match tokio::time::timeout(READY_DEADLINE, raft.ready()).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(unavailable)) => Err(StartError::Unavailable(unavailable)),
        Err(_) => Err(StartError::Unavailable(Unavailable::NoLeader { leader: None })),
    }
}

/// `--snapshot-count`: asks for a checkpoint after so many entries, besides those that the engine
/// makes by size and age.
struct CountedCheckpoints {
    reader: Reader,
    every: u64,
    asked_at: u64,
}

impl CountedCheckpoints {
    fn new(config: &Config, reader: Reader) -> Self {
        let asked_at = reader.applied().unwrap_or(0);
        Self { reader, every: config.disk.snapshot_count, asked_at }
    }

    fn applied(&mut self, index: u64) {
        if index - self.asked_at >= self.every {
            self.asked_at = index;
            self.reader.request_checkpoint();
        }
    }
}

/// Logs when a compaction is physically complete, and after a start the last one that is.
async fn log_compactions(reader: Reader, stop: CancellationToken) {
    let mut durable = reader.durable();
    durable.mark_changed();
    let mut told = Revision(0);
    while let Some(Ok(())) = stop.run_until_cancelled(durable.changed()).await {
        let now = durable.borrow().compacted;
        let previous = std::mem::replace(&mut told, now);
        if previous < now {
            tracing::info!("compact-revision" = now.0, "finished scheduled compaction");
        }
    }
}

/// Compacts by itself, by the configured rule, while this member leads.
async fn compact(mut compactor: Compactor, member: Arc<Member>, stop: CancellationToken) {
    let Some(every) = compactor.every() else { return };
    let zero = Instant::now();
    loop {
        tokio::select! {
            () = tokio::time::sleep(every) => {}
            () = stop.cancelled() => return,
        }
        if !member.raft.status().is_leader {
            continue;
        }
        let current = member.reader.view().revision();
        let now = zero.elapsed();
        let Some(at) = compactor.tick(now, current) else { continue };
        match member.raft.propose(Command::Compact(at).by(Sender::Store)).await {
            Ok(Outcome { result: Ok(_), .. }) => {
                tracing::info!(revision = at.0, "compacted automatically");
                compactor.done(now, at);
            }
            // A client has compacted as far or further meanwhile.
            Ok(Outcome { result: Err(Refusal::Compacted { .. }), .. }) => compactor.done(now, at),
            Ok(Outcome { result: Err(refusal), .. }) => {
                tracing::warn!(%refusal, "automatic compaction has failed; retrying soon");
            }
            Err(error) => {
                tracing::warn!(%error, "automatic compaction has failed; retrying soon");
            }
        }
    }
}
