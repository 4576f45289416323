//! TLS: one configuration for all client listeners (`https`, `unixs`), and one for peer listeners
//! and for connections to peers ([`outgoing`]).
//!
//! Certificates are renewed, CAs replaced and certificates revoked while a store runs for months.
//! So the files are checked before each handshake (a few `stat` calls), and when one has changed
//! all are reloaded into a new rustls configuration. Files that do not match, as in the middle of a
//! renewal, leave the old configuration in place and are logged once. A new configuration has no
//! sessions to resume, and with client certificates resumption is off: a revoked client must not
//! come back with a ticket.
//!
//! The ring provider is named here instead of being installed process-wide, so that a program
//! which embeds the store keeps its own choice.

mod address;
mod clients;
mod outgoing;
mod peer;
mod read;
mod self_signed;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::signatures::x509_v1::Version1;
use base::tls::Acceptor;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{InconsistentKeys, ServerConfig, SupportedProtocolVersion};
use store_config::{Config, Identity, PeerRules, TlsConfig, TlsVersion, Url};
use store_engine::logging;

use read::Stamp;

pub(crate) use outgoing::{to_discovery, to_peers};
pub(crate) use peer::PeerCertificate;

/// Why TLS cannot be served: one line that names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing or holds no PEM of the right kind.
    #[error("{path}: {source}", path = .path.display())]
    Pem {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: rustls::pki_types::pem::Error,
    },
    /// The files can be read but do not fit together.
    #[error("{path}: {reason}", path = .path.display())]
    Unfit {
        /// The file that was being used.
        path: PathBuf,
        /// What rustls says.
        reason: String,
    },
}

/// A failed handshake, in the words that etcd's operators search their logs for.
pub(crate) fn explain(error: std::io::Error) -> std::io::Error {
    use rustls::{AlertDescription::BadCertificate, CertificateError::NotValidForName, Error};
    let text = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::AlertReceived(BadCertificate)) => "remote error: tls: bad certificate",
        Some(Error::InvalidCertificate(NotValidForName)) => {
            "client certificate authentication failed: its name is not among the allowed ones"
        }
        _ => return base::tls::clock::explain(error),
    };
    std::io::Error::new(error.kind(), text)
}

fn unusable(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::Unfit { path: path.to_owned(), reason: reason.to_string() }
}

/// The TLS configuration of a store's listeners, reloaded when its files change.
pub struct Tls {
    config: TlsConfig,
    rules: PeerRules,
    source: Source,
    /// Every file that was read.
    watched: Vec<PathBuf>,
    current: Mutex<Current>,
}

struct Current {
    stamps: Vec<Stamp>,
    server: Arc<Acceptor>,
}

/// Where the server's certificate comes from.
enum Source {
    Files {
        cert: PathBuf,
        key: PathBuf,
    },
    /// Generated, and in no file.
    Generated(Pair),
}

/// A certificate chain and its key.
struct Pair {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// What DER calls the curve P-521.
const P521: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];

impl Pair {
    /// Reads it from files.
    fn read(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let pair = Self { chain: read::certificates(cert)?, key: read::key(key)? };
        if pair.key.secret_der().windows(P521.len()).any(|part| part == P521) {
            return Err(unusable(
                key,
                "keys on the curve P-521 cannot be used; P-256 and P-384 can",
            ));
        }
        Ok(pair)
    }

    /// Checks that certificate and key match, and prepares them for handshakes. rustls does the
    /// check itself, except for version 1 certificates, which it cannot parse.
    fn certified(self, provider: &CryptoProvider) -> Result<CertifiedKey, rustls::Error> {
        let first = self.chain.first().and_then(Version1::read);
        let Some(first) = first else {
            return CertifiedKey::from_der(self.chain, self.key, provider);
        };
        let key = provider.key_provider.load_private_key(self.key)?;
        if key.public_key().is_some_and(|key| key.as_ref() != first.key()) {
            return Err(InconsistentKeys::KeyMismatch.into());
        }
        Ok(CertifiedKey::new(self.chain, key))
    }
}

