//! What a wildcard means for the names below it.
//!
//! A routed wildcard is *reserved*: its hosts are served, so a free name below it goes only to its
//! owner and to those that the owner consents to. Names that have owners keep them, and the owner
//! of a narrower wildcard can consent too. So that one object cannot stop all teams, a top-level
//! domain is never reserved.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Plan;
use crate::host_owners::claim::{CERTIFICATE_SUFFIX, Claim, covering_keys};
use crate::host_owners::record::{Access, Protection, Record};

impl Plan {
    pub(crate) fn access(&self, host: &str) -> Access {
        let mut access = Access::default();
        let exact = self.records.get(host).map(|record| (host, record));
        for (key, record) in exact.into_iter().chain(self.wildcards_above(host)) {
            let found = (key.len(), Arc::clone(record));
            if record.protection >= Protection::Routed {
                access.routed = Some(found);
                break;
            }
            access.named.push(found);
        }
        access
    }

    /// The owned wildcards that cover a key, nearest first. An Ingress's covers one label.
    fn wildcards_above<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Arc<Record>)> {
        let parent = key.find('.').map(|dot| &key[dot..]);
        wider_keys(key).filter_map(move |wider| {
            let record = self.records.get(wider)?;
            (record.has_gateway || Some(wider) == parent).then_some((wider, record))
        })
    }

    /// The wildcard that keeps a namespace from a free name.
    pub(super) fn reservation<'a>(
        &'a self,
        key: &'a str,
        namespace: &str,
    ) -> Option<(&'a str, &'a Arc<Record>)> {
        self.wildcards_above(key)
            .take_while(|(_, record)| !is_open_to(record, key, namespace))
            .find(|(_, record)| reserves(record, key))
    }

    pub(super) fn may_acquire(&self, claim: &Claim) -> bool {
        let inviters = self.inviters(&claim.key, claim.namespace());
        inviters.is_none_or(|owners| owners.iter().any(|owner| claim.parents.contains(owner)))
    }

    /// The namespaces whose Gateways give a free name to a route; `None` if it is not reserved.
    /// Unless a wildcard's owner writes a list, it consents to all that its Gateways let attach.
    pub(crate) fn inviters(&self, key: &str, namespace: &str) -> Option<Vec<String>> {
        let (reserved, _) = self.reservation(key, namespace)?;
        let open = self
            .wildcards_above(key)
            .take_while(|(wildcard, _)| wildcard.len() >= reserved.len())
            .filter(|(_, record)| record.shared_with.is_none());
        Some(open.map(|(_, record)| record.owner.clone()).collect())
    }

    /// The wildcards that reserve a name whose first record is still to be written.
    pub(super) fn wildcards_above_unstored(&self) -> BTreeSet<&str> {
        let mut wildcards = BTreeSet::new();
        for key in self.unstored.iter().filter(|key| !self.stored.contains_key(*key)) {
            let reserving = self.wildcards_above(key).filter(|(_, record)| reserves(record, key));
            wildcards.extend(reserving.map(|(wildcard, _)| wildcard));
        }
        wildcards
    }
}

/// A certificate that is supplied for a domain always reserves, so that no later one for a single
/// host replaces it.
fn reserves(wildcard: &Record, key: &str) -> bool {
    wildcard.protection == Protection::Reserved || key.ends_with(CERTIFICATE_SUFFIX)
}

/// A namespace that supplied a domain's certificate before its present owner goes on doing so.
fn is_open_to(wildcard: &Record, key: &str, namespace: &str) -> bool {
    if key.ends_with(CERTIFICATE_SUFFIX) {
        wildcard.admits(namespace)
    } else {
        wildcard.consents_to(namespace)
    }
}

pub(super) fn wider_keys(key: &str) -> impl Iterator<Item = &str> {
    covering_keys(key).filter(move |wider| wider.len() < key.len())
}
