//! The Lease service, and the shell around the lessor: its clock, and the task that proposes the
//! revocation of expired leases. [`renewal`] decides when a renewal may be acknowledged.
//!
//! The lock is std's, for unwind safety: a handler's panic is caught, and only poisoning keeps the
//! member from going on with a half-changed lessor.

mod renewal;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use prost::Message as _;
use proto::etcdserverpb as pb;
use store_engine::command::{Command, LeaseId, Outcome, Refusal, Response as Answer, Sender};
use store_engine::engine::Reader;
use store_engine::fault::Error;
use store_engine::limits::{
    LEASE_REVOKES_IN_FLIGHT_MAX, LEASE_REVOKES_PER_SECOND, LEASE_TTL_SECONDS_MAX,
};
use store_engine::machine::auth::needs::{KeyAccess, Requirement};
use store_raft::{self as raft, PeerAddress, Unavailable};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{Caller, Credentials, Member, read_error, run_blocking, status};
use crate::lessor::{Lessor, Remaining};
use crate::tasks::grace_period;

/// Wait before retrying while there is no leader to track leases.
const LEADER_PAUSE: Duration = Duration::from_millis(20);

/// Renewals of one stream that are under way together, and so share a confirmation of the leader.
const RENEWALS_IN_FLIGHT_MAX: usize = 64;

/// Renewals of one stream that may wait while later ones are answered. etcd's Go client repeats an
/// unanswered renewal twice a second.
const RENEWALS_OVERTAKEN_MAX: usize = 512;

/// A lease that another member had at the entry `applied` or a later one.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerLease {
    pub(super) applied: u64,
    /// As granted, in seconds.
    pub(super) ttl: i64,
}

/// The lessor with a clock.
#[derive(Debug)]
pub struct Leases {
    state: Mutex<State>,
    makes_checkpoints: bool,
    /// A lease was added to [`State::checkpoints_to_clear`].
    clear_requested: Notify,
    /// The origin of the lessor's clock.
    epoch: tokio::time::Instant,
    /// A deadline may be nearer than the revoker thinks, or a lease has gone.
    changed: Notify,
    /// The one permit for [`Member::attached_keys`].
    key_reads: Arc<Semaphore>,
    /// For the metrics.
    renewed: AtomicU64,
    expired: AtomicU64,
}

/// The lessor, and its decisions that the log may not have yet. Those outlast a demotion.
#[derive(Debug, Default)]
struct State {
    lessor: Lessor,
    /// The term of the last promotion.
    term: u64,
    /// Expired leases whose revocation was proposed in that term. A regained quorum revives none.
    ended: BTreeSet<LeaseId>,
    /// Leases with a proposed checkpoint that the log has neither taken nor refused.
    checkpoints_in_flight: BTreeSet<LeaseId>,
    /// Leases whose checkpoint holds up a renewal.
    checkpoints_to_clear: BTreeSet<LeaseId>,
}

impl Leases {
    /// `checkpoints` turns on lease checkpointing.
    pub fn new(checkpoints: bool) -> Self {
        Self {
            state: Mutex::new(State { lessor: Lessor::new(checkpoints), ..State::default() }),
            makes_checkpoints: checkpoints,
            clear_requested: Notify::new(),
            epoch: tokio::time::Instant::now(),
            changed: Notify::new(),
            key_reads: Arc::new(Semaphore::new(1)),
            renewed: AtomicU64::new(0),
            expired: AtomicU64::new(0),
        }
    }

    fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under this lock ends the process")
    }

    /// Makes this member the primary lessor, extending all leases by an election timeout. The
    /// leases are read under the lock, so a concurrent grant or revocation is either included or
    /// reported afterwards.
    pub fn promote(&self, term: u64, raft: &raft::Handle, reader: &Reader, extend: Duration) {
        let mut state = self.lock();
        if state.term != term {
            state.term = term;
            state.ended.clear();
        }

        // A renewal may have been acknowledged since a checkpoint that an unapplied entry replaces.
        let replaced = raft.leases_with_unapplied_checkpoints();
        let leases = reader.leases().into_iter();
        let leases =
            leases.map(|(id, ttl, left)| (id, ttl, if replaced.contains(&id) { 0 } else { left }));

        let State { lessor, ended, .. } = &mut *state;
        lessor.promote(leases, self.now(), extend);
        ended.iter().for_each(|id| lessor.expire(*id, self.now()));
        drop(state);
        self.changed.notify_waiters();
    }

    /// Promotes and demotes the lessor on each later change of leadership, until stopped.
    pub async fn follow_leadership(
        self: Arc<Self>,
        mut leadership: tokio::sync::watch::Receiver<raft::Leadership>,
        raft: raft::Handle,
        reader: Reader,
        extend: Duration,
        stop: CancellationToken,
    ) {
        loop {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                () = stop.cancelled() => return,
            }
            let now = *leadership.borrow_and_update();
            if now.ready {
                self.promote(now.term, &raft, &reader, extend);
            } else {
                self.lock().lessor.demote();
                self.changed.notify_waiters();
            }
        }
    }

    /// Whether this member is the primary lessor.
    pub(super) fn leading(&self) -> bool {
        self.lock().lessor.leading()
    }

    /// The remaining TTL of a lease. The outer `None`: this member is not the primary; the inner:
    /// no such lease.
    pub(super) fn remaining(&self, id: LeaseId) -> Option<Option<Remaining>> {
        let state = self.lock();
        state.lessor.leading().then(|| state.lessor.remaining(id, self.now()))
    }

    /// How often leases were renewed, and how many expired, since the start.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.renewed.load(Ordering::Relaxed), self.expired.load(Ordering::Relaxed))
    }

    /// A grant was applied.
    pub(crate) fn granted(&self, id: LeaseId, seconds: i64) {
        self.lock().lessor.granted(id, seconds, self.now());
        self.changed.notify_waiters();
    }

    /// A revocation was applied.
    pub(crate) fn revoked(&self, id: LeaseId) {
        let mut state = self.lock();
        state.lessor.revoked(id);
        state.ended.remove(&id);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Lease checkpoints were applied.
    fn checkpointed(&self, checkpoint_list: &[(LeaseId, i64)]) {
        let mut state = self.lock();
        let now = self.now();
        checkpoint_list
            .iter()
            .for_each(|(id, seconds)| state.lessor.checkpointed(*id, *seconds, now));
    }

    /// Decides, as the leader of `term`, to revoke a lease if it is still expired.
    fn end_if_expired(&self, id: LeaseId, term: u64) -> bool {
        let mut state = self.lock();
        let is_expired = state.term == term && state.lessor.is_expired(id, self.now());
        if is_expired {
            state.ended.insert(id);
        }
        is_expired
    }

    /// Proposes revocations of expired leases, rate-limited, until stopped.
    pub async fn run_expiry(
        self: Arc<Self>,
        raft: raft::Handle,
        reader: Reader,
        stop: CancellationToken,
    ) {
        const ROUND: Duration = Duration::from_millis(100);
        const PER_ROUND: usize = LEASE_REVOKES_PER_SECOND / 10;
        while !stop.is_cancelled() {
            let term = raft.status().term;
            let expired = self.lock().lessor.expired(self.now(), PER_ROUND);
            // A deposed leader must not revoke leases that the new leader keeps alive, so it runs a
            // ReadIndex first. The new leader may have served that, so this member must also still
            // lead in the same term. Otherwise the lessor retries later.
            let leads = || {
                let now = raft.status();
                now.is_leader && now.term == term
            };
            if !expired.is_empty() && raft.read_index().await.is_ok() && leads() {
                self.expired.fetch_add(expired.len() as u64, Ordering::Relaxed);
                let revoke = |id| {
                    let revoke = Command::LeaseRevoke(id).by(Sender::Store);
                    let is_alone = reader.may_be_large_delete(&revoke);
                    raft.propose_as_leader(term, revoke, is_alone)
                };
                // A leader that lost and regained its quorum meanwhile has restarted all deadlines.
                let expired = expired.into_iter().filter(|id| self.end_if_expired(*id, term));
                let _ = stream::iter(expired.map(revoke))
                    .buffer_unordered(LEASE_REVOKES_IN_FLIGHT_MAX)
                    .count()
                    .await;
            }
            let changed = self.changed.notified();
            let due = self.lock().lessor.next_due();
            let pause = async {
                tokio::time::sleep(ROUND).await;
                match due {
                    Some(due) => tokio::time::sleep_until(self.epoch + due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = pause => {}
                () = changed => tokio::time::sleep(ROUND).await,
                () = stop.cancelled() => {}
            }
        }
    }
}

pub(super) struct LeaseService(pub(super) Arc<Member>);

#[tonic::async_trait]
impl pb::lease_server::Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let caller = self.0.caller(&request)?;
        let request = request.into_inner();
        if request.ttl > LEASE_TTL_SECONDS_MAX {
            return Err(status::refusal(Refusal::LeaseTtlTooLarge));
        }
        let ttl = request.ttl.max(self.0.lease_ttl_min);
        let id = match request.id {
            0 => self.0.random.lease_id(),
            id => id,
        };
        let grant = Command::LeaseGrant { id: LeaseId(id), ttl };
        let (revision, _) = self.0.propose(caller, grant, request.encoded_len()).await?;
        let header = Some(self.0.header(revision));
        Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = self.0.caller(&request)?;
        let request = request.into_inner();
        let revoke = Command::LeaseRevoke(LeaseId(request.id));
        let (revision, _) = self.0.propose(caller, revoke, request.encoded_len()).await?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.0.header(revision)) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let member = Arc::clone(&self.0);
        let credentials = Arc::new(Credentials::of(&request));
        let state = (member.stopping.clone(), request.into_inner(), true);
        let requests = stream::try_unfold(state, |(stopping, mut requests, is_first)| async move {
            // Many clients open a stream for each renewal, which a stop must not fail.
            let stopped = async {
                match is_first {
                    true => grace_period(&stopping).await,
                    false => stopping.cancelled().await,
                }
            };
            let request = tokio::select! {
                biased;
                request = requests.message() => request?,
                () = stopped => return Err(status::unavailable(Unavailable::Stopped)),
            };
            Ok(request.map(|request| (request.id, (stopping, requests, false))))
        });

        // The error that ends the requests must not overtake a renewal.
        let (fail, failure) = mpsc::channel::<Status>(1);
        let ids = requests.filter_map(move |id: Result<i64, Status>| {
            ready(id.map_err(|status| drop(fail.try_send(status))).ok())
        });
        let renewals = ids.map(move |id| {
            let member = Arc::clone(&member);
            let credentials = Arc::clone(&credentials);
            async move { member.keep_alive(&credentials, id).await }
        });
        let responses = run_renewals(renewals, self.0.election_timeout / 4);
        Ok(Response::new(responses.chain(ReceiverStream::new(failure).map(Err)).boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = self.0.caller(&request)?;
        let request = request.into_inner();
        let id = LeaseId(request.id);
        // Only keys and permissions come from this member's own data.
        let needs_data = request.keys || self.0.reader.auth_enabled();
        tokio::select! {
            biased;
            linearized = self.0.linearize() => linearized.map_err(status::unavailable)?,
            () = self.0.raft.watchdog().wait_until_sidelined(), if !needs_data => {}
        }
        self.0.allow(&caller, &Requirement::Login)?;
        if request.keys {
            self.0.allow(&caller, &Requirement::Lease(KeyAccess::Read, id))?;
        }
        let remaining = self.0.time_to_live(id).await.map_err(status::unavailable)?;
        let view = self.0.reader.view();
        let header = Some(self.0.header(view.revision()));
        let Some(Remaining { left, granted }) = remaining else {
            let unknown = pb::LeaseTimeToLiveResponse {
                header,
                id: request.id,
                ttl: -1,
                ..Default::default()
            };
            return Ok(Response::new(unknown));
        };
        let keys = if request.keys { self.0.attached_keys(caller, id).await? } else { Vec::new() };
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: seconds(left),
            granted_ttl: seconds(granted),
            keys,
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let caller = self.0.caller(&request)?;
        self.0.allow(&caller, &Requirement::Login)?;
        let ids = match self.0.leases.leading() {
            true => self.0.leases.lock().lessor.by_deadline(),
            // Only the leader knows which ends first.
            false => self.0.reader.leases().into_iter().map(|(id, ..)| id).collect(),
        };
        for id in &ids {
            self.0.allow(&caller, &Requirement::Lease(KeyAccess::Read, *id))?;
        }
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header: Some(self.0.header_now()), leases }))
    }
}

