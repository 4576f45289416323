//! The Lease service, and the shell around the lessor: its clock, and the task that proposes the
//! revocation of expired leases.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use proto::etcdserverpb as pb;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{Credentials, Member, status};
use crate::command::{Command, LeaseId, Outcome, Refusal, Response as Answer, Sender};
use crate::engine::Reader;
use crate::lessor::{Lessor, Remaining};
use crate::limits::{LEASE_REVOKES_IN_FLIGHT_MAX, LEASE_REVOKES_PER_SECOND, LEASE_TTL_SECONDS_MAX};
use crate::machine::auth::needs::{Act, Need};
use crate::raft::{self, Place, Unavailable};

/// Before it is asked again who counts leases, while nobody does.
const LEADER_PAUSE: Duration = Duration::from_millis(20);

/// Renewals of one stream that are under way together, and so share a confirmation of the leader.
const RENEWALS_IN_FLIGHT_MAX: usize = 64;

/// The lessor with a clock.
#[derive(Debug)]
pub(crate) struct Leases {
    lessor: Mutex<Lessor>,
    /// The process's own zero.
    zero: tokio::time::Instant,
    /// A deadline may be nearer than the revoker thinks, or a lease has gone.
    changed: Notify,
    /// For the metrics.
    renewed: AtomicU64,
    expired: AtomicU64,
}

impl Leases {
    /// With or without notes of what is left of long leases.
    pub(crate) fn new(checkpoints: bool) -> Self {
        Self {
            lessor: Mutex::new(Lessor::new(checkpoints)),
            zero: tokio::time::Instant::now(),
            changed: Notify::new(),
            renewed: AtomicU64::new(0),
            expired: AtomicU64::new(0),
        }
    }

    fn now(&self) -> Duration {
        self.zero.elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, Lessor> {
        self.lessor.lock().expect("a panic under this lock ends the process")
    }

    /// This member leads from now on, with an election timeout's grace. The leases are read under
    /// the lock: a grant or revocation that is applied meanwhile is either in what is read or waits
    /// to be told after it.
    pub(crate) fn promote(&self, reader: &Reader, extend: Duration) {
        let mut lessor = self.lock();
        lessor.promote(reader.leases(), self.now(), extend);
        drop(lessor);
        self.changed.notify_waiters();
    }

    /// Starts and stops the clock with each later change of leadership, until told to stop.
    pub(crate) async fn follow_leadership(
        self: Arc<Self>,
        mut leadership: tokio::sync::watch::Receiver<raft::Leadership>,
        reader: Reader,
        extend: Duration,
        stop: CancellationToken,
    ) {
        loop {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                () = stop.cancelled() => return,
            }
            if leadership.borrow_and_update().ready {
                self.promote(&reader, extend);
            } else {
                self.lock().demote();
                self.changed.notify_waiters();
            }
        }
    }

    /// Whether this member counts.
    pub(super) fn leading(&self) -> bool {
        self.lock().leading()
    }

    /// What is left of a lease, if there is one; none where another member counts.
    pub(super) fn remaining(&self, id: LeaseId) -> Option<Option<Remaining>> {
        let lessor = self.lock();
        lessor.leading().then(|| lessor.remaining(id, self.now()))
    }

