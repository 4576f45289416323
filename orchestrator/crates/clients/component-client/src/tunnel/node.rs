//! The node's end of the tunnels: it keeps a connection to each master, and is the HTTP/2 server
//! on it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::rt::Executor as _;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncWriteExt as _, copy};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use base::backoff::Backoff;
use object_model::Status;
use object_model::limits::{LINGER, TUNNEL_STREAMS_MAX};
use object_model::validate::error::list;
use streams::http1;

use super::targets::{Targets, has_address, has_port};
use super::{CONNECTION_WINDOW, Executor, PATH, PING_TIMEOUT, PROTOCOL, RETRY_MAX, STREAM_WINDOW};

/// A silent master is pinged after this time, which also keeps the entries of NAT alive. With
/// [`PING_TIMEOUT`] it bounds how long a tunnel is dead after a NAT has changed its address.
const PING_AFTER: Duration = Duration::from_secs(3);
/// How long a master may take to accept a tunnel, and a target to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The first pause between attempts to reach a master. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// How long a target may go on after the master has closed its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps a tunnel to each of the client's servers, as they come and go, until `stop`.
#[tasks::boxed]
pub async fn run(
    client: crate::Client,
    targets: Targets,
    stop: CancellationToken,
) -> Result<(), !> {
    let mut servers = client.servers();
    let node = Arc::new(Node { client, targets });
    // Dropping a guard ends the tunnel.
    let mut tunnels = BTreeMap::<String, DropGuard>::new();
    loop {
        let wanted = servers.borrow_and_update().clone();
        tunnels.retain(|server, _| wanted.contains(server));
        for server in wanted {
            tunnels.entry(server).or_insert_with_key(|server| {
                let (executor, guard) = Executor::new();
                executor.execute(Arc::clone(&node).keep_tunnel(server.clone()));
                guard
            });
        }

        if stop.run_until_cancelled(servers.changed()).await.is_none() {
            return Ok(());
        }
    }
}

struct Node {
    client: crate::Client,
    targets: Targets,
}

/// The status and the reason with which a node answers a CONNECT that fails.
type Refusal = (StatusCode, String);

