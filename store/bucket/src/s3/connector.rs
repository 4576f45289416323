//! The HTTP clients of a bucket. That of `object_store` would refuse a self-signed certificate.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector};
use reqwest::ClientBuilder;
use url::{Host, Url};

use super::Config;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For the services of credentials on the machine itself, which are there at once or not at all.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Hands `object_store` a client for one server.
#[derive(Debug, Clone)]
pub(super) struct Connector(HttpClient);

impl Connector {
    pub(super) fn to_bucket(config: &Config) -> anyhow::Result<Self> {
        Self::build(builder(config, config.endpoint.as_ref())?)
    }

    /// A service without TLS is the machine's or the container's own, so no proxy may stand between.
    pub(super) fn to_credentials(config: &Config, url: &Url) -> anyhow::Result<Self> {
        let builder = builder(config, Some(url))?;
        Self::build(match url.scheme() {
            "http" => builder.no_proxy().connect_timeout(LOCAL_CONNECT_TIMEOUT),
            _ => builder,
        })
    }

    fn build(builder: ClientBuilder) -> anyhow::Result<Self> {
        Ok(Self(HttpClient::new(builder.build().context("cannot make a client for S3")?)))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

/// `server` is `None` for AWS.
fn builder(config: &Config, server: Option<&Url>) -> anyhow::Result<ClientBuilder> {
    base::tls::install_default();
    let is_plain = server.is_some_and(|url| url.scheme() == "http");
    let mut builder = ClientBuilder::new()
        .user_agent(concat!("orchestrator/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .https_only(!is_plain)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(config.timeout);
    if server.is_some_and(is_loopback) {
        // A proxy has a loopback of its own.
        builder = builder.no_proxy();
    }
    let bundle = config.ca_file.as_deref().map(read_ca).transpose()?;
    Ok(match bundle {
        _ if config.skip_verify => builder.danger_accept_invalid_certs(true),
        Some(pem) => builder.tls_backend_preconfigured(base::tls::bundle::client(pem.as_bytes())?),
        // The system's CAs are not needed, and a machine may have none.
        None if is_plain => builder.tls_certs_only([]),
        None => builder,
    })
}

fn read_ca(path: &Path) -> anyhow::Result<String> {
    let pem = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let pem = base::text::decode_lossy(&pem).to_string();
    let found = reqwest::Certificate::from_pem_bundle(pem.as_bytes());
    ensure!(
        found.is_ok_and(|all| !all.is_empty()),
        "{} holds no certificate in PEM",
        path.display()
    );
    Ok(pem)
}

pub(super) fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}
