//! What a wildcard means for the names below it.
//!
//! A wildcard that its owner routes is *reserved*: its hosts are served, so other namespaces get no
//! free names below it. So that one object cannot stop all teams, a top-level domain is never
//! reserved, and a namespace that had a name in the wildcard's domain first is exempt. The owner's
//! `share-hosts-with` ends that exemption only if it also owns the apex, the domain's own name.

use std::sync::Arc;

use super::{Plan, reversed};
use crate::host_owners::claim::{CERTIFICATE_SUFFIX, Claim, covering_keys};
use crate::host_owners::record::{Access, Protection, Record};

/// How many of a namespace's names below a wildcard are examined for an exemption.
const EXAMINED_MAX: usize = 16;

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

    /// The wildcard that keeps a namespace from a free name. The owner of the nearest one decides.
    pub(super) fn reservation<'a>(
        &'a self,
        key: &'a str,
        namespace: &str,
    ) -> Option<(&'a str, &'a Arc<Record>)> {
        let (nearest_key, nearest) = self.wildcards_above(key).next()?;

        // No later certificate for one host replaces the one that is supplied for its domain.
        if key.ends_with(CERTIFICATE_SUFFIX) && !nearest.admits(namespace) {
            return Some((nearest_key, nearest));
        }

        let mut own = self.wildcards_above(key).take_while(|(_, it)| it.owner == nearest.owner);
        let (wildcard, record) = own.find(|(_, it)| it.protection == Protection::Reserved)?;

        let owns_apex = self.owner(wildcard.trim_start_matches('.')) == Some(record.owner.as_str());
        let is_closed = owns_apex && record.shared_with.is_some();
        let is_exempt = !is_closed && self.was_first_in_domain(wildcard, namespace);
        if is_exempt || record.admits(namespace) { None } else { Some((wildcard, record)) }
    }

    /// Unless a wildcard's owner writes a list, it consents to all that its Gateways let attach.
    pub(super) fn may_acquire(&self, claim: &Claim) -> bool {
        self.reservation(&claim.key, claim.namespace()).is_none_or(|(_, record)| {
            record.shared_with.is_none() && claim.parents.contains(&record.owner)
        })
    }

    /// Whether a namespace had the wildcard's apex, or a name below it, before it was reserved.
    fn was_first_in_domain(&self, wildcard: &str, namespace: &str) -> bool {
        let Some(names) = self.records_by_owner.get(namespace) else { return false };
        let prefix = reversed(wildcard);
        let below = names.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        let apex = names.get_key_value(prefix.trim_end_matches('.'));
        let mut in_domain = below.take(EXAMINED_MAX).chain(apex);
        in_domain.any(|(_, it)| !it.earlier_reservations.contains(&wildcard.len()))
    }

    /// The [`Record::earlier_reservations`] of a name that a namespace gets now.
    pub(super) fn earlier_reservations(&self, key: &str, namespace: &str) -> Vec<usize> {
        let own_wildcard = format!(".{key}");
        let earlier = wider_keys(key).chain([own_wildcard.as_str()]).filter(|wider| {
            let foreign = self.records.get(*wider).filter(|record| record.owner != namespace);
            foreign.is_some_and(|record| record.protection == Protection::Reserved)
                && !self.was_first_in_domain(wider, namespace)
        });
        earlier.map(str::len).collect()
    }
}

pub(super) fn wider_keys(key: &str) -> impl Iterator<Item = &str> {
    covering_keys(key).filter(move |wider| wider.len() < key.len())
}
