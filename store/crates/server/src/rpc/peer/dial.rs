//! Connections to peer URLs.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{TryFutureExt as _, future::BoxFuture};
use proto::peer::peer_client::PeerClient as Generated;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use store_config::{Config, Discovery, Gate, PeerTlsConfig, Url, Versions};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint, channel::ResponseFuture};
use tower::BoxError;

use super::link::{Link, unary};
use super::{History, PeerStats};
use crate::ids::Ids;
use crate::rpc::channel;
use crate::socket::{self, Stream};
use crate::tls::{explain, to_peers};

/// The HTTP/2 flow-control window: enough for the bytes in flight between distant sites.
const WINDOW_BYTES: u32 = 8 << 20;

pub(super) type Client = Generated<Carrier>;

type Connection = Either<Stream, TlsStream<Stream>>;

/// How this member connects to others.
#[derive(Clone)]
pub struct Dialer {
    tls: Option<PeerTlsConfig>,
    pub(super) listens_only_with_tls: bool,
    /// The name that peer certificates must have instead of their hosts. An attacker who forges an
    /// SRV record can get a public certificate for its target, but not for the domain.
    domain: Option<String>,
    /// Where connections come from, if the kernel is not to choose.
    local: Option<IpAddr>,
    /// Which of a name's addresses is tried first, modulo their number.
    first_address: usize,
    versions: Versions,
    /// `None` until the member has opened its data.
    pub(super) history: Option<Arc<History>>,
}

impl Dialer {
    pub fn new(config: &Config) -> Self {
        let tls = config.cluster.tls.clone();
        let has_ca = tls.as_ref().is_some_and(|tls| tls.listener.client_ca_file.is_some());
        let domain = match &config.cluster.discovery {
            Some(Discovery::Dns { domain, .. }) if !has_ca => Some(domain.clone()),
            _ => None,
        };
        let local = if config.gates.enabled(Gate::SetMemberLocalAddr) {
            let own = config.member.advertise_peer_urls.iter();
            own.filter_map(|url| url.host()?.parse::<IpAddr>().ok())
                .find(|address| !address.is_loopback() && !address.is_unspecified())
        } else {
            None
        };
        Self {
            tls,
            listens_only_with_tls: config.listen.peer_urls.iter().all(Url::tls),
            domain,
            local,
            first_address: 0,
            versions: config.cluster.versions,
            history: None,
        }
    }

    /// Makes calls carry the member's history.
    pub fn with_history(self, history: History) -> Self {
        Self { history: Some(Arc::new(history)), ..self }
    }

    /// A connection, secure if the URL says so, for the protocol of this ALPN name.
    pub(super) async fn dial(&self, url: &Url, protocol: &str) -> io::Result<Connection> {
        let stream = self.connect(url).await?;
        if !url.tls() {
            return Ok(Either::Left(stream));
        }
        let needed = || io::Error::other("--peer-cert-file or --peer-auto-tls is needed");
        let mut rules =
            to_peers(self.tls.as_ref().ok_or_else(needed)?).map_err(io::Error::other)?;
        rules.alpn_protocols = vec![protocol.into()];
        secure(stream, rules, self.domain.as_deref().or_else(|| url.host())).await
    }

    /// A dialer that starts at another of a name's addresses: the first may hang, or belong to
    /// another server.
    pub(super) fn preferring(&self, first_address: usize) -> Self {
        Self { first_address, ..self.clone() }
    }

    async fn connect(&self, url: &Url) -> io::Result<Stream> {
        if self.first_address > 0
            && let Some(name) = url.host_and_port()
        {
            let addresses: Vec<_> = tokio::net::lookup_host(name).await?.collect();
            if let Some(nth @ 1..) = self.first_address.checked_rem(addresses.len())
                && let Ok(preferred) = Url::parse(&format!("http://{}", addresses[nth]))
                && let Ok(stream) = socket::connect(&preferred, self.local).await
            {
                return Ok(stream);
            }
        }
        socket::connect(url, self.local).await
    }

    /// A client on a new [channel](Self::channel).
    pub(super) fn client(
        &self,
        url: &Url,
        time_limit: Duration,
        ends: (Ids, u64),
        stats: Arc<PeerStats>,
    ) -> Client {
        Generated::new(Carrier::Channel(self.channel(url, time_limit, ends, stats)))
            .max_decoding_message_size(super::MESSAGE_BYTES_MAX)
    }

    /// A channel that connects on first use, and reconnects after a failure.
    pub(super) fn channel(
        &self,
        url: &Url,
        time_limit: Duration,
        (from, to): (Ids, u64),
        stats: Arc<PeerStats>,
    ) -> Addressed {
        // The connector decides whether to use TLS.
        let endpoint = Endpoint::from_static("http://peer")
            .connect_timeout(time_limit)
            .http2_keep_alive_interval(time_limit)
            .keep_alive_timeout(time_limit)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        let url = url.clone();
        let dialer = self.clone();
        let channel = channel::lazy(&endpoint, move || {
            let url = url.clone();
            let dialer = dialer.clone();
            async move { dialer.dial(&url, "h2").await }
        });
        let versions = self.versions;
        let history = self.history.clone();
        Addressed { channel, versions, from, to, history, stats }
    }
}

/// The TLS handshake with a server.
pub(in crate::rpc) async fn secure(
    stream: Stream,
    rules: ClientConfig,
    host: Option<&str>,
) -> io::Result<Connection> {
    let name = host.filter(|host| !host.is_empty()).unwrap_or("localhost").to_owned();
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let secured = TlsConnector::from(Arc::new(rules)).connect(name, stream).await;
    secured.map(Either::Right).map_err(explain)
}

/// A channel that adds the sender and recipient headers to each call, and counts its bytes.
#[derive(Clone)]
pub(super) struct Addressed {
    channel: Channel,
    versions: Versions,
    from: Ids,
    to: u64,
    history: Option<Arc<History>>,
    stats: Arc<PeerStats>,
}

impl tower::Service<http::Request<Body>> for Addressed {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> ResponseFuture {
        let history = self.history.as_deref();
        super::address(request.headers_mut(), self.versions, self.from, self.to, history);
        let stats = Arc::clone(&self.stats);
        self.channel.call(request.map(|body| stats.count(body, |stats| &stats.sent_bytes)))
    }
}

/// What takes a client's calls to a peer.
#[derive(Clone)]
pub(super) enum Carrier {
    Channel(Addressed),
    Link(Arc<Link>),
}

impl tower::Service<http::Request<Body>> for Carrier {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self {
            Self::Channel(channel) => channel.poll_ready(context).map_err(Into::into),
            Self::Link(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match self {
            Self::Channel(channel) => Box::pin(channel.call(request).err_into()),
            Self::Link(link) => Box::pin(unary::call(Arc::clone(link), request).err_into()),
        }
    }
}

/// The innermost error: those around it say only that there was one.
pub(in crate::rpc) fn reason(status: &Status) -> String {
    sources(status).last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

pub(super) fn sources(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error: &&(dyn Error + 'static)| (*error).source())
}
