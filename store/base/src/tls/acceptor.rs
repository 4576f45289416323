//! The server's side of a handshake, with the key exchange that the client expects.
//!
//! rustls chooses P-384 whenever both sides have it. But most clients send a key share for X25519
//! or P-256, so that costs a second round trip, and milliseconds of CPU on either side. P-384 is
//! therefore offered only to a client that prefers it.

use std::io;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{NamedGroup, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

const USUAL_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// Accepts TLS connections. Clones share the configuration.
#[derive(Clone, Debug)]
pub struct Acceptor {
    usual_groups: Arc<ServerConfig>,
    all_groups: Arc<ServerConfig>,
}

impl Acceptor {
    /// `build` is called twice, with providers that differ in their key exchange groups.
    pub fn new<E>(
        provider: Arc<CryptoProvider>,
        build: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
    ) -> Result<Self, E> {
        let mut usual = CryptoProvider::clone(&provider);
        usual.kx_groups.retain(|group| USUAL_GROUPS.contains(&group.name()));
        Ok(Self { usual_groups: build(usual.into())?.into(), all_groups: build(provider)?.into() })
    }

    /// The configuration for a client that supports these groups, the preferred one first.
    pub fn config(&self, groups: &[NamedGroup]) -> Arc<ServerConfig> {
        let mut before_p384 = groups.iter().take_while(|group| **group != NamedGroup::secp384r1);
        let is_usual = before_p384.any(|group| USUAL_GROUPS.contains(group));
        Arc::clone(if is_usual { &self.usual_groups } else { &self.all_groups })
    }

    /// Runs the handshake. The caller limits its time.
    pub async fn accept<T>(&self, io: T) -> io::Result<TlsStream<T>>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        // Boxed, or the task of each connection would keep kilobytes for it.
        Box::pin(async {
            let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), io).await?;
            let config = self.config(start.client_hello().named_groups().unwrap_or_default());
            start.into_stream(config).await
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup::{X25519, secp256r1, secp384r1};
    use rustls::{ClientConfig, HandshakeKind, RootCertStore};
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::tls::provider;

    #[tokio::test]
    async fn the_clients_first_key_share_is_taken() {
        let made = rcgen::generate_simple_self_signed(["server".to_owned()]).expect("made");
        let acceptor = Acceptor::new(provider(), |provider| {
            let key = made.signing_key.serialize_der().try_into().expect("PKCS#8");
            ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(vec![made.cert.der().clone()], key)
        })
        .expect("they fit");
        for groups in [
            &[X25519, secp256r1, secp384r1][..],
            &[secp256r1, secp384r1],
            &[secp384r1, secp256r1, X25519],
            &[secp384r1],
        ] {
            let mut provider = Arc::unwrap_or_clone(provider());
            provider.kx_groups.retain(|group| groups.contains(&group.name()));
            if groups[0] == secp384r1 {
                provider.kx_groups.reverse();
            }
            let mut roots = RootCertStore::empty();
            roots.add(made.cert.der().clone()).expect("a root");
            let client = ClientConfig::builder_with_provider(provider.into())
                .with_safe_default_protocol_versions()
                .expect("known")
                .with_root_certificates(roots)
                .with_no_client_auth();
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            let name = "server".try_into().expect("a name");
            let client = TlsConnector::from(Arc::new(client)).connect(name, theirs);
            let (server, _) = tokio::try_join!(acceptor.accept(ours), client).expect("connected");
            let (_, server) = server.get_ref();
            assert_eq!(server.negotiated_key_exchange_group().expect("one").name(), groups[0]);
            assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full), "{groups:?}");
        }
    }
}
