//! HTTP upgrades to WebSocket and SPDY.
//!
//! A connection can only be taken over once the response is sent and hyper has released it. So the
//! request's handler stores the job that is to follow, and the task that serves the connection runs
//! it: a stream lives and ends with its connection, counts as that connection, and leaves no task
//! behind.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{Sink, StreamExt as _};
use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{Response, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::spdy::{Connection, Transport};
use object_model::limits::{LINGER, MESSAGE_BYTES_MAX};

/// The error for a WebSocket whose sub-protocols are all unknown.
pub const NO_PROTOCOL: &str = "none of the sub-protocols asked for is spoken here";
/// An option of `Connection` that a kubelet demands for what only masters may do. No proxy passes
/// such options on, except that `nodes/proxy` keeps this one for the group `system:masters`.
pub const FROM_MASTER: &str = "x-from-master";
/// The header by which a protocol on top of SPDY is chosen.
pub(crate) const SPDY_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
/// Bytes per read from the connection.
const READ_BUFFER: usize = 32 << 10;

/// A connection that is a WebSocket now.
pub type WebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// Both directions of a WebSocket, or of SPDY streams translated into its messages.
pub struct Messages {
    pub sink: MessageSink,
    pub stream: MessageStream,
}

/// The sending half of [`Messages`].
pub type MessageSink = Pin<Box<dyn Sink<Message, Error = Error> + Send>>;
/// The receiving half of [`Messages`].
pub type MessageStream = BoxStream<'static, Result<Message, Error>>;

impl From<WebSocket> for Messages {
    fn from(socket: WebSocket) -> Self {
        let (sink, stream) = socket.split();
        Self { sink: Box::pin(sink), stream: stream.boxed() }
    }
}

type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Holds the job that takes over a connection after an upgrade. The task that serves the connection
/// adds a clone to each request's extensions, and runs it when HTTP has ended.
#[derive(Clone, Default)]
pub struct UpgradeSlot(Arc<Mutex<Option<Job>>>);

impl UpgradeSlot {
    /// Runs the job that the last request stored, if any.
    pub async fn run(&self) {
        let job = self.0.lock().take();
        if let Some(job) = job {
            job.await;
        }
    }
}

/// A request to upgrade its connection.
pub struct Upgrade {
    connection: OnUpgrade,
    upgrade_slot: UpgradeSlot,
    /// The target protocol: `websocket`, `SPDY/3.1`.
    protocol: HeaderValue,
}

impl Upgrade {
    /// Takes the upgrade out of a request, if the request asks for one.
    pub fn take(head: &mut Parts) -> Option<Self> {
        let protocol = head.headers.get(UPGRADE)?.clone();
        header_items(&head.headers, CONNECTION)
            .find(|item| item.eq_ignore_ascii_case("upgrade"))?;
        Some(Self {
            connection: head.extensions.remove::<OnUpgrade>()?,
            upgrade_slot: head.extensions.remove::<UpgradeSlot>()?,
            protocol,
        })
    }

    /// Whether the target protocol is WebSocket.
    pub fn is_websocket(&self) -> bool {
        self.protocol.as_bytes().eq_ignore_ascii_case(b"websocket")
    }

    /// The `Connection` and `Upgrade` headers, for both the request and the response.
    pub fn headers(&self) -> [(HeaderName, HeaderValue); 2] {
        [(CONNECTION, HeaderValue::from_static("Upgrade")), (UPGRADE, self.protocol.clone())]
    }

    fn switching_protocols(&self) -> Response<()> {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().extend(self.headers());
        response
    }

    /// Accepts SPDY with the first of the client's protocols that is `supported`, and runs
    /// `session`.
    pub fn accept_spdy<F>(
        self,
        headers: &HeaderMap,
        supported: &[&'static str],
        session: impl FnOnce(&'static str, Connection) -> F + Send + 'static,
    ) -> Result<Response<()>, String>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if !self.protocol.as_bytes().eq_ignore_ascii_case(b"SPDY/3.1") {
            return Err(format!(
                "unable to upgrade to {:?}: use websocket or SPDY/3.1",
                self.protocol
            ));
        }
        let offered: Vec<&str> = header_items(headers, SPDY_PROTOCOL).collect();
        let Some(&chosen) =
            offered.iter().find_map(|name| supported.iter().find(|own| *own == name))
        else {
            return Err(format!(
                "unable to negotiate protocol: client supports {offered:?}, server accepts {supported:?}"
            ));
        };
        let mut response = self.switching_protocols();
        response.headers_mut().insert(SPDY_PROTOCOL, HeaderValue::from_static(chosen));
        self.then(move |bare| Transport::bare(bare).serve(move |spdy| session(chosen, spdy)));
        Ok(response)
    }

    /// Runs `job` on the raw connection once the response is sent.
    pub fn then<F>(self, job: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let connection = self.connection;
        let job: Job = Box::pin(async move {
            match connection.await {
                Ok(connection) => job(TokioIo::new(connection)).await,
                Err(error) => logging::debug!(%error, "a client left before its stream began"),
            }
        });
        *self.upgrade_slot.0.lock() = Some(job);
    }

    /// Accepts a WebSocket with the sub-protocol `chosen` (empty: none), and runs `job` on it.
    pub fn accept<F>(
        self,
        headers: &HeaderMap,
        chosen: &str,
        job: impl FnOnce(WebSocket) -> F + Send + 'static,
    ) -> Result<Response<()>, &'static str>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let key = headers.get(SEC_WEBSOCKET_KEY).ok_or("the request has no Sec-WebSocket-Key")?;
        if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
            return Err("only version 13 of WebSocket is spoken");
        }
        let accept_key = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
        let mut response = self.switching_protocols();
        let response_headers = response.headers_mut();
        response_headers.insert(SEC_WEBSOCKET_ACCEPT, accept_key.expect("base64 fits a header"));
        if !chosen.is_empty() {
            response_headers
                .insert(SEC_WEBSOCKET_PROTOCOL, chosen.try_into().map_err(|_| NO_PROTOCOL)?);
        }
        self.then(move |connection| async move {
            let config = WebSocketConfig::default()
                .max_message_size(Some(MESSAGE_BYTES_MAX))
                .max_frame_size(Some(MESSAGE_BYTES_MAX))
                .read_buffer_size(READ_BUFFER);
            let role = Role::Server;
            job(WebSocketStream::from_raw_socket(connection, role, Some(config)).await).await;
        });
        Ok(response)
    }
}

