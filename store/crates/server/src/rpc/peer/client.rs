//! The client for the other members.
//!
//! Beside its links, each peer gets two connections: one for entries, which may saturate it, and one
//! for calls that must not wait behind them. They connect lazily and reconnect after a failure, on
//! the runtime that started the node.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use proto::peer as pb;
use store_config::{Url, Versions};
use store_engine::command::{LeaseId, Login, Revision};
use store_engine::logging;
use store_engine::wal::Vote;
use store_raft::{
    AppendEntries, AppendEntriesReplies, AppendEntriesReply, MemberChange, MemberChangeError,
    PeerAddress, Peers, RequestVote, RequestVoteReply, SnapshotChunk, SnapshotSession,
    TransferLeader, Unreachable,
};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;
use tonic::{ConnectError, Status};

use super::super::status::{self, PeerRefusal};
use super::dial::{Addressed, Carrier, Client, Dialer, reason, sources};
use super::link::{Links, PeerStream};
use super::locate::Locations;
use super::{History, PeerStats, convert, history};
use crate::ids::Ids;
use crate::lessor::Remaining;
use crate::rpc::Fingerprint;
use crate::rpc::lease::PeerLease;

/// How long a member may take to hash all its data. A dead member is noticed sooner.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a member may take to make room for a snapshot.
const SNAPSHOT_OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// After this many call timeouts without a success, the connections to a peer are replaced.
const FAILING_TIMEOUTS_MAX: u32 = 2;

/// Connections to all other members. Clones share them.
#[derive(Clone)]
pub struct PeerClient(Arc<Shared>);

struct Shared {
    me: Ids,
    runtime: Handle,
    /// The timeout of a call.
    time_limit: Duration,
    dialer: Dialer,
    locations: Locations,
    links: Links,
    heartbeat_failures: AtomicU64,
    remotes: Mutex<HashMap<u64, Remote>>,
    /// Set when a peer reports that this member was removed.
    removed: watch::Sender<bool>,
}

/// The connections to one peer.
struct Remote {
    urls: Vec<String>,
    /// Counts reconnections. They go through the URLs in turn, and each round prefers the next
    /// address of a name.
    attempt: usize,
    /// When a call last succeeded, or else when this attempt began.
    reached_at: Instant,
    entries: Client,
    calls: Client,
    stats: Arc<PeerStats>,
    /// The last logged reason why the peer is unreachable.
    last_error: Option<String>,
}

/// Metadata of a `LeaseTimeToLive` response from a member that does not lead and has the lease: its
/// applied index, and the granted TTL in seconds. Earlier releases send neither.
pub(super) const APPLIED_INDEX: &str = "store-applied-index";
pub(super) const GRANTED_TTL: &str = "store-granted-ttl";

/// The result of a probe, beside the peer's versions.
pub struct ProbeResult {
    /// The peer's last call to this member has failed.
    pub cannot_call_back: bool,
}

impl Remote {
    /// Logs why a call has failed, unless the last one failed for the same reason.
    fn log_failure(&mut self, to: &PeerAddress, attempt: usize, reason: &str) {
        if self.last_error.as_deref() != Some(reason) {
            let member = format!("{:x}", to.id);
            let url = &to.urls[attempt % to.urls.len()];
            logging::warn!(member, url, reason, "cannot reach another member");
            self.last_error = Some(reason.to_owned());
        }
    }
}

/// The leader's reply about a lease; the outer `None` if the peer does not lead.
type LeaseTtlReply = Option<Option<Remaining>>;

/// A failed call to a peer.
pub struct CallError {
    unreachable: Unreachable,
    /// Set if the peer has refused the call.
    pub(super) refusal: Option<PeerRefusal>,
}

impl PeerClient {
    /// Must be called on the runtime that is to own the connections.
    pub fn new(me: Ids, election_timeout: Duration, dialer: Dialer) -> Self {
        Self(Arc::new(Shared {
            me,
            runtime: Handle::current(),
            time_limit: election_timeout,
            dialer,
            locations: Locations::default(),
            links: Links::default(),
            heartbeat_failures: AtomicU64::new(0),
            remotes: Mutex::default(),
            removed: watch::Sender::default(),
        }))
    }

