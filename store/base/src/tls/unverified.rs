//! TLS that accepts any certificate. Such a handshake encrypts, but authenticates nobody.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use crate::signatures::x509_v1::Version1;

/// A client that accepts every certificate, even one that it cannot parse. It is for probed
/// containers and proxied pods, whose CAs are unknown.
pub fn client() -> Arc<ClientConfig> {
    let provider = super::provider();
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(AnyServer { algorithms, checks_signature: false });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider knows the default versions")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    Arc::new(config)
}

/// A verifier that accepts any certificate whose key the server holds.
pub fn any_server() -> Arc<dyn ServerCertVerifier> {
    let algorithms = super::provider().signature_verification_algorithms;
    Arc::new(AnyServer { algorithms, checks_signature: true })
}

/// A verifier that asks for a certificate as `strict` does, and accepts none, or any whose key the
/// client holds. So the caller can verify the chain after the handshake.
pub fn any_client(strict: Arc<dyn ClientCertVerifier>) -> Arc<dyn ClientCertVerifier> {
    let algorithms = super::provider().signature_verification_algorithms;
    Arc::new(AnyClient { strict, algorithms })
}

#[derive(Debug)]
struct AnyServer {
    algorithms: WebPkiSupportedAlgorithms,
    /// Whether the server must prove that it holds the key of its certificate.
    checks_signature: bool,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if !self.checks_signature {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if !self.checks_signature {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[derive(Debug)]
struct AnyClient {
    strict: Arc<dyn ClientCertVerifier>,
    /// The algorithms for certificates of version 1, which `strict` cannot parse.
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.strict.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match Version1::read(certificate) {
            Some(old) => old.verify_tls12(message, signature, self.algorithms),
            None => self.strict.verify_tls12_signature(message, certificate, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match Version1::read(certificate) {
            Some(old) => old.verify_tls13(message, signature, self.algorithms),
            None => self.strict.verify_tls13_signature(message, certificate, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use rustls::server::WebPkiClientVerifier;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{RootCertStore, ServerConfig};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::tls::provider;

    fn self_signed() -> CertifiedKey {
        let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("signs");
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        CertifiedKey::from_der(vec![made.cert.der().clone()], key, &provider()).expect("a pair")
    }

    fn with_wrong_key() -> CertifiedKey {
        CertifiedKey::new(self_signed().cert, self_signed().key)
    }

    fn client_with(identity: CertifiedKey) -> Arc<ClientConfig> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("known versions")
            .dangerous()
            .with_custom_certificate_verifier(any_server())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        Arc::new(config)
    }

    /// Whether a handshake over a pipe succeeds, with a server that trusts an unrelated CA.
    async fn connects(client: Arc<ClientConfig>, server: CertifiedKey) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self_signed().cert);
        let strict = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let server = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("known versions")
            .with_client_cert_verifier(any_client(strict.build().expect("it has a CA")))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(server)));

        let (near, far) = tokio::io::duplex(1 << 16);
        let name = ServerName::try_from("b.test").expect("a name");
        let connecting = TlsConnector::from(client).connect(name, near);
        let accepting = TlsAcceptor::from(Arc::new(server)).accept(far);
        tokio::try_join!(connecting, accepting).is_ok()
    }

    #[tokio::test]
    async fn an_unknown_or_absent_certificate_is_accepted() {
        assert!(connects(client_with(self_signed()), self_signed()).await);
        assert!(connects(client(), self_signed()).await);
    }

    #[tokio::test]
    async fn each_side_must_hold_the_key_of_its_certificate() {
        assert!(!connects(client_with(with_wrong_key()), self_signed()).await);
        assert!(!connects(client_with(self_signed()), with_wrong_key()).await);
    }
}
