//! One HTTP/2 connection, to the first of several servers that is ready.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::RECONNECT_PAUSE;
use super::tls::handshake;
use object_model::Status;
use tasks::Tasks;

/// How long a server may take to accept a connection and say that it is ready.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start that a server has over the next.
const STAGGER: Duration = Duration::from_millis(200);
/// A silent server is pinged after this time, and left if it stays silent as long again.
const PING_AFTER: Duration = Duration::from_secs(2);
/// The same for the clients of a [`Group`]. It is the period of client-go.
const GROUP_PING_AFTER: Duration = Duration::from_secs(30);
const GROUP_DIALS_MAX: usize = 32;
/// In the answer to a node's health check: the address from which the request has come.
pub const SOURCE_HEADER: &str = "orchestrator-source-address";
pub(super) const READY: &str = "/readyz";
/// A master with a full disk still takes heartbeats and statuses.
const USABLE: &str = "/readyz?exclude=disk";

/// Thousands of clients in one process. They connect a few at a time and allow pings more time, or
/// they would miss their deadlines while they wait for each other's CPU time.
#[derive(Debug, Clone)]
pub struct Group(Arc<Semaphore>);

impl Default for Group {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(GROUP_DIALS_MAX)))
    }
}

/// A connection to a server that was usable when it was made.
pub(super) struct Connection {
    pub(super) server: String,
    pub(super) was_ready: bool,
    /// The address from which the server sees it, if that is not its own.
    pub(super) nat_address: Option<IpAddr>,
    sender: http2::SendRequest<Full<Bytes>>,
    closed: CancellationToken,
}

impl Connection {
    pub(super) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Fails its requests and watches.
    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    /// Asks a health endpoint.
    pub(super) async fn passes(&self, check: &'static str) -> Result<bool, String> {
        Ok(!self.ask(check).await?.status().is_server_error())
    }

    async fn ask(&self, check: &'static str) -> Result<Response<Incoming>, String> {
        let mut probe = Request::new(Bytes::new());
        *probe.uri_mut() = Uri::from_static(check);
        self.send(probe).await
    }

    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Incoming>, String> {
        let mut request = request.map(Full::new);
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let uri = Uri::builder().scheme("https").authority(&*self.server).path_and_query(path);
        *request.uri_mut() = uri.build().map_err(|error| error.to_string())?;
        self.sender.clone().send_request(request).await.map_err(|error| with_cause(&error))
    }
}

fn source_in(answer: &Response<Incoming>) -> Option<IpAddr> {
    answer.headers().get(SOURCE_HEADER)?.to_str().ok()?.parse().ok()
}

/// hyper's own messages, such as "http2 error", say little.
fn with_cause(error: &hyper::Error) -> String {
    let cause = std::error::Error::source(error);
    cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// Makes connections. Clones share the credentials.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) tls: tokio::sync::watch::Sender<TlsConnector>,
    pub(super) tasks: Tasks,
    group: Option<Group>,
}

impl Dialer {
    pub(super) fn new(tls: rustls::ClientConfig, tasks: &Tasks, group: Option<Group>) -> Self {
        Self {
            tls: tokio::sync::watch::Sender::new(Arc::new(tls).into()),
            tasks: tasks.clone(),
            group,
        }
    }

    pub(super) async fn dial(&self, server: &str, alpn: &[u8]) -> io::Result<TlsStream<TcpStream>> {
        let tls = self.tls.borrow().clone();
        let dialing = async {
            let tcp = TcpStream::connect(server).await?;
            handshake(&tls, tcp, alpn).await.map_err(base::tls::clock::explain)
        };
        timeout(CONNECT_TIMEOUT, Box::pin(dialing)).await.map_err(|_| io::ErrorKind::TimedOut)?
    }

    /// How long a server may be silent before it is asked whether it is well.
    pub(super) fn patience(&self) -> Duration {
        if self.group.is_some() { GROUP_PING_AFTER } else { PING_AFTER }
    }

    /// Connects to one of the servers, when it is this client's turn in its group.
    pub(super) async fn first_ready(&self, servers: &[String]) -> Result<Connection, Status> {
        let Some(Group(turns)) = &self.group else { return self.race(servers).await };
        let _turn = turns.acquire().await;
        let connected = self.race(servers).await;
        if connected.is_err() {
            sleep(RECONNECT_PAUSE).await;
        }
        connected
    }

    /// Tries the servers in their order, without waiting for one that is silent. One that is usable
    /// but not ready is the last resort.
    async fn race(&self, servers: &[String]) -> Result<Connection, Status> {
        let mut attempts = FuturesUnordered::new();
        for (nth, server) in (0..).zip(servers) {
            attempts.push(async move {
                sleep(STAGGER * nth).await;
                let attempt = timeout(CONNECT_TIMEOUT, Box::pin(self.connect(server))).await;
                let attempt = attempt.unwrap_or_else(|_| Err("no answer".to_owned()));
                attempt.map_err(|why| format!("{server}: {why}"))
            });
        }
        let mut failures = Vec::new();
        let mut last_resort = None;
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(connection) if connection.was_ready => return Ok(connection),
                Ok(connection) => last_resort = Some(connection),
                Err(why) => failures.push(why),
            }
        }
        failures.sort();
        last_resort.ok_or_else(|| {
            Status::unavailable(format!("no master can be reached ({})", failures.join("; ")))
        })
    }

    async fn connect(&self, server: &str) -> Result<Connection, String> {
        let stream = self.dial(server, b"h2").await.map_err(|error| error.to_string())?;
        let local = stream.get_ref().0.local_addr().map_err(|error| error.to_string())?.ip();
        let closed = CancellationToken::new();
        let executor = Executor { tasks: self.tasks.clone(), closed: closed.clone() };
        let mut builder = http2::Builder::new(executor);
        builder.timer(TokioTimer::new()).keep_alive_while_idle(true);
        builder.keep_alive_interval(self.patience()).keep_alive_timeout(self.patience());
        let (sender, driver) =
            builder.handshake(TokioIo::new(stream)).await.map_err(|error| with_cause(&error))?;
        // Its failure reaches every request and response body.
        self.tasks.spawn_transient(Box::pin(async { _ = driver.await }));

        let server = server.to_owned();
        let mut connection =
            Connection { server, was_ready: false, nat_address: None, sender, closed };
        let answer = connection.ask(READY).await?;
        connection.was_ready = !answer.status().is_server_error();
        connection.nat_address = source_in(&answer).filter(|source| *source != local);
        if connection.was_ready || connection.passes(USABLE).await? {
            Ok(connection)
        } else {
            Err("not ready".to_owned())
        }
    }
}

/// Runs hyper's background work for one connection in a tree of tasks.
#[derive(Clone)]
struct Executor {
    tasks: Tasks,
    closed: CancellationToken,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, work: F) {
        let work = self.closed.clone().run_until_cancelled_owned(work);
        self.tasks.spawn_transient(Box::pin(work.map(drop)));
    }
}
