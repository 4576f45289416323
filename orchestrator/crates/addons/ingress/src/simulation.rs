//! The routing of the machines' two ports without sockets, for the tests of the crates above.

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
use super::server::Scheme;
use super::table::{Entry, Route, Table};
use super::targets::Targets;
use super::{Router, Settings, tls};
use crate::host_owners::Owners;

/// A proxy whose Ingresses have neither backends nor Secrets.
pub struct Simulation {
    pub router: Router,
    table: watch::Sender<Table>,
    /// For HTTP and for HTTPS.
    ports: [Port; 2],
}

impl Simulation {
    pub fn new(owners: Owners) -> io::Result<Self> {
        let table = watch::Sender::new(Table::new(owners.clone(), 443));
        let targets = Targets::new(Cache::default(), Cache::default());
        let settings = Settings { owners, ..Settings::default() };
        let router = Router::with_caches(targets, &Cache::default(), Cache::default(), settings);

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

    /// Adds, replaces or removes an Ingress.
    pub fn set_ingress(&self, key: &Key, ingress: Option<Ingress>) {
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
            let tls = ingress.source.spec.tls.iter().flatten();
            let listed = tls.flat_map(|tls| tls.hosts.iter().flatten());
            entry.listed.extend(listed.map(|host| (host.clone(), None)));
            entry
        });
        self.table.send_modify(|table| _ = table.update(vec![(key.clone(), entry)]));
    }

    /// Names the Ingress, or the listener and the route, that a request reaches.
    pub fn resolve(&self, scheme: Scheme, host: &str, path: &str) -> Option<String> {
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