/// Closes a WebSocket gracefully, so that no data in flight is lost.
pub async fn close(mut socket: WebSocket) {
    let closing = async {
        socket.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await.ok()?;
        socket.get_mut().shutdown().await.ok()?;
        tokio::io::copy(socket.get_mut(), &mut tokio::io::sink()).await.ok()
    };
    let _ = tokio::time::timeout(LINGER, closing).await;
}

/// The sub-protocols of WebSocket that a client offers.
pub fn offered(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    header_items(headers, SEC_WEBSOCKET_PROTOCOL)
}

/// Whether a request has [`FROM_MASTER`].
pub fn is_from_master(headers: &HeaderMap) -> bool {
    header_items(headers, CONNECTION).any(|item| item == FROM_MASTER)
}

/// Whether a header is part of the handshake of WebSocket or SPDY.
pub fn is_handshake(name: &HeaderName) -> bool {
    name.as_str().starts_with("sec-websocket-") || name == SPDY_PROTOCOL
}

/// Removes the hop-by-hop headers, which a proxy must not forward.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    const ALWAYS: [&str; 8] = [
        "connection",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authorization",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ];
    let named: Vec<String> = header_items(headers, CONNECTION).map(str::to_owned).collect();
    for name in named.iter().map(String::as_str).chain(ALWAYS) {
        headers.remove(name);
    }
}

/// The items of a header that is a list.
fn header_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}
