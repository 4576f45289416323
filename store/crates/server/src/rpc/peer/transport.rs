//! Raft's transport: a link where there is one, else gRPC.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use proto::peer::{self as pb, Lane, link_request::Call, link_response::Reply};
use store_engine::wal::Vote;
use store_raft::{
    AppendEntries, AppendEntriesReplies, AppendEntriesReply, BoxedPeers, PeerAddress, Peers,
    ReadIndex, RequestVote, RequestVoteReply, SnapshotChunk, SnapshotSession, TransferLeader,
    Unreachable,
};
use tokio::sync::mpsc;

use super::link::{Link, Links};
use super::{PeerClient, convert};

/// Sends Raft's messages. The gRPC calls are boxed: their futures are large, and would be copied
/// with each call on a link.
#[derive(Clone)]
pub struct Transport {
    grpc: PeerClient,
    pub links: Links,
    /// The timeout of a call.
    time_limit: Duration,
}

impl Transport {
    pub fn new(grpc: PeerClient, time_limit: Duration) -> Self {
        Self { links: grpc.links().clone(), grpc, time_limit }
    }

    /// Not inlined, so that the calls are compiled here, optimised for speed.
    #[inline(never)]
    pub fn boxed(&self) -> BoxedPeers {
        BoxedPeers::new(self.clone())
    }

    /// Makes a call on a link within the time limit, and counts a failure.
    async fn call(&self, to: &PeerAddress, link: Arc<Link>, call: Call) -> Reply {
        let is_heartbeat = matches!(call, Call::Append(_));
        let is_vote = matches!(call, Call::Vote(_) | Call::PreVote(_));

        let reply = tokio::time::timeout(self.time_limit, link.call(call)).await;
        let reply = reply.unwrap_or_else(|_| Reply::Error("it does not answer in time".to_owned()));

        if let Reply::Error(reason) = &reply {
            self.grpc.count_failure(to, is_heartbeat);
            if is_vote {
                // The operator's only hint at why there is no leader.
                self.grpc.log_failure(to, reason);
            }
        }
        reply
    }
}

/// The error for a reply that is not what its call expects.
fn failed(member: u64, reply: Reply) -> Unreachable {
    match reply {
        Reply::Error(reason) => Unreachable { member, reason },
        _ => Unreachable { member, reason: "its response is malformed".to_owned() },
    }
}

fn appended(member: u64, reply: Reply) -> Result<AppendEntriesReply, Unreachable> {
    let Reply::Append(response) = reply else { return Err(failed(member, reply)) };
    convert::read_appended(response).map_err(|_| failed(member, reply))
}

fn voted(member: u64, reply: Reply) -> Result<RequestVoteReply, Unreachable> {
    let Reply::Vote(response) = reply else { return Err(failed(member, reply)) };
    convert::read_voted(response).map_err(|_| failed(member, reply))
}

impl Peers for Transport {
    async fn append(
        &self,
        to: &PeerAddress,
        append: AppendEntries,
    ) -> Result<AppendEntriesReply, Unreachable> {
        let Some(link) = self.links.get(to.id, Lane::Control) else {
            return Box::pin(self.grpc.append(to, append)).await;
        };
        appended(to.id, self.call(to, link, Call::Append(convert::append(append))).await)
    }

    async fn replicate(
        &self,
        to: &PeerAddress,
        appends: mpsc::Receiver<AppendEntries>,
    ) -> Result<AppendEntriesReplies, Unreachable> {
        let member = to.id;
        let Some(link) = self.links.get(member, Lane::Entries) else {
            let replies = Box::pin(self.grpc.replicate(to, appends)).await?;

            // End this stream as soon as there is a link. Raft then opens another, from the last
            // entry that was acknowledged.
            return Ok(replies
                .take_until(self.links.clone().opened(member, Lane::Entries))
                .boxed());
        };
        Ok(link.replicate(appends).map(move |reply| appended(member, reply)).boxed())
    }

    async fn vote(
        &self,
        to: &PeerAddress,
        request: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        let Some(link) = self.links.get(to.id, Lane::Control) else {
            return Box::pin(self.grpc.vote(to, request)).await;
        };
        voted(to.id, self.call(to, link, Call::Vote(convert::vote_request(request))).await)
    }

    async fn pre_vote(
        &self,
        to: &PeerAddress,
        request: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        let Some(link) = self.links.get(to.id, Lane::Control) else {
            return Box::pin(self.grpc.pre_vote(to, request)).await;
        };
        voted(to.id, self.call(to, link, Call::PreVote(convert::vote_request(request))).await)
    }

    async fn transfer(
        &self,
        to: &PeerAddress,
        transfer: TransferLeader,
    ) -> Result<Option<String>, Unreachable> {
        let Some(link) = self.links.get(to.id, Lane::Control) else {
            return Box::pin(self.grpc.transfer(to, transfer)).await;
        };
        match self.call(to, link, Call::TransferLeader(convert::transfer(transfer))).await {
            Reply::TransferLeader(response) => {
                Ok(Some(response.refusal).filter(|refusal| !refusal.is_empty()))
            }
            other => Err(failed(to.id, other)),
        }
    }

    async fn offer_snapshot(
        &self,
        to: &PeerAddress,
        head: Bytes,
    ) -> Result<SnapshotSession, Unreachable> {
        self.grpc.offer_snapshot(to, head).await
    }

    async fn send_snapshot(
        &self,
        to: &PeerAddress,
        chunks: mpsc::Receiver<SnapshotChunk>,
    ) -> Result<Vote, Unreachable> {
        self.grpc.send_snapshot(to, chunks).await
    }

    async fn propose(&self, to: &PeerAddress, term: u64, body: Bytes) -> Result<bool, Unreachable> {
        let Some(link) = self.links.get(to.id, Lane::Entries) else {
            return Box::pin(self.grpc.propose(to, term, body)).await;
        };
        match link.call(Call::Propose(pb::ProposeRequest { term, body })).await {
            Reply::Propose(response) => Ok(!response.refused),
            other => {
                self.grpc.count_failure(to, false);
                Err(failed(to.id, other))
            }
        }
    }

    async fn read_index(&self, to: &PeerAddress) -> Result<Option<u64>, Unreachable> {
        Box::pin(self.grpc.read_index(to)).await
    }

    async fn read_index_in_term(
        &self,
        to: &PeerAddress,
        term: u64,
    ) -> Result<Option<ReadIndex>, Unreachable> {
        let Some(link) = self.links.get(to.id, Lane::Control) else {
            return Box::pin(self.grpc.read_index_in_term(to, term)).await;
        };
        match self.call(to, link, Call::ReadIndex(term)).await {
            Reply::ReadIndex(response) => {
                Ok(response.index.map(|index| ReadIndex { index, is_committed: true }))
            }
            other => Err(failed(to.id, other)),
        }
    }
}
