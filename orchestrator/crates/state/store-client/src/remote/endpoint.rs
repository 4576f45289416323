//! The address of a member, and the socket to it: TCP, TLS or a Unix socket.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base::redact;
use connection::ReadAhead;
use http::Uri;
use http::uri::PathAndQuery;
use hyper_util::client::legacy::connect::HttpConnector;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::codegen::Service as _;

use crate::{StoreError, Tls};

/// The time for the TCP handshake, and again for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ALPN_HTTP2: &[u8] = b"h2";

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A checked URL of a member.
#[derive(Clone)]
pub(crate) struct Endpoint {
    url: String,
    /// The scheme and the authority of requests.
    origin: Uri,
    transport: Transport,
}

#[derive(Clone)]
enum Transport {
    Tcp,
    Tls(TlsConnector, ServerName<'static>),
    Unix(PathBuf),
}

impl Endpoint {
    pub(crate) fn parse(url: &str, tls: Option<&Tls>) -> Result<Self, StoreError> {
        Self::try_parse(url, tls)
            .map_err(|error| StoreError::Config(format!("store endpoint {url:?}: {error:#}")))
    }

    fn try_parse(url: &str, tls: Option<&Tls>) -> anyhow::Result<Self> {
        if let Some(path) = url.strip_prefix("unix:") {
            let transport = Transport::Unix(path.strip_prefix("//").unwrap_or(path).into());
            let origin = Uri::from_static("http://localhost");
            return Ok(Self { url: url.to_owned(), origin, transport });
        }

        let origin = url.parse::<Uri>().context("invalid URI")?;
        let transport = match (origin.scheme_str(), origin.host()) {
            (Some("https"), Some(host)) => {
                let tls = tls.context("it needs the certificate of its authority")?;
                let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
                Transport::Tls(Arc::new(client_config(tls)?).into(), name)
            }
            (Some(_), Some(_)) => Transport::Tcp,
            // etcd's clients take `host:port` too.
            (None, Some(_)) => {
                let scheme = if tls.is_some() { "https" } else { "http" };
                return Self::try_parse(&format!("{scheme}://{url}"), tls);
            }
            _ => anyhow::bail!("it must begin with http://, https:// or unix:"),
        };
        Ok(Self { url: url.to_owned(), origin, transport })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// The URI of a gRPC method at this member.
    pub(super) fn method_uri(&self, path: PathAndQuery) -> Uri {
        let mut parts = self.origin.clone().into_parts();
        parts.path_and_query = Some(path);
        Uri::from_parts(parts).expect("the origin has a scheme and an authority")
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Box<dyn Socket>> {
        let socket: Box<dyn Socket> = match &self.transport {
            Transport::Tcp => Box::new(self.connect_tcp().await?),
            Transport::Unix(path) => Box::new(UnixStream::connect(path).await?),
            Transport::Tls(connector, name) => {
                let tcp = ReadAhead::new(self.connect_tcp().await?);
                let handshake = timeout(CONNECT_TIMEOUT, connector.connect(name.clone(), tcp));
                let stream = handshake.await.context("the TLS handshake timed out")??;
                let protocol = stream.get_ref().1.alpn_protocol();
                anyhow::ensure!(protocol == Some(ALPN_HTTP2), "HTTP/2 was not negotiated");
                Box::new(stream)
            }
        };
        Ok(socket)
    }

    /// hyper's connector tries all addresses of a name, and races IPv6 against IPv4.
    async fn connect_tcp(&self) -> anyhow::Result<TcpStream> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        Ok(connector.call(self.origin.clone()).await?.into_inner())
    }
}

fn client_config(tls: &Tls) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&tls.ca).context("invalid CA certificate")?);
    let builder = ClientConfig::builder_with_provider(base::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);

    let mut config = match &tls.identity {
        Some((chain, key)) => {
            let chain = certificates(chain).context("invalid client certificate")?;
            let key = PrivateKeyDer::from_pem_slice(key).map_err(redact::pem);
            builder.with_client_auth_cert(chain, key.context("invalid client key")?)?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
    Ok(config)
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, redact::PemError> {
    CertificateDer::pem_slice_iter(pem).map(|parsed| parsed.map_err(redact::pem)).collect()
}