/// Answers the renewals of a stream in order, except that one which takes longer than `patience` is
/// overtaken. It may wait for a long entry, and clients put all their leases on one stream.
fn run_renewals<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    renewals: impl Stream<Item = F> + Send + 'static,
    patience: Duration,
) -> BoxStream<'static, T> {
    let attempts = renewals.map(Box::pin).map(move |mut renewal| async move {
        let response = tokio::time::timeout(patience, &mut renewal).await;
        response.map_err(|_| renewal)
    });
    let responses = attempts.buffered(RENEWALS_IN_FLIGHT_MAX).map(|attempt| async move {
        match attempt {
            Ok(response) => response,
            Err(overtaken) => overtaken.await,
        }
    });
    responses.buffer_unordered(RENEWALS_OVERTAKEN_MAX).boxed()
}

impl Member {
    /// The keys of a lease. Only the state machine is sure to have them, so a blocking thread waits
    /// for it. The entry that it waits for may attach keys, which are authorized too.
    async fn attached_keys(&self, caller: Caller, id: LeaseId) -> Result<Vec<Bytes>, Status> {
        let reader = self.reader.clone();
        let by = caller.into_sender();
        let read = move || -> Result<Vec<Bytes>, Error> {
            let (auth, leases) = reader.copy_lease(id)?;
            let need = Requirement::Lease(KeyAccess::Read, id);
            auth.permits(by.as_ref(), need, &leases).map_err(Refusal::from)?;
            Ok(leases.get(id).into_iter().flat_map(|lease| &lease.keys).cloned().collect())
        };

        let permit = Arc::clone(&self.leases.key_reads).acquire_owned().await;
        run_blocking(permit.expect("never closed"), read).await?.map_err(read_error)
    }

