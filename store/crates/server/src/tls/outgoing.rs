//! Client-side TLS, for connections to peers and to a discovery service.
//!
//! A member connects rarely and for long, so the files are read for each connection: a renewed
//! certificate is used from the next one on.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::tls::unverified;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use store_config::{DiscoveryService, Identity, PeerTlsConfig};

use super::clients::{AllowedNames, RevocationList, is_valid_anchor};
use super::{Pair, TlsError, provider, read, unusable, versions};

/// The configuration of one connection to a peer.
pub(crate) fn to_peers(config: &PeerTlsConfig) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(provider(&config.listener.cipher_suites));
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(&config.listener))
        .map_err(|error| unusable(Path::new("--cipher-suites"), error))?;
    let verifier: Arc<dyn ServerCertVerifier> =
        match (&config.listener.client_ca_file, &config.listener.identity) {
            // Self-signed certificates have no CA to verify them with.
            (None, Identity::SelfSigned { .. }) => unverified::any_server(),
            (bundle, _) => {
                let names = AllowedNames::allowed(&config.listener, &config.rules)?;
                let chain = authorities(bundle.as_deref(), provider)?;
                let bundle = bundle.as_deref().map(read::certificates).transpose()?;
                let revoked = RevocationList::read(&config.listener)?;
                Arc::new(PeerVerifier { chain, bundle: bundle.unwrap_or_default(), revoked, names })
            }
        };
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let files = match (&config.shown, &config.listener.identity) {
        (Some(files), _) => Some(files.clone()),
        (None, Identity::Files { cert, key }) => Some((cert.clone(), key.clone())),
        (None, Identity::SelfSigned { .. }) => None,
    };
    with_client_certificate(builder, files)
}

/// The configuration of a connection to a discovery service.
pub(crate) fn to_discovery(service: &DiscoveryService) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(provider(&[]));
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("ring speaks them");
    let verifier: Arc<dyn ServerCertVerifier> = match service.skip_verify {
        true => unverified::any_server(),
        false => authorities(service.ca_file.as_deref(), provider)?,
    };
    with_client_certificate(
        builder.dangerous().with_custom_certificate_verifier(verifier),
        service.identity.clone(),
    )
}

/// Trusts a bundle, or else the system's authorities.
fn authorities(
    bundle: Option<&Path>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    if let Some(bundle) = bundle {
        for certificate in read::certificates(bundle)? {
            roots.add(certificate).map_err(|error| unusable(bundle, error))?;
        }
    } else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
    chain.build().map_err(|error| unusable(Path::new("authorities"), error))
}

fn with_client_certificate(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    files: Option<(PathBuf, PathBuf)>,
) -> Result<ClientConfig, TlsError> {
    let mut client = match files {
        Some((cert, key)) => {
            let Pair { chain, key } = Pair::read(&cert, &key)?;
            builder.with_client_auth_cert(chain, key).map_err(|error| unusable(&cert, error))?
        }
        None => builder.with_no_client_auth(),
    };
    client.alpn_protocols = vec![b"h2".to_vec()];
    Ok(client)
}

/// Accepts a peer certificate that a trusted CA has issued for an allowed name, and not revoked.
#[derive(Debug)]
struct PeerVerifier {
    chain: Arc<WebPkiServerVerifier>,
    bundle: Vec<CertificateDer<'static>>,
    revoked: RevocationList,
    names: AllowedNames,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if is_valid_anchor(&self.bundle, certificate, now, |usage| usage.server_auth) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?;
        } else {
            self.chain.verify_server_cert(certificate, intermediates, host, stapled, now)?;
        }
        self.revoked.check(certificate, intermediates)?;
        self.names.allow(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
