//! The Cluster service: lists and changes the members.
//!
//! Any member accepts a change and forwards it to the leader ([`super::members`]). It responds once
//! it has applied the change itself.
//!
//! As in etcd the headers here carry no revision.

use std::sync::Arc;

use proto::etcdserverpb as pb;
use store_config::{Url, Versions};
use store_engine::command::Revision;
use store_engine::logging;
use store_raft::{MemberChange, PeerAddress};
use tonic::{Request, Response, Status};

use super::{Member, status};

pub(super) struct Cluster(pub(super) Arc<Member>);

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Cluster {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        if request.into_inner().linearizable {
            self.0.linearize().await.map_err(status::unavailable)?;
        }
        let header = Some(self.0.header(Revision(0)));
        Ok(Response::new(pb::MemberListResponse { header, members: self.0.members() }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let request = request.into_inner();
        let urls = peer_urls(&request.peer_ur_ls)?;
        let id = crate::ids::added_id(&self.0.random);
        let change = MemberChange::Add { id, urls: urls.clone(), learner: request.is_learner };
        let members = self.change(change).await?;
        let member = pb::Member {
            id,
            peer_ur_ls: urls,
            is_learner: request.is_learner,
            ..pb::Member::default()
        };
        let header = Some(self.0.header(Revision(0)));
        Ok(Response::new(pb::MemberAddResponse { header, member: Some(member), members }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let members = self.change(MemberChange::Remove(request.into_inner().id)).await?;
        let header = Some(self.0.header(Revision(0)));
        Ok(Response::new(pb::MemberRemoveResponse { header, members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let request = request.into_inner();
        let change = MemberChange::Move { id: request.id, urls: peer_urls(&request.peer_ur_ls)? };
        let members = self.change(change).await?;
        let header = Some(self.0.header(Revision(0)));
        Ok(Response::new(pb::MemberUpdateResponse { header, members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let members = self.change(MemberChange::Promote(request.into_inner().id)).await?;
        let header = Some(self.0.header(Revision(0)));
        Ok(Response::new(pb::MemberPromoteResponse { header, members }))
    }
}

impl Cluster {
    /// Applies a membership change, and returns the new member list.
    async fn change(&self, change: MemberChange) -> Result<Vec<pb::Member>, Status> {
        logging::info!(?change, "a membership change was requested");
        let changed = self.0.change_members(change).await.map_err(status::unavailable)?;
        changed.map_err(|refusal| {
            logging::warn!(%refusal, "the membership change was refused");
            status::members(refusal)
        })?;
        Ok(self.0.members())
    }
}

impl Member {
    /// All members, sorted by id as in etcd. Peer URLs come from Raft's membership, names and
    /// client URLs from the attributes that the members published.
    pub fn members(&self) -> Vec<pb::Member> {
        let view = self.reader.view();
        let known = self.raft.members();
        let members = known.iter().map(|member| {
            let told = view.members().iter().find(|told| told.id.0 == member.id);
            pb::Member {
                id: member.id,
                name: told.map_or_else(String::new, |told| told.name.clone()),
                peer_ur_ls: member.urls.clone(),
                client_ur_ls: told.map_or_else(Vec::new, |told| told.client_urls.clone()),
                is_learner: member.is_learner(),
            }
        });
        members.collect()
    }

    /// All members but this one.
    pub fn others(&self) -> Vec<PeerAddress> {
        let members = self.raft.members();
        let others = members.iter().filter(|member| member.id != self.ids.member.0);
        others.map(|member| self.raft.peer_address(member.id)).collect()
    }

    /// The other members that have a vote.
    pub fn other_voters(&self) -> Vec<PeerAddress> {
        let members = self.raft.members();
        let others = members.iter().filter(|it| it.has_vote() && it.id != self.ids.member.0);
        others.map(|member| self.raft.peer_address(member.id)).collect()
    }

    /// The versions that all members support.
    pub fn cluster_versions(&self) -> Versions {
        let others = self.others();
        self.cluster.versions.negotiate(others.iter().map(|peer| self.peers.stats(peer).versions()))
    }
}

/// Validates and sorts peer URLs; at least one is required.
fn peer_urls(urls: &[String]) -> Result<Vec<String>, Status> {
    if urls.is_empty() {
        return Err(status::bad_peer_urls());
    }
    let urls = urls.iter().map(|url| Url::parse(url)).collect::<Result<Vec<_>, _>>();
    let mut urls = urls.map_err(|_| status::bad_peer_urls())?;
    urls.sort();
    urls.dedup();
    Ok(urls.iter().map(|url| url.as_str().to_owned()).collect())
}