impl Node {
    /// Opens the tunnel to one master, and opens it again whenever it ends.
    async fn keep_tunnel(self: Arc<Self>, server: String) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let upgraded = timeout(CONNECT_TIMEOUT, Box::pin(self.upgrade(&server))).await;
            match upgraded.context("no answer").flatten() {
                Ok(connection) => {
                    logging::info!(server, "the tunnel is open");
                    let opened = Instant::now();
                    let ended = Arc::clone(&self).serve(connection).await;
                    let why = ended.map_or_else(|why| why.to_string(), |()| "closed".to_owned());
                    logging::info!(server, why, "the tunnel has ended");
                    // A master that closes each tunnel at once is not asked at full speed.
                    if opened.elapsed() > RETRY_MAX {
                        backoff.reset();
                    }
                }
                Err(why) => {
                    // `status` itself finds a master that does not answer.
                    if why.is::<Status>() {
                        let summary = format!("the master at {server} refuses the tunnel");
                        tasks::health::warning(&summary, &why, RETRY_MAX);
                    }
                    let why = format!("{why:#}");
                    logging::warn!(server, why, "cannot open the tunnel; retrying");
                }
            }
            backoff.wait().await;
        }
    }

    /// Opens a connection to a master, and upgrades it so that client and server swap roles.
    async fn upgrade(&self, server: &str) -> anyhow::Result<Upgraded> {
        let stream = self.client.dial(server, b"http/1.1").await?;
        let request = Request::get(PATH).header(HOST, server);
        let request = request.header(CONNECTION, "Upgrade").header(UPGRADE, PROTOCOL);
        let request = request.body(String::new())?;

        let mut response = http1::connect(stream).send(request).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            // If the server has sent an error, report that.
            crate::status::read_json_of_any_body(response).await?;
            anyhow::bail!("the server does not upgrade the connection");
        }
        ensure!(
            response.headers().get(UPGRADE).is_some_and(|to| to == PROTOCOL),
            "the server has upgraded the connection to another protocol than {PROTOCOL}"
        );
        Ok(http1::upgraded(&mut response).await?.into_inner())
    }

    /// Serves a master until it leaves or misses a ping. All its connections end with that.
    async fn serve(self: Arc<Self>, connection: Upgraded) -> hyper::Result<()> {
        let (executor, _tasks) = Executor::new();
        let mut builder = http2::Builder::new(executor.clone());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .max_concurrent_streams(TUNNEL_STREAMS_MAX)
            // The master gives up an attempt whenever a direct one is faster.
            .max_pending_accept_reset_streams(TUNNEL_STREAMS_MAX as usize)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);

        let service = service_fn(move |request| {
            let node = Arc::clone(&self);
            let executor = executor.clone();
            async move { Ok::<_, !>(node.answer(request, &executor).await) }
        });
        builder.serve_connection(connection, service).await
    }

    /// Answers a master's CONNECT, and relays the stream to its target in the background.
    async fn answer(
        &self,
        request: Request<Incoming>,
        executor: &Executor,
    ) -> Response<Full<Bytes>> {
        let target = request.uri().authority().and_then(|target| target.as_str().parse().ok());
        let connected = match target {
            Some(target) if request.method() == Method::CONNECT => {
                timeout(CONNECT_TIMEOUT, Box::pin(self.connect(target)))
                    .await
                    .unwrap_or_else(|_| Err((StatusCode::GATEWAY_TIMEOUT, "no answer".to_owned())))
            }
            _ => Err((StatusCode::BAD_REQUEST, "expected CONNECT IP:PORT".to_owned())),
        };

        match connected {
            Ok(target) => {
                executor.execute(async move {
                    if let Ok(master) = hyper::upgrade::on(request).await {
                        splice(master, target).await;
                    }
                });
                Response::default()
            }
            Err((code, why)) => {
                let mut response = Response::new(why.into());
                *response.status_mut() = code;
                response
            }
        }
    }

    /// Connects to a target, if masters may reach it.
    async fn connect(&self, target: SocketAddr) -> Result<TcpStream, Refusal> {
        if !self.targets.contains(target) && !self.is_port_of_pod(target).await? {
            let why = "it is neither the kubelet nor a pod of the node; a pod in the node's network \
                       must declare the port";
            return Err((StatusCode::FORBIDDEN, why.to_owned()));
        }

        let stream = TcpStream::connect(target).await;
        let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        stream.map_err(|why| (StatusCode::BAD_GATEWAY, why.to_string()))
    }

    /// Whether the address and the port belong to one of the node's pods. Asks the API each time:
    /// this is rare, and a cache might lag behind the master's.
    async fn is_port_of_pod(&self, target: SocketAddr) -> Result<bool, Refusal> {
        let pods = self.client.json(Method::GET, &self.targets.pods_at(target.ip()), None).await;
        let pods = pods.map_err(|why| {
            (StatusCode::SERVICE_UNAVAILABLE, format!("cannot list the node's pods: {why}"))
        })?;
        let mut owners = list(&pods["items"]).iter().filter(|pod| has_address(pod, target.ip()));
        Ok(owners.any(|pod| has_port(pod, target.port())))
    }
}

/// Copies both ways until one end is done, and the other has had time to follow. An HTTP/2 stream
/// that was reset reads like one that was closed, so a target that never closes must not be awaited.
async fn splice(master: Upgraded, mut target: TcpStream) {
    let (mut from_master, mut to_master) = tokio::io::split(TokioIo::new(master));
    let (mut from_target, mut to_target) = target.split();

    // However a copy ends, the shutdown passes that on to the other end.
    let up = async {
        let _ = copy(&mut from_master, &mut to_target).await;
        let _ = to_target.shutdown().await;
    };
    let down = async {
        let _ = copy(&mut from_target, &mut to_master).await;
        let _ = to_master.shutdown().await;
    };

    tokio::pin!(up, down);
    tokio::select! {
        () = &mut up => drop(timeout(CLOSE_TIMEOUT, down).await),
        () = &mut down => drop(timeout(LINGER, up).await),
    }
}
