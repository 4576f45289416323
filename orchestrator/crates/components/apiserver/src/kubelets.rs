//! Requests to the kubelets of many nodes, side by side.
//!
//! A node that is slow or gone costs its own answer, never that of the others.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use tokio::time::{Instant, timeout_at};

use super::backend;
use super::dispatch::Server;
use super::respond::Body;
use api::kinds::NODE;
use api::{Key, Object, Status};
use controller_runtime::view::Node;
use registry::ListOptions;
use streams::shares::Owner;

/// How many kubelets one request asks at a time.
const AT_ONCE: usize = 128;
/// All kubelets together get this many times the timeout of one.
const ROUNDS_MAX: u32 = 5;

/// The bounds of one kubelet's answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// From connecting to the end of the body.
    pub(super) timeout: Duration,
    pub(super) bytes_max: usize,
}

/// The names of all nodes that have a kubelet, in order.
pub(super) async fn all_nodes(server: &Server) -> Result<Vec<String>, Status> {
    nodes(server, |node| node.label(Node::SIMULATED_LABEL).is_none()).await
}

/// The names of the masters that are nodes, in order.
pub(super) async fn masters(server: &Server) -> Result<Vec<String>, Status> {
    nodes(server, |node| node.label("node-role.kubernetes.io/control-plane").is_some()).await
}

async fn nodes(server: &Server, is_wanted: fn(&Object) -> bool) -> Result<Vec<String>, Status> {
    let cached = ListOptions { cached: true, ..ListOptions::default() };
    let mut listing = server.registry.listing(&NODE, None, &cached).await?;
    let mut names = Vec::new();
    while let Some(node) = listing.next().await? {
        if is_wanted(&node) {
            names.push(node.name().to_owned());
        }
    }
    Ok(names)
}

/// Sends one GET to the kubelets of `nodes`. Yields each node with its whole answer as that
/// arrives; dropping the stream ends the requests.
pub(super) fn get_all<'a>(
    server: &'a Server,
    nodes: Vec<String>,
    path: &'a str,
    limits: Limits,
) -> BoxStream<'a, (String, Result<Bytes, Status>)> {
    let end = Instant::now() + limits.timeout * ROUNDS_MAX;
    let get = move |node: String| {
        async move {
            let read = async {
                let body = Limited::new(open(server, &node, path).await?, limits.bytes_max);
                let whole = body.collect().await.map_err(|why| {
                    Status::unavailable(format!("the kubelet's answer cannot be read: {why}"))
                })?;
                Ok(whole.to_bytes())
            };
            let late = |_| Err(Status::unavailable("the kubelet has not answered in time"));
            let deadline = end.min(Instant::now() + limits.timeout);
            let answer = timeout_at(deadline, read).await.unwrap_or_else(late);
            (node, answer)
        }
        .boxed()
    };
    futures_util::stream::iter(nodes).map(get).buffer_unordered(AT_ONCE).boxed()
}

/// Sends a GET to a node's kubelet, and returns the body as it comes. A node that is known to be
/// lost fails at once.
pub(super) async fn open(server: &Server, node: &str, path: &str) -> Result<Body, Status> {
    let node = server.registry.get(&NODE, &Key::cluster(node)).await?;
    if node.condition("Ready").is_some_and(|ready| ready["status"] == "Unknown") {
        return Err(Status::unavailable("the kubelet has stopped posting its status"));
    }
    // These requests are short, and their seats bound them.
    let owner = &Owner::Cluster;
    let headers = HeaderMap::new();
    let exchange =
        backend::call_kubelet(server, owner, &node, path, headers, StatusCode::OK).await?;
    Ok(exchange.relay(server, None, None).into_body())
}
