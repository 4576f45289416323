//! The HTTP/2 connections to one endpoint, through the life cycle of RFC 9113.
//!
//! | event | effect |
//! |---|---|
//! | all connections are at their stream limits (5.1.2) | one more is opened |
//! | GOAWAY (6.8), a refused stream (8.7), no stream IDs left | it leaves the pool; its streams go on |
//! | a PING gets no answer (6.7) | it is closed, and its streams fail |
//! | it has no stream, and is idle or out of the pool | it is closed with a GOAWAY |

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::capacity::{Account, Capacity, Charge, Cost, Pooled, costs};
use crate::socket::stream::{HEAD_BYTES_MAX, Stream, without_waker};
use crate::upstream::endpoint::SWEEPS_MAX;

const STREAM_WINDOW: u32 = 128 << 10;
/// Streams of one connection, if the backend allows as many.
const STREAMS_MAX: u32 = 1000;
/// By default, gRPC servers close a connection that pings more often than every five minutes.
const PING_PERIOD: Duration = Duration::from_secs(310);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);

type Driver = h2::client::Connection<Box<dyn Stream>>;

#[derive(Default)]
pub(crate) struct Pool {
    members: Mutex<Vec<Member>>,
    /// Held while a connection is opened, so that a burst of requests shares it.
    opening: tokio::sync::Mutex<()>,
    /// Tells a request that waits for `opening` that a stream has ended.
    slot_freed: Notify,
}

struct Member {
    connection: Arc<Connection>,
    streams: usize,
    idle_sweeps: u8,
}

struct Connection {
    sender: Mutex<SendRequest<Bytes>>,
    capacity: Arc<Capacity>,
    /// Ends the connection's task.
    _in_use: DropGuard,
}

/// The right to one stream of a connection.
pub(crate) struct Slot {
    pool: Arc<Pool>,
    connection: Arc<Connection>,
    /// The stream that has needed a new connection is charged for its socket too, so that a client
    /// with many such streams is shed before others.
    _opener: Option<Charge>,
}

impl Pool {
    /// A slot of the oldest connection that has one, so that the others can become idle.
    pub(crate) fn take(self: &Arc<Self>) -> Option<Slot> {
        let mut members = self.members.lock();
        members.retain(Member::is_open);
        let member = members.iter_mut().find(|member| {
            let allowed = member.connection.sender.lock().current_max_send_streams();
            member.streams < allowed.min(STREAMS_MAX as usize)
        })?;
        member.streams += 1;
        member.idle_sweeps = 0;
        Some(Slot {
            pool: Arc::clone(self),
            connection: Arc::clone(&member.connection),
            _opener: None,
        })
    }

    async fn take_when_free(self: &Arc<Self>) -> Slot {
        loop {
            let mut freed = pin!(self.slot_freed.notified());
            freed.as_mut().enable();
            if let Some(slot) = self.take() {
                return slot;
            }
            freed.await;
        }
    }

    /// Opens a connection, unless a slot has become free in the meantime.
    pub(crate) async fn open(
        self: &Arc<Self>,
        dial: impl Future<Output = io::Result<Box<dyn Stream>>>,
        account: &Arc<Account>,
        cost: Cost,
    ) -> io::Result<Slot> {
        let _opening = tokio::select! {
            opening = self.opening.lock() => opening,
            slot = self.take_when_free() => return Ok(slot),
        };
        if let Some(slot) = self.take() {
            return Ok(slot);
        }

        let capacity = &account.capacity;
        let charge = account.charge(costs::SOCKET);
        let pooled = capacity.pool(cost);
        let (sender, driver) = Box::pin(handshake(dial.await?)).await.map_err(io::Error::other)?;
        let unused = CancellationToken::new();
        Handle::current().spawn(drive(driver, unused.clone(), pooled));

        let connection = Arc::new(Connection {
            sender: Mutex::new(sender),
            capacity: Arc::clone(capacity),
            _in_use: unused.drop_guard(),
        });
        let member = Member { connection: Arc::clone(&connection), streams: 1, idle_sweeps: 0 };
        self.members.lock().push(member);
        Ok(Slot { pool: Arc::clone(self), connection, _opener: Some(charge) })
    }

    pub(crate) fn close_idle(&self) {
        self.members.lock().retain_mut(|member| {
            member.idle_sweeps += u8::from(member.streams == 0);
            member.idle_sweeps <= SWEEPS_MAX && member.is_open()
        });
    }
}

impl Member {
    fn is_open(&self) -> bool {
        let readiness = self.connection.sender.lock().poll_ready(&mut without_waker());
        !matches!(readiness, Poll::Ready(Err(_)))
    }
}

impl Slot {
    pub(crate) fn sender(&self) -> SendRequest<Bytes> {
        self.connection.sender.lock().clone()
    }

    /// Gives the connection no further streams.
    pub(crate) fn retire(&self) {
        self.pool.members.lock().retain(|member| !self.is_of(member));
    }

    fn is_of(&self, member: &Member) -> bool {
        Arc::ptr_eq(&member.connection, &self.connection)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut members = self.pool.members.lock();
        let Some(nth) = members.iter().position(|member| self.is_of(member)) else { return };
        members[nth].streams -= 1;
        if members[nth].streams == 0 && !self.connection.capacity.has_room_for_idle() {
            members.remove(nth);
        } else {
            self.pool.slot_freed.notify_one();
        }
    }
}

/// Returns once the backend's SETTINGS have told its stream limit.
async fn handshake(stream: Box<dyn Stream>) -> Result<(SendRequest<Bytes>, Driver), h2::Error> {
    let mut builder = Builder::new();
    builder.enable_push(false).initial_max_send_streams(0).max_header_list_size(HEAD_BYTES_MAX);
    // Clients that do not read must not use up the window that all streams share.
    builder.initial_window_size(STREAM_WINDOW);
    builder.initial_connection_window_size(2 * STREAMS_MAX * STREAM_WINDOW);
    builder.max_send_buffer_size(64 << 10);
    let (sender, mut driver) = builder.handshake(stream).await?;

    poll_fn(|cx| match driver.poll_unpin(cx) {
        Poll::Ready(ended) => Poll::Ready(ended.and(Err(h2::Reason::REFUSED_STREAM.into()))),
        Poll::Pending if driver.max_concurrent_send_streams() > 0 => Poll::Ready(Ok(())),
        Poll::Pending => Poll::Pending,
    })
    .await?;
    Ok((sender, driver))
}

/// The connection's errors reach the streams that they concern.
async fn drive(mut driver: Driver, unused: CancellationToken, _pooled: Pooled) {
    let pings = driver.ping_pong().expect("it is taken once");
    tokio::select! {
        _ = &mut driver => {}
        () = until_unresponsive(pings) => {}
        () = unused.cancelled() => drop(timeout(GOAWAY_TIMEOUT, &mut driver).await),
    }
}

async fn until_unresponsive(mut pings: PingPong) {
    sleep(PING_PERIOD).await;
    while let Ok(Ok(_)) = timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await {
        sleep(PING_PERIOD).await;
    }
}
