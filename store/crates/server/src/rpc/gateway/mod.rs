//! The JSON gateway: the whole API under `/v3/`, for clients that speak HTTP and no gRPC.
//!
//! A call is turned into the gRPC call it stands for, in this process: JSON is read into the wire
//! form of the request ([`read`]), the call goes through the same router and the same services as
//! one that came over gRPC, counters and permissions included, and the wire form of the response is
//! written as JSON ([`mod@write`]). Messages are known by their descriptors, so there is no code
//! for any one RPC here; [`paths`] says which path is which. What etcd's gateway does with odd
//! input is done here too, since scripts came to rely on it.
//!
//! A stream's request body is a sequence of JSON objects ([`values`]), read as the service asks for
//! them; its response is one line of JSON per message. Headers are sent with the first message: a
//! call that fails before that is answered with the status of its error.
//!
//! etcd's gateway reaches its services by one gRPC connection, so all its calls together are bound
//! by what one connection may have open, and one more waits. Here there is no connection; the calls
//! are counted, so that the same option bounds the same thing.

mod headers;
mod paths;
mod read;
mod values;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use prost_reflect::{DescriptorPool, MessageDescriptor};
use proto::Raw;
use store_engine::limits::{GATEWAY_REQUEST_DEADLINE, REFUSED_DEADLINE};
use store_engine::logging;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status, Streaming};

use self::headers::FormHandling;
use self::values::{BodyError, Values};
use super::router::CallOptions;
use super::status::GatewayError;
use super::{Router, deadline, status};
use crate::http::OverWebSocket;

/// Request extension: the call came through the gateway, so the connection's certificate does not
/// identify its sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ThroughGateway;

/// An RPC and its messages.
#[derive(Debug)]
struct Route {
    path: PathAndQuery,
    input: MessageDescriptor,
    output: MessageDescriptor,
    /// The client may send more than one message.
    streams_in: bool,
    /// The response is one line per message.
    streams_out: bool,
}

/// The table of paths, with the messages looked up.
#[derive(Debug)]
pub(crate) struct Gateway {
    routes: BTreeMap<&'static str, Route>,
    /// One permit for each call that may be open.
    open: Arc<Semaphore>,
}

impl Gateway {
    /// Looks all messages up.
    pub(super) fn new(max_concurrent_streams: u32) -> Self {
        let pool =
            DescriptorPool::decode(proto::DESCRIPTORS).expect("the descriptors are built in");
        let route = |(path, service, method): &(&'static str, &str, &str)| {
            let found = pool.get_service_by_name(service)?;
            let found = found.methods().find(|found| found.name() == *method)?;
            let route = Route {
                path: PathAndQuery::try_from(format!("/{service}/{method}")).ok()?,
                input: found.input(),
                output: found.output(),
                streams_in: found.is_client_streaming(),
                streams_out: found.is_server_streaming(),
            };
            Some((*path, route))
        };
        let routes: BTreeMap<_, _> = paths::PATHS.iter().filter_map(route).collect();
        assert_eq!(routes.len(), paths::PATHS.len(), "a path names an RPC that does not exist");
        let open = usize::try_from(max_concurrent_streams).unwrap_or(usize::MAX);
        Self { routes, open: Arc::new(Semaphore::new(open.min(Semaphore::MAX_PERMITS))) }
    }

    /// Whether a path below `/v3/` names an RPC.
    pub(crate) fn serves(&self, path: &str) -> bool {
        self.routes.contains_key(path)
    }

    /// Answers a request for a path below `/v3/`. Each frame of the response is one JSON object.
    pub(crate) async fn handle(
        &self,
        router: Arc<Router>,
        path: &str,
        request: Request<Body>,
    ) -> Response<Body> {
        let Some(route) = self.routes.get(path) else {
            return error(&status::gateway(GatewayError::NotFound), false);
        };
        let form_handling = headers::form_handling(&request);
        if form_handling == FormHandling::WrongMethod {
            return error(&status::gateway(GatewayError::MethodNotAllowed), false);
        }
        let deadline = match headers::deadline(request.headers(), Instant::now()) {
            Ok(deadline) => deadline,
            Err(status) => return error(&status, false),
        };
        let limits = Limits { deadline, open: Arc::clone(&self.open) };
        let request = match form_handling {
            FormHandling::Empty => request.map(|_| Body::empty()),
            FormHandling::AsSent | FormHandling::WrongMethod => request,
        };
        match call(router, route, request, limits).await {
            Ok(response) => response,
            Err(status) => error(&status, route.streams_out),
        }
    }
}

/// What bounds a call.
struct Limits {
    deadline: Option<Instant>,
    /// Shared by all calls.
    open: Arc<Semaphore>,
}

