//! What the server shows and whom it trusts. Both can be replaced while it runs.
//!
//! A connection ends when a certificate or token that it has shown is no longer trusted, because
//! its watches and streams would go on otherwise.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::tls::Acceptor;
use rustls::client::ResolvesClientCert;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::identity::Authenticator;
use super::{BadTls, Config, FrontProxy, Pem, tls};
use pki::jwt::SigningKeys;
use pki::rotation::{Rotated, digest};
use pki::{Pki, Role};

/// A handle by which the server's certificates and CAs are replaced. Until then the server uses
/// those of its [`Config`].
#[derive(Clone, Default)]
pub struct Credentials(watch::Sender<Option<Arc<Loaded>>>);

/// Tells without a lock whether the credentials have been replaced since [`Credentials::version`].
pub(crate) struct Version(watch::Receiver<Option<Arc<Loaded>>>);

impl Version {
    pub(crate) fn is_current(&self) -> bool {
        matches!(self.0.has_changed(), Ok(false))
    }
}

/// The credentials at one time.
pub(crate) struct Loaded {
    pub(crate) acceptor: Acceptor,
    pub(crate) authenticator: Authenticator,
    /// Dials the kubelets of masters.
    pub(crate) kubelets: TlsConnector,
    /// Dials the kubelets of joined nodes, and trusts the kubelets' CA alone.
    pub(crate) joined_kubelets: Option<TlsConnector>,
    pub(crate) front_proxy: Arc<dyn ResolvesClientCert>,
    pub(crate) texts: Texts,
    connections: Connections,
}

/// Counts the open connections by the credentials that they were last checked against.
#[derive(Default)]
struct Connections {
    present: TaskTracker,
    earlier: Vec<TaskTracker>,
}

/// The certificates, keys and token digests from which [`Loaded`] is made.
#[derive(Clone)]
pub(crate) struct Texts {
    identity: Pem,
    kubelet_client: Pem,
    front_proxy: Pem,
    pub(crate) ca: String,
    pub(crate) front_proxy_ca: String,
    kubelet_ca: Option<String>,
    rotated: Rotated,
    /// The digests of the administrator's tokens.
    pub(crate) admin_tokens: BTreeSet<String>,
    token_keys: SigningKeys,
}

impl Credentials {
    /// Has the server use the credentials of `pki` from now on. [`Config::token_keys`] must be
    /// replaced before.
    pub fn replace(&self, pki: &Pki, kubelet_ca: &str) -> anyhow::Result<()> {
        let pem = |role| {
            pki.identity(role).map(|own| Pem { certificates: own.cert_pem, key: own.key_pem })
        };
        let admin_tokens = pki.rotated.admin_ids.iter().cloned().chain([digest(&pki.admin_token)]);
        Ok(self.load(Texts {
            identity: pem(Role::Apiserver)?,
            kubelet_client: pem(Role::ApiserverKubeletClient)?,
            front_proxy: pem(Role::FrontProxyClient)?,
            ca: pki.ca_pem.clone(),
            front_proxy_ca: pki.front_proxy_ca_pem.clone(),
            kubelet_ca: Some(kubelet_ca.to_owned()),
            rotated: pki.rotated.clone(),
            admin_tokens: admin_tokens.collect(),
            token_keys: pki.token_keys.clone(),
        })?)
    }

