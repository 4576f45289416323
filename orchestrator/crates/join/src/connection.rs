//! One request to a master whose authority is pinned, with errors that name address and cause.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::protocol::{Grant, Request};
use crate::{BootstrapToken, Error};
use pki::machine::{Fingerprint, MachineKey};

/// Every master's certificate has this name, at whatever address it is reached.
const SERVER_NAME: &str = "kubernetes";
/// For each of name lookup, connection and handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A connection to a master that has shown the pinned authority.
pub(crate) struct Connection {
    stream: TlsStream<TcpStream>,
    /// `HOST:PORT`.
    server: String,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
}

impl Connection {
    /// Connects to the first address of `server` that answers.
    pub(crate) async fn open(
        server: &str,
        pin: &Fingerprint,
        key: &MachineKey,
    ) -> Result<Self, Error> {
        let config = pki::pinned::client(pin.clone(), key).map_err(io::Error::other)?;
        let tcp = connect(server).await?;
        let (local, remote) = (tcp.local_addr()?, tcp.peer_addr()?);
        let name = ServerName::try_from(SERVER_NAME).expect("it is a DNS name");
        match within(TlsConnector::from(Arc::new(config)).connect(name, tcp)).await {
            Ok(stream) => Ok(Self { stream, server: server.to_owned(), local, remote }),
            Err(error) => Err(handshake_error(describe(server, remote), &error)),
        }
    }

    /// Sends the request and reads the grant.
    pub(crate) async fn post(
        self,
        path: &str,
        token: Option<&BootstrapToken>,
        request: &Request,
    ) -> Result<Grant, Error> {
        let mut head = http::Request::post(path)
            .header(HOST, &self.server)
            .header(CONTENT_TYPE, "application/json");
        if let Some(token) = token {
            head = head.header(AUTHORIZATION, format!("Bearer {}", token.reveal()));
        }
        let body = Bytes::from(serde_json::to_vec(request).map_err(io::Error::from)?);
        let request = head.body(Full::new(body)).map_err(io::Error::other)?;
        let server = describe(&self.server, self.remote);
        let response = timeout(RESPONSE_TIMEOUT, exchange(self.stream, request)).await;
        let (code, body) = match response.unwrap_or_else(|_| Err("it does not answer".into())) {
            Ok(response) => response,
            Err(cause) => return Err(Error::Unreachable { server, cause: cause.to_string() }),
        };
        if code.is_success() {
            let unreadable = |error| format!("its answer cannot be read: {error}");
            return serde_json::from_slice(&body)
                .map_err(|error| Error::Unreachable { server, cause: unreadable(error) });
        }
        let status = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
        let message = status["message"].as_str().map_or_else(|| code.to_string(), str::to_owned);
        Err(match code.as_u16() {
            429 | 500 | 502.. => Error::Unavailable { server, message },
            410 => Error::Revoked { server, message },
            _ => Error::Refused { server, message },
        })
    }
}

async fn connect(server: &str) -> Result<TcpStream, Error> {
    let unreachable = |server, cause| Error::Unreachable { server, cause };
    let found = within(tokio::net::lookup_host(server)).await;
    let found = found.map_err(|error| unreachable(server.to_owned(), error.to_string()))?;
    let mut addresses = Vec::from_iter(found);
    // The cluster's network is IPv4, and the node's address is taken from this connection.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut failure = None;
    for address in addresses {
        match within(TcpStream::connect(address)).await {
            Ok(tcp) => {
                tcp.set_nodelay(true)?;
                return Ok(tcp);
            }
            Err(error) => {
                let port = address.port();
                let cause = format!("{error}; is `up` running there, and TCP port {port} open?");
                failure.get_or_insert_with(|| unreachable(describe(server, address), cause));
            }
        }
    }
    Err(failure.unwrap_or_else(|| unreachable(server.to_owned(), "it has no address".to_owned())))
}

async fn exchange(
    stream: TlsStream<TcpStream>,
    request: http::Request<Full<Bytes>>,
) -> Result<(http::StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
    };
    // The connection ends when the sender is dropped, and its errors are the response's too.
    tokio::join!(response, connection).0
}

async fn within<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || io::Error::other(format!("no answer in {} s", CONNECT_TIMEOUT.as_secs()));
    timeout(CONNECT_TIMEOUT, step).await.map_err(|_| late())?
}

/// The server as the user named it, and the address that the name has led to.
fn describe(server: &str, address: SocketAddr) -> String {
    if server == address.to_string() { server.to_owned() } else { format!("{server} ({address})") }
}

fn handshake_error(server: String, error: &io::Error) -> Error {
    use CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(UnknownIssuer)) => {
            return Error::OtherCluster { server };
        }
        Some(rustls::Error::InvalidCertificate(
            ExpiredContext { .. } | NotValidYetContext { .. },
        )) => format!("{error}; check the clocks of both machines"),
        Some(_) => format!("{error}; is that the port of the API server?"),
        None => error.to_string(),
    };
    Error::Unreachable { server, cause }
}
