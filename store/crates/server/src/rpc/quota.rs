//! The space quota. As in etcd, the member that takes a write refuses it, and raises the alarm
//! NOSPACE through the log. The writes that are in flight meanwhile still succeed.
//!
//! Before 0.4.0 the state machine refused them, by a total that counts small keys several times as
//! much as etcd does. It must go on doing so for the entries and the members of those releases. So
//! the quota is now logged with a bit that makes it too large for the state machine ever to reach.

use store_engine::command::{Alarm, AlarmKind, Command, Refusal, Sender};
use store_engine::engine::View;
use store_engine::logging;
use tonic::Status;

use super::{Member, status};

/// Set in a logged quota that the members check themselves.
const CHECKED_BY_MEMBERS: u64 = 1 << 63;

impl Member {
    /// The command with which this member sets the cluster's quota at its start. One that keeps the
    /// quota sets only a missing one, and logs that of an older release again.
    pub fn quota_command(&self) -> Option<Command> {
        let quota = match self.reader.view().quota().bytes {
            _ if !self.cluster.keeps_quota => self.quota_bytes,
            logged if logged & CHECKED_BY_MEMBERS != 0 => return None,
            _ => self.quota_in_force(),
        };
        let bytes = quota.map_or(0, |bytes| bytes | CHECKED_BY_MEMBERS);
        Some(Command::Quota { bytes, member: self.ids.member })
    }

    /// The cluster's quota; this member's if there is none.
    pub fn quota_in_force(&self) -> Option<u64> {
        self.quota_in(&self.reader.view())
    }

    fn quota_in(&self, view: &View) -> Option<u64> {
        match view.quota().bytes {
            0 => self.quota_bytes,
            bytes => Some(bytes & !CHECKED_BY_MEMBERS),
        }
    }

    /// Whether the quota has room for so many bytes more.
    pub fn has_room(&self, bytes: u64) -> bool {
        let view = self.reader.view();
        self.quota_in(&view).is_none_or(|quota| view.has_room(bytes, quota))
    }

    /// Raises NOSPACE, unless it stands already: from then on operators know, and smaller writes do
    /// not slip in.
    pub async fn raise_nospace(&self) {
        if self.reader.view().alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
            return;
        }
        logging::warn!("message exceeded backend quota; raising alarm");
        let alarm = Alarm { member: self.ids.member, kind: AlarmKind::NoSpace };
        // After a failure the next write tries again.
        drop(self.raft.propose(Command::RaiseAlarm(alarm).by(Sender::Store)).await);
    }

    /// Decides on a write for which there seems to be no room.
    pub(super) async fn refuse_if_full(&self, bytes: u64) -> Result<(), Status> {
        // This member may lag behind a compaction, or behind a larger quota.
        self.linearize().await.map_err(status::unavailable)?;
        if self.has_room(bytes) {
            return Ok(());
        }
        self.raise_nospace().await;
        Err(status::refusal(Refusal::NoSpace))
    }
}
