//! The gRPC services, one file each, and the router in front of them.
//!
//! - [`convert`]: protobuf ⇄ the store's types, with all validation that needs no data.
//! - [`status`]: the one place that knows gRPC codes and etcd's texts.
//! - [`authorise`]: authentication and authorization; every RPC passes there first.
//! - [`Member`]: what a service needs: the reader, the way into the log, watches, leases.
//! - [`peer`]: the protocol between the members of a cluster.
//! - [`unary`]: reads and answers unary calls; [`rows`]: encodes range responses.
//! - [`Router`]: from an HTTP request to a service, with the rules that cut across all of them:
//!   `hasleader`, panics that become errors, counters.

mod auth;
mod authorise;
mod backlog;
pub mod channel;
mod cluster;
pub(crate) mod convert;
mod counted;
mod deadline;
mod discovery;
mod election;
mod fingerprint;
mod follow;
mod gateway;
mod hashes;
mod health;
mod kv;
mod lease;
mod lock;
pub mod logged;
mod maintenance;
mod members;
mod peer;
pub mod queue;
mod quota;
mod router;
mod rows;
pub mod snapshot;
pub(crate) mod status;
mod unary;
mod watch;
mod watching;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use proto::etcdserverpb as pb;
use store_config::{ClusterConfig, FeatureGates, MemberConfig, RequestConfig};
use store_engine::command::{Command, Outcome, Response, Revision};
use store_engine::engine::Reader;
use store_engine::fault::Error;
use store_engine::limits::{CATCH_UPS_MAX, SLOW_READS_MAX};
use store_engine::machine;
use store_engine::random::Random;
use store_engine::wal::timings::Timings;
use store_raft::{self as raft, Peers as _, Unavailable};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub(crate) use authorise::{Caller, Credentials};
pub(crate) use backlog::{Backlog, OutgoingChunk};
pub use discovery::DiscoveryClient;
pub use fingerprint::Fingerprint;
pub(crate) use gateway::ThroughGateway;
pub use hashes::HashKvCache;
pub use lease::{Leases, observe};
pub use maintenance::{API_VERSION, SERVER_VERSION};
pub(crate) use peer::{CONVERTED, PROTOCOL, PeerStats, SnapshotStats, WAITING};
pub use peer::{
    ClusterInfo, Dialer, FetchedSnapshot, History, HistoryRecord, MemberInfo, MoveState,
    PeerClient, Transport, compare_clocks, link,
};
pub(crate) use router::embedded::EmbeddedClient;
pub use router::embedded::{TxnHandler, WatchHandler};
pub(crate) use router::{PendingResponse, ReceivedAt, Reply};
pub use router::{Router, Surface};
pub use status::REMOVED;
pub use watching::SharedHub;

use crate::auth::Gate;
use crate::ids::Ids;

/// The state that all services share.
pub struct Member {
    pub ids: Ids,
    pub config: MemberConfig,
    pub cluster: ClusterConfig,
    pub requests: RequestConfig,
    pub quota_bytes: Option<u64>,
    /// The shortest time to live a lease is granted, in seconds.
    pub lease_ttl_min: i64,
    pub reader: Reader,
    pub raft: raft::Handle,
    /// The client for the other members.
    pub peers: PeerClient,
    pub links: link::Links,
    /// Learners that this member has promoted as the leader.
    pub promotions: AtomicU64,
    pub wal: Arc<Timings>,
    pub hashes: HashKvCache,
    pub gates: FeatureGates,
    pub watching: Arc<SharedHub>,
    pub leases: Arc<Leases>,
    /// Callers that gave up waiting for a lock or an election.
    pub abandoned_waiters: mpsc::Sender<queue::AbandonedWaiter>,
    /// Cancelled when this member has caught up with a majority for the first time since its start.
    pub ready: CancellationToken,
    /// Cancelled when the member begins to drain its clients.
    pub stopping: CancellationToken,
    /// Cancelled once the clients are drained: their requests need the peers until then.
    pub stopping_peers: CancellationToken,
    /// Tells the TLS connections and the links that are open to finish their calls and close.
    pub drains: tokio::sync::watch::Sender<crate::tasks::Drains>,
    /// Permits for [`Self::slow_read`].
    pub slow_reads: Arc<Semaphore>,
    /// Permits for reading history on behalf of lagging watchers.
    pub catch_ups: Arc<Semaphore>,
    /// Permits for sending snapshots.
    pub snapshots: Arc<Semaphore>,
    pub random: Random,
    /// Checks passwords, and issues and validates tokens.
    pub gate: Arc<Gate>,
    pub election_timeout: Duration,
    /// How long a request may wait for a response.
    pub deadline: Duration,
}

