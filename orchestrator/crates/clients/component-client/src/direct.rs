//! One request to one server, for callers that need its very answer: the server need not be ready,
//! and nothing is repeated. No proxy is used, and no redirect is followed.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response};
use http_body_util::Full;
use rustls::CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};
use rustls::Error::InvalidCertificate;
use streams::http1;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::connection::CONNECT_TIMEOUT;
use crate::{TlsConfig, read_body, tls};

/// Why there is no connection. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct ConnectError {
    pub kind: ConnectErrorKind,
    /// `None` if the server has no address.
    pub address: Option<SocketAddr>,
    cause: io::Error,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectErrorKind {
    /// The address accepts no connection.
    Tcp,
    /// The server's certificate is of another CA.
    UnknownCa,
    /// It has expired, or is not valid yet.
    Validity,
    /// Any other violation of TLS.
    Tls,
    Other,
}

impl ConnectError {
    fn of_lookup(cause: io::Error) -> Self {
        Self { kind: ConnectErrorKind::Other, address: None, cause }
    }

    fn of_handshake(address: SocketAddr, cause: io::Error) -> Self {
        let kind = match cause.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(InvalidCertificate(UnknownIssuer)) => ConnectErrorKind::UnknownCa,
            Some(InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. })) => {
                ConnectErrorKind::Validity
            }
            Some(_) => ConnectErrorKind::Tls,
            None => ConnectErrorKind::Other,
        };
        Self { kind, address: Some(address), cause }
    }
}

/// A connection to a server whose certificate has been verified.
pub struct Direct {
    stream: TlsStream<TcpStream>,
    host: String,
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

impl Direct {
    /// Connects to `HOST:PORT`. Name lookup, connection and handshake each have a deadline.
    #[tasks::boxed]
    pub async fn connect(server: &str, tls: Arc<TlsConfig>) -> Result<Self, ConnectError> {
        let found = within(tokio::net::lookup_host(server)).await;
        let mut addresses = Vec::from_iter(found.map_err(ConnectError::of_lookup)?);
        // A node takes its address from this connection, and IPv4 is the default family.
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let direct = Self::connect_any(&addresses, tls).await?;
        Ok(Self { host: server.to_owned(), ..direct })
    }

    /// Connects to the first address that answers.
    #[tasks::boxed]
    pub async fn connect_any(
        addresses: &[SocketAddr],
        tls: Arc<TlsConfig>,
    ) -> Result<Self, ConnectError> {
        let mut failure = None;
        for &address in addresses {
            match within(TcpStream::connect(address)).await {
                Ok(tcp) => {
                    let secured = within(Self::secure(tcp, tls.into())).await;
                    return secured.map_err(|cause| ConnectError::of_handshake(address, cause));
                }
                Err(cause) => {
                    let kind = ConnectErrorKind::Tcp;
                    failure.get_or_insert(ConnectError { kind, address: Some(address), cause });
                }
            }
        }
        let no_address = || ConnectError::of_lookup(io::Error::other("it has no address"));
        Err(failure.unwrap_or_else(no_address))
    }

    async fn secure(tcp: TcpStream, connector: TlsConnector) -> io::Result<Self> {
        let local = tcp.local_addr()?;
        let remote = tcp.peer_addr()?;
        let stream = tls::handshake(&connector, tcp, b"http/1.1").await?;
        Ok(Self { stream, host: remote.to_string(), local, remote })
    }

    /// The whole response, of any status code. The caller sets the deadline.
    #[tasks::boxed]
    pub async fn send(
        self,
        mut request: Request<Bytes>,
        response_bytes_max: usize,
    ) -> io::Result<Response<Bytes>> {
        request.headers_mut().insert(HOST, self.host.parse().map_err(io::Error::other)?);
        let response = http1::connect(self.stream).send(request.map(Full::new)).await;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        Ok(Response::from_parts(head, read_body(body, response_bytes_max).await?))
    }
}

async fn within<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || io::Error::other(format!("no answer in {} s", CONNECT_TIMEOUT.as_secs()));
    timeout(CONNECT_TIMEOUT, step).await.map_err(|_| late())?
}