/// Makes the call and waits for the first message.
async fn call(
    router: Arc<Router>,
    route: &Route,
    request: Request<Body>,
    limits: Limits,
) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    let mut values = Values::new(body, router.json_bytes_max());
    let first = first(&mut values, &route.input).await;
    let first = match first {
        Ok(first) => first,
        Err(status) if parts.extensions.get::<OverWebSocket>().is_some() => return Err(status),
        Err(status) => {
            // Whether all of it comes or not makes no difference to the response.
            let _ = tokio::time::timeout(REFUSED_DEADLINE, values.discard()).await;
            return Err(status);
        }
    };
    let messages = if route.streams_in {
        let rest = rest(values, route.input.clone());
        stream::iter(first).chain(rest).boxed()
    } else {
        // A call without a body is a call with an empty message.
        stream::iter([first.unwrap_or_default()]).boxed()
    };
    let mut extensions = parts.extensions;
    extensions.insert(ThroughGateway);
    let requested =
        tonic::Request::from_parts(headers::metadata(&parts.headers), extensions, messages);
    let mut client =
        tonic::client::Grpc::new(InProcess(router)).max_decoding_message_size(usize::MAX);
    let Limits { deadline, open } = limits;
    let begun = async {
        let permit = open.acquire_owned().await.expect("never closed");
        let mut responses =
            client.streaming(requested, route.path.clone(), Raw).await?.into_inner();
        let first = responses.message().await?;
        Ok((first, responses, permit))
    };
    let (first, responses, permit) = within(deadline, begun).await?;
    match (route.streams_out, first) {
        (true, Some(first)) => {
            Ok(lines(route.output.clone(), first, until(deadline, responses, permit)))
        }
        // The stream succeeded without a message.
        (true, None) => Ok(Response::new(Body::empty())),
        (false, Some(first)) => {
            let mut response =
                Response::new(Body::new(Full::from(write::json(&route.output, first)?)));
            succeeded(response.headers_mut());
            Ok(response)
        }
        (false, None) => Err(status::gateway(GatewayError::NoResponse)),
    }
}

/// The first message; `None` if there is nothing in the body.
async fn first(
    values: &mut Values<Body>,
    input: &MessageDescriptor,
) -> Result<Option<Bytes>, Status> {
    let json = tokio::time::timeout(GATEWAY_REQUEST_DEADLINE, values.next()).await;
    let json = json.map_err(|_| status::gateway(GatewayError::RequestTimeout))?;
    json.map_err(broken)?.map(|json| message(input, &json)).transpose()
}

/// The messages after the first. What cannot be read ends them: by then the response has begun, and
/// a service goes on without its client's requests or ends as it sees fit.
fn rest(values: Values<Body>, input: MessageDescriptor) -> impl Stream<Item = Bytes> + Send {
    stream::unfold(values, move |mut values| {
        let input = input.clone();
        async move {
            let json = match values.next().await {
                Ok(json) => json?,
                Err(broken) => {
                    logging::warn!(?broken, "failed to read a request of a stream");
                    return None;
                }
            };
            match message(&input, &json) {
                Ok(message) => Some((message, values)),
                Err(status) => {
                    logging::warn!(
                        error = status.message(),
                        "failed to read a request of a stream"
                    );
                    None
                }
            }
        }
    })
}

fn message(input: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    let read = read::wire(input, json).map(Bytes::from);
    read.map_err(|error| status::gateway(GatewayError::InvalidMessage(&error)))
}

fn broken(broken: BodyError) -> Status {
    match broken {
        BodyError::Syntax(what) => status::gateway(GatewayError::Syntax(what)),
        BodyError::TooLarge => status::gateway(GatewayError::TooLarge),
        BodyError::Gone => status::gateway(GatewayError::Canceled),
    }
}

/// Waits until the deadline at the most.
async fn within<T>(
    deadline: Option<Instant>,
    response: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else { return response.await };
    if deadline <= Instant::now() {
        return Err(status::deadline_exceeded());
    }
    deadline::within(Some(deadline), response).await.flatten()
}

/// The messages until the deadline, and its error then. The call's permit is held until its end.
fn until(
    deadline: Option<Instant>,
    responses: Streaming<Bytes>,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Bytes, Status>> + Send {
    stream::unfold(Some((responses, permit)), move |open| async move {
        let (mut responses, permit) = open?;
        match within(deadline, responses.message()).await.transpose()? {
            Ok(message) => Some((Ok(message), Some((responses, permit)))),
            Err(status) => Some((Err(status), None)),
        }
    })
}

/// A stream's answer: `{"result":…}` for each message, `{"error":…}` if it ends badly.
fn lines(
    output: MessageDescriptor,
    first: Bytes,
    rest: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response<Body> {
    let messages = stream::once(std::future::ready(Ok(first))).chain(rest);
    let lines = messages.map(move |message| {
        let json = message.and_then(|message| write::json(&output, message));
        let line = match json {
            Ok(json) => [b"{\"result\":", json.as_slice(), b"}\n"].concat(),
            Err(status) => failed_line(&status),
        };
        Ok::<_, Status>(Frame::data(Bytes::from(line)))
    });
    let mut response = Response::new(Body::new(StreamBody::new(lines)));
    succeeded(response.headers_mut());
    response
}

fn failed_line(status: &Status) -> Vec<u8> {
    let mut line = [b"{\"error\":", write::status(status).as_slice(), b"}"].concat();
    line.push(b'\n');
    line
}

fn succeeded(headers: &mut HeaderMap) {
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let kind = HeaderValue::from_static("application/grpc");
    headers.insert("grpc-metadata-content-type", kind);
}

/// A response that is only an error.
fn error(status: &Status, of_stream: bool) -> Response<Body> {
    let body = if of_stream { failed_line(status) } else { write::status(status) };
    let mut response = Response::new(Body::new(Full::from(body)));
    *response.status_mut() = http_status(status.code());
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    if status.code() == Code::Unauthenticated
        && let Ok(reason) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, reason);
    }
    response
}

/// The HTTP status that stands for a code.
fn http_status(code: Code) -> http::StatusCode {
    let number = match code {
        Code::Ok => 200,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Cancelled => 499,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    };
    http::StatusCode::from_u16(number).expect("all of these are statuses")
}

/// The router as a gRPC client sees it.
struct InProcess(Arc<Router>);

impl tower::Service<Request<Body>> for InProcess {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let router = Arc::clone(&self.0);
        Box::pin(async move { Ok(router.grpc(request, CallOptions::default()).whole().await) })
    }
}

#[cfg(test)]
mod tests;
