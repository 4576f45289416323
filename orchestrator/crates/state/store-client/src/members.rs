//! The Cluster service: lists and changes the members of the store.
//!
//! No call here is retried. Those who change members look at the list again and decide anew.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::cluster_client::ClusterClient;

use super::error::CallKind;
use super::{Store, StoreError, once};

impl Store {
    /// The members. A list that is not `linearizable` needs no quorum, and may be out of date.
    #[tasks::boxed]
    pub async fn member_list(&self, linearizable: bool) -> Result<Vec<pb::Member>, StoreError> {
        let mut client = ClusterClient::new(self.channel.clone());
        let call = client.member_list(pb::MemberListRequest { linearizable });
        Ok(once(call, CallKind::Read).await?.members)
    }

    /// Adds a member without a vote.
    #[tasks::boxed]
    pub async fn member_add_learner(&self, peer_url: &str) -> Result<(), StoreError> {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url.into()], is_learner: true };
        let mut client = ClusterClient::new(self.channel.clone());
        once(client.member_add(request), CallKind::Write).await.map(drop)
    }

    /// Gives a learner its vote; refused until it has caught up.
    #[tasks::boxed]
    pub async fn member_promote(&self, id: u64) -> Result<(), StoreError> {
        let mut client = ClusterClient::new(self.channel.clone());
        let call = client.member_promote(pb::MemberPromoteRequest { id });
        once(call, CallKind::Write).await.map(drop)
    }

    /// Changes the URL at which the other members reach a member.
    #[tasks::boxed]
    pub async fn member_update(&self, id: u64, peer_url: &str) -> Result<(), StoreError> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![peer_url.into()] };
        let mut client = ClusterClient::new(self.channel.clone());
        once(client.member_update(request), CallKind::Write).await.map(drop)
    }

    /// Removes a member for good; refused if the others would be no quorum.
    #[tasks::boxed]
    pub async fn member_remove(&self, id: u64) -> Result<(), StoreError> {
        let mut client = ClusterClient::new(self.channel.clone());
        let call = client.member_remove(pb::MemberRemoveRequest { id });
        once(call, CallKind::Write).await.map(drop)
    }
}
