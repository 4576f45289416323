//! The FIFO queue of waiters behind locks and elections.
//!
//! Each waiter puts a key, named after its lease, under a common prefix. The key's create revision
//! is its position, and it is first once no older key is left. When an owner dies, its lease
//! expires, its key is deleted and the next waiter moves up. etcd's client library uses the same
//! recipe, so the two can share a queue.
//!
//! All steps are made through the services as the caller would make them, with the caller's
//! credentials, so that nothing can be done here that the caller could not do by hand.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::Extensions;
use proto::etcdserverpb as pb;
use proto::mvccpb;
use store_engine::command::{
    Command, Compare, CompareResult, CompareTarget, DeleteRange, EventKind, KeyRange, Op, Revision,
    Sender, Txn,
};
use store_engine::logging;
use store_raft::{self as raft, Unavailable};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::follow::Follower;
use super::kv::Kv;
use super::lease::LeaseService;
use super::{Member, status};

/// TTL in seconds of a lease that the server grants when the caller names none. Nothing renews it.
const LEASE_SECONDS: i64 = 60;

/// Calls the KV and Lease services in-process, with the original caller's credentials.
pub(super) struct LocalClient {
    pub(super) member: Arc<Member>,
    metadata: MetadataMap,
    extensions: Extensions,
}

/// A caller's entry in the queue.
pub(super) struct Waiter {
    pub(super) key: Bytes,
    /// The creation revision of the key.
    pub(super) rev: i64,
    pub(super) header: Option<pb::ResponseHeader>,
    /// The previous key-value, if the caller's key already existed.
    pub(super) held: Option<mvccpb::KeyValue>,
    /// The waiter is at the head of the queue.
    pub(super) first: bool,
}

impl LocalClient {
    /// Splits a request into a client with its credentials, and its message.
    pub(super) fn of<T>(member: &Arc<Member>, request: Request<T>) -> (Self, T) {
        let (metadata, extensions, message) = request.into_parts();
        (Self { member: Arc::clone(member), metadata, extensions }, message)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    /// Returns `id`, or grants a new lease if it is zero.
    pub(super) async fn lease(&self, id: i64) -> Result<i64, Status> {
        use pb::lease_server::Lease;
        if id != 0 {
            return Ok(id);
        }
        let grant = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let service = LeaseService(Arc::clone(&self.member));
        let granted =
            service.lease_grant(self.request(grant)).await.map_err(status::without_code)?;
        Ok(granted.into_inner().id)
    }

    pub(super) async fn range(&self, query: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        use pb::kv_server::Kv as _;
        let response = Kv::new(Arc::clone(&self.member)).range(self.request(query)).await;
        Ok(response.map_err(status::without_code)?.into_inner())
    }

    pub(super) async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        use pb::kv_server::Kv as _;
        let response = Kv::new(Arc::clone(&self.member)).txn(self.request(txn)).await;
        Ok(response.map_err(status::without_code)?.into_inner())
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        use pb::kv_server::Kv as _;
        let request = pb::DeleteRangeRequest { key, ..Default::default() };
        let response = Kv::new(Arc::clone(&self.member)).delete_range(self.request(request)).await;
        Ok(response.map_err(status::without_code)?.into_inner())
    }

