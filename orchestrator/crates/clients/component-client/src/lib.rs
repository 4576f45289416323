//! How components reach the masters: a [`Client`] of the Kubernetes API that fails over between API
//! servers, and the [`tunnel`] that a node opens so that masters can connect back to it.
//!
//! All requests share one HTTP/2 connection. When that breaks, misses a ping or answers 503, the
//! next request connects to another server that is ready, so a node needs no load balancer. Other
//! errors and late responses lead to a `recheck`. Without `contact` to any server, requests fail early.
//! [`Direct`] asks one given server instead. The user's client shares [`Lines`] and [`Retries`].

// Connections to API servers.
mod tls;
mod connection;
mod contact;
mod recheck;
mod gate;
mod direct;

// Requests and responses.
mod request;
mod retry;
mod status;
mod lines;

pub mod tunnel;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::client::TlsStream;

pub use self::connection::{Group, SOURCE_HEADER};
pub use self::contact::Contact;
pub use self::direct::{ConnectError, ConnectErrorKind, Direct};
pub use self::lines::{Lines, LinesError};
pub use self::request::{JSON, request};
pub use self::retry::Retries;
pub use self::status::{read_body, read_json, refusal};
pub use self::tls::{BadCredentials, SERVER_NAME, tls};
use connection::{Connection, Dialer};
use contact::FailedAttempt;
use object_model::Status;
pub use rustls::ClientConfig as TlsConfig;
use tasks::Tasks;

/// How long a server may take to begin its response, and to end one that is no watch.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// After no server could be reached, requests fail at once for this long.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// A client of one cluster. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    gate: Option<watch::Receiver<bool>>,
}

struct Shared {
    servers: watch::Sender<Vec<String>>,
    dialer: Dialer,
    state: Mutex<State>,
    contact: watch::Sender<Contact>,
    failure: watch::Sender<Option<FailedAttempt>>,
    /// Locked while a task tries to end an outage.
    attempting: Arc<Mutex<()>>,
    /// Locked during a recheck and the pause after it.
    rechecking: Arc<Mutex<()>>,
    shut_out: AtomicBool,
    nat_address: watch::Sender<Option<IpAddr>>,
}

impl Shared {
    fn new(servers: watch::Sender<Vec<String>>, dialer: Dialer) -> Arc<Self> {
        Arc::new(Self {
            servers,
            dialer,
            state: Mutex::new(State::Idle(None)),
            contact: watch::Sender::new(Contact::Lost(Instant::now())),
            failure: watch::Sender::new(None),
            attempting: Arc::default(),
            rechecking: Arc::default(),
            shut_out: AtomicBool::new(false),
            nat_address: watch::Sender::new(None),
        })
    }
}

enum State {
    /// Not connected; names the server that was left.
    Idle(Option<String>),
    Connected(Arc<Connection>),
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(&*self.shared.servers.borrow()).finish()
    }
}

impl Client {
    /// A client of the servers at these `HOST:PORT`s. Its connections end with `tasks`.
    pub fn new(servers: Vec<String>, tls: TlsConfig, tasks: &Tasks) -> Self {
        Self::with_dialer(servers, Dialer::new(tls, tasks, None))
    }

    /// The same for one of many clients in a process.
    pub fn in_group(group: &Group, servers: Vec<String>, tls: TlsConfig, tasks: &Tasks) -> Self {
        Self::with_dialer(servers, Dialer::new(tls, tasks, Some(group.clone())))
    }

    fn with_dialer(servers: Vec<String>, dialer: Dialer) -> Self {
        Self { shared: Shared::new(watch::Sender::new(servers), dialer), gate: None }
    }

    /// A client with a connection of its own. The two share their servers and credentials.
    #[must_use]
    pub fn with_own_connection(&self) -> Self {
        let shared = Shared::new(self.shared.servers.clone(), self.shared.dialer.clone());
        Self { shared, gate: self.gate.clone() }
    }

    /// Replaces the servers for the next connection.
    pub fn set_servers(&self, servers: Vec<String>) {
        self.shared.servers.send_if_modified(|known| std::mem::replace(known, servers) != *known);
    }

    /// Replaces the credentials for the next connection.
    pub fn set_tls(&self, tls: TlsConfig) {
        self.shared.dialer.tls.send_replace(Arc::new(tls).into());
    }

