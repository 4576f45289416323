//! The warnings of an Ingress in the routing table, which become its events. Pure.

use std::collections::BTreeSet;

use api::hosts::SHARE;
use reverse_proxy::{Entry, NAMED_MAX, Route, Table, Warning};

use crate::claims;
use crate::host_owners::Owners;

/// The reason of the only event that reports no fault.
pub(super) const HOST_SHARED: &str = "HostShared";

/// The warnings of one of the table's entries, with the conflicts that it has lost and the hosts
/// that it shares or is refused.
pub(crate) fn of(table: &Table, owners: &Owners, entry: &Entry) -> BTreeSet<Warning> {
    let refusals = claims::refusals(&entry.ingress.source, owners);

    let mut warnings = BTreeSet::from_iter(entry.warnings.iter().cloned());
    warnings.extend(table.conflicts(entry).into_iter().map(|why| ("RuleIgnored", why)));
    warnings.extend(refusals.into_iter().map(|why| ("HostInUse", why)));
    warnings.extend(entry.hosts().filter_map(|host| shared_host(table, owners, entry, host)));
    warnings.extend(ignored_sharing(owners, entry));
    warnings
}

/// Warns of an Ingress that tries to share, or to close, another namespace's host.
fn ignored_sharing(owners: &Owners, entry: &Entry) -> Option<Warning> {
    entry.ingress.source.meta.annotation(SHARE)?;
    entry.routes.iter().find_map(|Route { rule, .. }| {
        let host = &rule.host;
        let owner = owners.owner(host).filter(|owner| owner != entry.namespace())?;
        let why = format!(
            "annotation {SHARE} has no effect on host {host:?}, which namespace {owner} owns"
        );
        Some(("AnnotationIgnored", why))
    })
}

/// Namespaces that share a host can take each other's paths, so all of them are told.
fn shared_host(table: &Table, owners: &Owners, entry: &Entry, host: &str) -> Option<Warning> {
    if !table.is_admitted(host, entry.namespace()) {
        return None;
    }
    let mut others = table.sharers(host);
    others.retain(|other| other != entry.namespace() && table.is_admitted(host, other));
    if others.is_empty() {
        return None;
    }

    let more = if others.len() > NAMED_MAX { " and more" } else { "" };
    others.truncate(NAMED_MAX);
    let names = others.join(", ");
    let subject = match owners.owner(host) {
        Some(owner) => format!("host {host:?}, which namespace {owner} owns,"),
        None => format!("host {host:?}"),
    };
    Some((HOST_SHARED, format!("{subject} is also used by other namespaces: {names}{more}")))
}
