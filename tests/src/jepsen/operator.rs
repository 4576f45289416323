//! What is asked of a member by those who run it: who leads, what it holds, chores.

use std::time::Duration;

use proto::etcdserverpb as pb;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::transport::Channel;

use super::client::connect;
use super::history::Replica;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;

/// How long a question about a member may take.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long a chore may.
const CHORE: Duration = Duration::from_secs(20);

async fn within<T>(
    patience: Duration,
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(patience, answer)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}

fn maintenance(url: &str) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(connect(url)).max_decoding_message_size(usize::MAX)
}

/// The status of a member that answers.
pub(super) async fn status(url: &str) -> Option<pb::StatusResponse> {
    let status = async { maintenance(url).status(pb::StatusRequest {}).await };
    within(PATIENCE, status).await.ok().map(tonic::Response::into_inner)
}

/// The term of a member that answers.
pub(super) async fn term(url: &str) -> Option<u64> {
    status(url).await.map(|status| status.raft_term)
}

/// The highest term that any other member may have.
pub(super) async fn highest_term_but(urls: &[String], member: usize) -> u64 {
    let mut highest = 0;
    for (_, url) in (1..).zip(urls).filter(|(other, _)| *other != member) {
        highest = highest.max(term(url).await.unwrap_or(u64::MAX));
    }
    highest
}

/// The member that leads, from 1, with the ids of all: the newest term counts.
pub(super) async fn leader(urls: &[String]) -> Option<(usize, Vec<u64>)> {
    let mut ids = vec![0; urls.len()];
    let mut newest = (0, None);
    for (n, url) in urls.iter().enumerate() {
        let Some(status) = status(url).await else { continue };
        ids[n] = status.header.as_ref().map_or(0, |header| header.member_id);
        if status.leader == ids[n] && status.raft_term > newest.0 {
            newest = (status.raft_term, Some(n + 1));
        }
    }
    newest.1.map(|leader| (leader, ids))
}

/// Gives leadership to another.
pub(super) async fn transfer(leader: &str, target: u64) -> Result<(), Status> {
    let request = pb::MoveLeaderRequest { target_id: target };
    within(CHORE, async { maintenance(leader).move_leader(request).await }).await.map(drop)
}

/// The members, as the cluster knows them.
pub(super) async fn members(url: &str) -> Result<Vec<pb::Member>, Status> {
    let request = pb::MemberListRequest { linearizable: true };
    let answer =
        within(PATIENCE, async { ClusterClient::new(connect(url)).member_list(request).await });
    Ok(answer.await?.into_inner().members)
}

/// Takes a member out of the cluster.
pub(super) async fn remove(url: &str, id: u64) -> Result<(), Status> {
    let request = pb::MemberRemoveRequest { id };
    within(CHORE, async { ClusterClient::new(connect(url)).member_remove(request).await })
        .await
        .map(drop)
}

/// Adds a learner or a voter.
pub(super) async fn add(url: &str, peer_url: String, is_learner: bool) -> Result<(), Status> {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner };
    within(CHORE, async { ClusterClient::new(connect(url)).member_add(request).await })
        .await
        .map(drop)
}

/// Lets it vote, if it has learned enough.
pub(super) async fn promote(url: &str, id: u64) -> Result<(), Status> {
    let request = pb::MemberPromoteRequest { id };
    within(CHORE, async { ClusterClient::new(connect(url)).member_promote(request).await })
        .await
        .map(drop)
}

/// Defragments a member.
pub(super) async fn defragment(url: &str) -> Result<(), Status> {
    let request = pb::DefragmentRequest {};
    within(CHORE, async { maintenance(url).defragment(request).await }).await.map(drop)
}

/// Reads a whole snapshot, and throws it away.
pub(super) async fn snapshot(url: &str) -> Result<(), Status> {
    within(CHORE, async {
        let mut parts = maintenance(url).snapshot(pb::SnapshotRequest {}).await?.into_inner();
        while let Some(part) = parts.next().await {
            part?;
        }
        Ok(())
    })
    .await
}

/// Makes a user, as one of the things that members must agree on.
pub(super) async fn add_user(url: &str, name: &str) -> Result<(), Status> {
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    let request = pb::AuthUserAddRequest { name: name.to_owned(), options, ..Default::default() };
    within(CHORE, async { AuthClient::new(connect(url)).user_add(request).await }).await.map(drop)
}

/// The leases that a member knows.
pub(super) async fn leases(url: &str) -> Result<Vec<i64>, Status> {
    let request = pb::LeaseLeasesRequest {};
    let answer =
        within(CHORE, async { LeaseClient::new(connect(url)).lease_leases(request).await }).await?;
    let mut leases: Vec<i64> = answer.into_inner().leases.iter().map(|lease| lease.id).collect();
    leases.sort_unstable();
    Ok(leases)
}

/// What a member holds at a revision.
pub(super) async fn replica(member: usize, url: &str, revision: i64) -> Result<Replica, Status> {
    let hash = async { maintenance(url).hash_kv(pb::HashKvRequest { revision }).await };
    let hash = within(CHORE, hash).await?.into_inner();
    let users = async { AuthClient::new(connect(url)).user_list(pb::AuthUserListRequest {}).await };
    let mut users = within(CHORE, users).await?.into_inner().users;
    users.sort_unstable();
    let list = members(url).await?;
    let name = |one: &pb::Member| format!("{:x} {} {:?}", one.id, one.name, one.peer_ur_ls);
    let mut members: Vec<String> = list.iter().map(name).collect();
    members.sort_unstable();
    let (compacted, hash) = (hash.compact_revision, hash.hash);
    let leases = leases(url).await?;
    Ok(Replica { member, at: 0, revision, hash, compacted, leases, users, members })
}
