//! The objects that have changed since the proxy's last update.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use api::Key;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Changed {
    Ingress(Key),
    /// The class of this name; `None` stands for the default class.
    Class(Option<String>),
    Service(Key),
    /// The slices of this Service.
    Slices(Key),
    Secret(Key),
    /// The namespaces that may use the host with this key.
    Host(String),
    /// A node has gained or lost this address.
    NodeAddress(IpAddr),
    /// The proxy's Node is made, which is to own its slice.
    OwnNode,
    /// Gateways or ACME challenges may need other ports of the host, or other nodes forward them.
    Ports,
}

/// Clones share the set.
#[derive(Clone, Default)]
pub(super) struct Changes {
    objects: Arc<Mutex<BTreeSet<Changed>>>,
    added: Arc<Notify>,
}

impl Changes {
    pub(super) fn add(&self, object: Changed) {
        self.objects.lock().insert(object);
        self.added.notify_one();
    }

    pub(super) fn take(&self) -> BTreeSet<Changed> {
        std::mem::take(&mut self.objects.lock())
    }

    pub(super) async fn added(&self) {
        self.added.notified().await;
    }
}