impl Tls {
    /// Loads the certificates of all but the peer listeners. As in etcd, their files may be missing
    /// if no listener uses them.
    pub fn for_clients(config: &Config, fixtures: Option<&Path>) -> Result<Option<Self>, TlsError> {
        let listen = &config.listen;
        let mut urls =
            listen.client_urls.iter().chain(&listen.client_http_urls).chain(&listen.metrics_urls);
        let is_used = urls.any(Url::tls);
        match &listen.tls {
            Some(tls) if is_used => {
                Self::load(tls, config.cluster.client_rules.clone(), fixtures).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Loads the certificates of the peer listeners, if one uses them.
    pub fn for_peers(config: &Config, fixtures: Option<&Path>) -> Result<Option<Self>, TlsError> {
        match &config.cluster.tls {
            Some(tls) if config.listen.peer_urls.iter().any(Url::tls) => {
                Self::load(&tls.listener, tls.rules.clone(), fixtures).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The errors of all certificate files that a member uses, some more than once.
    pub fn errors(config: &Config) -> Vec<TlsError> {
        let peers = config.cluster.tls.as_ref();
        let listeners = [
            (Self::for_clients(config, None).err(), config.listen.tls.as_ref()),
            (Self::for_peers(config, None).err(), peers.map(|tls| &tls.listener)),
        ];

        let mut errors = Vec::new();
        for (error, tls) in listeners.into_iter().filter_map(|(error, tls)| error.zip(tls)) {
            // Loading has ended at the first bad file.
            errors.push(error);
            if let Identity::Files { key, .. } = &tls.identity {
                errors.extend(read::key(key).err());
            }
            errors
                .extend(tls.client_ca_file.as_deref().and_then(|ca| read::certificates(ca).err()));
            errors.extend(tls.client_crl_file.as_deref().and_then(|crl| read::revoked(crl).err()));
        }

        if let Some((cert, key)) = peers.and_then(|tls| tls.shown.as_ref())
            && config.listen.peer_urls.iter().any(Url::tls)
        {
            let certified = Pair::read(cert, key).and_then(|pair| {
                pair.certified(&provider(&[])).map_err(|error| unusable(cert, error))
            });
            errors.extend(certified.err());
            errors.extend(read::key(key).err());
        }
        errors
    }

    /// Loads the files, or generates a self-signed certificate: in `fixtures`, or in memory only.
    /// `rules` are the further checks of a peer listener.
    pub(crate) fn load(
        config: &TlsConfig,
        rules: PeerRules,
        fixtures: Option<&Path>,
    ) -> Result<Self, TlsError> {
        let source = match (&config.identity, fixtures) {
            (Identity::Files { cert, key }, _) => {
                Source::Files { cert: cert.clone(), key: key.clone() }
            }
            (Identity::SelfSigned { years, hosts }, Some(folder)) => {
                let (cert, key) = self_signed::in_folder(folder, *years, hosts)?;
                Source::Files { cert, key }
            }
            (Identity::SelfSigned { years, hosts }, None) => {
                Source::Generated(self_signed::in_memory(*years, hosts)?)
            }
        };
        let mut watched = Vec::new();
        if let Source::Files { cert, key } = &source {
            watched.extend([cert.clone(), key.clone()]);
        }
        watched.extend(config.client_ca_file.clone());
        watched.extend(config.client_crl_file.clone());
        // Stamps first: a file that changes while it is read is then read again.
        let stamps = read::stamps(&watched);
        let server = Arc::new(build(config, &rules, &source)?);
        let config = config.clone();
        Ok(Self { config, rules, source, watched, current: Mutex::new(Current { stamps, server }) })
    }

    /// Refuses a peer whose address is not among its certificate's SANs, if the rules ask for that.
    pub(crate) async fn check_address(
        &self,
        chain: &[CertificateDer<'_>],
        from: Option<IpAddr>,
    ) -> Result<(), String> {
        if !self.rules.address_check {
            return Ok(());
        }
        match chain.first().zip(from) {
            Some((certificate, from)) => address::check(certificate, from).await,
            None => Ok(()),
        }
    }

    /// The configuration for the next handshake; reloads changed files.
    pub(crate) fn current(&self) -> Arc<Acceptor> {
        let stamps = read::stamps(&self.watched);
        let mut current = self.current.lock();
        if stamps == current.stamps {
            return Arc::clone(&current.server);
        }
        // Remembered even if the files are bad, so that each change is logged once.
        current.stamps = stamps;
        match build(&self.config, &self.rules, &self.source) {
            Ok(server) => {
                logging::info!("certificate files have changed and were read again");
                current.server = Arc::new(server);
            }
            Err(error) => {
                logging::warn!(
                    %error,
                    "changed certificate files cannot be used; the old certificates stay in use"
                );
            }
        }
        Arc::clone(&current.server)
    }
}

fn build(config: &TlsConfig, rules: &PeerRules, source: &Source) -> Result<Acceptor, TlsError> {
    // Errors that are of the pair as a whole name its first file.
    let (pair, path) = match source {
        Source::Files { cert, key } => (Pair::read(cert, key)?, cert.as_path()),
        Source::Generated(generated) => {
            let pair = Pair { chain: generated.chain.clone(), key: generated.key.clone_key() };
            (pair, Path::new("--auto-tls"))
        }
    };
    let provider = Arc::new(provider(&config.cipher_suites));
    let certified = pair.certified(&provider).map_err(|error| unusable(path, error))?;
    let resolver: Arc<dyn ResolvesServerCert> = Arc::new(SingleCertAndKey::from(certified));
    let requires_certificate = config.client_ca_file.is_some();
    let verifier = match &config.client_ca_file {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(ca) => clients::verifier(config, rules, ca, Arc::clone(&provider))?,
    };
    Acceptor::new(provider, |provider| {
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions(config))
            .map_err(|error| unusable(path, error))?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_cert_resolver(Arc::clone(&resolver));
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if requires_certificate {
            server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
        }
        Ok(server)
    })
}

/// ring, with the chosen cipher suites. As in Go, a list that names no suite of TLS 1.3 leaves all
/// of those in place: they are all good, and cannot be chosen there.
fn provider(suites: &[u16]) -> CryptoProvider {
    let mut provider = Arc::unwrap_or_clone(base::tls::provider());
    if suites.is_empty() {
        return provider;
    }
    let is_13 = |number: u16| number >> 8 == 0x13;
    let names_13 = suites.iter().any(|suite| is_13(*suite));
    provider.cipher_suites.retain(|suite| {
        let number = u16::from(suite.suite());
        suites.contains(&number) || (is_13(number) && !names_13)
    });
    provider
}

fn versions(config: &TlsConfig) -> Vec<&'static SupportedProtocolVersion> {
    let all =
        [(TlsVersion::V13, &rustls::version::TLS13), (TlsVersion::V12, &rustls::version::TLS12)];
    let allowed = config.min_version..=config.max_version;
    all.into_iter().filter(|(version, _)| allowed.contains(version)).map(|(_, spec)| spec).collect()
}
