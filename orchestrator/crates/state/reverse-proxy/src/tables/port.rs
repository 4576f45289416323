//! What one socket serves: the listeners of Gateways and, on the two ports of the host, Ingresses.
//!
//! On those two ports, only the namespaces that the owner of a host admits take part. Among them
//! the most specific name wins, whether an Ingress, a listener or a route has it. Of equal names
//! that of an Ingress wins, and then that of the older Gateway. A listener without a route for the
//! host comes last.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use base::tls::Acceptor;
use http::HeaderValue;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::message::protocol::Scheme;
use crate::rules::model::{ACME, ClientValidation, Listener, ListenerProtocol, Termination};
use crate::tables::attached::is_allowed;
use crate::tables::host_keys::{covering_keys, host_key};
use crate::tables::host_record::Access;
use crate::tables::matching::Handler;
use crate::tables::shared::Shared;
use crate::tables::table::Table;
use crate::tables::tls;

pub struct Port {
    pub(crate) shared: Arc<Shared>,
    pub(crate) ingresses: Option<Ingresses>,
    pub(crate) listeners: Listeners,
}

/// The Ingresses on one port of the host.
pub struct Ingresses {
    pub(crate) scheme: Scheme,
    pub(crate) port_header: HeaderValue,
    pub(crate) table: watch::Receiver<Table>,
    pub(crate) acceptor: Acceptor,
}

/// Who serves a host.
pub enum Owner<'a> {
    Ingresses(&'a Ingresses),
    Listener(Arc<Prepared>),
}

impl Port {
    /// Decides by the name alone. Requests need [`Self::owner_of_request`].
    pub fn owner_of_handshake(&self, host: &str) -> Option<Owner<'_>> {
        let Some(ingresses) = &self.ingresses else {
            return self.listeners.select(host).map(Owner::Listener);
        };
        let ingress_specificity = || ingresses.table.borrow().routes(host).specificity();
        Some(match self.shared_listener(host) {
            Some((specificity, listener)) if Some(specificity) > ingress_specificity() => {
                Owner::Listener(listener)
            }
            _ => Owner::Ingresses(ingresses),
        })
    }

    /// An Ingress answers its ACME challenges on a Gateway's host too.
    pub fn owner_of_request(&self, host: &str, path: &[u8]) -> Option<Owner<'_>> {
        if let Some(ingresses) = &self.ingresses
            && ingresses.scheme == Scheme::Http
            && path.starts_with(ACME.as_bytes())
        {
            let routes = ingresses.table.borrow().routes(host);
            if routes.find(path).is_some_and(|route| route.is_challenge()) {
                return Some(Owner::Ingresses(ingresses));
            }
        }
        self.owner_of_handshake(host)
    }

    /// The best listener of all Gateways for a host, with the length of the most specific key by
    /// which it routes the host, or 0.
    fn shared_listener(&self, host: &str) -> Option<(usize, Arc<Prepared>)> {
        let all = self.listeners.0.read();
        if all.is_empty() {
            return None;
        }
        let access = self.access(host);
        let attached = self.shared.attached.read();
        let allowed = || {
            let covering = covering_keys(host).filter_map(|key| all.get(key)).flatten();
            covering.filter(|it| access.allows(&it.namespace, &it.listener.hostname))
        };

        let route_specificity =
            |it: &Prepared| attached.specificity(&it.listener.id, host, &access);

        // Within a Gateway, a listener hides the routes of the less specific ones. To hide another
        // namespace's listener, it needs a route.
        let visible = allowed().filter(|listener| {
            let mut narrower = allowed().take_while(|it| it.specificity() > listener.specificity());
            !narrower.any(|other| {
                other.gateway == listener.gateway
                    && (other.namespace == listener.namespace || route_specificity(other).is_some())
            })
        });

        let scored = visible
            .map(|it| (route_specificity(it).map(|length| length.max(it.specificity())), it));
        let (routed, best) = scored.max_by_key(|(routed, it)| {
            (routed.is_some(), routed.unwrap_or_else(|| it.specificity()), Reverse(it.nth))
        })?;
        Some((routed.unwrap_or(0), Arc::clone(best)))
    }

    /// On a Gateway's own socket, only its `allowedRoutes` decide who takes part.
    fn access(&self, host: &str) -> Access {
        match self.ingresses {
            Some(_) => self.shared.owners.records().access(host),
            None => Access::default(),
        }
    }

    /// The first allowed handler of a listener that `accepts`. It runs without the lock, since an
    /// expression may take long.
    pub fn find(
        &self,
        listener: &str,
        host: &str,
        accepts: impl Fn(&Handler) -> bool,
    ) -> Option<Arc<Handler>> {
        let access = self.access(host);
        let mut keys = covering_keys(host);
        loop {
            let (key, handlers) = self.shared.attached.read().next(listener, &mut keys)?;
            let mut allowed = handlers.iter().filter(|handler| is_allowed(handler, key, &access));
            if let Some(found) = allowed.find(|handler| accepts(handler)) {
                return Some(Arc::clone(found));
            }
        }
    }
}

