//! The host names that an Ingress claims. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use controller_runtime::view::Ingress;

use super::filters::ACME;
use super::table::names;
use crate::host_owners::{Claim, Claimant, Owners, Sharing, Usage, host_key};

/// The most refused hosts of one Ingress that are reported.
const REPORTED_MAX: usize = 5;

/// Whether a rule only answers ACME challenges, as those of cert-manager do. Such a rule takes no
/// host from a wider rule or a Gateway.
pub fn is_challenge_path(path: &str) -> bool {
    path.starts_with(ACME) || path == ACME.trim_end_matches('/')
}

/// The hosts whose requests it routes; the empty one stands for any.
pub fn routed_hosts(ingress: &Ingress) -> BTreeSet<String> {
    let spec = &ingress.spec;
    let rules = spec.rules.as_deref().unwrap_or_default();
    let mut hosts = BTreeSet::new();
    for rule in rules {
        let mut paths = rule.http.iter().flat_map(|http| &http.paths);
        let has_site = paths.any(|path| !path.path.as_deref().is_some_and(is_challenge_path));
        if has_site || spec.default_backend.is_some() {
            hosts.insert(rule.host.clone().unwrap_or_default());
        }
    }
    if rules.is_empty() {
        hosts.insert(String::new());
    }

    // A name that is only listed for TLS is routed if a wider rule of this Ingress covers it.
    let keys = BTreeSet::from_iter(hosts.iter().map(|host| host_key(host).to_owned()));
    hosts.extend(exact_tls_hosts(ingress).filter(|host| names(host).any(|it| keys.contains(it))));
    hosts
}

fn exact_tls_hosts(ingress: &Ingress) -> impl Iterator<Item = String> {
    let listed = ingress.spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten());
    listed.filter(|host| !host.starts_with('*')).cloned()
}

/// Many namespaces may hold a copy of one wildcard certificate, so listing that names no host.
fn named_hosts(ingress: &Ingress) -> BTreeSet<String> {
    let of_rules = ingress.spec.rules.iter().flatten().filter_map(|rule| rule.host.clone());
    of_rules.chain(exact_tls_hosts(ingress)).collect()
}

/// A name that no request has. Its owner supplies the wildcard's certificate to other namespaces.
pub(super) fn certificate_key(wildcard: &str) -> String {
    format!("{}/tls", host_key(wildcard))
}

fn certificate_keys(ingress: &Ingress) -> BTreeSet<String> {
    let entries = ingress.spec.tls.iter().flatten().filter(|tls| tls.secret_name.is_some());
    let mut lists = entries.map(|tls| tls.hosts.as_deref().unwrap_or_default());
    let mut hosts = BTreeSet::from_iter(lists.clone().flatten().cloned());

    // An entry without hosts stands for those of all rules.
    if lists.any(<[String]>::is_empty) {
        hosts.extend(routed_hosts(ingress));
    }
    let wide = hosts.iter().filter(|host| host.is_empty() || host.starts_with('*'));
    wide.map(|host| certificate_key(host)).collect()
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

    let routed = routed_hosts(ingress);
    let mut named = named_hosts(ingress);
    named.extend(certificate_keys(ingress));
    let claims = routed.union(&named).map(|host| {
        let usage = if routed.contains(host) { Usage::Routed } else { Usage::Named };
        Claim::new(host, &claimant).with_usage(usage)
    });
    claims.collect()
}

/// One message for each host that belongs to another namespace.
pub(super) fn refusals(ingress: &Ingress, owners: &Owners) -> Vec<String> {
    let hosts = named_hosts(ingress);
    let refused = hosts.iter().filter_map(|host| owners.refusal(host, &ingress.meta.namespace));
    refused.take(REPORTED_MAX).collect()
}
