//! The decision about one host name: its owner, and the other namespaces that may use it. Pure.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::claim::{Claim, Namespaces, SHARED_MAX};

/// Stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) owner: String,
    /// The list in the owner's annotations. A wildcard with a list reserves the names below it.
    pub(crate) shared_with: Option<Namespaces>,
    /// Admitted through a Gateway, or by the annotation for certificates.
    pub(crate) guests: Namespaces,
    /// They used the name before it had this owner, and may until the owner writes a list.
    pub(crate) inherited: Namespaces,
    /// Like `inherited`, but only for their wildcards and their rules without a host.
    pub(crate) fallbacks: Namespaces,
    /// The name is served through the Gateway API, where a wildcard stands for several labels.
    pub(crate) has_gateway: bool,
}

impl Record {
    pub(crate) fn admits(&self, namespace: &str) -> bool {
        let mut lists = self.shared_with.iter().chain([&self.guests, &self.inherited]);
        self.owner == namespace || lists.any(|list| includes(list, namespace))
    }

    /// Whether this wildcard keeps a namespace from getting a free name below it.
    pub(crate) fn reserves_against(&self, namespace: &str) -> bool {
        self.owner != namespace
            && self.shared_with.as_ref().is_some_and(|list| !includes(list, namespace))
    }

    /// Derives from the current claims whom the owner admits.
    pub(crate) fn refreshed(mut self, claims: &[&Claim]) -> Self {
        let own = claims.iter().filter(|claim| claim.namespace() == self.owner);
        let sharing = own.map(|claim| &claim.claimant.sharing);
        let mut lists = sharing.clone().filter_map(|sharing| sharing.hosts.as_ref()).peekable();
        self.shared_with = lists.peek().is_some().then(|| bounded(lists.flatten()));
        self.guests = bounded(sharing.flat_map(|sharing| &sharing.acme));
        if self.shared_with.is_some() {
            self.inherited.clear();
            self.fallbacks.clear();
        }

        let invited = claims.iter().filter(|claim| claim.invited_by.as_ref() == Some(&self.owner));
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
    /// The most specific record that covers the host.
    pub(crate) record: Option<Arc<Record>>,
    /// The length of that record's key.
    pub(crate) specificity: usize,
}

impl Access {
    /// Whether a rule, listener or certificate of this namespace applies. `name` is its own host
    /// name, wildcard or key.
    pub fn allows(&self, namespace: &str, name: &str) -> bool {
        self.record.as_ref().is_none_or(|record| {
            record.admits(namespace)
                || crate::host_key(name).len() < self.specificity
                    && record.fallbacks.contains(namespace)
        })
    }
}
