//! The routing table: maps a host and a path to a backend, and a host to a certificate. Pure.
//!
//! It keeps the rules that have lost a conflict too. So an Ingress is added or removed alone, and
//! the order of changes makes no difference.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use rustls::sign::CertifiedKey;

use super::actions;
use super::attached::host_key;
use super::basic_auth::Users;
use super::compiled::{Compiled, Rule};
use super::matching::Handler;
use super::path::Precedence;
use super::scheme_of;
use super::server::Scheme;
use super::upstream::SharedBackend;
use api::Key;
use controller_runtime::view::Ingress;
use controller_runtime::visits;

/// The warning about a shared host names so many other namespaces.
const NAMED_MAX: usize = 3;

/// The reason and the message of an event.
pub(super) type Warning = (&'static str, String);

/// A rule with its references resolved.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) ingress: Arc<Compiled>,
    pub(super) rule: Arc<Rule>,
    pub(super) backend: Arc<SharedBackend>,
    pub(super) users: Option<Arc<Users>>,
    pub(super) canary: Option<Box<Self>>,
}

/// The route that serves a host and path.
pub(super) struct Chosen {
    route: Route,
    /// Made for the first request.
    handler: OnceLock<Arc<Handler>>,
}

impl Chosen {
    pub(super) fn handler(&self) -> Arc<Handler> {
        Arc::clone(self.handler.get_or_init(|| Arc::new(actions::compile(&self.route))))
    }
}

impl Deref for Chosen {
    type Target = Route;

    fn deref(&self) -> &Route {
        &self.route
    }
}

/// The routes for a host. They are matched without the table's lock: an expression may take long.
#[derive(Default)]
pub(super) struct Routes {
    /// Of the host itself, its wildcard, and any host.
    lists: [Option<Arc<[Arc<Chosen>]>>; 3],
    has_own_tls: bool,
    has_wildcard_tls: bool,
}

impl Routes {
    /// Whether the host is meant for HTTPS. A wildcard says nothing about an Ingress without TLS.
    pub(super) fn has_tls(&self, ingress: &Ingress) -> bool {
        self.has_own_tls || self.has_wildcard_tls && scheme_of(ingress) == Scheme::Https
    }

    pub(super) fn find(&self, path: &[u8]) -> Option<Arc<Chosen>> {
        let mut routes = self.lists.iter().flatten().flat_map(|routes| routes.iter());
        routes.find(|route| route.rule.path.matches(path)).cloned()
    }
}

/// What one Ingress adds to the table.
pub(super) struct Entry {
    pub(super) ingress: Arc<Compiled>,
    pub(super) routes: Vec<Route>,
    /// The hosts that it lists for TLS. `None` means the default certificate.
    pub(super) listed: Vec<(String, Option<Arc<CertifiedKey>>)>,
    /// The hosts of its rules for which one of its certificates is valid.
    pub(super) implied: Vec<(String, Arc<CertifiedKey>)>,
    /// Those that do not depend on other Ingresses.
    pub(super) warnings: Vec<Warning>,
    rank: Arc<Rank>,
}

/// In a conflict, the Ingress with the lower rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_canary: bool,
    created: Option<i64>,
    key: Key,
}

impl Entry {
    pub(super) fn new(ingress: Arc<Compiled>) -> Self {
        let (meta, is_canary) = (&ingress.source.meta, ingress.options.canary.is_some());
        let created = meta.created.map(|time| time.as_second());
        let rank = Arc::new(Rank { is_canary, created, key: meta.key() });
        let (routes, listed, implied, warnings) = Default::default();
        Self { ingress, routes, listed, implied, warnings, rank }
    }

    fn namespace(&self) -> &str {
        &self.ingress.source.meta.namespace
    }

    fn claims(&self) -> impl Iterator<Item = (Claim, &Route)> {
        self.routes.iter().enumerate().map(|(nth, route)| ((Arc::clone(&self.rank), nth), route))
    }

    fn hosts(&self) -> impl Iterator<Item = &String> {
        let listed = self.listed.iter().map(|(host, _)| host);
        self.routes.iter().map(|route| &route.rule.host).chain(listed)
    }
}

/// An Ingress, and the number of one of its routes.
type Claim = (Arc<Rank>, usize);

/// All rules with one host and path.
#[derive(Default)]
struct Path {
    claims: BTreeSet<Claim>,
    /// The winner, and its canary.
    chosen: [Option<Claim>; 2],
    route: Option<Arc<Chosen>>,
}

