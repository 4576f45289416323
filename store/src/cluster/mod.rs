//! A member's cluster duties outside Raft: discovery ([`discovery`]), bootstrap ([`join`],
//! [`replace`], [`takeover`]), following a list of desired members ([`managed`]), publishing its attributes,
//! probing peers, corruption checks ([`corruption`]),
//! reporting [`damage`] and its [`repair`], leadership transfer before shutdown, and exiting after
//! its removal or for a foreign history ([`fence`]).

pub(crate) mod damage;
pub(crate) mod corruption;
pub(crate) mod discovery;
pub(crate) mod fence;
pub(crate) mod join;
pub(crate) mod managed;
pub(crate) mod repair;
pub(crate) mod replace;
pub(crate) mod takeover;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store_engine::command::{self, Command};
use store_raft::{self as raft, Unavailable};
use store_server::rpc::Member;

/// Timeout of the leadership transfer at shutdown. The transfer takes a few round trips; without it
/// the others would wait for an election timeout.
const STEP_DOWN_DEADLINE: Duration = Duration::from_secs(1);

/// The version of the peer protocol whose members check the quota themselves.
const QUOTA_PROTOCOL: u64 = 4;

/// Wait between attempts to publish this member's attributes.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Publishes this member's name and client URLs, and the quota.
pub(crate) async fn publish(member: &Member) -> Result<(), Unavailable> {
    let me = command::Member {
        id: member.ids.member,
        name: member.config.name.clone(),
        client_urls: member.config.advertise_client_urls.iter().map(ToString::to_string).collect(),
    };
    let mut commands = Vec::new();
    if member.cluster.keeps_quota {
        // Once this is applied, so is any quota that was set before.
        member.raft.propose(Command::MemberAttributes(me)).await?;
    } else if !member.reader.view().members().contains(&me) {
        commands.push(Command::MemberAttributes(me));
    }
    commands.extend(member.quota_command());
    if commands.is_empty() {
        return Ok(());
    }
    member.raft.propose_many(commands).await.map(drop)
}

/// Retries [`publish`] until it succeeds.
pub(crate) async fn publish_with_retry(member: &Member) {
    while let Err(error) = publish(member).await {
        tracing::warn!(%error, "the cluster does not know this member's client URLs yet");
        tokio::time::sleep(PUBLISH_RETRY_INTERVAL).await;
    }
}

/// Probes all peers for their versions, once per election timeout. This is also how a removed
/// learner, which makes no other calls, finds out about its removal.
///
/// A leader whose peer port is blocked keeps its followers with heartbeats, and they cannot forward
/// anything to it. It steps down when most voters have reported that for a few rounds.
pub(crate) async fn probe(member: Arc<Member>) {
    const BLOCKED_ROUNDS_MAX: u32 = 3;
    let mut logged = member.cluster.versions;
    let mut blocked_rounds = 0;
    loop {
        let others = member.others();
        let responses = join_all(others.iter().map(|other| member.peers.probe(other))).await;
        let voters = member.other_voters();
        let blocked = others.iter().zip(&responses).filter(|(other, response)| {
            response.as_ref().is_ok_and(|response| response.cannot_call_back)
                && voters.iter().any(|voter| voter.id == other.id)
        });
        let is_blocked = 2 * blocked.count() > voters.len() && member.raft.status().is_leader;
        blocked_rounds = if is_blocked { blocked_rounds + 1 } else { 0 };
        if blocked_rounds >= BLOCKED_ROUNDS_MAX {
            tracing::warn!("the other members cannot connect to this one; stepping down");
            step_down(&member.raft).await;
        }
        member.peers.forget(|id| member.raft.is_removed(id));
        let now = member.cluster_versions();
        if logged != now {
            logged = now;
            tracing::info!(api = now.api_text(), protocol = now.newest, "updated cluster version");
        }
        // Members of older releases do not check the quota that this one has logged.
        if now.newest < QUOTA_PROTOCOL && !member.has_room(0) {
            member.raise_nospace().await;
        }
        tokio::time::sleep(member.election_timeout).await;
    }
}

/// How long a removed member keeps running, so that the others receive the commit of its removal.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Returns some time after this member was removed from its cluster.
pub(crate) async fn removed(member: &Member) {
    tokio::select! {
        () = member.raft.removed() => {}
        () = member.peers.removed() => {}
    }
    tokio::time::sleep(REMOVAL_GRACE_PERIOD).await;
}

/// Transfers leadership, if this member leads and there is another voter.
pub(crate) async fn step_down(raft: &raft::Handle) {
    let status = raft.status();
    if raft.is_sole_voter() || status.leader != Some(status.id) {
        return;
    }
    match tokio::time::timeout(STEP_DOWN_DEADLINE, raft.transfer_leadership(None)).await {
        Ok(Ok(())) => tracing::info!("transferred the leadership to another member"),
        Ok(Err(_)) | Err(_) => {
            tracing::warn!("cannot transfer the leadership; the other members will elect a leader")
        }
    }
}
