//! What a member does when a read or the scrub finds its files damaged.
//!
//! It goes on serving whatever is sound, until a write needs the damaged data. A member that is alone
//! raises the alarm CORRUPT, so that no write is taken that a restore would lose. The alarm would stop a
//! whole cluster, so one with peers only stays out of the leadership until its [repair](super::repair).

use std::{sync::Arc, time::Duration};

use store_engine::command::{Alarm, AlarmKind, Command, Sender};
use store_server::rpc::Member;

/// Between two attempts. Damaged members that hand over to each other do so no more often.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until dropped.
pub(crate) async fn report(member: Arc<Member>) {
    let mut damage = member.reader.damage();
    loop {
        let found = damage.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        let Some(error) = found else { return };
        tracing::error!(%error, "this member's files are damaged");

        // A snapshot from the leader replaces all files. An alarm that is disarmed stays so.
        let mut has_raised_alarm = false;
        while damage.borrow().is_some() {
            if member.other_voters().is_empty() {
                has_raised_alarm = has_raised_alarm || raise_alarm(&member).await;
            } else if member.raft.status().is_leader
                && let Err(error) = member.raft.transfer_leadership(None).await
            {
                tracing::warn!(%error, "cannot hand over the leadership");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn raise_alarm(member: &Member) -> bool {
    let alarm = Alarm { member: member.ids.member, kind: AlarmKind::Corrupt };
    member.raft.propose(Command::RaiseAlarm(alarm).by(Sender::Store)).await.is_ok()
}
