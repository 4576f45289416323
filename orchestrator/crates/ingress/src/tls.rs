//! TLS towards clients: each handshake takes its certificate from the current routing table.

use std::sync::Arc;
use std::{fmt, io};

use base::tls::Acceptor;
use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

use super::table::Table;

pub(super) fn is_valid_for(certificate: &CertifiedKey, host: &str) -> bool {
    let leaf = certificate.end_entity_cert().and_then(ParsedCertificate::try_from);
    let both = leaf.ok().zip(ServerName::try_from(host).ok());
    both.is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
}

/// Reads a chain and its key from PEM, and checks that they belong together.
pub(super) fn certificate(chain: &str, key: &str) -> Result<Arc<CertifiedKey>, String> {
    let chain: Result<_, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    // The parser's errors may quote the Secret.
    let chain = chain.map_err(|_| "tls.crt is not PEM")?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "tls.key is no PEM key")?;
    let pair = CertifiedKey::from_der(chain, key, &base::tls::provider());
    pair.map(Arc::new).map_err(|error| error.to_string())
}

pub(super) fn acceptor(table: watch::Receiver<Table>) -> io::Result<Acceptor> {
    let made = rcgen::generate_simple_self_signed(["ingress.local".to_owned()]);
    let made = made.map_err(io::Error::other)?;
    let default = certificate(&made.cert.pem(), &made.signing_key.serialize_pem());
    let resolver = Resolver { table, default: default.map_err(io::Error::other)? };
    let resolver: Arc<dyn ResolvesServerCert> = Arc::new(resolver);
    Acceptor::new(base::tls::provider(), |provider| -> Result<_, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&resolver));
        config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
        config.ticketer = Ticketer::new()?;
        Ok(config)
    })
    .map_err(io::Error::other)
}

struct Resolver {
    table: watch::Receiver<Table>,
    default: Arc<CertifiedKey>,
}

impl fmt::Debug for Resolver {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let found = self.table.borrow().certificate(hello.server_name().unwrap_or_default());
        found.or_else(|| Some(Arc::clone(&self.default)))
    }
}