    /// Whether a connection is still open that has passed only earlier credentials.
    pub fn is_draining(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|loaded| loaded.connections.is_draining())
    }

    /// The credentials that a server starts with.
    pub(crate) fn of(config: &Config) -> Result<Self, BadTls> {
        let credentials = config.credentials.clone();
        let FrontProxy { identity, authority } = &config.front_proxy;
        if credentials.0.borrow().is_none() {
            credentials.load(Texts {
                identity: config.identity.clone(),
                kubelet_client: config.kubelet_client.clone(),
                front_proxy: identity.clone(),
                ca: config.ca.clone(),
                front_proxy_ca: authority.clone(),
                kubelet_ca: config.registrar.as_ref().map(join::Registrar::kubelet_ca_pem),
                rotated: Rotated::default(),
                admin_tokens: BTreeSet::new(),
                token_keys: config.token_keys.clone(),
            })?;
        }
        Ok(credentials)
    }

    fn load(&self, texts: Texts) -> Result<(), BadTls> {
        let authenticator = tls::authenticator(&texts.ca)?.with_admin_ids(&texts.rotated.admin_ids);
        let kubelets = |ca: &str| tls::kubelets(&texts.kubelet_client, ca);
        let mut loaded = Loaded {
            acceptor: tls::acceptor(&texts.identity, &texts.rotated, &authenticator)?,
            authenticator,
            kubelets: kubelets(&texts.ca)?,
            joined_kubelets: texts.kubelet_ca.as_deref().map(kubelets).transpose()?,
            front_proxy: tls::client_certificate(&texts.front_proxy, "front proxy's certificate")?,
            texts,
            connections: Connections::default(),
        };

        self.0.send_modify(|current| {
            if let Some(former) = current.as_ref() {
                loaded.connections = former.connections.successor();
            }
            *current = Some(Arc::new(loaded));
        });
        Ok(())
    }

    pub(crate) fn now(&self) -> Arc<Loaded> {
        self.0.borrow().clone().expect("the server loads them first")
    }

    pub(crate) fn version(&self) -> Version {
        Version(self.0.subscribe())
    }

    /// Waits for credentials other than `known`.
    pub(crate) async fn after(&self, known: &Arc<Loaded>) -> Arc<Loaded> {
        let is_other = |now: &Option<_>| now.as_ref().is_some_and(|now| !Arc::ptr_eq(now, known));
        let _ = self.0.subscribe().wait_for(is_other).await;
        self.now()
    }

    /// Waits for credentials after `known` that distrust a connection. Until then, it moves the
    /// connection's [`Loaded::track`] token on to each that it has passed.
    pub(crate) async fn until_distrusted(
        &self,
        mut known: Arc<Loaded>,
        tracked: &mut TaskTrackerToken,
        is_distrusted: impl Fn(&Loaded) -> bool,
    ) {
        loop {
            known = self.after(&known).await;
            if is_distrusted(&known) {
                return;
            }
            *tracked = known.track();
        }
    }

    /// Makes each certificate from `identities` the one that new connections see.
    pub(crate) async fn follow_identity(&self, identities: Option<watch::Receiver<Pem>>) {
        let Some(mut identities) = identities else { return };
        while identities.changed().await.is_ok() {
            let identity = identities.borrow().clone();
            if let Err(error) = self.load(Texts { identity, ..self.now().texts.clone() }) {
                logging::warn!(%error, "the former certificate stays in use");
            }
        }
    }
}

impl Connections {
    /// The counts for the next credentials, which no connection has passed yet.
    fn successor(&self) -> Self {
        let mut earlier = self.earlier.clone();
        earlier.retain(|connections| !connections.is_empty());
        earlier.push(self.present.clone());
        Self { present: TaskTracker::new(), earlier }
    }

    fn is_draining(&self) -> bool {
        self.earlier.iter().any(|connections| !connections.is_empty())
    }
}

impl Loaded {
    /// Counts a connection as checked against these credentials, until the token is dropped.
    pub(crate) fn track(&self) -> TaskTrackerToken {
        self.connections.present.token()
    }

    /// A token's trust anchor, if a rotation can take that away: the digest of an administrator's
    /// token, or the id of the key that signed the token.
    pub(crate) fn anchor_of(&self, token: &str) -> Option<Arc<str>> {
        let admin = self.texts.admin_tokens.get(&digest(token)).map(String::as_str);
        admin.or_else(|| self.texts.token_keys.signer_of(token)).map(Arc::from)
    }

    /// Whether an anchor from [`Self::anchor_of`] is still trusted.
    pub(crate) fn has_anchor(&self, id: &str) -> bool {
        self.texts.admin_tokens.contains(id)
            || self.texts.token_keys.public().iter().any(|key| key["kid"] == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_lasts_until_the_connections_of_all_earlier_credentials_end() {
        let first = Connections::default();
        let old = first.present.token();
        let third = first.successor().successor();
        let _new = third.present.token();
        assert!(third.is_draining());

        drop(old);
        assert!(!third.is_draining());
    }
}
