//! Which namespaces may answer for a host. A controller decides that, and the proxy only reads it.
//!
//! A routed wildcard is *reserved*: its hosts are served, so a free name below it goes only to its
//! owner and to those that the owner consents to. Names that have owners keep them, and the owner
//! of a narrower wildcard can consent too. So that one object cannot stop all teams, a top-level
//! domain is never reserved.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::hosts::SHARE;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};

use crate::tables::host_keys::{CERTIFICATE_SUFFIX, host_key, wider_keys};
use crate::tables::host_record::{Access, Protection, Record, Right};

/// Lends the records in force. The lock is the controller's, so a request sees its decisions whole.
pub trait RecordSource: Send + Sync {
    fn records(&self) -> MappedRwLockReadGuard<'_, Records>;
}

impl RecordSource for RwLock<Records> {
    fn records(&self) -> MappedRwLockReadGuard<'_, Records> {
        RwLockReadGuard::map(self.read(), |records| records)
    }
}

/// The proxy's view of the owners. By default no host has one.
#[derive(Clone)]
pub struct HostOwners(pub Arc<dyn RecordSource>);

impl Default for HostOwners {
    fn default() -> Self {
        Self(Arc::new(RwLock::new(Records::default())))
    }
}

impl HostOwners {
    pub(crate) fn records(&self) -> MappedRwLockReadGuard<'_, Records> {
        self.0.records()
    }
}

/// The records of all hosts that have an owner.
#[derive(Default)]
pub struct Records {
    /// By [`host_key`].
    pub by_key: BTreeMap<String, Arc<Record>>,
}

impl Records {
    /// Which namespaces may answer a request for this host.
    pub fn access(&self, host: &str) -> Access {
        let mut access = Access::default();
        let exact = self.by_key.get(host).map(|record| (host, record));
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

    /// The namespace that owns this very name or wildcard.
    pub fn owner(&self, host: &str) -> Option<&str> {
        Some(&self.by_key.get(host_key(host))?.owner)
    }

    /// Why a namespace lacks a right to a name or a wildcard, with the remedy.
    pub fn refusal(&self, right: Right, host: &str, namespace: &str) -> Option<String> {
        let key = host_key(host);
        let remedy = format!("with the annotation {SHARE}={namespace}");
        match self.by_key.get(key) {
            Some(record) if record.grants(right, namespace) => None,
            Some(record) => Some(format!(
                "The host {host} belongs to namespace {}, which can share it {remedy}.",
                record.owner
            )),
            None => {
                let (wildcard, record) = self.reservation(key, namespace)?;
                Some(format!(
                    "The host {host} is reserved by the wildcard *{wildcard} of namespace {}, \
                     which can share that wildcard {remedy}.",
                    record.owner
                ))
            }
        }
    }

    /// The namespaces whose Gateways give a free name to a route; `None` if it is not reserved.
    /// Unless a wildcard's owner writes a list, it consents to all that its Gateways let attach.
    pub fn inviters(&self, key: &str, namespace: &str) -> Option<Vec<String>> {
        let (reserved, _) = self.reservation(key, namespace)?;
        let open = self
            .wildcards_above(key)
            .take_while(|(wildcard, _)| wildcard.len() >= reserved.len())
            .filter(|(_, record)| record.shared_with.is_none());
        Some(open.map(|(_, record)| record.owner.clone()).collect())
    }

    /// The wildcard that keeps a namespace from a free name.
    pub fn reservation<'a>(
        &'a self,
        key: &'a str,
        namespace: &str,
    ) -> Option<(&'a str, &'a Arc<Record>)> {
        self.wildcards_above(key)
            .take_while(|(_, record)| !is_open_to(record, key, namespace))
            .find(|(_, record)| reserves(record, key))
    }

    /// The owned wildcards that cover a key, nearest first. An Ingress's covers one label.
    pub fn wildcards_above<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Arc<Record>)> {
        let parent = key.find('.').map(|dot| &key[dot..]);
        wider_keys(key).filter_map(move |wider| {
            let record = self.by_key.get(wider)?;
            (record.has_gateway || Some(wider) == parent).then_some((wider, record))
        })
    }
}

/// A certificate that is supplied for a domain always reserves, so that no later one for a single
/// host replaces it.
pub fn reserves(wildcard: &Record, key: &str) -> bool {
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
