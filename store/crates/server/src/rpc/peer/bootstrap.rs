//! The calls that a process makes to peer URLs before it is a member.

use std::sync::Arc;
use std::time::Duration;

use proto::peer as pb;
use store_config::Url;
use store_engine::command::MemberId;
use tokio::time::timeout;

use super::{Dialer, PROTOCOL, number, reason};
use crate::ids::Ids;

/// The header in which a process without data shows its ticket (`cluster/managed`).
pub(crate) const WAITING: &str = "store-waiting";

/// The header in which a process that has converted etcd's data shows its member id.
pub(crate) const CONVERTED: &str = "store-converted";

/// How far a member of etcd has come with the move to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveState {
    /// It does not run, or is still converting its data.
    Silent,
    /// A store serves there, but not in a cluster with the caller.
    Foreign,
    RunsEtcd,
    /// It can serve, and waits for the others.
    Converted,
    Serving,
}

/// A cluster's id and members, as reported to a starting process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterInfo {
    pub cluster: u64,
    pub members: Vec<MemberInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    pub id: MemberId,
    pub urls: Vec<String>,
    /// Empty until it has started.
    pub name: String,
    pub is_learner: bool,
}

impl Dialer {
    /// Fetches the cluster's id and members from a peer URL.
    pub async fn members_at(&self, url: &Url, time_limit: Duration) -> Result<ClusterInfo, String> {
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
    pub async fn is_etcd(&self, url: &Url, time_limit: Duration) -> bool {
        let page = timeout(time_limit, self.get_probing_page(url)).await.ok().flatten();
        page.is_some_and(|page| {
            page.status().is_success() && !page.headers().contains_key(PROTOCOL)
        })
    }

    /// Asks for the state of the member `other` at one of its URLs.
    pub async fn move_state(&self, url: &Url, me: Ids, other: u64, limit: Duration) -> MoveState {
        let Ok(Some(page)) = timeout(limit, self.get_probing_page(url)).await else {
            return MoveState::Silent;
        };
        if number(page.headers(), CONVERTED) == Some(other) {
            return MoveState::Converted;
        }
        if !page.headers().contains_key(PROTOCOL) {
            return if page.status().is_success() {
                MoveState::RunsEtcd
            } else {
                MoveState::Silent
            };
        }
        let Ok(found) = self.members_at(url, limit).await else { return MoveState::Silent };
        let lists_me = found.members.iter().any(|member| member.id == me.member);
        if found.cluster == me.cluster && lists_me {
            MoveState::Serving
        } else {
            MoveState::Foreign
        }
    }

    /// The ticket of the process at a URL, if it has no data and waits for a cluster.
    pub async fn waiting_ticket(&self, url: &Url, time_limit: Duration) -> Option<u64> {
        let page = timeout(time_limit, self.get_probing_page(url)).await.ok()??;
        page.headers().get(WAITING)?.to_str().ok()?.parse().ok()
    }
}
