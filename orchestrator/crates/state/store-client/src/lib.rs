//! The store as components see it: etcd's v3 API behind a small typed surface.
//!
//! One [`Store`] is a handle on a shared HTTP/2 channel; cloning it is cheap and clones may be used
//! concurrently. Three rules hold for all calls:
//!
//! - **No write is made twice.** A read that found no server is tried again a few times
//!   with a short pause; so is a write that was not delivered, if there are other members to try.
//!   A write whose answer is lost returns [`StoreError::Unknown`], because only the caller knows
//!   how to find out what became of it.
//! - **Every size and time is bounded**: messages, the wait for an answer, the silence after which
//!   a connection counts as dead, and the events buffered for slow watchers.
//! - **Nothing here knows what the keys mean**, except those of sessions. Paths are built in
//!   `registry/key.rs`.
//!
//! The channel may be a network connection with certificates or an in-process pipe to an embedded
//! store: [`Store::from_channel`] takes whatever `tonic` can talk through. Transactions and watches
//! can also reach an embedded store as plain messages.
//!
//! A [`Transformer`] changes values on their way to and from the store. [`encryption`] has the one
//! that encrypts Secrets at rest.

mod absent;
mod connection;
mod remote;
mod error;
mod fence;
mod session;
mod status;
mod gets;
mod txn;
mod buffer;
mod watch;
mod transform;
pub mod encryption;
mod maintenance;
mod members;

use std::borrow::Cow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::Request;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::body::Body;
use tonic::transport::Channel;

use self::connection::{
    Connection, PendingResponse, TxnHandler, TypedHandlers, UnaryHandler, WatchHandler,
};
use self::error::CallKind;
pub use self::error::StoreError;
pub use self::fence::Fence;
pub use self::maintenance::{SnapshotStream, parse_alarm};
use self::remote::Endpoint;
pub use self::session::{Lease, Session, Trouble};
use self::transform::Transform;
pub use self::transform::Transformer;
pub use self::txn::{Txn, TxnResponse};
pub use self::watch::{EventKind, WatchBatch, WatchEvent, WatchFrom, WatchStream};
pub use proto::etcdserverpb::AlarmType;

/// Largest response accepted: a page of 10 000 objects of 6 kB. The store itself limits requests to
/// far less.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// How long one call may take before its response counts as lost.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses between the attempts of a call: about 1.5 s in all, longer than an election.
const RETRY_PAUSES_MS: [u64; 5] = [20, 80, 200, 400, 800];

/// One key as the store holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value: a slice of the response's buffer, so a long-lived clone keeps that buffer alive.
    pub value: Bytes,
    /// Revision at which the key was last created.
    pub create_revision: i64,
    /// Revision of its last write.
    pub mod_revision: i64,
    /// Number of writes since the key was created.
    pub version: i64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: i64,
}

fn entry(kv: proto::mvccpb::KeyValue) -> Entry {
    Entry {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

/// A range of keys and how to read it.
#[derive(Debug, Clone, Default)]
pub struct Range {
    /// First key.
    pub key: Bytes,
    /// First key not in the range; empty: the one key; a single zero byte: no end.
    pub range_end: Bytes,
    /// At most so many entries; 0: all.
    pub limit: i64,
    /// As of this revision; 0: the newest.
    pub revision: i64,
    /// Leave the values out.
    pub keys_only: bool,
    /// Leave the entries out.
    pub count_only: bool,
}

impl Range {
    /// The one key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }

    /// Every key that begins with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let key = prefix.into();
        let range_end = prefix_end(&key);
        Self { key, range_end, ..Self::default() }
    }

    fn request(&self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            limit: self.limit,
            revision: self.revision,
            keys_only: self.keys_only,
            count_only: self.count_only,
            ..pb::RangeRequest::default()
        }
    }
}

