//! The routes of Gateways, by the listener and the host that they are attached to. Pure.
//!
//! A route is added or removed alone, at a cost that does not depend on the others. The first
//! request after that makes the list of its host anew.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use super::matching::Handler;
use super::model::{ListenerId, Match, Origin, Route};
use crate::host_owners::{Access, covering_keys, host_key};

/// A route counts its matches times its hosts.
const NAMESPACE_ENTRIES_MAX: usize = 50_000;
const ENTRIES_MAX: usize = 200_000;
/// What a namespace gets even if others have taken the total.
const NAMESPACE_ENTRIES_MIN: usize = 100;

/// The handlers of a host, in the order in which they are tried.
pub(super) type Handlers = Arc<[Arc<Handler>]>;

/// The match with the lower rank is tried first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// By path, method, headers and query.
    specificity: Reverse<((u8, usize), bool, usize, usize)>,
    created: i64,
    origin: Arc<Origin>,
    nth: usize,
}

#[derive(Default)]
struct Host {
    handlers: BTreeMap<Arc<Rank>, Arc<Handler>>,
    list: OnceLock<Handlers>,
}

/// A route with its matches ranked.
pub(super) struct Ranked {
    hosts: Vec<(ListenerId, String)>,
    handlers: Vec<(Arc<Rank>, Arc<Handler>)>,
}

impl Ranked {
    pub(super) fn new(origin: &Origin, Route { created, mut hosts, rules }: Route) -> Self {
        let (origin, mut handlers) = (Arc::new(origin.clone()), Vec::new());
        for mut rule in rules {
            let action = Arc::new(rule.action);
            rule.matches.extend(rule.matches.is_empty().then(Match::default));
            for condition in rule.matches {
                let Match { path, method, headers, query } = &condition;
                let specificity =
                    Reverse((path.specificity(), method.is_some(), headers.len(), query.len()));
                let rank =
                    Rank { specificity, created, origin: Arc::clone(&origin), nth: handlers.len() };
                let handler = Handler::new(Arc::clone(&origin), condition, Arc::clone(&action));
                handlers.push((Arc::new(rank), Arc::new(handler)));
            }
        }
        hosts.sort();
        hosts.dedup();
        hosts.retain(|_| !handlers.is_empty());
        Self { hosts, handlers }
    }

    fn entries(&self) -> usize {
        self.hosts.len() * self.handlers.len()
    }
}

#[derive(Default)]
pub(super) struct Attached {
    routes: BTreeMap<Origin, Ranked>,
    listeners: HashMap<ListenerId, HashMap<String, Host>>,
    entries: usize,
    entries_by_namespace: BTreeMap<Option<String>, usize>,
}

impl Attached {
    /// Adds, replaces or removes a route. One that exceeds a limit is removed.
    pub(super) fn set(&mut self, origin: &Origin, route: Option<Ranked>) -> Result<(), String> {
        self.remove(origin);
        let Some(route) = route.filter(|route| route.entries() > 0) else { return Ok(()) };
        let namespace = &origin.key.namespace;
        let own = self.entries_by_namespace.get(namespace).unwrap_or(&0) + route.entries();
        let exceeded = |scope, max| {
            Err(format!("the routes of {scope} exceed {max} matches, counted once for each host"))
        };
        if own > NAMESPACE_ENTRIES_MAX {
            return exceeded("this namespace", NAMESPACE_ENTRIES_MAX);
        }
        if own > NAMESPACE_ENTRIES_MIN && self.entries + route.entries() > ENTRIES_MAX {
            return exceeded("all namespaces", ENTRIES_MAX);
        }
        self.entries += route.entries();
        self.entries_by_namespace.insert(namespace.clone(), own);
        for (listener, name) in &route.hosts {
            let hosts = self.listeners.entry(Arc::clone(listener)).or_default();
            let host = hosts.entry(host_key(name).to_owned()).or_default();
            host.handlers.extend(route.handlers.iter().cloned());
            host.list.take();
        }
        self.routes.insert(origin.clone(), route);
        Ok(())
    }

    fn remove(&mut self, origin: &Origin) {
        let Some(route) = self.routes.remove(origin) else { return };
        let namespace = &origin.key.namespace;
        let left = self.entries_by_namespace.remove(namespace).unwrap_or(0) - route.entries();
        self.entries_by_namespace.extend((left > 0).then(|| (namespace.clone(), left)));
        self.entries -= route.entries();
        for (listener, name) in &route.hosts {
            let hosts = self.listeners.get_mut(listener).expect("it was added");
            let host = hosts.get_mut(host_key(name)).expect("it was added");
            route.handlers.iter().for_each(|(rank, _)| _ = host.handlers.remove(rank));
            host.list.take();
            if host.handlers.is_empty() {
                hosts.remove(host_key(name));
            }
            if hosts.is_empty() {
                self.listeners.remove(listener);
            }
        }
    }

    /// The first of the `keys` that has handlers, and those. It takes the keys up to that one.
    pub(super) fn next<'a>(
        &self,
        listener: &str,
        keys: &mut impl Iterator<Item = &'a str>,
    ) -> Option<(&'a str, Handlers)> {
        let hosts = self.listeners.get(listener)?;
        let (key, host) = keys.find_map(|key| Some((key, hosts.get(key)?)))?;
        Some((key, Arc::clone(host.list.get_or_init(|| host.handlers.values().cloned().collect()))))
    }

    /// The length of the most specific key under which an allowed route covers the host.
    pub(super) fn specificity(&self, listener: &str, host: &str, access: &Access) -> Option<usize> {
        let mut keys = covering_keys(host);
        loop {
            let (key, handlers) = self.next(listener, &mut keys)?;
            if handlers.iter().any(|handler| is_allowed(handler, key, access)) {
                return Some(key.len());
            }
        }
    }
}

/// Whether a handler that is attached under `key` may answer.
pub(super) fn is_allowed(handler: &Handler, key: &str, access: &Access) -> bool {
    access.allows(handler.origin.key.namespace.as_deref().unwrap_or_default(), key)
}