impl Path {
    /// Returns whether other rules than before are chosen.
    fn choose(&mut self, entries: &BTreeMap<Key, Entry>) -> bool {
        let winner = self.claims.first().filter(|(rank, _)| !rank.is_canary);
        let canary = winner.and_then(|(winner, _)| {
            let canaries = self.claims.iter().rev().take_while(|(rank, _)| rank.is_canary);
            canaries.filter(|(rank, _)| rank.key.namespace == winner.key.namespace).last()
        });
        let chosen = [winner.cloned(), canary.cloned()];
        let route = |(rank, nth): &Claim| entries[&rank.key].routes[*nth].clone();
        let canary = canary.map(route).map(Box::new);
        let route = winner.map(|winner| Route { canary, ..route(winner) });
        self.route = route.map(|route| Arc::new(Chosen { route, handler: OnceLock::new() }));
        std::mem::replace(&mut self.chosen, chosen) != self.chosen
    }
}

#[derive(Default)]
struct Host {
    paths: BTreeMap<Precedence, Path>,
    /// The routes of `paths` in the order in which they are tried, made for the first request.
    routes: OnceLock<Arc<[Arc<Chosen>]>>,
    /// The Ingresses that list it for TLS.
    listed: BTreeSet<Arc<Rank>>,
    /// Of those that list it.
    certificates: BTreeMap<Arc<Rank>, Arc<CertifiedKey>>,
    /// Of those that only have a rule for it.
    implied: BTreeMap<Arc<Rank>, Arc<CertifiedKey>>,
    /// The Ingresses that name it, by namespace. Rules without a host name none.
    namespaces: BTreeMap<String, BTreeSet<Key>>,
}

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<Key, Entry>,
    hosts: HashMap<String, Host>,
    pub(super) https_port: u16,
}

impl Table {
    /// Adds, replaces or removes Ingresses. Returns those whose warnings may have changed.
    pub(super) fn update(&mut self, changes: Vec<(Key, Option<Entry>)>) -> BTreeSet<Key> {
        let mut affected = BTreeSet::new();
        let mut paths = BTreeSet::new();
        let mut left = Vec::new();
        let mut sharers = BTreeMap::new();
        for (key, new) in changes {
            let old = self.entries.remove(&key);
            for host in old.iter().chain(&new).flat_map(Entry::hosts) {
                sharers.entry(host.clone()).or_insert_with(|| self.sharers(host));
            }
            old.iter().for_each(|old| self.unlink(old));
            new.iter().for_each(|new| self.link(new));
            let rules =
                old.iter().chain(&new).flat_map(|ingress| &ingress.routes).map(|route| &route.rule);
            paths.extend(
                rules.map(|rule| (host_key(&rule.host).to_owned(), rule.path.precedence())),
            );
            left.extend(old);
            self.entries.extend(new.map(|new| (key.clone(), new)));
            affected.insert(key);
        }
        for (host, precedence) in paths {
            let host = self.hosts.get_mut(&host).expect("it was linked");
            let path = host.paths.get_mut(&precedence).expect("it was linked");
            host.routes.take();
            if path.claims.is_empty() {
                host.paths.remove(&precedence);
            } else if path.choose(&self.entries) {
                affected.extend(path.claims.iter().map(|(rank, _)| rank.key.clone()));
            }
        }
        for (host, before) in sharers {
            if self.sharers(&host) != before {
                affected.extend(self.hosts[host_key(&host)].namespaces.values().flatten().cloned());
            }
        }
        for name in left.iter().flat_map(Entry::hosts).map(|host| host_key(host)) {
            if self
                .hosts
                .get(name)
                .is_some_and(|host| host.paths.is_empty() && host.listed.is_empty())
            {
                self.hosts.remove(name);
            }
        }
        visits::add(affected.len());
        affected
    }

    /// The first namespaces that name a host: enough to leave one out, name [`NAMED_MAX`], and see
    /// whether there are more. Further ones change no warning, so they cost no visits.
    fn sharers(&self, host: &str) -> Vec<String> {
        let all = self.hosts.get(host_key(host)).into_iter().flat_map(|it| it.namespaces.keys());
        all.take(NAMED_MAX + 2).cloned().collect()
    }

    fn host(&mut self, name: &str) -> &mut Host {
        self.hosts.entry(host_key(name).to_owned()).or_default()
    }

    fn path(&mut self, rule: &Rule) -> &mut Path {
        self.host(&rule.host).paths.entry(rule.path.precedence()).or_default()
    }

    fn link(&mut self, entry: &Entry) {
        let rank = || Arc::clone(&entry.rank);
        for (claim, route) in entry.claims() {
            self.path(&route.rule).claims.insert(claim);
        }
        // Backwards, so that the first certificate for a host stays.
        for (name, certificate) in entry.listed.iter().rev() {
            let host = self.host(name);
            host.listed.insert(rank());
            host.certificates.extend(certificate.clone().map(|certificate| (rank(), certificate)));
        }
        for (name, certificate) in &entry.implied {
            self.host(name).implied.insert(rank(), Arc::clone(certificate));
        }
        for name in entry.hosts().filter(|name| !name.is_empty()) {
            let keys = self.host(name).namespaces.entry(entry.namespace().to_owned()).or_default();
            keys.insert(entry.rank.key.clone());
        }
    }

