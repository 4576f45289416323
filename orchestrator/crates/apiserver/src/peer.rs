//! The client of a connection, and the limits on connections.
//!
//! A connection uses memory before it is authenticated. So unauthenticated connections share
//! [`UNAUTHENTICATED_MAX`] slots, and when these are taken, a new connection evicts the oldest:
//! idle connections cannot lock clients out. A connection that authenticates, by a certificate or
//! with its first request, is not evicted for unauthenticated ones, unless all [`CONNECTIONS_MAX`]
//! authenticated slots are taken.
//!
//! Any connection without a request for [`IDLE_TIMEOUT`] is closed, as upstream.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::identity::ClientCert;
use api::limits::{CONNECTIONS_MAX, IDLE_TIMEOUT, UNAUTHENTICATED_MAX};

/// The slots for authenticated and unauthenticated connections.
#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    unauthenticated: Mutex<Unauthenticated>,
    unauthenticated_max: usize,
    authenticated: Arc<Semaphore>,
    idle: Duration,
}

/// The unauthenticated connections in order of arrival, each with the token that evicts it.
#[derive(Debug, Default)]
struct Unauthenticated {
    present: BTreeMap<u64, CancellationToken>,
    last: u64,
}

impl ConnectionLimiter {
    pub(super) fn new() -> Arc<Self> {
        Self::with(UNAUTHENTICATED_MAX, CONNECTIONS_MAX, IDLE_TIMEOUT)
    }

    pub(super) fn with(
        unauthenticated_max: usize,
        authenticated_max: usize,
        idle: Duration,
    ) -> Arc<Self> {
        let authenticated = Arc::new(Semaphore::new(authenticated_max));
        Arc::new(Self {
            unauthenticated: Mutex::default(),
            unauthenticated_max,
            authenticated,
            idle,
        })
    }

    fn unauthenticated(&self) -> MutexGuard<'_, Unauthenticated> {
        self.unauthenticated.lock().expect("no code panics while it holds the list")
    }

    /// A slot for a new connection, which may evict the oldest unauthenticated one.
    pub(super) fn take(self: &Arc<Self>) -> ConnectionSlot {
        let mut unauthenticated = self.unauthenticated();
        unauthenticated.last += 1;
        let (number, ended) = (unauthenticated.last, CancellationToken::new());
        unauthenticated.present.insert(number, ended.clone());
        if unauthenticated.present.len() > self.unauthenticated_max
            && let Some((_, oldest)) = unauthenticated.present.pop_first()
        {
            oldest.cancel();
        }
        ConnectionSlot { number, ended, authenticated: Mutex::default(), all: Arc::clone(self) }
    }
}

/// The slot of one connection, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    number: u64,
    ended: CancellationToken,
    authenticated: Mutex<Option<OwnedSemaphorePermit>>,
    all: Arc<ConnectionLimiter>,
}

impl ConnectionSlot {
    /// Resolves when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.ended.cancelled().await;
    }

    fn promote(&self) {
        let mut authenticated =
            self.authenticated.lock().expect("no code panics while it holds the place");
        if authenticated.is_none()
            && let Ok(permit) = self.all.authenticated.clone().try_acquire_owned()
        {
            *authenticated = Some(permit);
            self.all.unauthenticated().present.remove(&self.number);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.all.unauthenticated().present.remove(&self.number);
    }
}

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// The result of verifying its certificate.
    pub(crate) client_cert: ClientCert,
    /// Where the connection comes from.
    pub(crate) address: Option<std::net::IpAddr>,
    slot: ConnectionSlot,
    requests: Arc<Requests>,
}

impl Peer {
    pub(super) fn new(client_cert: ClientCert, slot: ConnectionSlot) -> Self {
        let peer = Self { client_cert, address: None, slot, requests: Arc::default() };
        if matches!(peer.client_cert, ClientCert::Valid { .. }) {
            peer.mark_authenticated();
        }
        peer
    }

    /// Records that the connection has authenticated, which protects it from eviction.
    pub(crate) fn mark_authenticated(&self) {
        self.slot.promote();
    }

    /// Counts a request as running until the guard is dropped.
    pub(super) fn request(&self) -> RequestGuard {
        self.requests.running.fetch_add(1, Ordering::SeqCst);
        RequestGuard(Arc::clone(&self.requests))
    }

    /// Resolves when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.slot.evicted().await;
    }

    /// Resolves when the connection has had no request for the idle timeout.
    pub(super) async fn idle(&self) {
        self.requests.idle(self.slot.all.idle).await;
    }
}

#[derive(Debug, Default)]
struct Requests {
    running: AtomicUsize,
    /// When the last one ended.
    ended: Mutex<Option<Instant>>,
}

impl Requests {
    fn ended(&self) -> MutexGuard<'_, Option<Instant>> {
        self.ended.lock().expect("no code panics while it holds the time")
    }

    /// Wakes only when the timeout may have passed, so that requests cost no wake-up and no timer.
    async fn idle(&self, longest: Duration) {
        let mut idle = Duration::ZERO;
        while idle < longest {
            sleep(longest - idle).await;
            idle = match self.running.load(Ordering::SeqCst) {
                0 => self.ended().map_or(longest, |ended| ended.elapsed()),
                _ => Duration::ZERO,
            };
        }
    }
}

/// Counts a request as running until it is dropped.
#[derive(Debug)]
pub(super) struct RequestGuard(Arc<Requests>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        *self.0.ended() = Some(Instant::now());
        self.0.running.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: silent connections lock no client out, and evict no authenticated connection.
    #[test]
    fn strangers_make_room_for_each_other() {
        let limiter = ConnectionLimiter::with(2, 1, IDLE_TIMEOUT);
        let (first, second, third) = (limiter.take(), limiter.take(), limiter.take());
        assert!(first.ended.is_cancelled(), "the longest there goes");
        second.promote();
        let (fourth, fifth) = (limiter.take(), limiter.take());
        assert!(!second.ended.is_cancelled(), "who is known stays");
        assert!(third.ended.is_cancelled());
        fourth.promote();
        let _sixth = limiter.take();
        assert!(fourth.ended.is_cancelled(), "there was no place among the known");
        drop((second, fifth));
        fourth.promote();
        assert_eq!(
            limiter.authenticated.available_permits(),
            0,
            "a place that was given back is used"
        );
    }

    /// Goal: a connection is not idle while a request runs on it, however long.
    #[tokio::test]
    async fn a_request_keeps_a_connection_open() {
        let idle = Duration::from_millis(10);
        let peer = Peer::new(ClientCert::Absent, ConnectionLimiter::with(1, 1, idle).take());
        let (running, answered) = (peer.request(), AtomicUsize::new(0));
        let requesting = async {
            sleep(10 * idle).await;
            answered.store(1, Ordering::SeqCst);
            drop(running);
        };
        let ending = async {
            peer.idle().await;
            assert_eq!(answered.load(Ordering::SeqCst), 1);
        };
        tokio::join!(ending, requesting);
    }
}
