//! The decision about one host name: its owner, and the other namespaces that may use it. Pure.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::host_owners::claim::{Claim, Namespaces, Right, SHARED_MAX, Usage, host_key};

/// The owner of a name and the namespaces that it admits, as the store has them in JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) owner: String,
    /// The list in the owner's annotations.
    pub(crate) shared_with: Option<Namespaces>,
    /// The namespaces of the Gateways that carry the host, and those in `acme-share-with`.
    pub(crate) guests: Namespaces,
    /// The namespaces with a route on a listener of this very name, unless the owner has a list.
    pub(crate) invited: Namespaces,
    /// The namespaces that served the name before it had this owner, unless the owner has a list.
    pub(crate) inherited: Namespaces,
    /// Like `inherited`, but only for their wildcards and their rules without a host.
    pub(crate) fallbacks: Namespaces,
    /// The name is served through the Gateway API, where a wildcard stands for several labels.
    pub(crate) has_gateway: bool,
    pub(crate) protection: Protection,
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
    /// Whether a namespace is the owner, or one that the owner has chosen.
    pub(crate) fn consents_to(&self, namespace: &str) -> bool {
        let mut lists = self.shared_with.iter().chain([&self.guests]);
        self.owner == namespace || lists.any(|list| includes(list, namespace))
    }

    pub(crate) fn grants(&self, right: Right, namespace: &str) -> bool {
        if self.consents_to(namespace) {
            return true;
        }
        match right {
            Right::Attach => self.inherited.contains(namespace) || self.invited.contains(namespace),
            Right::Serve => self.inherited.contains(namespace),
            Right::Certify => false,
        }
    }

    pub(crate) fn admits(&self, namespace: &str) -> bool {
        self.grants(Right::Serve, namespace)
    }

    pub(crate) fn accepts(&self, claim: &Claim) -> bool {
        let right = if claim.is_of_route() { Right::Attach } else { Right::Serve };
        self.grants(right, claim.namespace())
    }

    /// Whether this wildcard keeps a namespace from getting a free name below it.
    pub(crate) fn reserves_against(&self, namespace: &str) -> bool {
        self.protection == Protection::Reserved && !self.consents_to(namespace)
    }

    /// The protection that the current claims justify. Detached rules keep the present one.
    pub(crate) fn earned_protection(&self, key: &str, claims: &[&Claim]) -> Protection {
        if self.is_owner_detached(claims) {
            return self.protection;
        }

        let can_reserve = key.strip_prefix('.').is_some_and(|domain| domain.contains('.'));
        let accepted = claims.iter().filter(|claim| self.accepts(claim));
        let levels = accepted.map(|claim| match claim.usage {
            Usage::Routed if can_reserve => Protection::Reserved,
            Usage::Routed => Protection::Routed,
            Usage::Detached if claim.is_of_route() || claim.is_of_ingress() => self.protection,
            Usage::Detached | Usage::Named => Protection::Named,
        });
        levels.max().unwrap_or_default()
    }

    fn is_owner_detached(&self, claims: &[&Claim]) -> bool {
        let mut own = claims.iter().filter(|claim| claim.namespace() == self.owner);
        own.all(|claim| claim.usage == Usage::Detached)
    }

    /// Derives from the current claims whom the owner admits.
    pub(crate) fn refreshed(mut self, claims: &[&Claim]) -> Self {
        let own = claims.iter().filter(|claim| claim.namespace() == self.owner);
        let sharing = own.clone().map(|claim| &claim.claimant.sharing);
        let mut lists = sharing.clone().filter_map(|sharing| sharing.hosts.as_ref()).peekable();
        self.shared_with = lists.peek().is_some().then(|| bounded(lists.flatten()));
        self.guests = bounded(sharing.flat_map(|sharing| &sharing.acme));

        // The owner's list replaces every admission that the owner has not written down.
        if self.shared_with.is_some() {
            self.invited.clear();
            self.inherited.clear();
            self.fallbacks.clear();
        } else if !self.is_owner_detached(claims) {
            let inviting = BTreeSet::from_iter(own.flat_map(|it| &it.parents).chain([&self.owner]));
            let invited = claims
                .iter()
                .filter(|it| it.invited_by.as_ref().is_some_and(|by| inviting.contains(by)));
            self.invited = invited.map(|claim| claim.namespace().to_owned()).collect();
        }

        // Attaching to a Gateway lets that Gateway carry the host and terminate its TLS.
        let admitted = Vec::from_iter(claims.iter().filter(|claim| self.admits(claim.namespace())));
        for claim in &admitted {
            let others = claim.parents.iter().filter(|parent| *parent != claim.namespace());
            self.guests.extend(others.cloned());
        }
        self.has_gateway = admitted.iter().any(|claim| !claim.is_of_ingress());

        for list in [&mut self.guests, &mut self.invited, &mut self.inherited, &mut self.fallbacks]
        {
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
pub(crate) struct Access {
    /// The most specific routed record that covers the host, after the length of its key.
    pub(crate) routed: Option<(usize, Arc<Record>)>,
    /// The records that are more specific than that. Each decides only about its very name.
    pub(crate) named: Vec<(usize, Arc<Record>)>,
}

impl Access {
    /// Whether an Ingress, listener or certificate of this namespace applies. `name` is its own
    /// host name, wildcard or key.
    pub(crate) fn allows(&self, namespace: &str, name: &str) -> bool {
        self.grants(Right::Serve, namespace, name)
    }

    /// Like [`Self::allows`], for a route on a listener that is allowed.
    pub(crate) fn allows_route(&self, namespace: &str, name: &str) -> bool {
        self.grants(Right::Attach, namespace, name)
    }

    fn grants(&self, right: Right, namespace: &str, name: &str) -> bool {
        let specificity = host_key(name).len();
        if let Some((_, record)) = self.named.iter().find(|(length, _)| *length == specificity) {
            return record.grants(right, namespace);
        }
        self.routed.as_ref().is_none_or(|(length, record)| match specificity.cmp(length) {
            Ordering::Greater => !record.reserves_against(namespace),
            Ordering::Equal => record.grants(right, namespace),
            Ordering::Less => {
                record.grants(right, namespace) || record.fallbacks.contains(namespace)
            }
        })
    }
}
