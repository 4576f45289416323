//! The server side of the peer protocol.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use proto::peer as pb;
use store_engine::command::{LeaseId, Login, Revision};
use store_raft::{SnapshotSession, Unavailable};
use tokio::sync::oneshot;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::super::{Fingerprint, Member, status};
use super::client::{APPLIED_INDEX, GRANTED_TTL};
use super::convert;

/// This member's side of the peer protocol.
pub(in crate::rpc) struct PeerService(pub(in crate::rpc) Arc<Member>);

impl PeerService {
    /// The response about a lease from a member that does not lead.
    fn applied_lease(&self, id: LeaseId) -> Response<pb::LeaseResponse> {
        let mut response = Response::new(pb::LeaseResponse::default());
        // The index is read first: the lease must exist at that entry or a later one.
        let applied = self.0.raft.status().applied;
        if let Some((ttl, _)) = self.0.reader.lease_ttls(id) {
            response.metadata_mut().insert(APPLIED_INDEX, MetadataValue::from(applied));
            response.metadata_mut().insert(GRANTED_TTL, MetadataValue::from(ttl));
        }
        response
    }
}

#[tonic::async_trait]
impl pb::peer_server::Peer for PeerService {
    type ReplicateStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;

    async fn replicate(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;

        let appends = request.into_inner().map(|message| message.and_then(convert::read_append));
        let (appends, mut failure) = until_error(appends);

        // The error follows the replies to all appends before it.
        let responses = member
            .replicate(appends)
            .map(|response| response.map(convert::appended).map_err(status::unavailable))
            .chain(stream::iter(std::iter::from_fn(move || failure.try_recv().ok().map(Err))));
        let stopped = self.0.stopping_peers.clone().cancelled_owned();
        Ok(Response::new(responses.take_until(stopped).boxed()))
    }

