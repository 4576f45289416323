//! The ports on which the ingress proxies serve the hosts of all teams. A Service or a pod that took
//! one would get all those hosts, so only the namespaces that the proxies list may. Pure.

use std::collections::BTreeSet;

use super::host_ports;
use controller_runtime::Cache;
use controller_runtime::exposure::{INGRESS_SERVICE, IngressServer};
use controller_runtime::view::Index;
use controller_runtime::view::discovery::EndpointSlice;

/// Lists those namespaces on a proxy's slice. An administrator sets it on an IngressClass.
pub(super) const SHARE_PORTS: &str = "orchestrator.local/share-ports-with";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ServedPorts {
    tcp_ports: BTreeSet<u16>,
    shared_with: BTreeSet<String>,
}

impl ServedPorts {
    /// `None` for any other slice than a proxy's, and for a proxy of a release without the list.
    pub(super) fn of(slice: &EndpointSlice) -> Option<Self> {
        let server = IngressServer::of(slice)?;
        let shared_with = slice.meta.annotation(SHARE_PORTS)?.split(',');
        Some(Self {
            tcp_ports: server.ports.values().copied().collect(),
            shared_with: shared_with.map(str::to_owned).collect(),
        })
    }

    pub(super) fn of_cluster(slices: &Cache<EndpointSlice>) -> Self {
        let announced = slices.by(Index::Service, &format!("kube-system/{INGRESS_SERVICE}"));
        let mut all = Self::default();
        for one in announced.iter().filter_map(|slice| Self::of(slice)) {
            all.tcp_ports.extend(one.tcp_ports);
            all.shared_with.extend(one.shared_with);
        }
        all
    }

    /// Whether a TCP port is kept from the Service or pod with this name in the dirty set.
    pub(super) fn withholds(&self, port: u16, name: &str) -> bool {
        let key = name.strip_prefix(host_ports::PREFIX).unwrap_or(name);
        // The node's own way to the proxies has no namespace.
        let Some((namespace, _)) = key.split_once('/') else { return false };
        self.tcp_ports.contains(&port) && !self.shared_with.contains(namespace)
    }
}
