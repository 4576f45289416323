//! The routes of Gateways, by the listener and the host that they are attached to. Pure.
//!
//! A route is added or removed alone, at a cost that does not depend on the others. The first
//! request after that makes the list of its host anew.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use crate::rules::model::{ListenerId, Match, Origin, Route};
use crate::rules::path::Pattern;
use crate::tables::host_keys::{covering_keys, host_key};
use crate::tables::host_record::Access;
use crate::tables::matching::Handler;

/// A route counts its matches times its hosts.
const NAMESPACE_ENTRIES_MAX: usize = 50_000;
const ENTRIES_MAX: usize = 200_000;
/// What a namespace gets even if others have taken the total.
const NAMESPACE_ENTRIES_MIN: usize = 100;
/// The most handlers that a route over the limits keeps. They count against no limit.
const REFUSING_HANDLERS_MAX: usize = 16;

/// The handlers of a host, in the order in which they are tried.
pub(crate) type Handlers = Arc<[Arc<Handler>]>;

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

type RankedHandler = (Arc<Rank>, Arc<Handler>);

/// A route with its matches ranked.
pub(crate) struct Ranked {
    hosts: Vec<(ListenerId, String)>,
    handlers: Vec<RankedHandler>,
    /// What it counts against the limits.
    entries: usize,
}

impl Ranked {
    pub(crate) fn new(origin: &Origin, Route { created, mut hosts, rules }: Route) -> Self {
        let origin = Arc::new(origin.clone());
        let mut handlers = Vec::new();
        for mut rule in rules {
            let action = Arc::new(rule.action);
            if rule.matches.is_empty() {
                rule.matches.push(Match::default());
            }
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
        Self { entries: hosts.len() * handlers.len(), hosts, handlers }
    }

    /// Replaces the matches by one refusing handler for each first segment of their paths. Were the
    /// route dropped, a wider one would take its requests past their guard.
    fn close(&mut self) {
        let mut by_segment = BTreeMap::<_, Vec<_>>::new();
        for ranked @ (_, handler) in &self.handlers {
            let first_segment = handler.condition.path.leading_segments().split('/').nth(1);
            by_segment.entry(first_segment).or_default().push(ranked.clone());
        }

        self.handlers = if by_segment.len() <= REFUSING_HANDLERS_MAX {
            by_segment.values().filter_map(|group| refusing_handler(group)).collect()
        } else {
            Vec::from_iter(refusing_handler(&self.handlers))
        };
        self.entries = 0;
    }
}

/// A handler without backends that covers the paths of a group and has its best rank.
fn refusing_handler(group: &[RankedHandler]) -> Option<RankedHandler> {
    let rank = group.iter().map(|(rank, _)| rank).min()?;
    let path = common_prefix(group.iter().map(|(_, handler)| &handler.condition.path));
    let condition = Match { path, ..Match::default() };
    let handler = Handler::new(Arc::clone(&rank.origin), condition, Arc::default());
    Some((Arc::clone(rank), Arc::new(handler)))
}

/// The whole segments with which every path begins that one of the patterns matches.
fn common_prefix<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> Pattern {
    let paths = patterns.map(|it| Vec::from_iter(it.leading_segments().split('/')));
    let common = paths.reduce(|mut common, path| {
        common.truncate(common.iter().zip(&path).take_while(|(one, other)| one == other).count());
        common
    });
    Pattern::new(&common.unwrap_or_default().join("/"), "Prefix")
}

#[derive(Default)]
pub(crate) struct Attached {
    routes: BTreeMap<Origin, Ranked>,
    listeners: HashMap<ListenerId, HashMap<String, Host>>,
    entries: usize,
    entries_by_namespace: BTreeMap<Option<String>, usize>,
}

impl Attached {
    /// Adds, replaces or removes a route. One that exceeds a limit answers 500.
    pub(crate) fn set(&mut self, origin: &Origin, route: Option<Ranked>) -> Result<(), String> {
        self.remove(origin);
        let Some(mut route) = route.filter(|route| route.entries > 0) else { return Ok(()) };
        let charged = self.charge(origin, route.entries);
        if charged.is_err() {
            route.close();
        }

        for (listener, name) in &route.hosts {
            let hosts = self.listeners.entry(Arc::clone(listener)).or_default();
            let host = hosts.entry(host_key(name).to_owned()).or_default();
            host.handlers.extend(route.handlers.iter().cloned());
            host.list.take();
        }
        self.routes.insert(origin.clone(), route);
        charged
    }