    /// Joins the queue under `prefix`, or finds the lease's existing entry.
    pub(super) async fn join(
        &self,
        prefix: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Waiter, Status> {
        use pb::response_op::Response;
        let key = waiter_key(prefix, lease);
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let own = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let oldest = range_op(oldest(prefix));
        let response = self
            .txn(pb::TxnRequest {
                compare: vec![created_at(&key, 0)],
                success: vec![put_op(put), oldest.clone()],
                failure: vec![range_op(own), oldest],
            })
            .await?;
        let mut rows = response.responses.into_iter().map(|response| match response.response {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
        let held = rows.next().flatten();
        let oldest = rows.next().flatten();
        let written = response.header.as_ref().map_or(0, |header| header.revision);
        let rev = held.as_ref().map_or(written, |kv| kv.create_revision);
        let first = oldest.is_none_or(|kv| kv.create_revision == rev);
        Ok(Waiter { key, rev, header: response.header, held, first })
    }

    /// Waits until no key under `prefix` is older than `rev`.
    pub(super) async fn wait_for_predecessors(
        &self,
        prefix: &Bytes,
        rev: i64,
    ) -> Result<(), Status> {
        use pb::range_request::{SortOrder, SortTarget};
        loop {
            let before = self
                .range(pb::RangeRequest {
                    key: prefix.clone(),
                    range_end: after(prefix),
                    limit: 1,
                    max_create_revision: rev - 1,
                    sort_order: SortOrder::Descend.into(),
                    sort_target: SortTarget::Create.into(),
                    ..Default::default()
                })
                .await?;
            let Some(next) = before.kvs.into_iter().next() else { return Ok(()) };
            let seen = Revision(before.header.map_or(0, |header| header.revision));
            let mut follower = Follower::new(&self.member, KeyRange::Key(next.key), seen.next());
            while !follower.next().await?.1.iter().any(|event| event.kind == EventKind::Delete) {}
        }
    }
}

/// The key of a lease's waiter: Go's `%x`, which gives a negative number a sign.
fn waiter_key(prefix: &Bytes, lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// The prefix of a name's queue.
pub(super) fn prefix(name: &Bytes) -> Bytes {
    [name, &b"/"[..]].concat().into()
}

/// Where a prefix that ends with a slash ends.
pub(super) fn after(prefix: &Bytes) -> Bytes {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix ends with a slash") += 1;
    end.into()
}

/// The range request for the head of the queue.
pub(super) fn oldest(prefix: &Bytes) -> pb::RangeRequest {
    use pb::range_request::{SortOrder, SortTarget};
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: after(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// The condition that a key was created at a revision; 0: that there is none.
pub(super) fn created_at(key: &Bytes, rev: i64) -> pb::Compare {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(rev)),
        ..Default::default()
    }
}

pub(super) fn put_op(put: pb::PutRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

pub(super) fn range_op(range: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }
}

pub(super) fn delete_op(key: Bytes) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest { key, ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) }
}

/// A caller that gave up waiting for a lock or an election, and whose key must be deleted.
#[derive(Debug)]
pub struct AbandonedWaiter {
    key: Bytes,
    rev: i64,
}

/// Removes the waiter from the queue when dropped: if the caller disconnects or fails, later
/// waiters must not have to wait for its lease to expire.
pub(super) struct WaitGuard {
    waiter: Option<AbandonedWaiter>,
    queue: mpsc::Sender<AbandonedWaiter>,
}

impl WaitGuard {
    pub(super) fn new(member: &Member, queued: &Waiter) -> Self {
        let waiter = AbandonedWaiter { key: queued.key.clone(), rev: queued.rev };
        Self { waiter: Some(waiter), queue: member.abandoned_waiters.clone() }
    }

    /// Disarms the guard: the waiter has reached the head of the queue.
    pub(super) fn keep(mut self) {
        self.waiter = None;
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        if let Err(mpsc::error::TrySendError::Full(_)) = self.queue.try_send(waiter) {
            logging::warn!(
                "too many lock or election waiters gave up; a key stays until its lease ends"
            );
        }
    }
}

/// Waiters removed at a time; they share log entries.
const REMOVED_AT_ONCE: usize = 64;

/// How long to wait before a removal that could not be made is tried again.
const REMOVAL_RETRY: Duration = Duration::from_millis(100);

/// Deletes the keys of abandoned waiters, until stopped.
pub async fn remove_abandoned(
    abandoned: mpsc::Receiver<AbandonedWaiter>,
    raft: raft::Handle,
    stop: CancellationToken,
) {
    let removed = ReceiverStream::new(abandoned)
        .for_each_concurrent(REMOVED_AT_ONCE, |waiter| remove(waiter.removal(), &raft));
    tokio::select! {
        () = removed => {}
        () = stop.cancelled() => {}
    }
}

async fn remove(removal: Command, raft: &raft::Handle) {
    while let Err(error) = raft.propose(removal.clone()).await {
        logging::debug!(
            %error,
            "failed to delete the key of a lock or election waiter that gave up"
        );
        if matches!(error, Unavailable::TooLarge { .. } | Unavailable::Stopped) {
            return;
        }
        tokio::time::sleep(REMOVAL_RETRY).await;
    }
}

impl AbandonedWaiter {
    /// The command that deletes the waiter's key. Idempotent.
    fn removal(self) -> Command {
        let range = KeyRange::Key(self.key);
        let still_its_own = Compare {
            range: range.clone(),
            result: CompareResult::Equal,
            target: CompareTarget::Create(Revision(self.rev)),
        };
        let delete = Op::Delete(DeleteRange { range, prev_kv: false });
        let txn = Txn { compares: vec![still_its_own], success: vec![delete], failure: Vec::new() };
        Command::Txn(txn).by(Sender::Store)
    }
}
