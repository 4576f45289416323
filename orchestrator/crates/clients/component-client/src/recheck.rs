//! Leaving a server that keeps its connection but does not do its work.
//!
//! A late response or an error may be the request's own fault, or the whole cluster's. So the client
//! moves only if the server is no longer ready and another one is.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use tokio::time::{sleep, timeout};

use super::connection::{Connection, READY};
use super::{Client, State, in_order};

/// Longer than the server's own checks take to fail.
const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// Between two checks of one client.
const PAUSE: Duration = Duration::from_secs(3);

impl Client {
    /// Sends a request, and has the server checked while the response is late, or if it is a 5xx.
    pub(super) async fn send_and_recheck(
        &self,
        connection: &Arc<Connection>,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, String> {
        let mut sending = std::pin::pin!(connection.send(request));
        let response = loop {
            match timeout(self.shared.dialer.patience(), &mut sending).await {
                Ok(response) => break response?,
                Err(_) => self.start_recheck(connection),
            }
        };
        if response.status().is_server_error() {
            self.start_recheck(connection);
        }
        Ok(response)
    }

    /// In a task of its own, since the caller may give up first.
    fn start_recheck(&self, connection: &Arc<Connection>) {
        let Ok(turn) = Arc::clone(&self.shared.rechecking).try_lock_owned() else { return };
        let client = self.clone();
        let connection = Arc::clone(connection);
        self.shared.dialer.tasks.spawn_transient(Box::pin(async move {
            client.recheck(connection).await;
            sleep(PAUSE).await;
            drop(turn);
        }));
    }

    async fn recheck(&self, suspect: Arc<Connection>) {
        let mut others = in_order(self.shared.servers.borrow().clone(), None);
        others.retain(|server| *server != suspect.server);
        if others.is_empty() || timeout(READY_TIMEOUT, suspect.passes(READY)).await == Ok(Ok(true))
        {
            return;
        }
        let other = self.shared.dialer.first_ready(&others).await;
        let Some(other) = other.ok().filter(|other| other.was_ready) else { return };
        let mut state = self.shared.state.lock().await;
        if matches!(&*state, State::Connected(current) if Arc::ptr_eq(current, &suspect)) {
            let server = &suspect.server;
            let to = &other.server;
            logging::warn!(
                server,
                why = "it is not ready",
                to,
                "disconnecting from the API server"
            );
            *state = State::Connected(Arc::new(other));
        }
        // Its watches would stay open, and silent.
        suspect.close();
    }
}
