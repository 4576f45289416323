//! The routing of the machines' two ports without sockets, for the tests of `gateway`.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use api::Key;
use controller_runtime::Cache;
use controller_runtime::view::Ingress;

use super::budget::Budget;
use super::compiled::Compiled;
use super::model::Origin;
use super::port::{Ingresses, Owner, Port};
use super::router::Router;
use super::server::Scheme;
use super::table::{Entry, Route, Table};
use super::targets::Targets;
use super::{Config, builder, claims, tls};
use crate::host_owners::Owners;

/// A proxy whose Ingresses have no backends. A Secret's name is the host name in its certificate.
pub(crate) struct Simulation {
    pub(crate) router: Router,
    table: watch::Sender<Table>,
    /// For HTTP and for HTTPS.
    ports: [Port; 2],
}

impl Simulation {
    pub(crate) fn new(owners: Owners) -> io::Result<Self> {
        let table = watch::Sender::new(Table::new(owners.clone(), 443));
        let targets = Targets::new(Cache::default(), Cache::default());
        let config = Config::default();
        let router =
            Router::with_caches(targets, &Cache::default(), Cache::default(), config, owners, None);

        let acceptor = tls::acceptor(table.subscribe())?;
        let ports = [Scheme::Http, Scheme::Https].map(|scheme| Port {
            shared: router.shared(),
            listeners: router.listeners(scheme).clone(),
            ingresses: Some(Ingresses {
                scheme,
                port_header: 0.into(),
                table: table.subscribe(),
                acceptor: acceptor.clone(),
            }),
        });
        Ok(Self { router, table, ports })
    }

    /// Adds, replaces or removes an Ingress. One that names a class is another controller's.
    pub(crate) fn set_ingress(&self, key: &Key, mut ingress: Option<Ingress>) {
        let unserved = ingress.take_if(|it| it.spec.ingress_class_name.is_some());
        claims::set_detached(self.router.owners(), key, unserved.as_ref());

        let entry = ingress.map(|ingress| {
            let ingress = Arc::new(Compiled::new(ingress.into(), Budget::default().allowance(key)));
            let mut entry = Entry::new(Arc::clone(&ingress));
            entry.routes.extend(ingress.rules.iter().map(|rule| Route {
                ingress: Arc::clone(&ingress),
                rule: Arc::clone(rule),
                backend: Arc::default(),
                users: None,
                canary: None,
            }));
            builder::add_certificates(&mut entry, &|_, name| {
                let made = rcgen::generate_simple_self_signed([name.to_owned()]);
                let made = made.map_err(|error| error.to_string())?;
                tls::certificate(&made.cert.pem(), &made.signing_key.serialize_pem())
            });
            entry
        });
        self.table.send_modify(|table| _ = table.update(vec![(key.clone(), entry)]));
    }

    /// Names the Ingress or the listener whose certificate a client gets; `None` for the default.
    pub(crate) fn certificate(&self, host: &str) -> Option<String> {
        let [_, https] = &self.ports;
        if let Owner::Listener(prepared) = https.owner_of_handshake(host)? {
            return Some(prepared.listener.id.to_string());
        }

        let table = self.table.borrow();
        let served = table.certificate(host)?;
        let has_it = |entry: &Entry| entry.certificates().any(|(_, it)| Arc::ptr_eq(it, &served));
        let key = table.keys().find(|key| table.get(key).is_some_and(has_it))?;
        Some(format!("Ingress {key}"))
    }

    /// Names the Ingress, or the listener and the route, that a request reaches.
    pub(crate) fn resolve(&self, scheme: Scheme, host: &str, path: &str) -> Option<String> {
        let port = &self.ports[usize::from(scheme == Scheme::Https)];
        let path = path.as_bytes();
        match port.owner_of_request(host, path)? {
            Owner::Ingresses(_) => {
                let routes = self.table.borrow().routes(host);
                let ingress = Arc::clone(&routes.find(path)?.ingress.source);
                let tls = if routes.has_tls(&ingress) { " with TLS" } else { "" };
                Some(format!("Ingress {}{tls}", ingress.meta.key()))
            }
            Owner::Listener(prepared) => {
                let listener = &prepared.listener.id;
                let handler = port.find(listener, host, |it| it.condition.path.matches(path));
                Some(match handler.as_ref().map(|handler| &*handler.origin) {
                    Some(Origin { key, kind }) => format!("{} {key} at {listener}", kind.name()),
                    None => format!("no route at {listener}"),
                })
            }
        }
    }
}
