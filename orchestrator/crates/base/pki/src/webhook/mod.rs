//! TLS to webhooks, whose certificates are often made by hand and tried only against Go.
//!
//! webpki decides first. It refuses three things that Go accepts: a server's certificate that is
//! marked as a CA, `anyExtendedKeyUsage`, and RSA keys of 1024 bits. For those, [`chain`] and
//! [`small_rsa`] verify once more.

mod chain;
mod small_rsa;

use std::sync::Arc;

use anyhow::Context as _;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// A client that trusts the certificates of a `caBundle`, or those of the system if it is empty.
pub fn client(pem: &[u8]) -> anyhow::Result<ClientConfig> {
    let mut config = base::tls::bundle::client(pem)?;
    if !pem.trim_ascii().is_empty() {
        config.dangerous().set_certificate_verifier(Arc::new(Verifier::new(pem)?));
    }
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    bundle: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn new(pem: &[u8]) -> anyhow::Result<Self> {
        let bundle: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(bundle.iter().cloned());
        let webpki =
            WebPkiServerVerifier::builder_with_provider(roots.into(), base::tls::provider());
        Ok(Self { bundle, webpki: webpki.build().context("unable to load root certificates")? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict = self.webpki.verify_server_cert(leaf, intermediates, name, ocsp, now);
        if verdict.is_err() && chain::is_trusted(leaf, intermediates, &self.bundle, now) {
            // Parsing refuses a certificate with an unknown critical extension.
            verify_server_name(&leaf.try_into()?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        verdict
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verdict = self.webpki.verify_tls12_signature(message, leaf, signature);
        or_small_rsa(verdict, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verdict = self.webpki.verify_tls13_signature(message, leaf, signature);
        or_small_rsa(verdict, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

/// Verifies a handshake's signature again if webpki has refused it for the certificate's key. A
/// scheme that the version of TLS forbids gives another error, which stands.
fn or_small_rsa(
    verdict: Result<HandshakeSignatureValid, Error>,
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if matches!(verdict, Err(Error::InvalidCertificate(_)))
        && let Some(leaf) = object_model::x509::certificate(leaf)
        && small_rsa::verify(leaf.public_key(), signature.scheme, message, signature.signature())
    {
        return Ok(HandshakeSignatureValid::assertion());
    }
    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth};
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::*;

    const ROOT: usize = 0;
    const INTERMEDIATE: usize = 1;
    const LEAF: usize = 2;

    /// Verifies a chain of three certificates that are all marked as CAs, after a change to one.
    fn accepts(nth: usize, change: fn(&mut CertificateParams)) -> bool {
        let mut chain = ["root", "intermediate", "hook"].map(|name| {
            let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        });
        change(&mut chain[nth]);

        let [root, intermediate, leaf] = chain;
        let key = || KeyPair::generate().expect("a key");
        let namesake = root.self_signed(&key()).expect("signed");
        let root = CertifiedIssuer::self_signed(root, key()).expect("signed");
        let intermediate = CertifiedIssuer::signed_by(intermediate, key(), &root).expect("signed");
        let leaf = leaf.signed_by(&key(), &intermediate).expect("signed");

        let sent = [intermediate.der().clone(), root.der().clone()];
        let name = ServerName::try_from("hook").expect("a name");
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_001));
        let is_trusted_by = |bundle: String| {
            let verifier = Verifier::new(bundle.as_bytes()).expect("a bundle");
            verifier.verify_server_cert(leaf.der(), &sent, &name, &[], now).is_ok()
        };
        assert!(!is_trusted_by(namesake.pem()), "a CA with another key");
        is_trusted_by(root.pem())
    }

    #[test]
    fn a_server_may_be_a_ca_and_have_any_usage_but_needs_a_valid_chain() {
        assert!(accepts(LEAF, |_| {}));
        for nth in [ROOT, INTERMEDIATE, LEAF] {
            assert!(accepts(nth, |params| params.extended_key_usages = vec![Any]));
            assert!(!accepts(nth, |params| params.extended_key_usages = vec![ClientAuth]));
            assert!(!accepts(nth, |params| params.not_after = rcgen::date_time_ymd(2000, 1, 1)));
        }
        assert!(!accepts(LEAF, |params| params.subject_alt_names.clear()));
        assert!(!accepts(INTERMEDIATE, |params| params.is_ca = IsCa::NoCa));
        assert!(!accepts(ROOT, |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))));
    }
}
