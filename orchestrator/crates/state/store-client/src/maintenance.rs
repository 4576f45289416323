//! Calls whose duration grows with the data: snapshots, and the removal of history from the disk.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::error::CallKind;
use super::{Store, StoreError, kv, once_within};

/// How long the store may work on one of these calls, or on the next part of a snapshot.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The SHA-256 that follows the database.
const DIGEST_BYTES: u64 = 32;

/// The alarm in one of the errors of [`Store::status`], such as `memberID:1 alarm:NOSPACE`. Unlike
/// the Alarm call, the status needs no quorum.
pub fn parse_alarm(error: &str) -> Option<pb::AlarmType> {
    let name = error.split_whitespace().find_map(|field| field.strip_prefix("alarm:"))?;
    pb::AlarmType::from_str_name(name)
}

/// The bytes that `etcdctl snapshot save` would write, as they arrive.
#[derive(Debug)]
pub struct SnapshotStream {
    size: u64,
    first: Option<Bytes>,
    rest: tonic::Streaming<pb::SnapshotResponse>,
}

impl SnapshotStream {
    /// The size of the whole file.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The next part; `None` after the last.
    #[tasks::boxed]
    pub async fn recv(&mut self) -> Result<Option<Bytes>, StoreError> {
        match self.first.take() {
            Some(first) => Ok(Some(first)),
            None => Ok(message(&mut self.rest).await?.map(|response| response.blob)),
        }
    }
}

async fn message(
    stream: &mut tonic::Streaming<pb::SnapshotResponse>,
) -> Result<Option<pb::SnapshotResponse>, StoreError> {
    let next = async { stream.message().await.map(tonic::Response::new) };
    once_within(TIMEOUT, next, CallKind::Read).await
}

impl Store {
    /// Begins a snapshot of the whole store. Values stay in their stored form.
    #[tasks::boxed]
    pub async fn snapshot(&self) -> Result<SnapshotStream, StoreError> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let call = client.snapshot(pb::SnapshotRequest {});
        let mut rest = once_within(TIMEOUT, call, CallKind::Read).await?;
        let first = message(&mut rest).await?;
        let first = first.ok_or_else(|| StoreError::Unavailable("the snapshot is empty".into()))?;
        let size = first.blob.len() as u64 + first.remaining_bytes + DIGEST_BYTES;
        Ok(SnapshotStream { size, first: Some(first.blob), rest })
    }

    /// Clears the `NOSPACE` alarms of all members.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn disarm_space_alarms(&self) -> Result<(), StoreError> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let alarm = pb::AlarmType::Nospace.into();
        let list = client.alarm(pb::AlarmRequest { alarm, ..Default::default() });
        for raised in once_within(TIMEOUT, list, CallKind::Read).await?.alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            let request = pb::AlarmRequest { action, member_id: raised.member_id, alarm };
            once_within(TIMEOUT, client.alarm(request), CallKind::Write).await?;
        }
        Ok(())
    }

    /// Compacts history before `revision`, waits until it is removed from the database, and
    /// defragments the member that answers, so that no free page keeps it.
    #[tasks::boxed]
    pub async fn purge_history(&self, revision: i64) -> Result<(), StoreError> {
        let mut kv = kv(&self.channel);
        let call = kv.compact(pb::CompactionRequest { revision, physical: true });
        match once_within(TIMEOUT, call, CallKind::Write).await {
            Ok(_) | Err(StoreError::Compacted { .. }) => {}
            Err(error) => return Err(error),
        }
        let mut client = MaintenanceClient::new(self.channel.clone());
        let call = client.defragment(pb::DefragmentRequest {});
        once_within(TIMEOUT, call, CallKind::Write).await.map(drop)
    }
}