    /// The servers, as they change.
    pub fn servers(&self) -> watch::Receiver<Vec<String>> {
        self.shared.servers.subscribe()
    }

    /// The address that a NAT gives the connection in use, if its server tells that. A new address
    /// breaks the connection, so this follows within seconds.
    #[doc(hidden)]
    pub fn nat_address(&self) -> watch::Receiver<Option<IpAddr>> {
        self.shared.nat_address.subscribe()
    }

    /// Whether, since the last call, a request was answered with 401 or no server was reached.
    /// Either may mean that the credentials are no longer accepted.
    pub fn was_shut_out(&self) -> bool {
        self.shared.shut_out.swap(false, Ordering::Relaxed)
    }

    /// A TLS connection of its own to one server.
    #[tasks::boxed]
    pub async fn dial(&self, server: &str, alpn: &[u8]) -> std::io::Result<TlsStream<TcpStream>> {
        self.pass_gate().await.map_err(std::io::Error::other)?;
        self.shared.dialer.dial(server, alpn).await
    }

    /// Sends a request whose URI is a path with its query, and returns the response of any status
    /// code. An error means that none came: a write may or may not have been applied. A 429
    /// with `Retry-After` is retried first, for up to a minute.
    #[tasks::boxed]
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Incoming>, Status> {
        self.pass_gate().await?;
        let mut retries = Retries::of_component();
        loop {
            let response = self.send_with_failover(&request).await?;
            let Some(pause) = retries.next_pause(response.status(), response.headers()) else {
                return Ok(response);
            };
            drop(response);
            sleep(pause).await;
        }
    }

    /// Sends a JSON body, if any, and reads a JSON response. A refusal is an error.
    #[tasks::boxed]
    pub async fn json(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Status> {
        let request = request(method, path, None, body.map(|body| (JSON, body.to_string())));
        read_json(self.send(request.map_err(Status::internal)?).await?).await
    }

    /// Repeats a failed read once, on a new connection.
    async fn send_with_failover(
        &self,
        request: &Request<Bytes>,
    ) -> Result<Response<Incoming>, Status> {
        if request.method() == Method::GET
            && let Ok(response) = self.attempt(self.connection().await?, request.clone()).await
            && response.status() != StatusCode::SERVICE_UNAVAILABLE
        {
            return Ok(response);
        }
        self.attempt(self.connection().await?, request.clone()).await
    }

    async fn attempt(
        &self,
        connection: Arc<Connection>,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, Status> {
        let now = connection.nat_address;
        self.shared.nat_address.send_if_modified(|known| std::mem::replace(known, now) != now);

        let sending = self.send_and_recheck(&connection, request);
        let (response, why) = match timeout(RESPONSE_TIMEOUT, sending).await {
            Ok(Ok(response)) if response.status() != StatusCode::SERVICE_UNAVAILABLE => {
                let rejected = response.status() == StatusCode::UNAUTHORIZED;
                self.shared.shut_out.fetch_or(rejected, Ordering::Relaxed);
                return Ok(response);
            }
            Ok(Ok(response)) => (Some(response), "it is unavailable".to_owned()),
            Ok(Err(error)) => (None, error),
            Err(_) => (None, "it does not answer".to_owned()),
        };
        let server = &connection.server;
        let mut state = self.shared.state.lock().await;
        if matches!(&*state, State::Connected(current) if Arc::ptr_eq(current, &connection)) {
            logging::warn!(server, why, "disconnecting from the API server");
            *state = State::Idle(Some(server.clone()));
        }
        response.ok_or_else(|| Status::unavailable(format!("the API server at {server}: {why}")))
    }
}

/// The order in which to try servers: random, to spread the nodes, and the one just left last.
fn in_order(mut servers: Vec<String>, left: Option<&str>) -> Vec<String> {
    servers.sort_by_cached_key(|server| (Some(server.as_str()) == left, rand::random::<u32>()));
    servers
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn any_server_may_be_first_but_the_one_that_was_left() {
        let servers = || ["a", "b", "c"].map(str::to_owned).to_vec();
        let firsts: BTreeSet<_> =
            (0..200).map(|_| in_order(servers(), Some("a")).remove(0)).collect();
        assert_eq!(Vec::from_iter(firsts), ["b", "c"]);
    }
}