    fn unlink(&mut self, entry: &Entry) {
        for (claim, route) in entry.claims() {
            self.path(&route.rule).claims.remove(&claim);
        }
        for name in entry.hosts() {
            let host = self.host(name);
            host.listed.remove(&entry.rank);
            host.certificates.remove(&entry.rank);
            host.implied.remove(&entry.rank);
            let keys = host.namespaces.get_mut(entry.namespace());
            if keys.is_some_and(|keys| keys.remove(&entry.rank.key) && keys.is_empty()) {
                host.namespaces.remove(entry.namespace());
            }
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.keys().inspect(|_| visits::add(1))
    }

    /// Each backend once.
    pub(super) fn backends(&self) -> Vec<Arc<SharedBackend>> {
        let routes = self.entries.values().flat_map(|entry| &entry.routes);
        let mut all = Vec::from_iter(routes.map(|route| Arc::clone(&route.backend)));
        all.sort_by_key(Arc::as_ptr);
        all.dedup_by_key(|backend| Arc::as_ptr(backend));
        all
    }

    /// The warnings of one of the table's entries, with the conflicts that it has lost and the hosts
    /// that it shares.
    pub(super) fn warnings(&self, entry: &Entry) -> BTreeSet<Warning> {
        let conflicts = entry.claims().filter_map(|(claim, Route { rule, .. })| {
            let chosen = &self.hosts[host_key(&rule.host)].paths[&rule.path.precedence()].chosen;
            let name = format!("host {:?} and path {:?}", rule.host, rule.path.text);
            (!chosen.contains(&Some(claim))).then(|| match &chosen[0] {
                Some((owner, _)) => format!("{name} is already defined in ingress {}", owner.key),
                None => format!("no other Ingress has {name}"),
            })
        });
        let shared = entry.hosts().filter_map(|host| self.shared_host(entry, host));
        let conflicts = conflicts.map(|why| ("RuleIgnored", why));
        conflicts.chain(shared).chain(entry.warnings.iter().cloned()).collect()
    }

    /// Any namespace can take paths of any host, as with ingress-nginx. Both sides are told.
    fn shared_host(&self, entry: &Entry, host: &str) -> Option<Warning> {
        let mut others = self.sharers(host);
        others.retain(|namespace| namespace != entry.namespace());
        let more = if others.len() > NAMED_MAX { " and more" } else { "" };
        others.truncate(NAMED_MAX);
        (!others.is_empty()).then(|| {
            let names = others.join(", ");
            ("HostShared", format!("host {host:?} is also used by other namespaces: {names}{more}"))
        })
    }

    pub(super) fn routes(&self, host: &str) -> Routes {
        let mut routes = Routes::default();
        for (name, list) in names(host).zip(&mut routes.lists) {
            let Some(found) = self.hosts.get(name) else { continue };
            let make =
                || found.paths.values().rev().filter_map(|path| path.route.clone()).collect();
            *list = Some(Arc::clone(found.routes.get_or_init(make)));
            let is_listed = !name.is_empty() && !found.listed.is_empty();
            if name == host {
                routes.has_own_tls = is_listed || self.implied_certificate(host).is_some();
            } else {
                routes.has_wildcard_tls |= is_listed;
            }
        }
        routes
    }

    /// Whether an Ingress names the host or its wildcard, and whether one has rules for any host.
    pub(super) fn serves(&self, host: &str) -> (bool, bool) {
        let is_named = names(host).any(|name| !name.is_empty() && self.hosts.contains_key(name));
        (is_named, self.hosts.contains_key(""))
    }

    pub(super) fn certificate(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let listed = |name| self.hosts.get(name)?.certificates.values().next();
        self.implied_certificate(host).or_else(|| names(host).find_map(listed)).cloned()
    }

    fn first_listed(&self, name: &str) -> Option<&Arc<Rank>> {
        self.hosts.get(name).filter(|_| !name.is_empty())?.listed.first()
    }

    /// It counts only if neither its Ingress nor an older one lists the host or its wildcard.
    fn implied_certificate(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        let (rank, certificate) = self.hosts.get(host)?.implied.first_key_value()?;
        let mut listed = names(host).filter_map(|name| self.first_listed(name));
        listed.all(|other| rank < other).then_some(certificate)
    }
}

/// The host itself, the wildcard that covers it, and any host.
fn names(host: &str) -> impl Iterator<Item = &str> {
    [Some(host), host.find('.').map(|dot| &host[dot..]), Some("")].into_iter().flatten()
}
