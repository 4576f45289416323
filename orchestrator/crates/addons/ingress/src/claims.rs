//! The host names that an Ingress claims. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::Key;
use controller_runtime::view::Ingress;
use reverse_proxy::{Entry, certificate_key, host_key, is_challenge_path, names, tls};

use crate::host_owners::{Claim, Claimant, Owners, Sharing, Usage};

/// The most refused hosts of one Ingress that are reported.
const REPORTED_MAX: usize = 5;

/// The hosts whose requests an Ingress routes; the empty one stands for any.
pub(crate) fn routed_hosts(ingress: &Ingress) -> BTreeSet<String> {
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

/// The domains for which an Ingress lists a wildcard with a Secret, whether that exists or not.
fn listed_certificate_keys(ingress: &Ingress) -> BTreeSet<String> {
    let entries = ingress.spec.tls.iter().flatten().filter(|tls| tls.secret_name.is_some());
    let mut lists = entries.map(|tls| tls.hosts.as_deref().unwrap_or_default());
    let mut hosts = BTreeSet::from_iter(lists.clone().flatten().cloned());

    // An entry without hosts stands for those of all rules.
    if lists.any(<[String]>::is_empty) {
        hosts.extend(routed_hosts(ingress));
    }
    let wildcards = hosts.iter().filter(|host| host.starts_with('*'));
    wildcards.map(|host| certificate_key(host)).collect()
}

fn claimant(Ingress { meta, .. }: &Ingress) -> Arc<Claimant> {
    Arc::new(Claimant {
        created: meta.created.map_or(0, |time| time.as_second()),
        namespace: meta.namespace.clone(),
        kind: "Ingress",
        name: meta.name.clone(),
        sharing: Sharing::from_annotations(|name| meta.annotation(name)),
    })
}

/// Replaces the claims of an Ingress with those of its entry in the routing table.
pub(super) fn set_served(owners: &Owners, key: &Key, entry: Option<&Entry>) {
    owners.set_claims("Ingress", key, entry.map(claims).unwrap_or_default());
}

fn claims(entry: &Entry) -> Vec<Claim> {
    let ingress = &*entry.ingress.source;
    let routed = routed_hosts(ingress);
    let mut named = named_hosts(ingress);
    named.extend(listed_certificate_keys(ingress));

    // A certificate for a rule without a host is offered for its own names and wildcards.
    if let Some((_, certificate)) = entry.certificates().find(|(host, _)| host.is_empty()) {
        named.extend(tls::dns_names(certificate).iter().map(|name| certificate_key(name)));
    }

    // Of several certificates for one name, the first is served.
    let mut certificates = BTreeMap::new();
    for (host, certificate) in entry.certificates() {
        certificates.entry(host_key(host)).or_insert(certificate);
    }
    let has_certificate = |host: &str| {
        let served = names(host).find_map(|name| certificates.get(name));
        // A wildcard is no server name, so one of its hosts stands in for it.
        served.is_some_and(|served| tls::is_valid_for(served, &host.replace('*', "any")))
    };

    let claimant = claimant(ingress);
    let claims = routed.union(&named).map(|host| {
        let mut claim = Claim::new(host, &claimant);
        claim.has_certificate = has_certificate(host);
        claim.with_usage(if routed.contains(host) { Usage::Routed } else { Usage::Named })
    });
    claims.collect()
}

/// Lets an Ingress that exists but is not of our classes keep the hosts of its namespace.
pub(super) fn set_detached(owners: &Owners, key: &Key, unserved: Option<&Ingress>) {
    let mut claims = Vec::new();
    if let Some(ingress) = unserved {
        let claimant = claimant(ingress);
        for host in named_hosts(ingress).union(&listed_certificate_keys(ingress)) {
            claims.push(Claim::new(host, &claimant).with_usage(Usage::Detached));
        }
    }
    owners.set_claims("detached Ingress", key, claims);
}

/// One message for each host that belongs to another namespace.
pub(super) fn refusals(ingress: &Ingress, owners: &Owners) -> Vec<String> {
    let hosts = named_hosts(ingress);
    let refused = hosts.iter().filter_map(|host| owners.refusal(host, &ingress.meta.namespace));
    refused.take(REPORTED_MAX).collect()
}
