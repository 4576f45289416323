//! Whether a client has a server, and its requests while it has none.
//!
//! On a dead line an attempt to connect takes seconds to fail. So during an outage one task makes
//! the attempts, and requests fail early: a pod's worker has several to make before it can start a
//! container from what it knows.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::connection::{CONNECT_TIMEOUT, Connection};
use crate::{Client, RECONNECT_PAUSE, State, in_order};
use object_model::Status;

/// How long a request waits for the attempt that may end an outage.
const ATTEMPT_WAIT: Duration = Duration::from_millis(200);
/// An older failure says nothing about the present, so a request waits for a whole attempt.
const FAILURE_AGE_MAX: Duration = CONNECT_TIMEOUT.saturating_mul(2);

/// Since when a client has a server, or has been looking for one.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    Made(Instant),
    Lost(Instant),
}

/// The last attempt to connect, which reached no server.
pub(super) struct FailedAttempt {
    ended: Instant,
    why: Status,
}

impl Client {
    /// The contact with the servers, as it changes.
    #[doc(hidden)]
    pub fn contact(&self) -> watch::Receiver<Contact> {
        self.shared.contact.subscribe()
    }

    /// The present connection, or a new one.
    pub(super) async fn connection(&self) -> Result<Arc<Connection>, Status> {
        let is_lost = matches!(*self.shared.contact.borrow(), Contact::Lost(_));
        if is_lost {
            let has_failed = self.failure_within(FAILURE_AGE_MAX).is_some();
            let patience = if has_failed { ATTEMPT_WAIT } else { Duration::MAX };
            self.start_attempt();
            let _ = timeout(patience, self.shared.attempting.lock()).await;
            if let Some(why) = self.failure_within(FAILURE_AGE_MAX) {
                return Err(why);
            }
        }
        self.connect().await
    }

    fn failure_within(&self, age_max: Duration) -> Option<Status> {
        let failure = self.shared.failure.borrow();
        let recent = failure.as_ref().filter(|failure| failure.ended.elapsed() < age_max);
        recent.map(|failure| failure.why.clone())
    }

    /// Connects in a task of its own, unless one is at it. A request that is cancelled would take
    /// its attempt with it, and the others would wait for the next one from its beginning.
    fn start_attempt(&self) {
        let Ok(turn) = Arc::clone(&self.shared.attempting).try_lock_owned() else { return };
        let client = self.clone();
        self.shared.dialer.tasks.spawn_transient(Box::pin(async move {
            // The next request finds the outcome.
            let _ = client.connect().await;
            drop(turn);
        }));
    }

    async fn connect(&self) -> Result<Arc<Connection>, Status> {
        let shared = &*self.shared;
        let mut state = shared.state.lock().await;
        let left = match &*state {
            State::Connected(connection) if connection.is_open() => {
                return Ok(Arc::clone(connection));
            }
            State::Connected(connection) => Some(connection.server.as_str()),
            State::Idle(left) => left.as_deref(),
        };
        if let Some(why) = self.failure_within(RECONNECT_PAUSE) {
            return Err(why);
        }

        if matches!(*shared.contact.borrow(), Contact::Made(_)) {
            shared.contact.send_replace(Contact::Lost(Instant::now()));
        }
        let servers = in_order(shared.servers.borrow().clone(), left);
        match shared.dialer.first_ready(&servers).await.map(Arc::new) {
            Ok(connection) => {
                logging::info!(server = connection.server, "connected to the API server");
                *state = State::Connected(Arc::clone(&connection));
                shared.failure.send_replace(None);
                shared.contact.send_replace(Contact::Made(Instant::now()));
                Ok(connection)
            }
            Err(why) => {
                *state = State::Idle(None);
                let failure = FailedAttempt { ended: Instant::now(), why: why.clone() };
                shared.failure.send_replace(Some(failure));
                shared.shut_out.store(true, Ordering::Relaxed);
                Err(why)
            }
        }
    }
}