/// The result of a range read.
#[derive(Debug, Clone)]
pub struct RangeResponse {
    /// Entries in key order.
    pub entries: Vec<Entry>,
    /// The store's revision when it was read.
    pub revision: i64,
    /// Keys in the range, those beyond the limit included.
    pub count: i64,
    /// The limit truncated the result.
    pub more: bool,
}

/// The first key after every key that begins with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(&[0])
}

/// TLS settings for a store that requires them, as PEM text.
#[derive(Clone)]
pub struct Tls {
    /// The CA that signed the store's certificate.
    pub ca: Vec<u8>,
    /// Our certificate chain and its key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The key must never reach a log.
        formatter.debug_struct("Tls").field("identity", &self.identity.is_some()).finish()
    }
}

/// A handle on the store.
#[derive(Debug, Clone)]
pub struct Store {
    channel: Connection,
    session: Arc<Mutex<Weak<Session>>>,
    writes: Arc<session::WriteWatchdog>,
    gets: Arc<gets::GetBatcher>,
    buffers: Arc<buffer::WatchBuffers>,
    transform: Transform,
}

impl Store {
    /// A handle on a store at one or several `http://` or `https://` addresses. Connects at the
    /// first call, and again whenever the connection is lost. It leaves a member that fails for
    /// another within seconds.
    pub fn connect(endpoints: &[String], tls: Option<&Tls>) -> Result<Self, StoreError> {
        let endpoints: Vec<Endpoint> =
            endpoints.iter().map(|url| Endpoint::parse(url, tls)).collect::<Result<_, _>>()?;
        let none = || StoreError::Config("no store endpoint is given".into());
        Connection::to(endpoints).map(Self::over).ok_or_else(none)
    }

    /// A handle on the store at the other end of `channel`.
    pub fn from_channel(channel: Channel) -> Self {
        Self::over(Connection::Channel(channel))
    }

    /// [`Self::from_channel`] for a store in this process, whose `handler` answers unary gRPC calls.
    pub fn embedded(
        channel: Channel,
        handler: impl Fn(Request<Body>) -> PendingResponse + Send + Sync + 'static,
    ) -> Self {
        Self::over(Connection::Embedded(channel, UnaryHandler(Arc::new(handler)), None))
    }

    /// [`Self::embedded`], with handlers that take transactions and watches without encoding.
    #[doc(hidden)]
    pub fn embedded_typed(
        channel: Channel,
        handler: impl Fn(Request<Body>) -> PendingResponse + Send + Sync + 'static,
        (txn, watch): (TxnHandler, WatchHandler),
    ) -> Self {
        let typed = Arc::new(TypedHandlers { txn, watch });
        Self::over(Connection::Embedded(channel, UnaryHandler(Arc::new(handler)), Some(typed)))
    }

    /// A handle whose every gRPC call is answered by `handler`.
    #[doc(hidden)]
    pub fn from_handler(
        handler: impl Fn(Request<Body>) -> PendingResponse + Send + Sync + 'static,
    ) -> Self {
        Self::over(Connection::Handler(UnaryHandler(Arc::new(handler))))
    }

    fn over(channel: Connection) -> Self {
        Self {
            session: Arc::default(),
            writes: Arc::default(),
            gets: Arc::new(gets::GetBatcher::start(channel.clone())),
            channel,
            buffers: Arc::default(),
            transform: Transform::default(),
        }
    }

    /// A handle on the same store whose values below `prefix` pass through `transformer`, in place
    /// of an earlier one for that prefix.
    #[must_use]
    pub fn with_transformer(&self, prefix: String, transformer: Arc<dyn Transformer>) -> Self {
        Self { transform: self.transform.with(prefix.into(), transformer), ..self.clone() }
    }

    /// A handle on the same store that reads and writes values in their stored form.
    #[must_use]
    pub fn without_transformer(&self) -> Self {
        Self { transform: Transform::default(), ..self.clone() }
    }

    fn lease(&self) -> LeaseClient<Connection> {
        LeaseClient::new(self.channel.clone())
    }

