//! One HTTP/1.1 request to a server behind the API server: a kubelet, a pod, a Service.
//!
//! The connection is driven by the reader of the response body, or by the client's own connection
//! after an upgrade, so it ends when the client leaves and leaves no task behind. No redirect is
//! followed: a backend cannot make this server dial another address.

use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::dispatch::Server;
use super::limits::Permit;
use super::respond::{self, Body};
use api::kinds::node::PROVIDED_NODE_IP;
use api::limits::LINGER;
use api::{Object, Status};
use controller_runtime::view::Node;
use registry::dial::{Endpoint, Kubelets, Tls};
use streams::http1::{self, ResponseBody};
use streams::shares::Owner;
use streams::upgrade::Upgrade;

/// How long a kubelet may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a backend may take to close a stream that its client has left.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Where kubelets listen unless their Node says otherwise.
const KUBELET_PORT: u16 = 10250;
/// The most bytes of a kubelet's error that are passed on.
const REFUSAL_MAX: usize = 16 * 1024;

/// Where a request goes.
pub(super) struct Backend {
    pub(super) endpoint: Endpoint,
    pub(super) tls: Option<Tls>,
}

/// A response, with its connection.
pub(super) struct Exchange {
    response: Response<ResponseBody>,
    /// See [`Backend::tunnel_permit`].
    tunnel: Option<Permit>,
}

impl Backend {
    /// A node's kubelet. That of a joined node must show a certificate of the kubelets' CA
    /// for this very node; any other one of the cluster's CA for its address.
    pub(super) fn kubelet(server: &Server, node: &Object) -> Result<Self, Status> {
        refuse_simulated(node)?;
        let address: IpAddr = address(node)
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| Status::internal(format!("node {:?} has no address", node.name())))?;
        let port =
            node.int("/status/daemonEndpoints/kubeletEndpoint/Port").filter(|port| *port > 0);
        let port = port.and_then(|port| port.try_into().ok()).unwrap_or(KUBELET_PORT);
        let endpoint = Endpoint { address: (address, port).into(), node: Some(node.name().into()) };
        let credentials = server.credentials.now();
        let joined =
            credentials.joined_kubelets.clone().zip(server.machines.kubelet_name(node.name()));
        let (connector, name) =
            joined.unwrap_or_else(|| (credentials.kubelets.clone(), address.into()));
        Ok(Self { endpoint, tls: Some(Tls { connector, name, verifies: true }) })
    }

    /// A permit for a stream of the tunnel by which the backend may be reached, if there is one.
    pub(super) fn tunnel_permit(
        &self,
        server: &Server,
        owner: &Owner,
    ) -> Result<Option<Permit>, Status> {
        let Some(node) = &self.endpoint.node else { return Ok(None) };
        server.tunnels.permit(node, owner).map_err(|refusal| too_many_streams(refusal.to_string()))
    }

    /// Connects, sends the request and waits for the head of the response.
    pub(super) async fn send(
        &self,
        server: &Server,
        mut request: Request<Body>,
        tunnel: Option<Permit>,
    ) -> anyhow::Result<Exchange> {
        let host = self.endpoint.address.to_string().try_into()?;
        request.headers_mut().entry(HOST).or_insert(host);
        let endpoints = std::slice::from_ref(&self.endpoint);
        let stream = server.registry.dialer().dial(endpoints, self.tls.as_ref()).await?;
        Ok(Exchange { tunnel, ..Exchange::over(stream, request).await? })
    }
}

impl Kubelets for Server {
    fn locate(&self, node: &Object) -> Result<(Endpoint, Option<Tls>), Status> {
        Backend::kubelet(self, node).map(|Backend { endpoint, tls }| (endpoint, tls))
    }
}

/// A 429 without `Retry-After`: streams last, and a client that retries hides the reason meanwhile.
fn too_many_streams(why: String) -> Status {
    Status::new(429, "TooManyRequests", why)
}

/// Nothing answers at the addresses of a simulated node and its pods.
pub(super) fn refuse_simulated(node: &Object) -> Result<(), Status> {
    if node.label(Node::SIMULATED_LABEL).is_none() {
        return Ok(());
    }
    let why = "it runs no containers, and has no logs, ports or metrics";
    Err(Status::bad_request(format!("node {:?} is simulated: {why}", node.name())))
}