    /// Counts a route's entries, unless they exceed a limit.
    fn charge(&mut self, origin: &Origin, entries: usize) -> Result<(), String> {
        let namespace = &origin.key.namespace;
        let own = self.entries_by_namespace.get(namespace).unwrap_or(&0) + entries;
        let exceeded = |scope, max| {
            Err(format!("the routes of {scope} exceed {max} matches, counted once for each host"))
        };
        if own > NAMESPACE_ENTRIES_MAX {
            return exceeded("this namespace", NAMESPACE_ENTRIES_MAX);
        }
        if own > NAMESPACE_ENTRIES_MIN && self.entries + entries > ENTRIES_MAX {
            return exceeded("all namespaces", ENTRIES_MAX);
        }

        self.entries += entries;
        self.entries_by_namespace.insert(namespace.clone(), own);
        Ok(())
    }

    fn remove(&mut self, origin: &Origin) {
        let Some(route) = self.routes.remove(origin) else { return };
        let namespace = &origin.key.namespace;
        let left = self.entries_by_namespace.remove(namespace).unwrap_or(0) - route.entries;
        if left > 0 {
            self.entries_by_namespace.insert(namespace.clone(), left);
        }
        self.entries -= route.entries;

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

    /// Advances `keys` to the first key that has handlers, and returns it with its handlers.
    pub(crate) fn next<'a>(
        &self,
        listener: &str,
        keys: &mut impl Iterator<Item = &'a str>,
    ) -> Option<(&'a str, Handlers)> {
        let hosts = self.listeners.get(listener)?;
        let (key, host) = keys.find_map(|key| Some((key, hosts.get(key)?)))?;
        Some((key, Arc::clone(host.list.get_or_init(|| host.handlers.values().cloned().collect()))))
    }

    /// The length of the most specific key under which an allowed route covers the host.
    pub(crate) fn specificity(&self, listener: &str, host: &str, access: &Access) -> Option<usize> {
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
pub(crate) fn is_allowed(handler: &Handler, key: &str, access: &Access) -> bool {
    access.allows_route(handler.origin.key.namespace.as_deref().unwrap_or_default(), key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Action, Backend, RouteKind, Rule};

    #[test]
    fn a_closed_route_refuses_each_first_segment_unless_they_are_too_many() {
        let closed = |paths: &[String]| {
            let origin = Origin { key: api::Key::namespaced("a", "x"), kind: RouteKind::Http };
            let matches =
                paths.iter().map(|it| Match { path: Pattern::prefix(it), ..Match::default() });
            let rules = vec![Rule { matches: matches.collect(), action: Action::default() }];
            let mut route = Ranked::new(&origin, Route { created: 0, hosts: Vec::new(), rules });
            route.close();
            Vec::from_iter(route.handlers.iter().map(|(_, it)| it.condition.path.text.clone()))
        };
        assert_eq!(closed(&["/a/v1/x", "/b", "/a/v1/y"].map(str::to_owned)), ["/a/v1", "/b"]);

        let many = Vec::from_iter((0..=REFUSING_HANDLERS_MAX).map(|nth| format!("/{nth}")));
        assert_eq!(closed(&many[1..]).len(), REFUSING_HANDLERS_MAX);
        assert_eq!(closed(&many), ["/"]);
    }

    #[test]
    fn a_route_over_the_limit_keeps_its_paths_from_wider_routes() {
        let origin =
            |name: &str| Origin { key: api::Key::namespaced("a", name), kind: RouteKind::Http };
        let mut attached = Attached::default();
        for (name, paths, hosts) in
            [("wide", vec!["/"], 1), ("guard", ["/admin/a", "/admin/b"].repeat(50), 500)]
        {
            let matches =
                paths.iter().map(|it| Match { path: Pattern::prefix(it), ..Match::default() });
            let action =
                Action { backends: vec![Backend::new(1, None, Vec::new())], ..Action::default() };
            let rules = vec![Rule { matches: matches.collect(), action }];
            let hosts = (0..hosts).map(|nth| ("http".into(), format!("h{nth}"))).collect();
            let route = Ranked::new(&origin(name), Route { created: 0, hosts, rules });
            assert_eq!(attached.set(&origin(name), Some(route)).is_ok(), name == "wide");
        }

        let backends = |attached: &Attached, path: &str| {
            let (_, handlers) = attached.next("http", &mut covering_keys("h0"))?;
            let handler = handlers.iter().find(|it| it.condition.path.matches(path.as_bytes()))?;
            Some(handler.action.backends.len())
        };
        assert_eq!(["/admin/b", "/shop"].map(|it| backends(&attached, it)), [Some(0), Some(1)]);
        attached.remove(&origin("guard"));
        assert_eq!((backends(&attached, "/admin/b"), attached.entries), (Some(1), 1));
    }
}
