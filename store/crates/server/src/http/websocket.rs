//! The JSON gateway over WebSockets, for browsers, which cannot stream the body of a request.
//!
//! One WebSocket is one POST to the gateway, as in etcd: the client's messages are the request's
//! body, and each line of the response is a text message. A browser cannot set headers either, so
//! the auth token comes as a cookie or as a subprotocol.
//!
//! Each direction buffers one message. A client that does not read is not read from.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tonic::body::Body;

use super::refuse;
use crate::rpc::Router;
use crate::tasks::grace_period;

/// Requests are small and rare, and there may be thousands of sockets.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// How long a client has to complete the closing handshake.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Whether a request asks for a WebSocket.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    let lists = |name, word| items(headers, name, b',').any(|item| item.eq_ignore_ascii_case(word));
    lists(header::UPGRADE, "websocket") && lists(header::CONNECTION, "upgrade")
}

/// Answers the opening handshake. A response that accepts it carries a [`WebSocket`].
pub(super) fn accept<B>(
    router: Arc<Router>,
    path: String,
    mut request: Request<B>,
) -> Response<Body> {
    if request.method() != Method::GET {
        return reject(405, "Method Not Allowed\n");
    }
    if !router.access().allows_websocket(request.headers()) {
        return reject(403, "Forbidden\n");
    }
    let response = create_response_with_body(&request, Body::empty);
    let (Ok(mut response), Some(upgrade)) = (response, request.extensions_mut().remove()) else {
        return reject(400, "Bad Request\n");
    };
    if subprotocols(request.headers()).next() == Some("Bearer") {
        let chosen = HeaderValue::from_static("Bearer");
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, chosen);
    }
    let token = token(request.headers()).and_then(|token| token.parse().ok());
    response.extensions_mut().insert(WebSocket { router, path, token, upgrade });
    response
}

fn reject(status: u16, text: &str) -> Response<Body> {
    let mut response = refuse(status, text);
    response.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

/// The auth token: the cookie `token`, or else the subprotocol that follows `Bearer`.
fn token(headers: &HeaderMap) -> Option<&str> {
    let cookie = items(headers, header::COOKIE, b';').find_map(|item| item.strip_prefix("token="));
    let cookie = cookie.map(|value| value.trim_matches('"'));
    cookie.or_else(|| subprotocols(headers).skip_while(|name| *name != "Bearer").nth(1))
}

fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    items(headers, header::SEC_WEBSOCKET_PROTOCOL, b',')
}

/// The items of a header that holds a list. One that is not UTF-8 hides no other.
fn items(
    headers: &HeaderMap,
    name: header::HeaderName,
    separator: u8,
) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter();
    let items =
        values.flat_map(move |value| value.as_bytes().split(move |byte| *byte == separator));
    items.filter_map(|item| str::from_utf8(item.trim_ascii()).ok())
}

/// Request extension: the body consists of WebSocket messages, and has no end to wait for.
#[derive(Clone, Copy)]
pub(crate) struct OverWebSocket;

/// Response extension: an accepted WebSocket. The connection's task serves it once the response is
/// sent, so it still counts as a connection and is drained like one.
#[derive(Clone)]
pub(crate) struct WebSocket {
    router: Arc<Router>,
    /// The path below `/v3/`.
    path: String,
    token: Option<HeaderValue>,
    upgrade: OnUpgrade,
}

impl WebSocket {
    /// Serves the call until it ends or the client leaves, and closes the socket.
    pub(crate) async fn serve(mut self) -> hyper::Result<()> {
        let io = TokioIo::new((&mut self.upgrade).await?);
        let bytes_max = Some(self.router.json_bytes_max());
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_frame_size(bytes_max)
            .max_message_size(bytes_max);
        let mut socket = Socket::from_raw_socket(io, Role::Server, Some(config)).await;
        let code = match self.relay(&mut socket).await {
            Ok(()) if self.router.member().stopping.is_cancelled() => CloseCode::Away,
            Ok(()) => CloseCode::Normal,
            Err(Error::Capacity(_)) => CloseCode::Size,
            Err(Error::Utf8(_)) => CloseCode::Invalid,
            Err(_) => CloseCode::Protocol,
        };
        // The client may be gone, or may have closed first.
        let _ = tokio::time::timeout(CLOSE_DEADLINE, close(socket, code)).await;
        Ok(())
    }

    /// Moves messages between the socket and the call. Returning cancels the call.
    async fn relay(&self, socket: &mut Socket) -> Result<(), Error> {
        let (requests, queued) = mpsc::channel(1);
        let mut lines = pin!(self.call(queued).map(Body::into_data_stream).flatten_stream());
        loop {
            let received = async { (requests.reserve().await, socket.next().await) };
            tokio::select! {
                line = lines.next() => {
                    // Each frame of a gateway response is one line.
                    let Some(Ok(line)) = line else { return Ok(()) };
                    let text = line.slice_ref(line.trim_ascii_end()).try_into()?;
                    socket.send(Message::Text(text)).await?;
                }
                (room, message) = received => match (message.transpose()?, room) {
                    (None, _) => return Ok(()),
                    (Some(message @ (Message::Text(_) | Message::Binary(_))), Ok(room)) => {
                        room.send([&message.into_data()[..], b"\n"].concat().into());
                    }
                    // A control frame, whose reply must not pile up, or a request after the last
                    // one that the call takes.
                    _ => socket.flush().await?,
                },
            }
        }
    }

    /// Calls the gateway, and returns the body of its response.
    async fn call(&self, requests: mpsc::Receiver<Bytes>) -> Body {
        let gateway = self.router.gateway().expect("accepted only where there is a gateway");
        let mut requests = Box::pin(ReceiverStream::new(requests).peekable());
        if gateway.serves(&self.path) {
            // A page may open its socket long before it needs it, so the gateway's deadline for
            // the first request starts with the first message.
            tokio::select! {
                _ = requests.as_mut().peek() => {}
                () = grace_period(&self.router.member().stopping) => return Body::empty(),
            }
        }
        let frames = requests.map(Frame::data).map(Ok::<_, !>);
        let mut request = Request::new(Body::new(StreamBody::new(frames)));
        *request.method_mut() = Method::POST;
        request.extensions_mut().insert(OverWebSocket);
        request
            .headers_mut()
            .extend(self.token.clone().map(|token| (header::AUTHORIZATION, token)));
        gateway.handle(Arc::clone(&self.router), &self.path, request).await.into_body()
    }
}

/// The closing handshake. Unread input would turn the close into a reset, which can cost the client
/// the last messages.
async fn close(mut socket: Socket, code: CloseCode) -> Result<(), Error> {
    socket.close(Some(CloseFrame { code, reason: "".into() })).await?;
    while socket.next().await.transpose()?.is_some() {}
    // After a bad message the rest cannot be read as frames.
    socket.get_mut().shutdown().await?;
    tokio::io::copy(socket.get_mut(), &mut tokio::io::sink()).await?;
    Ok(())
}
