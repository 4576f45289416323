//! What one socket serves: the listeners of Gateways and, on the two ports of the host, Ingresses.
//!
//! Where both are served, a host goes to the first of: the Ingresses that name it, the listener or
//! routes that name it, the Ingresses without a host, the listener without one.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use base::tls::Acceptor;
use http::HeaderValue;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::attached::{covering_keys, host_key};
use super::model::{ClientValidation, Listener, ListenerProtocol, Termination};
use super::router::Shared;
use super::server::Scheme;
use super::table::Table;
use super::tls;

pub(super) struct Port {
    pub(super) shared: Arc<Shared>,
    pub(super) ingresses: Option<Ingresses>,
    pub(super) listeners: Listeners,
}

/// The Ingresses on one port of the host.
pub(super) struct Ingresses {
    pub(super) scheme: Scheme,
    pub(super) port_header: HeaderValue,
    pub(super) table: watch::Receiver<Table>,
    pub(super) acceptor: Acceptor,
}

/// Who serves a host.
pub(super) enum Owner<'a> {
    Ingresses(&'a Ingresses),
    Listener(Arc<Prepared>),
}

impl Port {
    pub(super) fn owner(&self, host: &str) -> Option<Owner<'_>> {
        let listener = self.listeners.select(host);
        let (Some(listener), Some(ingresses)) = (&listener, &self.ingresses) else {
            let ingresses = self.ingresses.as_ref().map(Owner::Ingresses);
            return listener.map(Owner::Listener).or(ingresses);
        };
        let (is_named, has_default) = ingresses.table.borrow().serves(host);
        let Listener { id, hostname, .. } = &listener.listener;
        let is_of_ingresses = is_named
            || has_default && hostname.is_empty() && !self.shared.attached.read().names(id, host);
        Some(if is_of_ingresses {
            Owner::Ingresses(ingresses)
        } else {
            Owner::Listener(Arc::clone(listener))
        })
    }
}

/// A listener that is ready for connections.
pub(super) struct Prepared {
    pub(super) listener: Listener,
    pub(super) port_header: HeaderValue,
    pub(super) acceptor: Option<Acceptor>,
}

impl Prepared {
    /// Whether a connection that `earlier` has accepted may send requests to this listener.
    pub(super) fn admits_clients_of(&self, earlier: &Self) -> bool {
        self.listener.id == earlier.listener.id && self.validation() == earlier.validation()
    }

    fn validation(&self) -> Option<&ClientValidation> {
        termination(&self.listener)?.clients.as_ref()
    }
}

/// The listeners of a socket, by the key of their host name. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Listeners(Arc<RwLock<HashMap<String, Arc<Prepared>>>>);

impl Listeners {
    /// Of those with one host name the first counts. One whose TLS cannot be set up refuses every
    /// handshake, and the error names it.
    pub(super) fn replace(&self, listeners: Vec<Listener>) -> io::Result<()> {
        let (old, mut new, mut result) = (self.0.read().clone(), HashMap::new(), Ok(()));
        for listener in listeners.into_iter().rev() {
            let key = host_key(&listener.hostname).to_owned();
            // An unchanged acceptor stays, so that its clients can resume their sessions.
            let kept = old.get(&key).filter(|old| {
                let both = termination(&old.listener).zip(termination(&listener));
                both.is_some_and(|(old, new)| terminate_alike(old, new))
            });
            let acceptor = match (kept.and_then(|old| old.acceptor.clone()), termination(&listener))
            {
                (None, Some(termination)) => tls::terminating(termination)
                    .map_err(|why| io::Error::other(format!("listener {}: {why}", listener.id)))
                    .map_err(|error| result = Err(error))
                    .ok(),
                (kept, _) => kept,
            };
            let port_header = listener.port.into();
            new.insert(key, Arc::new(Prepared { listener, port_header, acceptor }));
        }
        *self.0.write() = new;
        result
    }

    pub(super) fn select(&self, host: &str) -> Option<Arc<Prepared>> {
        let all = self.0.read();
        if all.is_empty() {
            return None;
        }
        covering_keys(host).find_map(|key| all.get(key)).cloned()
    }

    pub(super) fn any(&self) -> Option<Arc<Prepared>> {
        self.0.read().values().next().cloned()
    }
}

fn termination(listener: &Listener) -> Option<&Termination> {
    use ListenerProtocol::{Http, Https, Tcp, TlsPassthrough, TlsTerminate, Udp};
    match &listener.protocol {
        Https(termination) | TlsTerminate(termination) => Some(termination),
        Http | TlsPassthrough | Tcp | Udp => None,
    }
}

fn terminate_alike(old: &Termination, new: &Termination) -> bool {
    let [old_chains, new_chains] = [old, new].map(|it| it.certificates.iter().map(|it| &it.cert));
    old.clients == new.clients && old_chains.eq(new_chains)
}
