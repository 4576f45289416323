//! The routing table: maps a host and a path to a backend, and a host to a certificate. Pure.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressBackend;
use rustls::sign::CertifiedKey;

use super::annotations::Options;
use super::basic_auth::Users;
use super::path::Pattern;
use super::scheme_of;
use super::server::Scheme;
use super::upstream::SharedBackend;
use client::view::Ingress;

/// One path of an Ingress.
pub(super) struct Rule {
    /// Empty for any host.
    pub(super) host: String,
    pub(super) path: Pattern,
    pub(super) backend: IngressBackend,
}

/// An Ingress with its annotations and regular expressions compiled.
pub(super) struct Compiled {
    pub(super) source: Arc<Ingress>,
    pub(super) options: Options,
    pub(super) rules: Vec<Arc<Rule>>,
    /// Why it answers 503.
    pub(super) error: Option<String>,
}

impl Compiled {
    pub(super) fn new(source: Arc<Ingress>) -> Self {
        let (options, mut error) = match Options::parse(&source.meta.annotations) {
            Ok(options) => (options, None),
            // Its paths must still match, or a less guarded rule would take their requests.
            Err(why) => (Options::matching_only(&source.meta.annotations), Some(why)),
        };
        let (mut rules, mut hosts) = (Vec::new(), Vec::new());
        let mut add = |host: &str, path, backend: &IngressBackend| {
            rules.push(Arc::new(Rule { host: host.to_owned(), path, backend: backend.clone() }));
        };
        for rule in source.spec.rules.iter().flatten() {
            let host = rule.host.as_deref().unwrap_or_default();
            if !hosts.contains(&host) {
                hosts.push(host);
            }
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let text = path.path.as_deref().unwrap_or_default();
                match Pattern::new(text, &path.path_type, options.is_regex(text)) {
                    Ok(pattern) => add(host, pattern, &path.backend),
                    Err(why) => error = Some(why),
                }
            }
        }
        if hosts.is_empty() {
            hosts.push("");
        }
        if let Some(backend) = &source.spec.default_backend {
            hosts.into_iter().for_each(|host| add(host, Pattern::any(), backend));
        }
        Self { source, options, rules, error }
    }
}

/// A rule with its references resolved.
pub(super) struct Route {
    pub(super) ingress: Arc<Compiled>,
    pub(super) rule: Arc<Rule>,
    pub(super) backend: Arc<SharedBackend>,
    pub(super) users: Option<Arc<Users>>,
    pub(super) canary: Option<Box<Self>>,
}

/// Routes and certificates by host. A wildcard host is keyed without its `*`.
#[derive(Default)]
pub(super) struct Table {
    routes: HashMap<String, Vec<Arc<Route>>>,
    /// `None` means the default certificate.
    certificates: HashMap<String, Option<Arc<CertifiedKey>>>,
    pub(super) backends: Vec<Arc<SharedBackend>>,
    pub(super) https_port: u16,
}

impl Table {
    /// Adds a route, unless an earlier one has its host and path. Canaries must come last.
    pub(super) fn add(&mut self, route: Route) -> Result<(), String> {
        let rule = Arc::clone(&route.rule);
        let routes = self.routes.entry(rule.host.trim_start_matches('*').to_owned()).or_default();
        let own = rule.path.precedence();
        let position = routes.binary_search_by(|other| own.cmp(&other.rule.path.precedence()));
        let name = || format!("host {:?} and path {:?}", rule.host, rule.path.text);
        match (position, route.ingress.options.canary.is_some()) {
            (Err(nth), false) => routes.insert(nth, Arc::new(route)),
            (Err(_), true) => return Err(format!("no other Ingress has {}", name())),
            (Ok(nth), canary) => {
                let first = Arc::get_mut(&mut routes[nth]).expect("the table is not in use yet");
                let owner = &first.ingress.source.meta;
                let same_namespace = owner.namespace == route.ingress.source.meta.namespace;
                if !canary || !same_namespace || first.canary.is_some() {
                    return Err(format!(
                        "{} is already defined in ingress {}",
                        name(),
                        owner.key()
                    ));
                }
                first.canary = Some(Box::new(route));
            }
        }
        Ok(())
    }

    /// Enables TLS for a host. The first certificate given for it wins.
    pub(super) fn add_tls_host(&mut self, host: &str, certificate: Option<Arc<CertifiedKey>>) {
        let known = self.certificates.entry(host.trim_start_matches('*').to_owned()).or_default();
        *known = known.take().or(certificate);
    }

    pub(super) fn route(&self, host: &str, path: &[u8]) -> Option<&Arc<Route>> {
        let mut routes = names(host).filter_map(|name| self.routes.get(name)).flatten();
        routes.find(|route| route.rule.path.matches(path))
    }

    /// Whether a host is meant for HTTPS. A wildcard says nothing about an Ingress without TLS.
    pub(super) fn has_tls(&self, host: &str, ingress: &Ingress) -> bool {
        let counts = |name: &&str| *name == host || scheme_of(ingress) == Scheme::Https;
        names(host)
            .filter(counts)
            .any(|name| !name.is_empty() && self.certificates.contains_key(name))
    }

    pub(super) fn certificate(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        names(host).find_map(|name| self.certificates.get(name)?.clone())
    }
}

/// The host itself, the wildcard that covers it, and any host.
fn names(host: &str) -> impl Iterator<Item = &str> {
    [Some(host), host.find('.').map(|dot| &host[dot..]), Some("")].into_iter().flatten()
}
