//! The calls that a process makes to peer URLs before it is a member.

use std::sync::Arc;
use std::time::Duration;

use proto::peer as pb;
use tokio::time::timeout;

use super::{Dialer, PROTOCOL, reason};
use crate::command::MemberId;
use crate::config::Url;
use crate::ids::Ids;

/// The header in which a process without data shows its ticket (`cluster/managed`).
pub(crate) const WAITING: &str = "store-waiting";

/// A cluster's id and members, as reported to a starting process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterInfo {
    pub(crate) cluster: u64,
    pub(crate) members: Vec<MemberInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberInfo {
    pub(crate) id: MemberId,
    pub(crate) urls: Vec<String>,
    /// Empty until it has started.
    pub(crate) name: String,
    pub(crate) is_learner: bool,
}

impl Dialer {
    /// Fetches the cluster's id and members from a peer URL.
    pub(crate) async fn members_at(
        &self,
        url: &Url,
        time_limit: Duration,
    ) -> Result<ClusterInfo, String> {
        let nobody = Ids { cluster: 0, member: MemberId(0) };
        let mut client = self.client(url, time_limit, (nobody, 0), Arc::default());
        let response = timeout(time_limit, client.members(pb::MembersRequest {})).await;
        let response = response.map_err(|_| format!("{url}: it does not answer in time"))?;
        let reported =
            response.map_err(|status| format!("{url}: {}", reason(&status)))?.into_inner();
        let members = reported.members.into_iter().map(|member| MemberInfo {
            id: MemberId(member.id),
            urls: member.peer_urls,
            name: member.name,
            is_learner: member.learner,
        });
        Ok(ClusterInfo { cluster: reported.cluster, members: members.collect() })
    }

    /// Whether it is etcd that listens at a URL.
    pub(crate) async fn is_etcd(&self, url: &Url, time_limit: Duration) -> bool {
        let page = timeout(time_limit, self.get_probing_page(url)).await.ok().flatten();
        page.is_some_and(|page| {
            page.status().is_success() && !page.headers().contains_key(PROTOCOL)
        })
    }

    /// The ticket of the process at a URL, if it has no data and waits for a cluster.
    pub(crate) async fn waiting_ticket(&self, url: &Url, time_limit: Duration) -> Option<u64> {
        let page = timeout(time_limit, self.get_probing_page(url)).await.ok()??;
        page.headers().get(WAITING)?.to_str().ok()?.parse().ok()
    }
}
