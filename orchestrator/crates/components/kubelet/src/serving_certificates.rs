//! Chooses the certificate that the kubelet's server shows to a client.
//!
//! A joined node may have two for its one key. The first is from the kubelets' CA, and masters ask
//! for it by a name that only it has. The second is from the cluster's CA, which pods trust.

use std::sync::Arc;

use pki::machine::Fingerprint;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

#[derive(Debug)]
pub(crate) struct ServingCertificates {
    /// The name by which masters ask.
    key_name: Option<String>,
    for_masters: Arc<CertifiedKey>,
    for_others: Arc<CertifiedKey>,
}

impl ServingCertificates {
    /// `certificates` is one chain, or two: the second begins where the first one's key comes again.
    pub(crate) fn new(
        certificates: &[CertificateDer<'static>],
        key: &PrivateKeyDer<'static>,
        provider: &CryptoProvider,
    ) -> Result<Self, rustls::Error> {
        let key_of = |certificate: &CertificateDer<'_>| Fingerprint::of_certificate(certificate);
        let own = certificates.first().and_then(key_of);
        let chains = match certificates.iter().skip(1).position(|other| key_of(other) == own) {
            Some(index) => certificates.split_at(index + 1),
            None => (certificates, certificates),
        };

        let certified = |chain: &[CertificateDer<'static>]| {
            CertifiedKey::from_der(chain.to_vec(), key.clone_key(), provider).map(Arc::new)
        };
        Ok(Self {
            key_name: own.as_ref().map(Fingerprint::server_name),
            for_masters: certified(chains.0)?,
            for_others: certified(chains.1)?,
        })
    }
}

impl ResolvesServerCert for ServingCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_master = hello.server_name() == self.key_name.as_deref();
        Some(Arc::clone(if is_master { &self.for_masters } else { &self.for_others }))
    }
}
