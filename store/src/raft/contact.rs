//! Whether this member is in touch with a leader that is in touch with a majority.
//!
//! openraft goes on believing in the last leader until there is another one, and a leader that is cut
//! off in itself. Clients that ask for a leader (`hasleader`), health checks and writes must know sooner.

use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::types::Types;
use openraft::Raft;
use std::sync::Arc;
use std::time::Duration;

/// Looks once in each heartbeat interval, and sends the leader's heartbeats, until it is dropped.
pub(super) async fn watch<S: StateMachine>(
    raft: Raft<Types, Machine<S>>,
    progress: Arc<Progress>,
    heartbeat: Duration,
    election_timeout: Duration,
) {
    // The last entry when the leader was lost. A leader that comes back in the same term serves only
    // when that is applied, as a new one would: it may be the revocation of a lease.
    let mut in_doubt = 0;
    loop {
        tokio::time::sleep(heartbeat).await;
        let leading = raft.as_leader().ok().filter(|_| raft.is_leader());
        let acknowledged = match progress.alone() {
            true => Some(Duration::ZERO),
            false => leading
                .as_ref()
                .and_then(|me| Some(progress.quorum_acked(me.term())?.sent.elapsed())),
        };
        // Nobody may have answered a leader since its election.
        if acknowledged.unwrap_or_else(|| progress.silence()) > election_timeout {
            in_doubt = progress.last();
            progress.lost();
        } else if let Some(me) = &leading
            && acknowledged.is_some()
            && progress.applied() >= in_doubt
        {
            progress.heard(me.term(), progress.me());
        }
        if leading.is_some() && progress.has_others() {
            // An error means that openraft has ended, and this task will.
            drop(raft.trigger().heartbeat().await);
        }
    }
}
