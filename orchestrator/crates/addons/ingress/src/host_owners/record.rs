//! What the claims to a host name make of its record. Pure.

use std::collections::BTreeSet;

use reverse_proxy::{Namespaces, Protection, Record, Right};

use crate::host_owners::claim::{Claim, SHARED_MAX, Usage};

pub(crate) fn accepts(record: &Record, claim: &Claim) -> bool {
    let right = if claim.is_of_route() { Right::Attach } else { Right::Serve };
    record.grants(right, claim.namespace())
}

/// The protection that the current claims justify. Detached rules keep the present one.
pub(crate) fn earned_protection(record: &Record, key: &str, claims: &[&Claim]) -> Protection {
    if is_owner_detached(record, claims) {
        return record.protection;
    }

    let can_reserve = key.strip_prefix('.').is_some_and(|domain| domain.contains('.'));
    let accepted = claims.iter().filter(|claim| accepts(record, claim));
    let levels = accepted.map(|claim| match claim.usage {
        Usage::Routed if can_reserve => Protection::Reserved,
        Usage::Routed => Protection::Routed,
        Usage::Detached if claim.is_of_route() || claim.is_of_ingress() => record.protection,
        Usage::Detached | Usage::Named => Protection::Named,
    });
    levels.max().unwrap_or_default()
}

fn is_owner_detached(record: &Record, claims: &[&Claim]) -> bool {
    let mut own = claims.iter().filter(|claim| claim.namespace() == record.owner);
    own.all(|claim| claim.usage == Usage::Detached)
}

/// Derives from the current claims whom the owner admits.
pub(crate) fn refreshed(mut record: Record, claims: &[&Claim]) -> Record {
    let own = claims.iter().filter(|claim| claim.namespace() == record.owner);
    let sharing = own.clone().map(|claim| &claim.claimant.sharing);
    let mut lists = sharing.clone().filter_map(|sharing| sharing.hosts.as_ref()).peekable();
    record.shared_with = lists.peek().is_some().then(|| bounded(lists.flatten()));
    record.guests = bounded(sharing.flat_map(|sharing| &sharing.acme));

    // The owner's list replaces every admission that the owner has not written down.
    if record.shared_with.is_some() {
        record.invited.clear();
        record.inherited.clear();
        record.fallbacks.clear();
    } else if !is_owner_detached(&record, claims) {
        let inviting = BTreeSet::from_iter(own.flat_map(|it| &it.parents).chain([&record.owner]));
        let invited = claims
            .iter()
            .filter(|it| it.invited_by.as_ref().is_some_and(|by| inviting.contains(by)));
        record.invited = invited.map(|claim| claim.namespace().to_owned()).collect();
    }

    // Attaching to a Gateway lets that Gateway carry the host and terminate its TLS.
    let admitted = Vec::from_iter(claims.iter().filter(|claim| record.admits(claim.namespace())));
    for claim in &admitted {
        let others = claim.parents.iter().filter(|parent| *parent != claim.namespace());
        record.guests.extend(others.cloned());
    }
    record.has_gateway = admitted.iter().any(|claim| !claim.is_of_ingress());

    for list in
        [&mut record.guests, &mut record.invited, &mut record.inherited, &mut record.fallbacks]
    {
        list.remove(&record.owner);
    }
    record
}

fn bounded<'a>(names: impl Iterator<Item = &'a String>) -> Namespaces {
    Namespaces::from_iter(names.cloned()).into_iter().take(SHARED_MAX).collect()
}
