//! The decision about one host name: its owner, and the other namespaces that may use it. Pure.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::tables::host_keys::host_key;

pub type Namespaces = BTreeSet<String>;

/// What a namespace asks to do with a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// To serve it by a route on the listener of an admitted namespace.
    Attach,
    /// To serve it by any object, and to renew a certificate for it.
    Serve,
    /// To get a first certificate for it.
    Certify,
}

/// The owner of a name and the namespaces that it admits, as the store has them in JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    pub owner: String,
    /// The list in the owner's annotations.
    pub shared_with: Option<Namespaces>,
    /// The namespaces of the Gateways that carry the host, and those in `acme-share-with`.
    pub guests: Namespaces,
    /// The namespaces with a route on a listener of this very name, unless the owner has a list.
    pub invited: Namespaces,
    /// The namespaces that served the name before it had this owner, unless the owner has a list.
    pub inherited: Namespaces,
    /// Like `inherited`, but only for their wildcards and their rules without a host.
    pub fallbacks: Namespaces,
    /// The name is served through the Gateway API, where a wildcard stands for several labels.
    pub has_gateway: bool,
    pub protection: Protection,
}

/// What a record keeps other namespaces from. Each level includes those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protection {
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

    pub fn grants(&self, right: Right, namespace: &str) -> bool {
        if self.consents_to(namespace) {
            return true;
        }
        match right {
            Right::Attach => self.inherited.contains(namespace) || self.invited.contains(namespace),
            Right::Serve => self.inherited.contains(namespace),
            Right::Certify => false,
        }
    }

    pub fn admits(&self, namespace: &str) -> bool {
        self.grants(Right::Serve, namespace)
    }

    /// Whether this wildcard keeps a namespace from getting a free name below it.
    pub(crate) fn reserves_against(&self, namespace: &str) -> bool {
        self.protection == Protection::Reserved && !self.consents_to(namespace)
    }
}

fn includes(list: &Namespaces, namespace: &str) -> bool {
    list.contains(namespace) || list.contains("*")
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
    /// Whether an Ingress, listener or certificate of this namespace applies. `name` is its own
    /// host name, wildcard or key.
    pub fn allows(&self, namespace: &str, name: &str) -> bool {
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