impl Member {
    /// A header that names a revision.
    pub(crate) fn header(&self, revision: Revision) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.ids.cluster,
            member_id: self.ids.member.0,
            revision: revision.0,
            raft_term: self.raft.status().term,
        }
    }

    /// A header with the newest revision.
    fn header_now(&self) -> pb::ResponseHeader {
        self.header(self.reader.view().revision())
    }

    /// Authorizes a command, proposes it to Raft, and waits until this member has applied it.
    /// `bytes` is the request's size on the wire.
    async fn propose(
        &self,
        caller: Caller,
        command: Command,
        bytes: usize,
    ) -> Result<(Revision, Response), Status> {
        if self.raft.is_learner() {
            return Err(status::learner());
        }
        if bytes > self.requests.max_bytes {
            return Err(status::invalid(convert::Invalid::TooLarge));
        }

        if self.check(&caller, &command).is_err() {
            // A permission that was granted a moment ago may not have reached this member yet.
            self.linearize().await.map_err(status::unavailable)?;
            self.allow(&caller, &command)?;
        }

        let space = machine::space(&command);
        if space > 0 && !self.has_room(space) {
            Box::pin(self.refuse_if_full(space)).await?;
        }

        // The state machine authorizes the command again, and needs its sender for that.
        let command = match caller.into_sender() {
            Some(sender) => command.by(sender),
            None => command,
        };

        // A large delete takes bounded memory only if it has a log entry to itself.
        let is_alone = self.reader.may_be_large_delete(&command);
        let proposed = self.raft.propose_one(command, is_alone).await;
        let Outcome { revision, result } = proposed.map_err(status::unavailable)?;
        let response = result.map_err(status::refusal)?;
        Ok((revision, response))
    }

    /// Waits for ReadIndex: afterwards local state includes every write acknowledged before the
    /// call.
    ///
    /// A learner waits only as long as an election may take. Nothing keeps it from falling far
    /// behind, and its clients should go on to another endpoint before their own deadlines.
    pub async fn linearize(&self) -> Result<(), Unavailable> {
        let is_learner = self.raft.is_learner();
        let time_limit = if is_learner { 2 * self.election_timeout } else { self.deadline };
        self.raft.read_index_within(time_limit).await
    }

    /// Like [`Self::linearize`], but only for users and roles, which a long entry does not hold up.
    async fn linearize_auth(&self) -> Result<(), Unavailable> {
        let auth_applied = async {
            let index = self.wait_until_only_busy().await;
            self.raft.wait_for_auth_commands(index).await;
        };
        tokio::select! {
            biased;
            linearized = self.linearize() => linearized,
            () = Box::pin(auth_applied) => Ok(()),
        }
    }

    /// Returns a read index once this member is found in one long entry, not stalled, and under a
    /// leader that a quorum confirms.
    pub(crate) async fn wait_until_only_busy(&self) -> u64 {
        let raft = &self.raft;
        // After a start the member must first catch up.
        self.ready.cancelled().await;
        loop {
            let applied = raft.status().applied;
            tokio::time::sleep(self.election_timeout / 5).await;
            if !raft.watchdog().is_applying_long() || raft.status().applied != applied {
                continue;
            }

            let index = match self.remote_leader() {
                Some(leader) => self.peers.read_index(&leader).await.ok().flatten(),
                None => raft.confirm_leadership(self.election_timeout).await.ok(),
            };
            if let Some(index) = index
                && raft.watchdog().check_health().is_ok()
            {
                return index;
            }
        }
    }

    /// Waits until a log entry is applied here, for an election timeout at most.
    async fn wait_applied(&self, entry: u64) {
        let deadline = tokio::time::Instant::now() + self.election_timeout;
        while self.raft.status().applied < entry && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Runs a read that may be slow or touch the disk on a blocking thread. At most
    /// [`SLOW_READS_MAX`] run at a time. With a `backlog`, first waits, without holding a permit,
    /// until the client has read its earlier responses.
    pub(crate) async fn slow_read<T: Send + 'static>(
        &self,
        backlog: Option<&Backlog>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let permit = loop {
            if let Some(backlog) = backlog {
                backlog.room().await;
            }
            let permit = Arc::clone(&self.slow_reads).acquire_owned().await.expect("never closed");
            if backlog.is_none_or(|backlog| !backlog.is_full()) {
                break permit;
            }
        };
        run_blocking(permit, read).await
    }

    /// Runs one catch-up step of a watch. Steps take milliseconds and have their own permits, so a
    /// lagging watcher does not queue behind large ranges.
    async fn catch_up<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let permit = Arc::clone(&self.catch_ups).acquire_owned().await.expect("never closed");
        run_blocking(permit, read).await
    }
}

/// Runs a read on a blocking thread, beside the runtimes that serve clients. The permit is given back
/// when it is done.
async fn run_blocking<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    // The permit is held until the result is back and has been counted.
    let done = tokio::task::spawn_blocking(move || (read(), permit)).await;
    done.map(|(response, _permit)| response).map_err(|_| status::handler_panicked())
}

/// The permits for slow reads.
pub fn slow_reads() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(SLOW_READS_MAX))
}

/// The permits for catch-up steps.
pub fn catch_ups() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(CATCH_UPS_MAX))
}

/// The status for a failed read.
fn read_error(error: Error) -> Status {
    match error {
        Error::Refused(refusal) => status::refusal(refusal),
        Error::Failed(fault) => status::fault(&fault),
    }
}
