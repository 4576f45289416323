//! The host names that an Ingress claims. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::filters::ACME;
use controller_runtime::view::Ingress;
use host_owners::{Claim, Claimant, Owners, Sharing};

/// The most refused hosts of one Ingress that are reported.
const REPORTED_MAX: usize = 5;

/// Whether a rule only answers ACME challenges, as those of cert-manager do. Such a rule claims no
/// host, and takes none from a Gateway.
pub fn is_challenge_path(path: &str) -> bool {
    path.starts_with(ACME.trim_end_matches('/'))
}

/// The hosts of its rules and the exact names of its TLS entries; the empty one stands for any.
/// Many namespaces may hold a copy of one wildcard certificate, so listing that claims nothing.
pub fn claimed_hosts(ingress: &Ingress) -> BTreeSet<String> {
    let spec = &ingress.spec;
    let rules = spec.rules.as_deref().unwrap_or_default();
    let mut hosts = BTreeSet::new();
    for rule in rules {
        let is_solver = rule.http.as_ref().is_some_and(|http| {
            http.paths.iter().all(|path| path.path.as_deref().is_some_and(is_challenge_path))
        });
        if !is_solver || spec.default_backend.is_some() {
            hosts.insert(rule.host.clone().unwrap_or_default());
        }
    }
    if rules.is_empty() {
        hosts.insert(String::new());
    }

    let listed = spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten());
    hosts.extend(listed.filter(|host| !host.starts_with('*')).cloned());
    hosts
}

pub(super) fn claims(ingress: &Ingress) -> Vec<Claim> {
    let meta = &ingress.meta;
    let claimant = Arc::new(Claimant {
        created: meta.created.map_or(0, |time| time.as_second()),
        namespace: meta.namespace.clone(),
        kind: "Ingress",
        name: meta.name.clone(),
        sharing: Sharing::from_annotations(|name| meta.annotation(name)),
    });
    claimed_hosts(ingress).iter().map(|host| Claim::new(host, &claimant)).collect()
}

/// One message for each host that belongs to another namespace.
pub(super) fn refusals(ingress: &Ingress, owners: &Owners) -> Vec<String> {
    let mut hosts = claimed_hosts(ingress);
    hosts.extend(ingress.spec.rules.iter().flatten().filter_map(|rule| rule.host.clone()));
    let refused = hosts.iter().filter_map(|host| owners.refusal(host, &ingress.meta.namespace));
    refused.take(REPORTED_MAX).collect()
}
