//! The first decisions about names that were in use under a release without records.
//!
//! Nothing tells who was first then. So a name goes to a namespace that answered its requests, and
//! the others keep only what they served.

use std::collections::{BTreeMap, BTreeSet};

use reverse_proxy::{Namespaces, Record, wider_keys};

use super::{Plan, namespaces_of};
use crate::host_owners::claim::{Claim, Usage};

/// What an object did for a host. The first has the best title, and age decides between equals.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    IngressWithCertificate,
    Ingress,
    /// A route on a shared port, or its listener.
    Gateway,
    /// An Ingress that may have supplied the certificate or answered challenges.
    IngressWithoutRules,
    Unserved,
}

impl Plan {
    pub(super) fn record_after_upgrade(
        &self,
        key: &str,
        mut claims: Vec<&Claim>,
    ) -> Option<Record> {
        claims.retain(|claim| !self.overlaps(claim));
        let mut routed = claims.clone().into_iter().filter(|claim| claim.usage == Usage::Routed);
        let used_listeners = BTreeSet::from_iter(routed.clone().map(|claim| &claim.listener));
        // An Ingress took all requests for its exact host from the Gateways.
        let hides_gateways = !key.starts_with('.') && routed.any(Claim::is_of_ingress);
        let standing = |claim: &Claim| match (claim.is_of_ingress(), claim.usage) {
            (true, Usage::Routed) if claim.has_certificate => Standing::IngressWithCertificate,
            (true, Usage::Routed) => Standing::Ingress,
            (true, _) => Standing::IngressWithoutRules,
            _ if !hides_gateways && used_listeners.contains(&claim.listener) => Standing::Gateway,
            _ => Standing::Unserved,
        };

        claims.sort_by_key(|claim| standing(claim));
        let record = self.record_for_first(&claims)?;

        claims.retain(|claim| standing(claim) != Standing::Unserved);
        let wider = wider_keys(key).filter_map(|wider| self.wide_claimants.get(wider));
        let fallbacks = wider.flatten().cloned().collect();
        Some(Record { inherited: namespaces_of(&claims), fallbacks, ..record })
    }

    /// The namespaces that route each wildcard, or any host, and those of their Gateways.
    pub(super) fn find_wide_claimants(&self) -> BTreeMap<String, Namespaces> {
        let mut found = BTreeMap::<_, Namespaces>::new();
        for claim in &self.claims.sorted {
            let is_wide = claim.key.is_empty() || claim.key.starts_with('.');
            if is_wide && claim.usage == Usage::Routed && !self.overlaps(claim) {
                let namespaces = found.entry(claim.key.clone()).or_default();
                namespaces.insert(claim.namespace().to_owned());
                namespaces.extend(claim.parents.iter().cloned());
            }
        }
        found
    }

    /// Whether the claim's listener was not served, because it overlaps an older Gateway's.
    fn overlaps(&self, claim: &Claim) -> bool {
        claim.listener.as_ref().is_some_and(|it| self.overlapping_listeners.contains(it))
    }
}
