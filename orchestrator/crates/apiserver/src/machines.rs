//! The machines whose names are bound to keys, as this server knows them.
//!
//! A certificate for a bound name counts only if it is for the bound key, and a joined node's only
//! while the name is bound. A new connection is checked against the store, and against the cache
//! only if the store does not answer. It is closed, with its watches and tunnel, when the binding ends.

use std::collections::BTreeMap;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::identity::ClientCert;
use super::{BadTls, Config, tls};
use api::Status;
use etcd::{EventKind, Store, WatchFrom, prefix_end};
use join::{Binding, Registrar, Role};
use pki::machine::{Fingerprint, JOINED_UID_PREFIX};
use registry::{Actor, codec, key};

/// How long a new connection waits for the store before the cache decides.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(200);

/// Whether the user is a node that has joined by token.
pub(crate) fn has_joined(user: &Actor) -> bool {
    user.node().is_some() && user.uid.starts_with(JOINED_UID_PREFIX)
}

/// A cache of all bindings.
pub(crate) struct Machines {
    store: Store,
    cache: watch::Sender<Cache>,
    /// Trusts the kubelets' authority alone.
    kubelets: Option<TlsConnector>,
}

#[derive(Default)]
struct Cache {
    /// 0 before the first list.
    revision: i64,
    bindings: BTreeMap<String, Binding>,
}

/// The certificate of a node's open connection.
pub(crate) struct NodeCredential {
    name: String,
    key: Fingerprint,
    has_joined: bool,
    /// A cache from before this revision may lack the binding.
    bound_at: i64,
}

impl NodeCredential {
    fn is_valid(&self, binding: Option<&Binding>) -> bool {
        binding.map_or(!self.has_joined, |binding| binding.client_key == self.key)
    }
}

impl Machines {
    pub(crate) fn new(config: &Config, registrar: Option<&Registrar>) -> Result<Self, BadTls> {
        let connector = |it: &Registrar| tls::kubelets(&config.kubelet_client, it.kubelet_ca_pem());
        let kubelets = registrar.map(connector).transpose()?;
        Ok(Self {
            store: config.registry.store().clone(),
            cache: watch::Sender::default(),
            kubelets,
        })
    }

    /// How to connect to the kubelet of a joined node; `None` for any other node.
    pub(crate) fn kubelet_tls(&self, node: &str) -> Option<(TlsConnector, ServerName<'static>)> {
        let cache = self.cache.borrow();
        let binding = cache.bindings.get(node).filter(|binding| binding.role == Role::Node)?;
        Some((self.kubelets.clone()?, binding.key.server_name().try_into().ok()?))
    }

    /// Checks a new connection's certificate, and makes it invalid if it is a node's and revoked.
    /// The connection of a node must end once [`Self::revoked`] returns for the result.
    pub(crate) async fn check(
        &self,
        client_cert: &mut ClientCert,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<NodeCredential>, Status> {
        let ClientCert::Valid { user, .. } = &*client_cert else { return Ok(None) };
        let Some(name) = user.node() else { return Ok(None) };
        let key = chain.first().and_then(|own| Fingerprint::of_certificate(own));
        let key = key.ok_or_else(Status::unauthorized)?;
        let mut node = NodeCredential {
            name: name.to_owned(),
            key,
            has_joined: has_joined(user),
            bound_at: 0,
        };
        let Ok(Ok(found)) =
            tokio::time::timeout(READ_TIMEOUT, Binding::read(&self.store, name)).await
        else {
            // Not a 401, which a node takes for final.
            let cache = self.cache.borrow();
            let is_valid = cache.revision > 0 && node.is_valid(cache.bindings.get(name));
            let unknown = || Status::unavailable("the node's binding cannot be read");
            return is_valid.then_some(Some(node)).ok_or_else(unknown);
        };
        if !node.is_valid(found.as_ref().map(|(binding, _)| binding)) {
            *client_cert = ClientCert::Invalid;
            return Ok(None);
        }
        node.bound_at = found.map_or(1, |(_, revision)| revision);
        Ok(Some(node))
    }

    /// Returns when the credential is no longer valid; never without one.
    pub(crate) async fn revoked(&self, node: Option<NodeCredential>) {
        let Some(node) = node else { return std::future::pending().await };
        let is_revoked = |cache: &Cache| {
            cache.revision >= node.bound_at && !node.is_valid(cache.bindings.get(&node.name))
        };
        // The sender is part of `self`, so there is no error.
        let _ = self.cache.subscribe().wait_for(is_revoked).await;
    }

    /// Keeps the cache up to date until `stop`.
    pub(crate) async fn run(&self, stop: &CancellationToken) {
        while let Some(ended) = stop.run_until_cancelled(Box::pin(self.follow())).await {
            if let Err(status) = ended {
                logging::debug!("the watch of the machines' bindings has ended: {status}");
            }
            stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
        }
    }

    async fn follow(&self) -> Result<(), Status> {
        let (bindings, revision) = join::bindings_at(&self.store).await?;
        self.cache.send_replace(Cache { revision, bindings });
        let from = WatchFrom {
            key: key::MACHINES.into(),
            range_end: prefix_end(key::MACHINES.as_bytes()),
            start_revision: revision + 1,
            ..WatchFrom::default()
        };
        let mut changes = self.store.watch(from).await.map_err(|it| codec::store_error(&it))?;
        while let Some(batch) = changes.recv().await {
            let batch = batch.map_err(|error| codec::store_error(&error))?;
            // A change of the cache wakes the connection of every node.
            if batch.events.is_empty() {
                continue;
            }
            self.cache.send_modify(|cache| {
                cache.revision = batch.revision;
                for event in &batch.events {
                    if let Some(name) = key::parse_binding(&event.entry.key) {
                        cache.bindings.remove(name);
                    }
                    if event.kind == EventKind::Put {
                        cache.bindings.extend(Binding::decode(&event.entry));
                    }
                }
            });
        }
        Ok(())
    }
}