    /// Runs `act` on a peer's connections, after creating them if the peer or its URLs are new.
    fn with_remote<T>(
        &self,
        to: &PeerAddress,
        act: impl FnOnce(&mut Remote) -> T,
    ) -> Result<T, Unreachable> {
        let mut remotes = self.0.remotes.lock();
        let remote = match remotes.entry(to.id) {
            std::collections::hash_map::Entry::Occupied(remote) if remote.get().urls == to.urls => {
                remote.into_mut()
            }
            other => other.insert_entry(self.connect(to, 0, Arc::default())?).into_mut(),
        };
        Ok(act(remote))
    }

    fn connect(
        &self,
        to: &PeerAddress,
        attempt: usize,
        stats: Arc<PeerStats>,
    ) -> Result<Remote, Unreachable> {
        let (place, dialer) = self.route(to, attempt)?;

        // A connection is a task of the runtime that is current.
        let _runtime = self.0.runtime.enter();
        let Shared { me, time_limit, .. } = &*self.0;
        let client = || dialer.client(&place, *time_limit, (*me, to.id), Arc::clone(&stats));
        let entries = client();
        let calls = client();
        Ok(Remote {
            urls: to.urls.clone(),
            attempt,
            reached_at: Instant::now(),
            entries,
            calls,
            stats,
            last_error: None,
        })
    }

    /// Replaces the connections to a peer, beginning with its redirect if it has one.
    pub(super) fn reconnect(&self, to: &PeerAddress) {
        self.if_current(to, |remote| {
            let attempt = (remote.attempt + 1).next_multiple_of(2);
            if let Ok(next) = self.connect(to, attempt, Arc::clone(&remote.stats)) {
                *remote = next;
            }
        });
    }

    pub(super) fn locations(&self) -> &Locations {
        &self.0.locations
    }

    pub(super) fn links(&self) -> &Links {
        &self.0.links
    }

    pub(super) fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    /// The URL that an attempt uses, and the dialer for it.
    fn route(&self, to: &PeerAddress, attempt: usize) -> Result<(Url, Dialer), Unreachable> {
        if let Some(url) = self.0.locations.redirect(to, attempt) {
            return Ok((url, self.0.dialer.clone()));
        }

        let unusable = |reason: String| Unreachable { member: to.id, reason };
        let round = attempt.checked_div(to.urls.len());
        let round = round.ok_or_else(|| unusable("its peer URLs are not known".into()))?;
        let url = &to.urls[attempt % to.urls.len()];
        let url = Url::parse(url).map_err(|error| unusable(format!("{url}: {error}")))?;
        Ok((url, self.0.dialer.preferring(round)))
    }

    /// Handles a failed call: logs the reason once, and reconnects if the peer may be elsewhere.
    fn failed(&self, to: &PeerAddress, attempt: usize, status: &Status) -> CallError {
        let reason = reason(status);
        let refusal = PeerRefusal::of(status);
        if let Some(refusal) = refusal {
            self.refused(to.id, refusal);
        }

        self.if_current(to, |remote| {
            let stats = Arc::clone(&remote.stats);
            stats.sent_failures.fetch_add(1, Relaxed);
            stats.disconnects.fetch_add(stats.active.swap(false, Relaxed).into(), Relaxed);
            remote.log_failure(to, attempt, &reason);

            // A connection to the wrong server never breaks, so the name would not be resolved again.
            let may_be_elsewhere = remote.urls.len() > 1
                || matches!(refusal, Some(PeerRefusal::Cluster | PeerRefusal::Member))
                || remote.reached_at.elapsed() > FAILING_TIMEOUTS_MAX * self.0.time_limit;
            if may_be_elsewhere
                && remote.attempt == attempt
                && let Ok(next) = self.connect(to, attempt + 1, stats)
            {
                *remote = Remote { last_error: remote.last_error.take(), ..next };
            }
        });
        CallError { unreachable: Unreachable { member: to.id, reason }, refusal }
    }

    /// Records the result of a call, unless the peer's URLs have changed since it began.
    fn if_current(&self, to: &PeerAddress, record: impl FnOnce(&mut Remote)) {
        let mut remotes = self.0.remotes.lock();
        if let Some(remote) = remotes.get_mut(&to.id).filter(|remote| remote.urls == to.urls) {
            record(remote);
        }
    }

