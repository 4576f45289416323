//! Stops a member whose history is not its cluster's.
//!
//! Members with different histories refuse each other's calls (`rpc/peer/history`). A member that
//! is refused confirms by ReadIndex that it has a quorum all the same, and then *challenges* the
//! other. The challenged member stops, unless it has a quorum of several members too. So a working
//! majority never stops, and if neither side has a quorum, both wait for the operator.

use std::sync::Arc;

use futures_util::future::join_all;
use store_engine::command::Revision;
use store_engine::fault::StopReason;
use store_engine::remedy::{Remedies, remedies};
use store_server::rpc::Member;
use tokio::time::{sleep, timeout};

/// How many election timeouts a challenged member has to find its quorum.
const ELECTIONS_MAX: u32 = 3;

const FOREIGN: &str = "this member's history differs from that of the cluster's majority: it was \
    restored alone, from another backup or with another tool or options, or one side has lost its \
    data";

/// Why a sole voter stops, and does not start again.
pub(crate) fn fenced() -> String {
    let Remedies { force_new_cluster, unfence, .. } = remedies();
    format!(
        "this member's history differs from that of the cluster's majority: it went on alone after \
         a lost disk, a restore or {force_new_cluster}, while the others still have a quorum. \
         {unfence}"
    )
}

/// Keeps the history record on disk, and settles conflicts.
pub(crate) async fn run(member: Arc<Member>) {
    let judge = async {
        let verdict = tokio::select! {
            () = challenge(&member) => StopReason::Removed,
            reason = answer_challenges(&member) => StopReason::Failed(reason),
        };
        member.peers.history().verdict.send_replace(Some(verdict));
    };
    tokio::join!(announce(&member), save_changes(&member), judge);
}

/// Waits until this member must stop for its history, and says why.
pub(crate) async fn verdict(member: &Member) -> StopReason {
    let mut verdict = member.peers.history().verdict.subscribe();
    let found = verdict.wait_for(Option::is_some).await.ok().and_then(|verdict| verdict.clone());
    found.expect("the member owns the sender")
}

/// Has the peers remember this member's incarnation as soon as it is ready.
async fn announce(member: &Member) {
    member.ready.cancelled().await;
    member.peers.history().set_ready();
    join_all(member.others().iter().map(|other| member.peers.probe(other))).await;
}

async fn save_changes(member: &Member) {
    let mut record = member.peers.history().record.subscribe();
    // Peers may have called already.
    if !record.borrow().peers.is_empty() {
        record.mark_changed();
    }
    while record.changed().await.is_ok() {
        while !save(member).await {
            sleep(member.deadline).await;
        }
    }
}

/// Returns whether the record was written.
async fn save(member: &Member) -> bool {
    let history = Arc::clone(member.peers.history());
    let Ok(saved) = tokio::task::spawn_blocking(move || history.save()).await else { return false };
    saved.inspect_err(|fault| tracing::warn!(%fault, "cannot save the history record")).is_ok()
}

/// Challenges the peers that refuse this member. Returns if one of them has removed it by
/// `--force-new-cluster`, and the old cluster is indeed lost.
async fn challenge(member: &Member) {
    let refusals = &member.peers.history().refusals;
    loop {
        drop(refusals.subscribe().wait_for(|refusals| !refusals.is_empty()).await);
        let refused_by = refusals.send_replace(Default::default());
        if refused_by.values().any(|has_removed| *has_removed) && !is_serving(member).await {
            tracing::error!(
                "another member has gone on alone with {}",
                remedies().force_new_cluster
            );
            return;
        }
        let members = format!("{:x?}", refused_by.keys());
        tracing::error!(
            members,
            revision = member.reader.view().revision().0,
            "other members have another history: compare the revisions of both sides before you \
             replace the data of either"
        );
        if member.linearize().await.is_ok() {
            let peers = refused_by.keys().map(|id| member.raft.peer_address(*id));
            let revision = member.reader.view().revision();
            join_all(peers.map(|peer| member.peers.challenge(peer, revision))).await;
        }
        sleep(member.election_timeout).await;
    }
}

/// Whether this member has been ready, and has a leader or soon finds one. Lost members that start
/// again get no time for an election: the survivor has replaced them.
async fn is_serving(member: &Member) -> bool {
    let mut leadership = member.raft.subscribe();
    let elected = async { drop(leadership.wait_for(|now| now.leader.is_some()).await) };
    member.ready.is_cancelled() && timeout(member.deadline, elected).await.is_ok()
}

/// Returns when this member is challenged and has no quorum with other members.
async fn answer_challenges(member: &Member) -> String {
    let history = member.peers.history();
    loop {
        history.challenged.notified().await;
        let own = member.reader.view().revision();
        let theirs = *history.challenger_revision.borrow();
        if member.raft.is_sole_voter() {
            history.record.send_modify(|record| record.fenced = true);
            save(member).await;
            return format!("{}. {}", fenced(), both_revisions(own, theirs));
        }
        let confirmed = async {
            while member.raft.confirm_read_index(member.deadline).await.is_err() {
                sleep(member.election_timeout).await;
            }
        };
        if timeout(ELECTIONS_MAX * member.election_timeout, confirmed).await.is_err() {
            return foreign(own, theirs);
        }
        tracing::error!(
            "two histories of this cluster have a quorum each: stop the members of one"
        );
    }
}

/// Why a member of several stops. The majority may be the side that has lost its data.
fn foreign(own: Revision, theirs: Option<Revision>) -> String {
    let Remedies { replace_data, keep_data, .. } = remedies();
    let revisions = both_revisions(own, theirs);
    if theirs.is_some_and(|theirs| theirs < own) {
        format!(
            "{FOREIGN}. {revisions}, so this may be the only copy of the data. To keep it, \
             {keep_data}. Only if the majority is right: {replace_data} with theirs"
        )
    } else {
        format!(
            "{FOREIGN}. {revisions}. {replace_data} with theirs. To keep its data instead, \
             {keep_data}"
        )
    }
}

fn both_revisions(own: Revision, theirs: Option<Revision>) -> String {
    match theirs {
        Some(theirs) => format!("It is at revision {own} and the majority at {theirs}"),
        None => {
            format!("It is at revision {own}; {}", remedies().other_revisions)
        }
    }
}