/// The node's address: the one that its kubelet has told a cloud, or else an internal IP before any
/// other.
fn address(node: &Object) -> Option<&str> {
    let addresses = node.items("/status/addresses");
    let of = |address_type: &str| addresses.iter().find(|address| address["type"] == address_type);
    let provided = node.annotation(PROVIDED_NODE_IP).and_then(|all| all.split(',').next());
    let provided = provided.and_then(|ip| addresses.iter().find(|entry| entry["address"] == ip));
    provided.or_else(|| of("InternalIP")).or_else(|| of("ExternalIP"))?.get("address")?.as_str()
}

/// Sends a GET to a node's kubelet. Any status other than `expected` is an error.
pub(super) async fn call_kubelet(
    server: &Server,
    owner: &Owner,
    node: &Object,
    path: &str,
    headers: HeaderMap,
    expected: StatusCode,
) -> Result<Exchange, Status> {
    let mut request = Request::get(path).body(respond::full("")).map_err(Status::internal)?;
    *request.headers_mut() = headers;

    let kubelet = Backend::kubelet(server, node)?;
    let name = node.name();
    let tunnel = kubelet.tunnel_permit(server, owner)?;
    let exchange = tokio::time::timeout(RESPONSE_TIMEOUT, kubelet.send(server, request, tunnel))
        .await
        .map_err(|_| Status::internal(format!("the kubelet of node {name:?} does not answer")))?
        .map_err(|why| {
            Status::internal(format!("cannot reach the kubelet of node {name:?}: {why}"))
        })?;

    let code = exchange.response.status();
    if code == expected {
        return Ok(exchange);
    }

    let body = exchange.relay(server, None, None).into_body();
    let text = Limited::new(body, REFUSAL_MAX).collect().await.unwrap_or_default().to_bytes();
    let text = String::from_utf8_lossy(&text).trim().to_owned();
    Err(match code {
        StatusCode::BAD_REQUEST => Status::bad_request(text),
        StatusCode::NOT_FOUND => {
            Status { reason: "NotFound", code: 404, ..Status::bad_request(text) }
        }
        StatusCode::TOO_MANY_REQUESTS => too_many_streams(text),
        _ => Status::internal(format!("the kubelet answered {code}: {text}")),
    })
}

impl Exchange {
    /// Sends a request over a connection that is made already.
    pub(super) async fn over(
        stream: impl http1::Stream,
        request: Request<Body>,
    ) -> hyper::Result<Self> {
        Ok(Self { response: http1::connect(stream).send(request).await?, tunnel: None })
    }

    /// The response for the client. Where the backend has agreed to the client's `upgrade`, bytes are
    /// copied both ways after it. `slot` is held to the end.
    pub(super) fn relay(
        self,
        server: &Server,
        upgrade: Option<Upgrade>,
        slot: Option<Permit>,
    ) -> Response<Body> {
        let Self { mut response, tunnel } = self;
        let stop = server.stop.clone();
        let permits = [slot, tunnel];
        let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let upgrade = if has_switched { upgrade } else { None };
        let Some(upgrade) = upgrade else {
            let stop = Box::pin(stop.cancelled_owned());
            return response.map(|body| Relay { body, stop, _permits: permits }.boxed_unsync());
        };

        let upgraded = http1::upgraded(&mut response);
        upgrade.then(move |client| async move {
            let session = async {
                if let Ok(backend) = upgraded.await {
                    splice(client, backend).await;
                }
            };
            stop.run_until_cancelled(session).await;
            drop(permits);
        });
        response.map(|_| respond::full(""))
    }
}

/// Copies both ways until one end is done, and the other has had time to follow.
async fn splice(client: impl AsyncRead + AsyncWrite, backend: impl AsyncRead + AsyncWrite) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_backend, to_backend) = tokio::io::split(backend);
    let up = copy(from_client, to_backend);
    let down = copy(from_backend, to_client);
    tokio::pin!(up, down);
    tokio::select! {
        () = &mut up => drop(tokio::time::timeout(CLOSE_TIMEOUT, down).await),
        () = &mut down => drop(tokio::time::timeout(LINGER, up).await),
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    // However the copy ends, the shutdown passes that on to the other end.
    let _ = tokio::io::copy(&mut from, &mut to).await;
    let _ = to.shutdown().await;
}

/// A backend's body, which holds its permits and ends when the server stops.
struct Relay {
    body: ResponseBody,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    _permits: [Option<Permit>; 2],
}

impl http_body::Body for Relay {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        if self.stop.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.body).poll_frame(context).map_err(std::io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_backend_that_never_closes_does_not_outlast_its_client() {
        let (backend, _open) = tokio::io::duplex(1);
        let session = splice(tokio::io::empty(), backend);
        tokio::time::timeout(LINGER, session).await.expect("it ends");
    }
}
