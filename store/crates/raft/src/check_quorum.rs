//! CheckQuorum and the heartbeat ticker: detects that there is no leader with a quorum.
//!
//! openraft keeps reporting the last leader until a new one is elected, and a partitioned leader
//! keeps reporting itself. Clients that require a leader (`hasleader`), health checks and writes
//! must find out sooner.

use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::types::Types;
use openraft::{Instant as _, Raft};
use std::sync::Arc;
use std::time::Duration;

/// Checks contact with the leader or the quorum once per heartbeat interval, and sends the leader's
/// heartbeats. Runs until dropped.
pub(crate) async fn watch<S: StateMachine>(
    raft: Raft<Types, Machine<S>>,
    progress: Arc<Progress>,
    heartbeat: Duration,
    election_timeout: Duration,
) {
    // The last log index when the leader was lost. A leader that comes back in the same term serves
    // only once that entry is committed, which shows that its quorum can write. Renewals need no
    // apply: they know the unapplied entries of its log.
    let mut unconfirmed_last = 0;
    loop {
        tokio::time::sleep(heartbeat).await;
        let leading = match raft.as_leader() {
            Ok(me) if raft.is_leader() => Some(me),
            _ => None,
        };
        let acknowledged = match progress.is_sole_voter() {
            true => Some(Duration::ZERO),
            false => leading.as_ref().and_then(|me| {
                // Reads bring acknowledgements too, even after a failed leadership transfer has ended
                // openraft's heartbeats and writes.
                let heartbeat = me.last_quorum_acked()?.elapsed();
                Some(progress.quorum_acked(me.term(), None)?.sent.elapsed().max(heartbeat))
            }),
        };

        // A new leader may have no acknowledgement yet.
        let silence = acknowledged.unwrap_or_else(|| progress.since_leader_contact());
        if silence > election_timeout {
            unconfirmed_last = progress.last();
            progress.clear_leader();
        } else if let Some(me) = &leading
            && acknowledged.is_some()
            && progress.committed() >= unconfirmed_last
        {
            progress.record_leader_contact(me.term(), progress.me());
        }

        let gives_way =
            is_paused(silence, election_timeout) || progress.watchdog.sidelined().is_some();
        if leading.is_some() && progress.has_others() && !gives_way {
            // An error means that openraft has shut down, and this task is about to be aborted.
            drop(raft.trigger().heartbeat().await);
        }
    }
}

/// Whether a leader that has heard no quorum for so long holds its heartbeats back. They could keep a
/// connected majority from electing another leader. If none is elected, they resume for a while.
fn is_paused(silence: Duration, election_timeout: Duration) -> bool {
    !(silence.as_nanos() / election_timeout.as_nanos()).is_multiple_of(3)
}
