//! The decision about one host name: its owner, and the other namespaces that may use it. Pure.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::host_owners::claim::{Claim, Namespaces, SHARED_MAX, Usage};

/// Stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) owner: String,
    /// The list in the owner's annotations.
    pub(crate) shared_with: Option<Namespaces>,
    /// Admitted through a Gateway, or by the annotation for certificates.
    pub(crate) guests: Namespaces,
    /// They used the name before it had this owner, and may until the owner writes a list.
    pub(crate) inherited: Namespaces,
    /// Like `inherited`, but only for their wildcards and their rules without a host.
    pub(crate) fallbacks: Namespaces,
    /// The name is served through the Gateway API, where a wildcard stands for several labels.
    pub(crate) has_gateway: bool,
    pub(crate) protection: Protection,
    /// The key lengths of the wildcards above that were reserved before the owner had any name
    /// below them. This name does not exempt its owner from those reservations.
    pub(crate) earlier_reservations: Vec<usize>,
}

/// What a record keeps other namespaces from. Each level includes those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Protection {
    /// From using the very name.
    #[default]
    Named,
    /// From answering its requests by wider rules.
    Routed,
    /// From getting free names below this wildcard.
    Reserved,
}

impl Record {
    pub(crate) fn admits(&self, namespace: &str) -> bool {
        let mut lists = self.shared_with.iter().chain([&self.guests, &self.inherited]);
        self.owner == namespace || lists.any(|list| includes(list, namespace))
    }

    /// Whether this wildcard keeps a namespace from getting a free name below it.
    pub(crate) fn reserves_against(&self, namespace: &str) -> bool {
        self.protection == Protection::Reserved && !self.admits(namespace)
    }

    /// The protection that the current claims justify.
    pub(crate) fn earned_protection(&self, key: &str, claims: &[&Claim]) -> Protection {
        let mut own = claims.iter().filter(|claim| claim.namespace() == self.owner);
        if own.all(|claim| claim.usage == Usage::Detached) {
            return self.protection;
        }

        let can_reserve = key.strip_prefix('.').is_some_and(|domain| domain.contains('.'));
        let routed = claims.iter().filter(|claim| claim.usage == Usage::Routed);
        let levels = routed.filter(|claim| self.admits(claim.namespace())).map(|claim| {
            let is_intended = claim.namespace() == self.owner || self.shared_with.is_some();
            if can_reserve && is_intended { Protection::Reserved } else { Protection::Routed }
        });
        levels.max().unwrap_or_default()
    }

    /// Derives from the current claims whom the owner admits.
    pub(crate) fn refreshed(mut self, claims: &[&Claim]) -> Self {
        let own = claims.iter().filter(|claim| claim.namespace() == self.owner);
        let sharing = own.clone().map(|claim| &claim.claimant.sharing);
        let mut lists = sharing.clone().filter_map(|sharing| sharing.hosts.as_ref()).peekable();
        self.shared_with = lists.peek().is_some().then(|| bounded(lists.flatten()));
        self.guests = bounded(sharing.flat_map(|sharing| &sharing.acme));
        if self.shared_with.is_some() {
            self.inherited.clear();
            self.fallbacks.clear();
        }

        let inviting = BTreeSet::from_iter(own.flat_map(|it| &it.parents).chain([&self.owner]));
        let invited = claims
            .iter()
            .filter(|it| it.invited_by.as_ref().is_some_and(|by| inviting.contains(by)));
        self.guests.extend(invited.map(|claim| claim.namespace().to_owned()));

        // Attaching to a Gateway lets that Gateway carry the host and terminate its TLS.
        let admitted = Vec::from_iter(claims.iter().filter(|claim| self.admits(claim.namespace())));
        self.guests.extend(admitted.iter().flat_map(|claim| &claim.parents).cloned());
        self.has_gateway = admitted.iter().any(|claim| claim.claimant.kind != "Ingress");

        for list in [&mut self.guests, &mut self.inherited, &mut self.fallbacks] {
            list.remove(&self.owner);
        }
        self
    }
}

fn includes(list: &Namespaces, namespace: &str) -> bool {
    list.contains(namespace) || list.contains("*")
}

fn bounded<'a>(names: impl Iterator<Item = &'a String>) -> Namespaces {
    Namespaces::from_iter(names.cloned()).into_iter().take(SHARED_MAX).collect()
}

/// Which namespaces may answer the requests for one host. By default all may.
#[derive(Default)]
pub struct Access {
    /// The most specific routed record that covers the host, after the length of its key.
    pub(crate) routed: Option<(usize, Arc<Record>)>,
    /// The records that are more specific than that. Each decides only about its very name.
    pub(crate) named: Vec<(usize, Arc<Record>)>,
}

impl Access {
    /// Whether a rule, listener or certificate of this namespace applies. `name` is its own host
    /// name, wildcard or key.
    pub fn allows(&self, namespace: &str, name: &str) -> bool {
        let specificity = crate::host_owners::host_key(name).len();
        if let Some((_, record)) = self.named.iter().find(|(length, _)| *length == specificity) {
            return record.admits(namespace);
        }
        self.routed.as_ref().is_none_or(|(length, record)| match specificity.cmp(length) {
            Ordering::Greater => !record.reserves_against(namespace),
            Ordering::Equal => record.admits(namespace),
            Ordering::Less => record.admits(namespace) || record.fallbacks.contains(namespace),
        })
    }
}
