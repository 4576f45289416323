//! Both ends of `Repair.FetchSnapshot`, by which a member with damaged files gets new ones.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use proto::peer::repair_client::RepairClient;
use proto::peer::{FetchSnapshotRequest, FetchSnapshotResponse};
use store_engine::command::{Alarm, AlarmKind};
use store_engine::engine::transfer::Position;
use store_raft::{Outgoing, PeerAddress, Unavailable};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{MESSAGE_BYTES_MAX, PeerClient, reason};
use crate::rpc::{Member, status};

/// How long either end waits for the other's next step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Chunks that are read ahead of the connection.
const CHUNKS_WAITING_MAX: usize = 4;

type Pieces = BoxStream<'static, Result<FetchSnapshotResponse, Status>>;

impl Member {
    /// Sends a snapshot of the applied state: first its head, then its chunks.
    pub(in crate::rpc) async fn serve_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Pieces>, Status> {
        if !self.is_sound() {
            return Err(status::snapshot_unsound());
        }
        let turn = Arc::clone(&self.snapshots).try_acquire_owned();
        let turn = turn.map_err(|_| status::unavailable(Unavailable::Overloaded))?;
        self.wait_applied(request.into_inner().applied).await;

        let (pieces, sending) = mpsc::channel(CHUNKS_WAITING_MAX);
        let reader = self.reader.clone();
        tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let send = |piece: Result<Bytes, Status>| {
                let response = piece.map(|piece| FetchSnapshotResponse { piece });
                Handle::current().block_on(pieces.send_timeout(response, STEP_TIMEOUT)).is_ok()
            };
            let snapshot = reader.consistent_snapshot();
            if send(Ok(Outgoing::head(&snapshot)))
                && let Err(error) =
                    Outgoing::send(&snapshot, Position::START.encode(), &mut |it| send(Ok(it)))
            {
                send(Err(status::fault(&*error)));
            }
        });
        let stopped = self.stopping_peers.clone().cancelled_owned();
        Ok(Response::new(ReceiverStream::new(sending).take_until(stopped).boxed()))
    }

    /// Whether another member may copy this one's data, and leave its work to this one meanwhile.
    fn is_sound(&self) -> bool {
        let corrupt = Alarm { member: self.ids.member, kind: AlarmKind::Corrupt };
        self.reader.damage().borrow().is_none()
            && !self.reader.view().alarms().contains(&corrupt)
            && self.raft.watchdog().check_health().is_ok()
    }
}

/// A snapshot that another member is sending. Dropping it ends the call.
pub struct FetchedSnapshot(Streaming<FetchSnapshotResponse>);

impl FetchedSnapshot {
    /// The head at first, and then each chunk. The caller knows from them which is the last.
    pub async fn next_piece(&mut self) -> Result<Bytes, String> {
        let response = within_timeout(self.0.message()).await?;
        Ok(response.ok_or("the snapshot has ended early")?.piece)
    }
}

impl PeerClient {
    /// Asks for a snapshot, on a connection of its own. The peer waits a moment for the entry
    /// `applied`, and may then send an older state.
    pub async fn fetch_snapshot(
        &self,
        from: &PeerAddress,
        applied: u64,
    ) -> Result<FetchedSnapshot, String> {
        let channel = self.new_channel(from).map_err(|error| error.to_string())?;
        let mut client = RepairClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response =
            within_timeout(client.fetch_snapshot(FetchSnapshotRequest { applied })).await?;
        Ok(FetchedSnapshot(response.into_inner()))
    }
}

async fn within_timeout<T>(step: impl Future<Output = Result<T, Status>>) -> Result<T, String> {
    let result = timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| Err(status::peer_timeout()));
    result.map_err(|status| match status.code() {
        Code::Unimplemented => "that member is older than 0.4.0".to_owned(),
        _ => reason(&status),
    })
}