    /// The key as it is now.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Entry>, StoreError> {
        let key = key.into();
        let mut found = if self.channel.typed_handlers().is_some() {
            self.get_unbatched(key).await?
        } else {
            self.gets.get(key).await?
        };
        found.iter_mut().try_for_each(|entry| self.transform.read(entry))?;
        Ok(found)
    }

    /// Without encoding, a call costs less than the changes of task that a batch needs.
    #[tasks::boxed]
    async fn get_unbatched(&self, key: Bytes) -> Result<Option<Entry>, StoreError> {
        let range = Range::key(key);
        let call = || self.channel.txn(Cow::Owned(Txn::new().read(&range).into_request()));
        let mut response = TxnResponse::from_wire(retry_read(call).await?);
        Ok(response.reads.pop().and_then(|mut entries| entries.pop()))
    }

    /// Reads a range in one consistent view.
    #[tasks::boxed]
    pub async fn range(&self, range: &Range) -> Result<RangeResponse, StoreError> {
        let response = retry_read(|| {
            let mut kv = kv(&self.channel);
            let request = range.request();
            async move { kv.range(request).await }
        })
        .await?;
        let mut entries: Vec<Entry> = response.kvs.into_iter().map(entry).collect();
        entries.iter_mut().try_for_each(|entry| self.transform.read(entry))?;
        Ok(RangeResponse {
            revision: response.header.map_or(0, |header| header.revision),
            entries,
            count: response.count,
            more: response.more,
        })
    }

    /// Reads a page of a range. If the requested number of entries exceeds the message size limit,
    /// `range.limit` is halved until the response fits.
    pub async fn page(&self, range: &mut Range) -> Result<RangeResponse, StoreError> {
        loop {
            match self.range(range).await {
                Err(error) if error.is_response_too_large() && range.limit > 1 => range.limit /= 2,
                done => return done,
            }
        }
    }

    /// Runs a transaction. Within the scope of a [`Fence`], one that writes is subject to it.
    #[tasks::boxed]
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, StoreError> {
        let mut response = if txn.is_read_only() {
            read_only(&self.channel, &txn).await?
        } else if let Some(fence) = Fence::current() {
            let mut response = self.write(fence.guard(txn)?).await?;
            fence.check(&mut response)?;
            response
        } else {
            self.write(txn).await?
        };
        response.reads.iter_mut().flatten().try_for_each(|entry| self.transform.read(entry))?;
        Ok(response)
    }

    async fn write(&self, txn: Txn) -> Result<TxnResponse, StoreError> {
        let mut request = txn.into_request();
        self.transform.write(&mut request)?;
        self.writes.sent();
        let completed = |response| {
            self.writes.completed();
            TxnResponse::from_wire(response)
        };
        if let Connection::Several(_) = self.channel {
            for pause in RETRY_PAUSES_MS {
                match once(self.channel.txn(Cow::Borrowed(&request)), CallKind::Write).await {
                    Err(error) if error.is_unavailable() => {
                        tokio::time::sleep(Duration::from_millis(pause)).await;
                    }
                    done => return done.map(completed),
                }
            }
        }
        once(self.channel.txn(Cow::Owned(request)), CallKind::Write).await.map(completed)
    }

    /// Watches a range until the stream is dropped or fails.
    #[tasks::boxed]
    pub async fn watch(&self, from: WatchFrom) -> Result<WatchStream, StoreError> {
        WatchStream::start(&self.channel, from, &self.buffers, self.transform.clone()).await
    }

    /// Compacts history before `revision`. A revision that is already compacted is no error.
    #[tasks::boxed]
    pub async fn compact(&self, revision: i64) -> Result<(), StoreError> {
        let request = pb::CompactionRequest { revision, physical: false };
        let mut kv = kv(&self.channel);
        match once(kv.compact(request), CallKind::Write).await {
            Ok(_) | Err(StoreError::Compacted { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Grants a lease of at least `ttl` seconds and returns its id.
    #[tasks::boxed]
    pub async fn lease_grant(&self, ttl: i64) -> Result<i64, StoreError> {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let mut lease = self.lease();
        Ok(once(lease.lease_grant(request), CallKind::Write).await?.id)
    }

    /// Renews a lease once and returns its new TTL in seconds. An expired lease is
    /// [`StoreError::LeaseNotFound`].
    #[tasks::boxed]
    pub async fn lease_keep_alive(&self, id: i64) -> Result<i64, StoreError> {
        let response = retry_read(|| {
            let mut lease = self.lease();
            async move {
                let once = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
                let mut responses = lease.lease_keep_alive(once).await?.into_inner();
                let first = responses.next().await;
                first
                    .unwrap_or_else(|| Err(tonic::Status::unavailable("no answer")))
                    .map(tonic::Response::new)
            }
        })
        .await?;
        if response.ttl > 0 { Ok(response.ttl) } else { Err(StoreError::LeaseNotFound) }
    }

    /// Ends a lease and removes its keys.
    #[tasks::boxed]
    pub async fn lease_revoke(&self, id: i64) -> Result<(), StoreError> {
        let mut lease = self.lease();
        once(lease.lease_revoke(pb::LeaseRevokeRequest { id }), CallKind::Write).await.map(drop)
    }

    /// The store's version and size.
    #[tasks::boxed]
    pub async fn status(&self) -> Result<pb::StatusResponse, StoreError> {
        retry_read(|| {
            let mut maintenance = MaintenanceClient::new(self.channel.clone());
            async move { maintenance.status(pb::StatusRequest {}).await }
        })
        .await
    }
}

fn kv(channel: &Connection) -> KvClient<Connection> {
    KvClient::new(channel.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Runs a transaction that cannot write.
async fn read_only(channel: &Connection, txn: &Txn) -> Result<TxnResponse, StoreError> {
    let response = retry_read(|| channel.txn(Cow::Borrowed(txn.request())));
    response.await.map(TxnResponse::from_wire)
}

/// One attempt, bounded in time.
fn once<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    call_kind: CallKind,
) -> impl Future<Output = Result<T, StoreError>> {
    once_within(CALL_TIMEOUT, call, call_kind)
}

async fn once_within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    call_kind: CallKind,
) -> Result<T, StoreError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(StoreError::from_status(&status, call_kind)),
        Err(_) => {
            let status = tonic::Status::deadline_exceeded("no answer in time");
            Err(StoreError::from_status(&status, call_kind))
        }
    }
}

/// Retries a read until it succeeds, is refused, or the pauses are used up.
async fn retry_read<T, F, C>(mut call: F) -> Result<T, StoreError>
where
    F: FnMut() -> C,
    C: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    for pause in RETRY_PAUSES_MS {
        match once(call(), CallKind::Read).await {
            Err(error) if error.is_unavailable() => {
                logging::debug!(%error, "a read from the store is tried again");
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            done => return done,
        }
    }
    once(call(), CallKind::Read).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_its_successor() {
        assert_eq!(prefix_end(b"/registry/"), Bytes::from_static(b"/registry0"));
        assert_eq!(prefix_end(&[b'a', 0xff]), Bytes::from_static(b"b"));
        assert_eq!(prefix_end(&[0xff, 0xff]), Bytes::from_static(&[0]));
        assert_eq!(prefix_end(b""), Bytes::from_static(&[0]));
    }

    #[test]
    fn endpoints_are_checked_before_use() {
        assert!(matches!(Store::connect(&[], None), Err(StoreError::Config(_))));
        assert!(matches!(Store::connect(&["/a".to_owned()], None), Err(StoreError::Config(_))));
        let bare = Endpoint::parse("127.0.0.1:2379", None).expect("a host and a port");
        assert_eq!(bare.url(), "http://127.0.0.1:2379");
        let https = ["https://127.0.0.1:2379".to_owned()];
        assert!(matches!(Store::connect(&https, None), Err(StoreError::Config(_))));
    }
}
