//! Who is at the other end of a connection, and whether it may stay.
//!
//! A connection costs memory before anybody has proved anything. So those who have proved nothing
//! share [`UNAUTHENTICATED_MAX`] places, and when these are taken, the next one gets the place of the one
//! that has been there longest: nobody is kept out by connections that do nothing. Who proves an
//! identity, by a certificate or with its first request, leaves the strangers and cannot be driven
//! out by them, unless [`CONNECTIONS_MAX`] others did so before.
//!
//! Whoever it is, a connection on which nothing is asked for [`IDLE_TIMEOUT`] ends, as upstream.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::identity::Proof;
use api::limits::{CONNECTIONS_MAX, IDLE_TIMEOUT, UNAUTHENTICATED_MAX};

/// The places of all connections.
#[derive(Debug)]
pub(super) struct Places {
    strangers: Mutex<Strangers>,
    strangers_max: usize,
    known: Arc<Semaphore>,
    idle: Duration,
}

/// By number of arrival, with what ends each of them.
#[derive(Debug, Default)]
struct Strangers {
    present: BTreeMap<u64, CancellationToken>,
    last: u64,
}

impl Places {
    pub(super) fn new() -> Arc<Self> {
        Self::with(UNAUTHENTICATED_MAX, CONNECTIONS_MAX, IDLE_TIMEOUT)
    }

    pub(super) fn with(strangers_max: usize, known_max: usize, idle: Duration) -> Arc<Self> {
        let known = Arc::new(Semaphore::new(known_max));
        Arc::new(Self { strangers: Mutex::default(), strangers_max, known, idle })
    }

    fn strangers(&self) -> MutexGuard<'_, Strangers> {
        self.strangers.lock().expect("no code panics while it holds the list")
    }

    /// A place for a new connection.
    pub(super) fn take(self: &Arc<Self>) -> Place {
        let mut strangers = self.strangers();
        strangers.last += 1;
        let (number, ended) = (strangers.last, CancellationToken::new());
        strangers.present.insert(number, ended.clone());
        if strangers.present.len() > self.strangers_max
            && let Some((_, longest)) = strangers.present.pop_first()
        {
            longest.cancel();
        }
        Place { number, ended, known: Mutex::default(), all: Arc::clone(self) }
    }
}

/// The place of one connection, given back when it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    number: u64,
    ended: CancellationToken,
    known: Mutex<Option<OwnedSemaphorePermit>>,
    all: Arc<Places>,
}

impl Place {
    /// Resolves when somebody else gets the place.
    pub(super) async fn lost(&self) {
        self.ended.cancelled().await;
    }

    fn keep(&self) {
        let mut known = self.known.lock().expect("no code panics while it holds the place");
        if known.is_none()
            && let Ok(permit) = self.all.known.clone().try_acquire_owned()
        {
            *known = Some(permit);
            self.all.strangers().present.remove(&self.number);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.all.strangers().present.remove(&self.number);
    }
}

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// What its certificate is worth.
    pub(crate) proof: Proof,
    /// Where the connection comes from.
    pub(crate) address: Option<std::net::IpAddr>,
    place: Place,
    requests: Arc<Requests>,
}

impl Peer {
    pub(super) fn new(proof: Proof, place: Place) -> Self {
        let peer = Self { proof, address: None, place, requests: Arc::default() };
        if matches!(peer.proof, Proof::Good { .. }) {
            peer.recognised();
        }
        peer
    }

    /// Tells that a request has proved who is asking.
    pub(crate) fn recognised(&self) {
        self.place.keep();
    }

    /// Counts a request until what is returned is dropped.
    pub(super) fn request(&self) -> Running {
        self.requests.running.fetch_add(1, Ordering::SeqCst);
        Running(Arc::clone(&self.requests))
    }

    /// Resolves when somebody else gets the connection's place.
    pub(super) async fn displaced(&self) {
        self.place.lost().await;
    }

    /// Resolves when nothing was asked for too long.
    pub(super) async fn idle(&self) {
        self.requests.idle(self.place.all.idle).await;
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

    /// Looks only when the time may be up, so that requests cost no wake-up and no timer.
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

/// A request that is being answered.
#[derive(Debug)]
pub(super) struct Running(Arc<Requests>);

impl Drop for Running {
    fn drop(&mut self) {
        *self.0.ended() = Some(Instant::now());
        self.0.running.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: connections that say nothing keep nobody out, and drive out nobody who is known.
    #[test]
    fn strangers_make_room_for_each_other() {
        let places = Places::with(2, 1, IDLE_TIMEOUT);
        let (first, second, third) = (places.take(), places.take(), places.take());
        assert!(first.ended.is_cancelled(), "the longest there goes");
        second.keep();
        let (fourth, fifth) = (places.take(), places.take());
        assert!(!second.ended.is_cancelled(), "who is known stays");
        assert!(third.ended.is_cancelled());
        fourth.keep();
        let _sixth = places.take();
        assert!(fourth.ended.is_cancelled(), "there was no place among the known");
        drop((second, fifth));
        fourth.keep();
        assert_eq!(places.known.available_permits(), 0, "a place that was given back is used");
    }

    /// Goal: a connection is not idle while a request runs on it, however long.
    #[tokio::test]
    async fn a_request_keeps_a_connection_open() {
        let idle = Duration::from_millis(10);
        let peer = Peer::new(Proof::Absent, Places::with(1, 1, idle).take());
        let (running, answered) = (peer.request(), AtomicUsize::new(0));
        let asking = async {
            sleep(10 * idle).await;
            answered.store(1, Ordering::SeqCst);
            drop(running);
        };
        let ending = async {
            peer.idle().await;
            assert_eq!(answered.load(Ordering::SeqCst), 1);
        };
        tokio::join!(ending, asking);
    }
}