    /// Records what a peer's refusal says about this member.
    fn refused(&self, by: u64, refusal: PeerRefusal) {
        match (refusal, &self.0.dialer.history) {
            (PeerRefusal::Removed, _) => drop(self.0.removed.send_replace(true)),
            (PeerRefusal::History | PeerRefusal::HistoryAndRemoved, Some(history)) => {
                history.refusals.send_modify(|refusals| {
                    refusals.insert(by, refusal == PeerRefusal::HistoryAndRemoved);
                });
            }
            _ => {}
        }
    }

    /// Makes a call that a client waits for: on the link, as Raft's messages, if there is one.
    async fn ask<A, R>(
        &self,
        to: &PeerAddress,
        time_limit: Duration,
        call: impl AsyncFnOnce(Client) -> Result<A, Status>,
        read: impl FnOnce(A) -> Result<R, Status>,
    ) -> Result<R, Unreachable> {
        let Some(link) = self.0.links.for_unary_calls(to.id) else {
            return Box::pin(self.call(to, time_limit, call, read)).await;
        };
        let response = tokio::time::timeout(time_limit, call(Client::new(Carrier::Link(link))));
        let response = response.await.unwrap_or_else(|_| Err(status::peer_timeout()));
        response.and_then(read).map_err(|status| {
            self.count_failure(to, false);
            Unreachable { member: to.id, reason: reason(&status) }
        })
    }

    /// Makes one unary call with a timeout, and records whether the peer was reached.
    async fn call<A, R>(
        &self,
        to: &PeerAddress,
        time_limit: Duration,
        call: impl AsyncFnOnce(Client) -> Result<A, Status>,
        read: impl FnOnce(A) -> Result<R, Status>,
    ) -> Result<R, Unreachable> {
        self.try_call(to, time_limit, call, read).await.map_err(|error| error.unreachable)
    }

    /// [`Self::call`], for callers that decide by the peer's refusal.
    async fn try_call<A, R>(
        &self,
        to: &PeerAddress,
        time_limit: Duration,
        call: impl AsyncFnOnce(Client) -> Result<A, Status>,
        read: impl FnOnce(A) -> Result<R, Status>,
    ) -> Result<R, CallError> {
        let (client, attempt) = self
            .with_remote(to, |remote| (remote.calls.clone(), remote.attempt))
            .map_err(|unreachable| CallError { unreachable, refusal: None })?;

        let response = match tokio::time::timeout(time_limit, call(client)).await {
            Ok(response) => response.and_then(read),
            Err(_) => Err(status::peer_timeout()),
        };

        match response {
            Ok(response) => {
                self.reached(to);
                Ok(response)
            }
            Err(status) => Err(self.failed(to, attempt, &status)),
        }
    }

    fn reached(&self, to: &PeerAddress) {
        self.if_current(to, |remote| {
            if !remote.stats.active.swap(true, Relaxed) {
                // In etcd's words, for which the start script of Bitnami's image waits.
                logging::info!(
                    "remote-peer-id" = format!("{:x}", to.id),
                    "established TCP streaming connection with remote peer"
                );
            }
            remote.reached_at = Instant::now();
            if remote.last_error.take().is_some() {
                let member = format!("{:x}", to.id);
                logging::info!(member, "another member can be reached again");
            }
        });
    }

    /// The history of a running member.
    pub fn history(&self) -> &Arc<History> {
        self.0.dialer.history.as_ref().expect("a member has opened its data")
    }

    /// Tells a peer with another history that this member has a quorum. The peer refuses the call,
    /// like any other.
    pub async fn challenge(&self, to: PeerAddress, revision: Revision) {
        let mut request = tonic::Request::new(pb::StatusRequest {});
        request.metadata_mut().insert(history::CHALLENGE, 1_u32.into());
        request.metadata_mut().insert(history::REVISION, revision.0.into());
        let call = async |mut client: Client| client.status(request).await;
        drop(self.call(&to, self.0.time_limit, call, |_| Ok(())).await);
    }

    /// The statistics of a peer.
    pub(crate) fn stats(&self, of: &PeerAddress) -> Arc<PeerStats> {
        self.with_remote(of, |remote| Arc::clone(&remote.stats)).unwrap_or_default()
    }

