//! Replaces a member's damaged database by a snapshot of another member.
//!
//! ```text
//! damage ─▶ the others can spare it ─▶ stop ─▶ start: fetch, install ─▶ Raft goes on
//! ```
//!
//! The member keeps its id, its vote and its log, so it forgets nothing that it has promised. The old
//! files stay until the new ones are complete. To Raft this is a crash right after an InstallSnapshot.

use std::time::Duration;

use base::blocking::run_blocking;
use futures_util::future::join_all;
use store_engine::engine::Reader;
use store_engine::engine::transfer::{Head, Received};
use store_raft::{Failure, Incoming, PeerAddress};
use store_server::rpc::{FetchedSnapshot, Member, PeerClient};
use tokio::time::{Instant, sleep, sleep_until};

/// After a repair has failed, the member serves so long before it stops for another.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Returns when this member is damaged and should stop for a repair, but not before `earliest`.
pub(crate) async fn wait_until_due(member: &Member, earliest: Instant) {
    let mut damage = member.reader.damage();
    sleep_until(earliest).await;
    loop {
        // Cannot fail: the reader owns the sender.
        drop(damage.wait_for(Option::is_some).await);
        let has_peers = !member.other_voters().is_empty();
        if has_peers && prepare(member).await && others_are_sound(member).await {
            return;
        }
        sleep(5 * member.election_timeout).await;
    }
}

/// Prepares the repair of a member that damage has stopped, and says whether it should start again.
/// Before `earliest` it needs sound peers for that, so that it does not restart in a loop.
pub(crate) async fn prepare_restart(member: &Member, earliest: Instant) -> bool {
    !member.other_voters().is_empty()
        && prepare(member).await
        && (Instant::now() >= earliest || others_are_sound(member).await)
}

/// Whether a quorum without this member could send it a snapshot. Members that are damaged, stalled
/// or of a release before 0.4.0 cannot.
async fn others_are_sound(member: &Member) -> bool {
    let (others, applied) = (member.other_voters(), member.reader.applied());
    let voters = others.len() + usize::from(!member.raft.is_learner());
    let offers = join_all(others.iter().map(|other| begin(&member.peers, other, applied))).await;
    let mut reasons = Vec::new();
    for (other, offer) in others.iter().zip(&offers) {
        reasons.extend(offer.as_ref().err().map(|error| format!("{:x}: {error}", other.id)));
    }
    let has_quorum = 2 * (others.len() - reasons.len()) > voters;
    if !has_quorum {
        tracing::warn!(
            ?reasons,
            "the repair waits for a quorum of sound members; if one is sound, restart this one \
             to repair it now"
        );
    }
    has_quorum
}

/// Records the damage for the next start. Returns false if that fails, or if new files have no room.
async fn prepare(member: &Member) -> bool {
    let reader = member.reader.clone();
    let prepared = run_blocking(move || reader.prepare_repair()).await;
    prepared.inspect_err(|error| tracing::warn!(%error, "cannot repair the damaged files")).is_ok()
}

/// Receives a snapshot from the first member that sends a whole one.
pub(crate) async fn fetch(
    reader: &Reader,
    peers: &PeerClient,
    others: &[PeerAddress],
) -> Option<Received> {
    for other in others {
        let from = format!("{:x}", other.id);
        tracing::info!(from, "fetching a snapshot to replace this member's damaged files");
        match fetch_from(reader, peers, other).await {
            Ok(received) => return Some(received),
            Err(error) => tracing::warn!(from, %error, "cannot fetch a snapshot"),
        }
    }
    None
}

async fn fetch_from(
    reader: &Reader,
    peers: &PeerClient,
    other: &PeerAddress,
) -> Result<Received, Failure> {
    let (head, mut snapshot) = begin(peers, other, reader.applied()).await?;
    let reader = reader.clone();
    let mut receiving = run_blocking(move || reader.receive(head, None)).await?;
    while !receiving.is_complete() {
        let chunk = snapshot.next_piece().await?;
        let take = move || Incoming::take(&mut receiving, chunk).map(|()| receiving);
        receiving = run_blocking(take).await?;
    }
    Ok(run_blocking(move || receiving.finish()).await?)
}

/// Requests a snapshot at or after the entry `applied`. An older one may need entries that are purged.
async fn begin(
    peers: &PeerClient,
    other: &PeerAddress,
    applied: Option<u64>,
) -> Result<(Head, FetchedSnapshot), Failure> {
    let mut snapshot = peers.fetch_snapshot(other, applied.unwrap_or(0)).await?;
    let head = Head::from_bytes(snapshot.next_piece().await?)?;
    if head.applied() < applied {
        return Err("that member is behind this one".into());
    }
    Ok((head, snapshot))
}