/// A listener on a port that all Gateways share.
pub struct SharedListener {
    pub listener: Listener,
    /// The namespace of the Gateway or ListenerSet that declares it.
    pub namespace: String,
    /// A number that only the listeners of one Gateway have in common.
    pub gateway: usize,
}

impl From<Listener> for SharedListener {
    fn from(listener: Listener) -> Self {
        Self { listener, namespace: String::new(), gateway: 0 }
    }
}

/// A listener that is ready for connections.
pub struct Prepared {
    pub listener: Listener,
    pub(crate) port_header: HeaderValue,
    pub(crate) acceptor: Option<Acceptor>,
    namespace: String,
    gateway: usize,
    /// Its place among the socket's listeners, by age.
    nth: usize,
}

impl Prepared {
    /// Whether a connection that `earlier` has accepted may send requests to this listener.
    pub(crate) fn admits_clients_of(&self, earlier: &Self) -> bool {
        self.listener.id == earlier.listener.id && self.validation() == earlier.validation()
    }

    fn specificity(&self) -> usize {
        host_key(&self.listener.hostname).len()
    }

    fn validation(&self) -> Option<&ClientValidation> {
        termination(&self.listener)?.clients.as_ref()
    }
}

/// The listeners of a socket, by the key of their host name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Listeners(Arc<RwLock<ByKey>>);

type ByKey = HashMap<String, Vec<Arc<Prepared>>>;

impl Listeners {
    /// Sets the listeners of one Gateway. Of those with one host name the first counts.
    pub(crate) fn replace(&self, listeners: Vec<Listener>) -> io::Result<()> {
        self.replace_shared(listeners.into_iter().map(SharedListener::from).collect())
    }

    /// A listener whose TLS cannot be set up refuses every handshake, and the error names it.
    pub(crate) fn replace_shared(&self, listeners: Vec<SharedListener>) -> io::Result<()> {
        let old = self.0.read().clone();
        let mut new = ByKey::new();
        let mut result = Ok(());
        for (nth, SharedListener { listener, namespace, gateway }) in (0..).zip(listeners) {
            let key = host_key(&listener.hostname).to_owned();
            // An unchanged acceptor stays, so that its clients can resume their sessions.
            let kept = old.get(&key).into_iter().flatten().find(|old| {
                let both = termination(&old.listener).zip(termination(&listener));
                old.namespace == namespace
                    && both.is_some_and(|(old, new)| terminate_alike(old, new))
            });
            let mut acceptor = kept.and_then(|old| old.acceptor.clone());
            if acceptor.is_none()
                && let Some(termination) = termination(&listener)
            {
                match tls::terminating(termination) {
                    Ok(new) => acceptor = Some(new),
                    Err(why) => {
                        result = Err(io::Error::other(format!("listener {}: {why}", listener.id)));
                    }
                }
            }

            let port_header = listener.port.into();
            let prepared = Prepared { listener, port_header, acceptor, namespace, gateway, nth };
            new.entry(key).or_default().push(Arc::new(prepared));
        }

        *self.0.write() = new;
        result
    }

    fn select(&self, host: &str) -> Option<Arc<Prepared>> {
        let all = self.0.read();
        covering_keys(host).find_map(|key| all.get(key)?.first()).cloned()
    }

    pub(crate) fn any(&self) -> Option<Arc<Prepared>> {
        self.0.read().values().flatten().next().cloned()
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