    /// The statistics of a call's sender. None are kept for unknown senders.
    pub(in crate::rpc) fn stats_of_sender(&self, headers: &http::HeaderMap) -> Arc<PeerStats> {
        let remotes = self.0.remotes.lock();
        let remote = super::sender(headers).and_then(|id| remotes.get(&id));
        remote.map(|remote| Arc::clone(&remote.stats)).unwrap_or_default()
    }

    /// The URL that the calls to a member use now, and the dialer for it.
    pub(super) fn current_route(&self, to: &PeerAddress) -> io::Result<(Url, Dialer)> {
        let attempt = self.with_remote(to, |remote| remote.attempt).map_err(io::Error::other)?;
        self.route(to, attempt).map_err(io::Error::other)
    }

    /// A further channel to the URL that the calls use.
    pub(super) fn new_channel(&self, to: &PeerAddress) -> io::Result<Addressed> {
        let (url, dialer) = self.current_route(to)?;
        Ok(dialer.channel(&url, self.0.time_limit, (self.0.me, to.id), self.stats(to)))
    }

    /// Opens a connection for a link, to the URL that the calls use.
    pub(super) async fn dial(&self, to: &PeerAddress) -> io::Result<PeerStream> {
        let (url, dialer) = self.current_route(to)?;
        // The other end makes calls too, so it must prove as much as on the peer port.
        if dialer.listens_only_with_tls && !url.tls() {
            return Err(io::Error::other("this member takes calls only over TLS"));
        }

        // The first byte tells the protocol; a TLS server only needs a name that it knows.
        Ok(match dialer.dial(&url, "h2").await? {
            Either::Left(plain) => Either::Left(plain),
            Either::Right(secure) => Either::Right(secure.into()),
        })
    }

    /// Counts a call on a link that has failed.
    pub(super) fn count_failure(&self, to: &PeerAddress, is_heartbeat: bool) {
        self.if_current(to, |remote| {
            remote.stats.sent_failures.fetch_add(1, Relaxed);
        });
        self.0.heartbeat_failures.fetch_add(is_heartbeat.into(), Relaxed);
    }

    /// Logs why a call on a link has failed.
    pub(super) fn log_failure(&self, to: &PeerAddress, reason: &str) {
        self.if_current(to, |remote| remote.log_failure(to, remote.attempt, reason));
    }

    pub(crate) fn heartbeat_failures(&self) -> u64 {
        self.0.heartbeat_failures.load(Relaxed)
    }

    /// Closes the connections to members that are gone, and forgets their incarnations.
    pub fn forget(&self, is_gone: impl Fn(u64) -> bool) {
        self.0.remotes.lock().retain(|id, _| !is_gone(*id));
        self.history().forget(is_gone);
    }

    /// Records a peer's versions and round-trip time.
    pub async fn probe(&self, to: &PeerAddress) -> Result<ProbeResult, CallError> {
        let began = Instant::now();
        let call =
            async |mut client: Client| if_implemented(client.status(pb::StatusRequest {}).await);
        let reported = self.try_call(to, self.0.time_limit, call, Ok).await?;

        let stats = self.stats(to);
        stats.round_trips.observe_time(began.elapsed());
        stats.set_versions(reported.map_or(Versions::FIRST, convert::read_versions));
        Ok(ProbeResult { cannot_call_back: reported.is_some_and(|it| it.cannot_call_back) })
    }

    /// A member's fingerprint for a revision; none if its release makes none.
    pub async fn fingerprint(
        &self,
        to: &PeerAddress,
        applied: u64,
        revision: i64,
    ) -> Result<Option<Fingerprint>, Unreachable> {
        let request = pb::HashKvRequest { applied, revision };
        let call = async |mut client: Client| if_implemented(client.hash_kv(request).await);
        self.call(to, HASH_TIMEOUT, call, |reported| Ok(reported.map(convert::read_fingerprint)))
            .await
    }

    /// Sends a new simple token to a peer.
    pub(crate) async fn share_token(
        &self,
        to: &PeerAddress,
        token: &str,
        login: Login,
    ) -> Result<(), Unreachable> {
        let Login { user, revision: auth_revision } = login;
        let request = pb::ShareTokenRequest { token: token.to_owned(), user, auth_revision };
        let call = async |mut client: Client| if_implemented(client.share_token(request).await);
        self.ask(to, self.0.time_limit, call, |_| Ok(())).await
    }

