//! An Ingress in the form that requests are matched against. Pure.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressBackend;

use super::annotations::Options;
use super::path::Pattern;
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
