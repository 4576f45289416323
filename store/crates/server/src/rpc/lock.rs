//! The Lock service: [`queue`], one holder at a time.
//!
//! The response to Lock is the key that stands for holding it. It is held until that key is
//! deleted, by Unlock or by the end of its lease; a holder fences its writes with a comparison on
//! the key.

use std::sync::Arc;

use bytes::Bytes;
use proto::v3lockpb as pb;
use tonic::{Request, Response, Status};

use super::Member;
use super::queue::{self, LocalClient, WaitGuard};
use super::status::{self, QueueRefusal};

pub(super) struct Lock(pub(super) Arc<Member>);

#[tonic::async_trait]
impl pb::lock_server::Lock for Lock {
    async fn lock(
        &self,
        request: Request<pb::LockRequest>,
    ) -> Result<Response<pb::LockResponse>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let lease = client.lease(request.lease).await?;
        let prefix = queue::prefix(&request.name);
        let queued = client.join(&prefix, lease, Bytes::new()).await?;
        if queued.first {
            return Ok(Response::new(pb::LockResponse { header: queued.header, key: queued.key }));
        }
        let waiting = WaitGuard::new(&self.0, &queued);
        client.wait_for_predecessors(&prefix, queued.rev).await?;
        // The key may have been deleted with its lease; then the lock is not held.
        let own =
            proto::etcdserverpb::RangeRequest { key: queued.key.clone(), ..Default::default() };
        let own = client.range(own).await?;
        if own.kvs.is_empty() {
            return Err(status::queue(QueueRefusal::Expired));
        }
        waiting.keep();
        Ok(Response::new(pb::LockResponse { header: own.header, key: queued.key }))
    }

    async fn unlock(
        &self,
        request: Request<pb::UnlockRequest>,
    ) -> Result<Response<pb::UnlockResponse>, Status> {
        let (client, request) = LocalClient::of(&self.0, request);
        let header = client.delete(request.key).await?.header;
        Ok(Response::new(pb::UnlockResponse { header }))
    }
}