    /// Asks a peer which user a token belongs to.
    pub(crate) async fn look_up_token(
        &self,
        to: &PeerAddress,
        token: &str,
    ) -> Result<Option<Login>, Unreachable> {
        let request = pb::RecogniseRequest { token: token.to_owned() };
        let call = async |mut client: Client| client.recognise(request).await;
        let read = |response: tonic::Response<pb::RecogniseResponse>| {
            let pb::RecogniseResponse { user, auth_revision: revision } = response.into_inner();
            Ok(user.map(|user| Login { user, revision }))
        };
        self.ask(to, self.0.time_limit, call, read).await
    }

    /// Forwards a membership change to the leader. `None` if the peer does not lead.
    pub async fn change_members(
        &self,
        to: &PeerAddress,
        change: &MemberChange,
        time_limit: Duration,
    ) -> Result<Option<Result<u64, MemberChangeError>>, Unreachable> {
        let request = convert::change(change.clone());
        let call = async |mut client: Client| client.change_members(request).await;
        self.ask(to, time_limit, call, |response| convert::read_changed(response.into_inner()))
            .await
    }

    /// Waits until a peer reports that this member was removed.
    pub async fn removed(&self) {
        let mut removed = self.0.removed.subscribe();
        // Cannot fail: `self` owns the sender.
        drop(removed.wait_for(|removed| *removed).await);
    }

    /// Renews a lease at the leader.
    pub(crate) async fn renew_lease(
        &self,
        to: &PeerAddress,
        id: LeaseId,
        time_limit: Duration,
    ) -> Result<LeaseTtlReply, Unreachable> {
        let request = pb::LeaseRequest { id: id.0 };
        let call = async |mut client: Client| client.renew_lease(request).await;
        self.ask(to, time_limit, call, |response| Ok(lease_left(response.into_inner()))).await
    }

    /// A lease in the applied state of a follower, if it has the lease and answers.
    pub(in crate::rpc) async fn applied_lease(
        &self,
        to: &PeerAddress,
        id: LeaseId,
    ) -> Option<PeerLease> {
        let request = pb::LeaseRequest { id: id.0 };
        let call = async |mut client: Client| client.lease_time_to_live(request).await;
        let response = self.ask(to, self.0.time_limit, call, Ok).await.ok()?;

        let applied = response.metadata().get(APPLIED_INDEX)?.to_str().ok()?.parse().ok()?;
        let ttl = response.metadata().get(GRANTED_TTL)?.to_str().ok()?.parse().ok()?;
        Some(PeerLease { applied, ttl })
    }

    /// The remaining TTL of a lease, from the leader.
    pub(crate) async fn lease_time_to_live(
        &self,
        to: &PeerAddress,
        id: LeaseId,
    ) -> Result<LeaseTtlReply, Unreachable> {
        let request = pb::LeaseRequest { id: id.0 };
        let call = async |mut client: Client| client.lease_time_to_live(request).await;
        self.ask(to, self.0.time_limit, call, |response| Ok(lease_left(response.into_inner())))
            .await
    }
}

fn lease_left(response: pb::LeaseResponse) -> LeaseTtlReply {
    let remaining = Remaining {
        left: Duration::from_millis(response.left_ms),
        granted: Duration::from_millis(response.granted_ms),
    };
    if !response.leads {
        return None;
    }
    Some(if response.found { Some(remaining) } else { None })
}

/// Maps Unimplemented, from an older release without the call, to `None`.
fn if_implemented<T>(response: Result<tonic::Response<T>, Status>) -> Result<Option<T>, Status> {
    match response {
        Err(error) if status::is_unknown_call(&error) => Ok(None),
        response => response.map(|response| Some(response.into_inner())),
    }
}

impl Peers for PeerClient {
    async fn append(
        &self,
        to: &PeerAddress,
        append: AppendEntries,
    ) -> Result<AppendEntriesReply, Unreachable> {
        let request = convert::append(append);
        let call = async |mut client: Client| client.append(request).await;
        let response = self
            .call(to, self.0.time_limit, call, |response| {
                convert::read_appended(response.into_inner())
            })
            .await;
        self.0.heartbeat_failures.fetch_add(response.is_err().into(), Relaxed);
        response
    }

