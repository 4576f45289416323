//! Corruption checks: compare the members' data at start, periodically, and after compactions.
//!
//! A member hashes its history and has the others hash theirs up to the same revision;
//! [`super::verdict`] says who is wrong. That member does not start, or the alarm CORRUPT is raised for it,
//! which stops all writes.
//!
//! A check that could not compare has not passed: it is repeated until it has. A member with peers
//! that cannot read its data gets no alarm, since it repairs itself.

use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use futures_util::future::join_all;
use store_engine::command::{Alarm, AlarmKind, Command, MemberId, Revision, Sender};
use store_engine::engine::Reader;
use store_raft::{PeerAddress, Unavailable};
use store_server::rpc::{Fingerprint, Member, PeerClient};
use tokio::time::sleep;

use super::verdict::{UNKNOWN, Verdict, find_corrupt};

/// The longest pause before a check is repeated; each one reads everything.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

async fn compare(me: u64, reader: &Reader, peers: &PeerClient, others: &[PeerAddress]) -> Verdict {
    let snapshot = reader.consistent_snapshot();
    let applied = snapshot.applied.unwrap_or(0);
    let revision = snapshot.view.revision();
    let own = tokio::task::spawn_blocking(move || Fingerprint::of(&snapshot, revision));
    let responses =
        join_all(others.iter().map(|peer| peers.fingerprint(peer, applied, revision.0))).await;
    let theirs: Vec<_> = others
        .iter()
        .zip(responses)
        .map(|(peer, response)| (peer.id, response.ok().flatten()))
        .collect();
    // The runtime is shutting down.
    let Ok(own) = own.await else { return std::future::pending().await };
    let verdict = find_corrupt(me, own, &theirs);
    if !verdict.corrupt.is_empty() {
        let members = format!("{:x?}", verdict.corrupt);
        tracing::error!(members, ?own, ?theirs, "found hash mismatch");
    }
    if !verdict.unchecked.is_empty() {
        let members = format!("{:x?}", verdict.unchecked);
        tracing::warn!(members, "was not able to check all peers");
    }
    verdict
}

/// The initial corruption check, before the member joins Raft. Returns false if too few members
/// could be compared, as when all start at once, or if another member is corrupt:
/// [`check_until_confirmed`] must then follow.
pub(crate) async fn initial_check(
    me: u64,
    reader: &Reader,
    peers: &PeerClient,
    others: &[PeerAddress],
) -> Result<bool, String> {
    tracing::info!("starting initial corruption check");
    let Verdict { corrupt, confirmed, .. } = compare(me, reader, peers, others).await;
    if corrupt.contains(&me) || corrupt.contains(&UNKNOWN) {
        return Err(format!(
            "{me:x} found data inconsistency with peers; {}",
            store_engine::remedy::remedies().replace_data
        ));
    }
    let passed = confirmed && corrupt.is_empty();
    if passed {
        tracing::info!("{PASSED}");
    }
    Ok(passed)
}

const PASSED: &str = "initial corruption checking passed; no corruption";

/// Compares the members, and raises CORRUPT for those that differ.
async fn check(member: &Member) -> Result<Verdict, Unavailable> {
    let verdict =
        compare(member.ids.member.0, &member.reader, &member.peers, &member.others()).await;
    for id in verdict.corrupt.iter().filter(|id| !member.raft.is_removed(**id)) {
        let alarm = Alarm { member: MemberId(*id), kind: AlarmKind::Corrupt };
        if !member.reader.view().alarms().contains(&alarm) {
            let raised = member.raft.propose(Command::RaiseAlarm(alarm).by(Sender::Store)).await;
            raised
                .inspect_err(|error| tracing::error!(%error, "cannot raise the alarm CORRUPT"))?;
        }
    }
    Ok(verdict)
}

/// Checks until a majority has confirmed this member's data, or an alarm is active. A member that
/// was `repaired` then disarms the alarms of members that are gone, its former self among them.
pub(crate) async fn check_until_confirmed(member: &Member, repaired: bool) {
    let mut backoff = Backoff::new(member.election_timeout, BACKOFF_MAX);
    loop {
        if let Ok(verdict) = check(member).await {
            if verdict.confirmed && (!repaired || disarm_removed(member).await.is_ok()) {
                if verdict.corrupt.is_empty() {
                    tracing::info!("{PASSED}");
                }
                return;
            }
            if !verdict.confirmed && !verdict.corrupt.is_empty() {
                return;
            }
        }
        sleep(backoff.next_exact()).await;
    }
}

async fn disarm_removed(member: &Member) -> Result<(), Unavailable> {
    let alarms: Vec<Alarm> = member.reader.view().alarms().to_vec();
    for alarm in alarms {
        if alarm.kind == AlarmKind::Corrupt && member.raft.is_removed(alarm.member.0) {
            member.raft.propose(Command::ClearAlarm(alarm).by(Sender::Store)).await?;
        }
    }
    Ok(())
}

/// `--corrupt-check-time`, while this member leads.
pub(crate) async fn periodic_check(member: Arc<Member>, every: Duration) {
    loop {
        sleep(every).await;
        if member.raft.status().is_leader
            && let Ok(verdict) = check(&member).await
        {
            tracing::info!(unchecked = verdict.unchecked.len(), "finished peer corruption check");
        }
    }
}

/// `CompactHashCheck`, while this member leads: after a compaction, until all members were compared.
pub(crate) async fn compact_hash_check(member: Arc<Member>, every: Duration) {
    let mut checked = Revision(0);
    loop {
        sleep(every).await;
        let compacted = member.reader.view().compacted();
        if compacted > checked
            && member.raft.status().is_leader
            && let Ok(verdict) = check(&member).await
        {
            tracing::info!(unchecked = verdict.unchecked.len(), "finished compaction hash check");
            if verdict.unchecked.is_empty() {
                checked = compacted;
            }
        }
    }
}