    /// How often leases were renewed, and how many expired, since the start.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.renewed.load(Ordering::Relaxed), self.expired.load(Ordering::Relaxed))
    }

    /// A grant was applied.
    pub(crate) fn granted(&self, id: LeaseId, seconds: i64) {
        self.lock().granted(id, seconds, self.now());
        self.changed.notify_waiters();
    }

    /// A revocation was applied.
    pub(crate) fn revoked(&self, id: LeaseId) {
        self.lock().revoked(id);
        self.changed.notify_waiters();
    }

    /// Notes of what is left of leases were applied.
    fn noted(&self, notes: &[(LeaseId, i64)]) {
        let mut lessor = self.lock();
        let now = self.now();
        notes.iter().for_each(|(id, seconds)| lessor.noted(*id, *seconds, now));
        drop(lessor);
        self.changed.notify_waiters();
    }

    /// Renews a lease; one that has just expired is first waited out, for its revocation is on its
    /// way. Answers the seconds to live, zero for no such lease.
    async fn renew(&self, id: LeaseId, patience: Duration) -> Result<i64, Unavailable> {
        let settled = async {
            loop {
                let changed = self.changed.notified();
                {
                    let mut lessor = self.lock();
                    if let Some(ttl) = lessor.renew(id, self.now()) {
                        self.renewed.fetch_add(1, Ordering::Relaxed);
                        return Some(seconds(ttl));
                    }
                    if !lessor.leading() {
                        return None;
                    }
                    if !lessor.is_expired(id, self.now()) {
                        return Some(0);
                    }
                }
                changed.await;
            }
        };
        let settled = tokio::time::timeout(patience, settled).await;
        settled.ok().flatten().ok_or(Unavailable::NoLeader { leader: None })
    }

    /// Proposes the revocation of expired leases and the notes of what is left of long ones, a
    /// bounded number each second, until told to stop.
    pub(crate) async fn keep_time(self: Arc<Self>, raft: raft::Handle, stop: CancellationToken) {
        const ROUND: Duration = Duration::from_millis(100);
        const PER_ROUND: usize = LEASE_REVOKES_PER_SECOND / 10;
        while !stop.is_cancelled() {
            let term = raft.status().term;
            let expired = self.lock().expired(self.now(), PER_ROUND);
            // A leader that has been replaced without knowing it must not end leases that live on
            // under the new one: it asks first. The new one may have answered, so that this member
            // must lead in the same term still. Otherwise there is a retry, by the lessor's own rule.
            let leads = || {
                let now = raft.status();
                now.is_leader && now.term == term
            };
            if !expired.is_empty() && raft.read_index().await.is_ok() && leads() {
                self.expired.fetch_add(expired.len() as u64, Ordering::Relaxed);
                let revoke =
                    |id| raft.propose_as_leader(term, Command::LeaseRevoke(id).by(Sender::Store));
                // A leader that has lost its majority meanwhile and has it back counts anew.
                let expired =
                    expired.into_iter().filter(|id| self.lock().is_expired(*id, self.now()));
                let _ = stream::iter(expired.map(revoke))
                    .buffer_unordered(LEASE_REVOKES_IN_FLIGHT_MAX)
                    .count()
                    .await;
            }
            let notes = self.lock().to_note(self.now(), PER_ROUND);
            if !notes.is_empty() {
                raft.propose_as_leader(term, Command::LeaseCheckpoint(notes).by(Sender::Store))
                    .await;
            }
            let changed = self.changed.notified();
            let due = {
                let lessor = self.lock();
                [lessor.next_due(), lessor.next_note()].into_iter().flatten().min()
            };
            let pause = async {
                tokio::time::sleep(ROUND).await;
                match due {
                    Some(due) => tokio::time::sleep_until(self.zero + due).await,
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
        let (revision, _) = self.0.propose(caller, grant, 24).await?;
        let header = Some(self.0.header(revision));
        Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = self.0.caller(&request)?;
        let id = LeaseId(request.into_inner().id);
        let (revision, _) = self.0.propose(caller, Command::LeaseRevoke(id), 16).await?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.0.header(revision)) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (member, credentials) = (Arc::clone(&self.0), Arc::new(Credentials::of(&request)));
        let state = (member.stopping.clone(), request.into_inner());
        let requests = stream::try_unfold(state, |(stopping, mut requests)| async move {
            let request = tokio::select! {
                request = requests.message() => request?,
                () = stopping.cancelled() => return Err(status::unavailable(Unavailable::Stopped)),
            };
            Ok(request.map(|request| (request.id, (stopping, requests))))
        });
        let answers = requests.map(move |id| {
            let (member, credentials) = (Arc::clone(&member), Arc::clone(&credentials));
            async move { member.keep_alive(&credentials, id?).await }
        });
        Ok(Response::new(answers.buffered(RENEWALS_IN_FLIGHT_MAX).boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = self.0.caller(&request)?;
        let request = request.into_inner();
        let id = LeaseId(request.id);
        self.0.linearize().await.map_err(status::unavailable)?;
        self.0.allow(&caller, &Need::Login)?;
        if request.keys {
            self.0.allow(&caller, &Need::Lease(Act::Read, id))?;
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
        let lease = if request.keys { self.0.reader.lease(id) } else { None };
        let keys = lease.map_or_else(Vec::new, |lease| lease.keys.into_iter().collect());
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
        self.0.allow(&caller, &Need::Login)?;
        let ids = match self.0.leases.leading() {
            true => self.0.leases.lock().by_deadline(),
            // Only the leader knows which ends first.
            false => self.0.reader.leases().into_iter().map(|(id, ..)| id).collect(),
        };
        for id in &ids {
            self.0.allow(&caller, &Need::Lease(Act::Read, *id))?;
        }
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header: Some(self.0.header_now()), leases }))
    }
}

impl Member {
    /// Answers one request of a keep-alive stream.
    async fn keep_alive(
        &self,
        credentials: &Credentials,
        id: i64,
    ) -> Result<pb::LeaseKeepAliveResponse, Status> {
        self.recall(credentials).await;
        // Whoever keeps a lease alive keeps its keys.
        let caller = self.recognise(credentials)?;
        self.allow(&caller, &Need::Login)?;
        self.allow(&caller, &Need::Lease(Act::Write, LeaseId(id)))?;
        // The header comes first: a client must not see a renewal at a revision at which the
        // lease was gone.
        let header = Some(self.header_now());
        let ttl = self.renew(LeaseId(id)).await.map_err(status::unavailable)?;
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }

    /// Renews a lease here, after taking back a note of what was left of it.
    pub(super) async fn renew_here(&self, id: LeaseId) -> Result<i64, Unavailable> {
        self.confirm_leadership().await?;
        let noted = self.leases.lock().has_note(id);
        if noted {
            self.raft.propose(Command::LeaseCheckpoint(vec![(id, 0)]).by(Sender::Store)).await?;
        }
        self.leases.renew(id, self.deadline).await
    }

    /// A leader may have been replaced without knowing it, and must not promise what the new one does not
    /// know of. So each renewal waits for a majority, as a linearizable read does. That also applies a
    /// grant which another member has acknowledged already.
    async fn confirm_leadership(&self) -> Result<(), Unavailable> {
        if self.raft.is_alone() {
            return Ok(());
        }
        let term = self.raft.status().term;
        let round = self.linearize().await;
        let now = self.raft.status();
        if !now.is_leader || now.term != term {
            return Err(Unavailable::NoLeader { leader: None });
        }
        round
    }

    /// Renews a lease where leases are counted.
    async fn renew(&self, id: LeaseId) -> Result<i64, Unavailable> {
        let renewed = async {
            loop {
                if self.leases.leading() {
                    match self.renew_here(id).await {
                        Err(Unavailable::NoLeader { .. }) => {}
                        renewed => return renewed,
                    }
                }
                let mut leadership = self.raft.subscribe();
                if let Some(leader) = self.leader_elsewhere() {
                    let asked = self.peers.renew_lease(&leader, id, self.deadline);
                    // A leader that hangs is not waited for once there is another.
                    let answer = tokio::select! {
                        answer = asked => answer.ok().flatten(),
                        _ = leadership.changed() => None,
                    };
                    if let Some(left) = answer {
                        return Ok(left.map_or(0, |left| seconds(left.granted)));
                    }
                }
                tokio::time::sleep(LEADER_PAUSE).await;
            }
        };
        let renewed = tokio::time::timeout(self.deadline, renewed).await;
        renewed.unwrap_or(Err(Unavailable::Timeout))
    }

    /// What is left of a lease, by the clock of the leader; nothing if there is no such lease.
    async fn time_to_live(&self, id: LeaseId) -> Result<Option<Remaining>, Unavailable> {
        let told = async {
            loop {
                // The lessor stops counting a moment after this member has lost the lead.
                if self.raft.status().is_leader
                    && let Some(remaining) = self.leases.remaining(id)
                {
                    return remaining;
                }
                if let Some(leader) = self.leader_elsewhere()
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
    pub(crate) fn leader_elsewhere(&self) -> Option<Place> {
        let leader = self.raft.status().leader.filter(|leader| *leader != self.ids.member.0)?;
        Some(self.raft.place(leader))
    }
}

/// Whole seconds, cut off as etcd cuts them.
fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

/// Tells the lessor what applied commands did to leases.
pub(crate) fn observe(leases: &Leases, commands: &[Command], outcomes: &[Outcome]) {
    for (command, outcome) in commands.iter().zip(outcomes) {
        match (command.parts().1, &outcome.result) {
            (Command::LeaseGrant { id, ttl }, Ok(Answer::LeaseGrant { .. })) => {
                leases.granted(*id, *ttl);
            }
            (Command::LeaseRevoke(id), Ok(_)) => leases.revoked(*id),
            (Command::LeaseCheckpoint(notes), Ok(_)) => leases.noted(notes),
            _ => {}
        }
    }
}