    async fn replicate(
        &self,
        to: &PeerAddress,
        appends: mpsc::Receiver<AppendEntries>,
    ) -> Result<AppendEntriesReplies, Unreachable> {
        let (mut client, attempt) =
            self.with_remote(to, |remote| (remote.entries.clone(), remote.attempt))?;
        let requests = ReceiverStream::new(appends).map(convert::append);
        let responses = client.replicate(requests).await;
        let responses =
            responses.map_err(|status| self.failed(to, attempt, &status).unreachable)?.into_inner();

        let member = to.id;
        let responses = responses.map(move |response| {
            let response = response.and_then(convert::read_appended);
            response.map_err(|status| Unreachable { member, reason: reason(&status) })
        });
        Ok(responses.boxed())
    }

    async fn vote(
        &self,
        to: &PeerAddress,
        candidacy: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        let request = convert::vote_request(candidacy);
        let call = async |mut client: Client| client.vote(request).await;
        self.call(to, self.0.time_limit, call, |response| {
            convert::read_voted(response.into_inner())
        })
        .await
    }

    async fn pre_vote(
        &self,
        to: &PeerAddress,
        candidacy: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        let request = convert::vote_request(candidacy);
        let call = async |mut client: Client| client.pre_vote(request).await;
        self.call(to, self.0.time_limit, call, |response| {
            convert::read_voted(response.into_inner())
        })
        .await
    }

    async fn transfer(
        &self,
        to: &PeerAddress,
        transfer: TransferLeader,
    ) -> Result<Option<String>, Unreachable> {
        let request = convert::transfer(transfer);
        let call = async |mut client: Client| client.transfer_leader(request).await;
        let read = |response: tonic::Response<pb::TransferLeaderResponse>| {
            let refusal = response.into_inner().refusal;
            Ok(Some(refusal).filter(|refusal| !refusal.is_empty()))
        };
        self.call(to, self.0.time_limit, call, read).await
    }

    async fn offer_snapshot(
        &self,
        to: &PeerAddress,
        head: Bytes,
    ) -> Result<SnapshotSession, Unreachable> {
        let call =
            async |mut client: Client| client.offer_snapshot(pb::SnapshotOffer { head }).await;
        let read = |response: tonic::Response<pb::SnapshotWanted>| {
            let pb::SnapshotWanted { number, next } = response.into_inner();
            Ok(SnapshotSession { number, next })
        };
        self.call(to, SNAPSHOT_OFFER_TIMEOUT, call, read).await
    }

    /// Uses the connection for entries, which is idle while a member waits for a snapshot.
    async fn send_snapshot(
        &self,
        to: &PeerAddress,
        chunks: mpsc::Receiver<SnapshotChunk>,
    ) -> Result<Vote, Unreachable> {
        let (mut client, attempt) =
            self.with_remote(to, |remote| (remote.entries.clone(), remote.attempt))?;
        let sent = client.send_snapshot(ReceiverStream::new(chunks).map(convert::snapshot_chunk));
        let response = self.stats(to).snapshots_sent.track(sent).await;
        let response = response.and_then(|response| convert::read_installed(response.into_inner()));
        response.map_err(|status| self.failed(to, attempt, &status).unreachable)
    }

    /// Uses the connection for entries, since a proposal may be as large, and sets no timeout.
    async fn propose(&self, to: &PeerAddress, term: u64, body: Bytes) -> Result<bool, Unreachable> {
        // A new member knows the leader's id before it knows its URLs.
        let Ok((mut client, attempt)) =
            self.with_remote(to, |remote| (remote.entries.clone(), remote.attempt))
        else {
            return Ok(false);
        };

        match client.propose(pb::ProposeRequest { term, body }).await {
            Ok(response) => Ok(!response.into_inner().refused),
            Err(status) => {
                let failed = self.failed(to, attempt, &status);
                // If connecting failed or the call was not admitted, the entry is in no log.
                if sources(&status).any(|error| error.is::<ConnectError>())
                    || failed.refusal.is_some()
                {
                    return Ok(false);
                }
                Err(failed.unreachable)
            }
        }
    }

    async fn read_index(&self, to: &PeerAddress) -> Result<Option<u64>, Unreachable> {
        let call = async |mut client: Client| client.read_index(pb::ReadIndexRequest {}).await;
        self.ask(to, self.0.time_limit, call, |response| Ok(response.into_inner().index)).await
    }
}