    async fn append(
        &self,
        request: Request<pb::AppendRequest>,
    ) -> Result<Response<pb::AppendResponse>, Status> {
        let append = convert::read_append(request.into_inner())?;
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let appended = member.append(append).await.map_err(status::unavailable)?;
        Ok(Response::new(convert::appended(appended)))
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let candidacy = convert::read_vote_request(request.into_inner())?;
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let voted = member.vote(candidacy).await.map_err(status::unavailable)?;
        Ok(Response::new(convert::voted(voted)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let candidacy = convert::read_vote_request(request.into_inner())?;
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let voted = member.pre_vote(candidacy).await.map_err(status::unavailable)?;
        Ok(Response::new(convert::voted(voted)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let transfer = convert::read_transfer(request.into_inner())?;
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let refused = member.transfer(transfer).await.map_err(status::unavailable)?;
        let refusal = refused.unwrap_or_default();
        Ok(Response::new(pb::TransferLeaderResponse { refusal }))
    }

    async fn offer_snapshot(
        &self,
        request: Request<pb::SnapshotOffer>,
    ) -> Result<Response<pb::SnapshotWanted>, Status> {
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let session = member.offer_snapshot(request.into_inner().head).await;
        let session = session.map_err(|error| status::snapshot_refused(&error))?;
        let SnapshotSession { number, next } = session;
        Ok(Response::new(pb::SnapshotWanted { number, next }))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPiece>>,
    ) -> Result<Response<pb::SnapshotInstalled>, Status> {
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let stats = self.0.peers.stats_of_sender(request.metadata().as_ref());

        let chunks =
            request.into_inner().map(|message| message.and_then(convert::read_snapshot_chunk));
        let (chunks, mut failure) = until_error(chunks);

        let installed = stats.snapshots_received.track(member.take_snapshot(chunks)).await;
        let vote = installed.map_err(|error| match failure.try_recv() {
            Ok(cause) => status::snapshot_refused(&format!("{error}: {}", cause.message())),
            Err(_) => status::snapshot_refused(&error),
        })?;
        Ok(Response::new(convert::installed(vote)))
    }

    async fn propose(
        &self,
        request: Request<pb::ProposeRequest>,
    ) -> Result<Response<pb::ProposeResponse>, Status> {
        let pb::ProposeRequest { term, body } = request.into_inner();
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let taken = member.propose(term, body).await.map_err(status::unavailable)?;
        Ok(Response::new(pb::ProposeResponse { refused: !taken }))
    }

    async fn read_index(
        &self,
        _: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        let member = self.0.raft.peer_handler().map_err(status::unavailable)?;
        let index = member.read_index().await.map_err(status::unavailable)?;
        Ok(Response::new(pb::ReadIndexResponse { index }))
    }

    async fn members(
        &self,
        request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::MembersResponse>, Status> {
        let members = self.0.members().into_iter().map(|member| pb::Member {
            id: member.id,
            peer_urls: member.peer_ur_ls,
            learner: member.is_learner,
            name: member.name,
            client_urls: member.client_ur_ls,
        });
        let cluster = self.0.ids.cluster;
        let members = members.collect();

        let mut response = Response::new(pb::MembersResponse { cluster, members });
        *response.metadata_mut() = self.0.exchange_locations(request.metadata());
        Ok(response)
    }

    async fn change_members(
        &self,
        request: Request<pb::ChangeMembersRequest>,
    ) -> Result<Response<pb::ChangeMembersResponse>, Status> {
        let change = convert::read_change(request.into_inner())?;
        let changed = match self.0.change_members_locally(change).await {
            Ok(changed) => Some(changed),
            Err(Unavailable::NoLeader { .. }) => None,
            Err(error) => return Err(status::unavailable(error)),
        };
        Ok(Response::new(convert::changed(changed)))
    }

    async fn renew_lease(
        &self,
        request: Request<pb::LeaseRequest>,
    ) -> Result<Response<pb::LeaseResponse>, Status> {
        let id = LeaseId(request.into_inner().id);
        let ttl = match self.0.renew_locally(id).await {
            Ok(ttl) => ttl,
            // This member does not lead, or cannot answer for this lease yet.
            Err(Unavailable::NoLeader { .. }) => {
                return Ok(Response::new(pb::LeaseResponse::default()));
            }
            Err(error) => return Err(status::unavailable(error)),
        };

        let granted_ms = u64::try_from(ttl).unwrap_or(0).saturating_mul(1000);
        let found = granted_ms > 0;
        let response = pb::LeaseResponse { leads: true, found, left_ms: granted_ms, granted_ms };
        Ok(Response::new(response))
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let is_lost = self.0.peers.stats_of_sender(request.metadata().as_ref()).is_lost();
        Ok(Response::new(convert::status(self.0.cluster.versions, is_lost)))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        let pb::HashKvRequest { applied, revision } = request.into_inner();
        self.0.wait_applied(applied).await;
        let snapshot = self.0.reader.consistent_snapshot();
        let own = self.0.slow_read(None, move || Fingerprint::of(&snapshot, Revision(revision)));
        Ok(Response::new(convert::fingerprint(own.await?)))
    }

    async fn share_token(
        &self,
        request: Request<pb::ShareTokenRequest>,
    ) -> Result<Response<pb::ShareTokenResponse>, Status> {
        let pb::ShareTokenRequest { token, user, auth_revision: revision } = request.into_inner();
        self.0.cache_peer_token(&token, Login { user, revision });
        Ok(Response::new(pb::ShareTokenResponse {}))
    }

    async fn recognise(
        &self,
        request: Request<pb::RecogniseRequest>,
    ) -> Result<Response<pb::RecogniseResponse>, Status> {
        let login = self.0.gate.vouch(&request.into_inner().token);
        let (user, auth_revision) =
            login.map_or((None, 0), |login| (Some(login.user), login.revision));
        Ok(Response::new(pb::RecogniseResponse { user, auth_revision }))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseRequest>,
    ) -> Result<Response<pb::LeaseResponse>, Status> {
        let id = LeaseId(request.into_inner().id);
        let leads = self.0.confirm_lease(id).await.is_ok();
        let remaining = match self.0.leases.remaining(id) {
            Some(remaining) if leads => remaining,
            _ => return Ok(self.applied_lease(id)),
        };

        let mut response = pb::LeaseResponse { leads: true, ..Default::default() };
        if let Some(remaining) = remaining {
            let millis = |time: std::time::Duration| u64::try_from(time.as_millis());
            response.found = true;
            response.left_ms = millis(remaining.left).unwrap_or(u64::MAX);
            response.granted_ms = millis(remaining.granted).unwrap_or(u64::MAX);
        }
        Ok(Response::new(response))
    }
}

/// Splits a request stream into its messages up to the first that is broken off or undecodable, and
/// the error of that one.
fn until_error<T: Send + 'static>(
    messages: impl Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
) -> (BoxStream<'static, T>, oneshot::Receiver<Status>) {
    let (fail, failure) = oneshot::channel();
    let messages = stream::unfold((messages, fail), |(mut messages, fail)| async move {
        match messages.next().await? {
            Ok(message) => Some((message, (messages, fail))),
            Err(status) => {
                // The receiver is gone only if the call is.
                let _ = fail.send(status);
                None
            }
        }
    });
    (messages.fuse().boxed(), failure)
}