    /// Answers one request of a keep-alive stream.
    async fn keep_alive(
        &self,
        credentials: &Credentials,
        id: i64,
    ) -> Result<pb::LeaseKeepAliveResponse, Status> {
        self.refresh_token(credentials).await;
        // Keeping a lease alive keeps its keys alive, so it needs permission on them.
        let caller = self.authenticate_caller(credentials)?;
        self.allow(&caller, &Requirement::Login)?;
        self.allow(&caller, &Requirement::Lease(KeyAccess::Write, LeaseId(id)))?;
        // The header comes first: a client must not see a renewal at a revision at which the
        // lease was gone.
        let header = Some(self.header_now());
        let ttl = self.renew(LeaseId(id)).await.map_err(status::unavailable)?;
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }

    /// A deposed leader must not promise a TTL that the new leader does not know of. So each
    /// renewal waits for a quorum, as a linearizable read does. It waits for apply only if another
    /// member may have acknowledged the lease's grant or revocation ahead of this one.
    pub(super) async fn confirm_lease(&self, id: LeaseId) -> Result<(), Unavailable> {
        if self.raft.may_skip_read_index() {
            return Ok(());
        }
        let term = self.raft.status().term;
        self.raft.confirm_leadership(self.election_timeout).await?;
        let is_known = !self.raft.is_revoking(id) && self.leases.remaining(id).flatten().is_some();
        let round = if is_known { Ok(()) } else { self.linearize().await };
        let now = self.raft.status();
        if !now.is_leader || now.term != term {
            return Err(Unavailable::NoLeader { leader: None });
        }
        round
    }

    /// Renews a lease at the leader.
    async fn renew(&self, id: LeaseId) -> Result<i64, Unavailable> {
        let renewed = async {
            loop {
                match self.renew_locally(id).await {
                    Err(Unavailable::NoLeader { .. }) => {}
                    renewed => return renewed,
                }
                let mut leadership = self.raft.subscribe();
                if let Some(leader) = self.remote_leader() {
                    let requested = self.peers.renew_lease(&leader, id, self.deadline);
                    // A leader that hangs is not waited for once there is another.
                    let response = tokio::select! {
                        response = requested => response.ok().flatten(),
                        _ = leadership.changed() => None,
                    };
                    if let Some(left) = response {
                        return Ok(left.map_or(0, |left| seconds(left.granted)));
                    }
                }
                tokio::time::sleep(LEADER_PAUSE).await;
            }
        };
        let renewed = tokio::time::timeout(self.deadline, renewed).await;
        renewed.unwrap_or(Err(Unavailable::Timeout))
    }

    /// The remaining TTL of a lease, by the leader's clock; `None` if there is no such lease.
    async fn time_to_live(&self, id: LeaseId) -> Result<Option<Remaining>, Unavailable> {
        let told = async {
            loop {
                // The lessor is demoted slightly after this member loses the leadership.
                if self.raft.status().is_leader
                    && self.confirm_lease(id).await.is_ok()
                    && let Some(remaining) = self.leases.remaining(id)
                {
                    return remaining;
                }
                if let Some(leader) = self.remote_leader()
                    && let Ok(Some(left)) = self.peers.lease_time_to_live(&leader, id).await
                {
                    return left;
                }
                tokio::time::sleep(LEADER_PAUSE).await;
            }
        };
        tokio::time::timeout(self.deadline, told).await.map_err(|_| Unavailable::Timeout)
    }

    /// The leader, if it is another member.
    pub(crate) fn remote_leader(&self) -> Option<PeerAddress> {
        let leader = self.raft.status().leader.filter(|leader| *leader != self.ids.member.0)?;
        Some(self.raft.peer_address(leader))
    }
}

/// Whole seconds, cut off as etcd cuts them.
fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

/// Reports applied lease commands to the lessor.
pub fn observe(leases: &Leases, commands: &[Command], outcomes: &[Outcome]) {
    for (command, outcome) in commands.iter().zip(outcomes) {
        match (command.parts().1, &outcome.result) {
            (Command::LeaseGrant { id, ttl }, Ok(Answer::LeaseGrant { .. })) => {
                leases.granted(*id, *ttl);
            }
            (Command::LeaseRevoke(id), Ok(_)) => leases.revoked(*id),
            (Command::LeaseCheckpoint(checkpoint_list), Ok(_)) => {
                leases.checkpointed(checkpoint_list)
            }
            _ => {}
        }
    }
}
