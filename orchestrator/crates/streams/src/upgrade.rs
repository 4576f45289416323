//! Leaving HTTP: what becomes of a connection after its last answer.
//!
//! A connection can only be taken over when its answer is out and HTTP is done with it. So the
//! handler of a request says what shall follow, and the task that serves the connection does it: a
//! stream lives and ends with its connection, counts as one, and leaves no task behind.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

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
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::spdy::{Connection, Transport};
use api::limits::{LINGER, MESSAGE_BYTES_MAX};

/// The refusal of a WebSocket whose sub-protocols are all unknown.
pub const NO_PROTOCOL: &str = "none of the sub-protocols asked for is spoken here";
/// The header by which a protocol on top of SPDY is chosen.
const SPDY_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
/// What is read from the connection at once.
const READ_BUFFER: usize = 32 << 10;

/// A connection that is a WebSocket now.
pub type WebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// Both directions of a WebSocket, or of what is translated into one.
pub struct Messages {
    pub sink: MessageSink,
    pub stream: MessageStream,
}

pub type MessageSink = Pin<Box<dyn Sink<Message, Error = Error> + Send>>;
pub type MessageStream = BoxStream<'static, Result<Message, Error>>;

impl From<WebSocket> for Messages {
    fn from(socket: WebSocket) -> Self {
        let (sink, stream) = socket.split();
        Self { sink: Box::pin(sink), stream: stream.boxed() }
    }
}

type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a connection does once HTTP is over. Whoever serves the connection adds one to each request
/// and runs it at the end.
#[derive(Clone, Default)]
pub struct Afterwards(Arc<Mutex<Option<Job>>>);

impl Afterwards {
    /// Does what the last request asked for, if anything.
    pub async fn run(&self) {
        let job = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(job) = job {
            job.await;
        }
    }
}

/// A request that wants its connection to leave HTTP.
pub struct Upgrade {
    connection: OnUpgrade,
    afterwards: Afterwards,
    /// To what: `websocket`, `SPDY/3.1`.
    protocol: HeaderValue,
}

impl Upgrade {
    /// Takes the wish out of a request, if it has one.
    pub fn take(head: &mut Parts) -> Option<Self> {
        let protocol = head.headers.get(UPGRADE)?.clone();
        words(&head.headers, CONNECTION).find(|word| word.eq_ignore_ascii_case("upgrade"))?;
        Some(Self {
            connection: head.extensions.remove::<OnUpgrade>()?,
            afterwards: head.extensions.remove::<Afterwards>()?,
            protocol,
        })
    }

    pub fn is_websocket(&self) -> bool {
        self.protocol.as_bytes().eq_ignore_ascii_case(b"websocket")
    }

    /// The headers that ask for this upgrade, and those that agree to it.
    pub fn headers(&self) -> [(HeaderName, HeaderValue); 2] {
        [(CONNECTION, HeaderValue::from_static("Upgrade")), (UPGRADE, self.protocol.clone())]
    }

    fn agreement(&self) -> Response<()> {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().extend(self.headers());
        response
    }

    /// Agrees to SPDY with the first of the client's protocols that is `spoken`, and runs `session`.
    pub fn accept_spdy<F>(
        self,
        headers: &HeaderMap,
        spoken: &[&'static str],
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
        let offered: Vec<&str> = words(headers, SPDY_PROTOCOL).collect();
        let Some(&chosen) = offered.iter().find_map(|name| spoken.iter().find(|own| *own == name))
        else {
            return Err(format!(
                "unable to negotiate protocol: client supports {offered:?}, server accepts {spoken:?}"
            ));
        };
        let mut response = self.agreement();
        response.headers_mut().insert(SPDY_PROTOCOL, HeaderValue::from_static(chosen));
        self.then(move |bare| Transport::bare(bare).serve(move |spdy| session(chosen, spdy)));
        Ok(response)
    }

    /// Does `job` with the bare connection once the answer is out.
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
        *self.afterwards.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(job);
    }

    /// Agrees to a WebSocket with the sub-protocol `chosen` (empty: none), and does `job` with it.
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
        let proof = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
        let mut response = self.agreement();
        let answer = response.headers_mut();
        answer.insert(SEC_WEBSOCKET_ACCEPT, proof.expect("base64 fits a header"));
        if !chosen.is_empty() {
            answer.insert(SEC_WEBSOCKET_PROTOCOL, chosen.try_into().map_err(|_| NO_PROTOCOL)?);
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

/// Ends a WebSocket in order, so that nothing on its way is lost.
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
    words(headers, SEC_WEBSOCKET_PROTOCOL)
}

/// Whether a header is part of the handshake of WebSocket or SPDY.
pub fn is_handshake(name: &HeaderName) -> bool {
    name.as_str().starts_with("sec-websocket-") || name == SPDY_PROTOCOL
}

/// Removes the headers that are about one connection, which no proxy passes on.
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
    let named: Vec<String> = words(headers, CONNECTION).map(str::to_owned).collect();
    for name in named.iter().map(String::as_str).chain(ALWAYS) {
        headers.remove(name);
    }
}

/// The items of a header that is a list.
fn words(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}
