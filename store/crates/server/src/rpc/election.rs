//! The Election service: the first waiter in a [`queue`] is the leader.
//!
//! The leader's key holds the proclaimed value. `Observe` streams each leader and each
//! proclamation, in order, until the client disconnects.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use proto::etcdserverpb as kv;
use proto::v3electionpb as pb;
use store_engine::command::{EventKind, KeyRange, Revision};
use tonic::{Request, Response, Status};

use super::follow::Follower;
use super::queue::{self, LocalClient, WaitGuard};
use super::status::{self, QueueRefusal};
use super::{Member, convert};

pub(super) struct Election(pub(super) Arc<Member>);

#[tonic::async_trait]
impl pb::election_server::Election for Election {
    async fn campaign(
        &self,
        request: Request<pb::CampaignRequest>,
    ) -> Result<Response<pb::CampaignResponse>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let lease = client.lease(request.lease).await?;
        let prefix = queue::prefix(&request.name);
        let queued = client.join(&prefix, lease, request.value.clone()).await?;
        let waiting = WaitGuard::new(&self.0, &queued);
        let leader = pb::LeaderKey { name: request.name, key: queued.key, rev: queued.rev, lease };
        if queued.held.is_some_and(|held| held.value != request.value) {
            proclaim(&client, &leader, lease, request.value).await?;
        }
        if !queued.first {
            client.wait_for_predecessors(&prefix, queued.rev).await?;
        }
        waiting.keep();
        Ok(Response::new(pb::CampaignResponse { header: queued.header, leader: Some(leader) }))
    }

    async fn proclaim(
        &self,
        request: Request<pb::ProclaimRequest>,
    ) -> Result<Response<pb::ProclaimResponse>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let leader = request.leader.ok_or_else(leader_missing)?;
        let lease = client.lease(leader.lease).await?;
        let header = proclaim(&client, &leader, lease, request.value).await?;
        Ok(Response::new(pb::ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<pb::LeaderResponse>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let response = client.range(queue::oldest(&queue::prefix(&request.name))).await?;
        let first = response.kvs.into_iter().next();
        let kv = Some(first.ok_or_else(|| status::queue(QueueRefusal::NoLeader))?);
        Ok(Response::new(pb::LeaderResponse { header: response.header, kv }))
    }

    type ObserveStream = BoxStream<'static, Result<pb::LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let prefix = queue::prefix(&request.name);
        let observer = Observer { client, prefix, leader: None, pending: VecDeque::new() };
        let leaders = stream::unfold(Some(observer), |observer| async move {
            let mut observer = observer?;
            match observer.next().await {
                Ok(leader) => Some((Ok(leader), Some(observer))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(leaders.boxed()))
    }

    async fn resign(
        &self,
        request: Request<pb::ResignRequest>,
    ) -> Result<Response<pb::ResignResponse>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let leader = request.leader.ok_or_else(leader_missing)?;
        // Resigning after losing the leadership is not an error.
        let response = client
            .txn(kv::TxnRequest {
                compare: vec![queue::created_at(&leader.key, leader.rev)],
                success: vec![queue::delete_op(leader.key)],
                failure: Vec::new(),
            })
            .await?;
        Ok(Response::new(pb::ResignResponse { header: response.header }))
    }
}

/// Writes the leader's value while it still leads.
async fn proclaim(
    client: &LocalClient,
    leader: &pb::LeaderKey,
    lease: i64,
    value: Bytes,
) -> Result<Option<kv::ResponseHeader>, Status> {
    let key = leader.key.clone();
    let put = kv::PutRequest { key, value, lease, ..Default::default() };
    let response = client
        .txn(kv::TxnRequest {
            compare: vec![queue::created_at(&leader.key, leader.rev)],
            success: vec![queue::put_op(put)],
            failure: Vec::new(),
        })
        .await?;
    if !response.succeeded {
        return Err(status::queue(QueueRefusal::NotLeader));
    }
    Ok(response.header)
}

fn leader_missing() -> Status {
    status::queue(QueueRefusal::LeaderMissing)
}

/// One Observe call.
struct Observer {
    client: LocalClient,
    prefix: Bytes,
    /// The watch on the key of the last reported leader.
    leader: Option<Follower>,
    pending: VecDeque<pb::LeaderResponse>,
}

impl Observer {
    async fn next(&mut self) -> Result<pb::LeaderResponse, Status> {
        loop {
            if let Some(leader) = self.pending.pop_front() {
                return Ok(leader);
            }
            match &mut self.leader {
                None => self.find_leader().await?,
                Some(follower) => {
                    let (revision, events) = follower.next().await?;
                    for event in events {
                        if event.kind == EventKind::Delete {
                            self.leader = None;
                            break;
                        }
                        let header = Some(self.client.member.header(revision));
                        let kv = Some(convert::key_value(event.kv));
                        self.pending.push_back(pb::LeaderResponse { header, kv });
                    }
                }
            }
        }
    }

    /// Finds the current leader, or waits for the first candidate.
    async fn find_leader(&mut self) -> Result<(), Status> {
        let response = self.client.range(queue::oldest(&self.prefix)).await?;
        let now = Revision(response.header.as_ref().map_or(0, |header| header.revision));
        let (seen, leader) = match response.kvs.into_iter().next() {
            Some(kv) => (now, pb::LeaderResponse { header: response.header, kv: Some(kv) }),
            None => self.await_first(now).await?,
        };
        let key = leader.kv.as_ref().map_or_else(Bytes::new, |kv| kv.key.clone());
        let range = KeyRange::Key(key);
        self.leader = Some(Follower::new(&self.client.member, range, seen.next()));
        self.pending.push_back(leader);
        Ok(())
    }

    async fn await_first(&self, now: Revision) -> Result<(Revision, pb::LeaderResponse), Status> {
        let range = KeyRange::Span(self.prefix.clone(), queue::after(&self.prefix));
        let mut follower = Follower::new(&self.client.member, range, now.next());
        loop {
            let (revision, events) = follower.next().await?;
            let put = events.into_iter().find(|event| event.kind == EventKind::Put);
            if let Some(event) = put {
                let header = Some(self.client.member.header(revision));
                let kv = Some(convert::key_value(event.kv));
                return Ok((revision, pb::LeaderResponse { header, kv }));
            }
        }
    }
}
