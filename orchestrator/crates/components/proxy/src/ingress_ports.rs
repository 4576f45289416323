//! The ports on which the ingress proxies serve the hosts of all teams. A Service or a pod that took
//! one would get all those hosts, so only the namespaces that the proxies list may. Pure.

use std::collections::BTreeSet;

use super::host_ports;
use super::plan::{Frontend, Protocol};
use api::HasFamily as _;
use controller_runtime::Cache;
use controller_runtime::exposure::{INGRESS_SERVICE, IngressServer};
use controller_runtime::view::Index;
use controller_runtime::view::discovery::EndpointSlice;

/// Lists those namespaces on a proxy's slice. An administrator sets it on an IngressClass.
pub(super) const SHARE_PORTS: &str = "orchestrator.local/share-ports-with";

/// The TCP ports of the ingress proxies, as one node sees them.
#[derive(Debug, Default)]
pub(super) struct ServedPorts {
    /// The ports of the proxies to which all nodes forward.
    everywhere: BTreeSet<u16>,
    /// The frontends that would catch the clients of a proxy that listens at one address.
    frontends: BTreeSet<Frontend>,
    shared_with: BTreeSet<String>,
}

/// All that [`ServedPorts`] reads of a slice: the proxy, and its list of namespaces. `None` for any
/// other slice than a proxy's, and for a proxy of a release without the list.
pub(super) fn announcement(slice: &EndpointSlice) -> Option<(IngressServer, &str)> {
    let mut server = IngressServer::of(slice)?;
    // A proxy keeps its ports while it restarts.
    server.is_ready = true;
    Some((server, slice.meta.annotation(SHARE_PORTS)?))
}

impl ServedPorts {
    /// For the node whose machine runs the proxies that `is_here` accepts.
    pub(super) fn new(
        slices: &Cache<EndpointSlice>,
        is_here: impl Fn(&IngressServer) -> bool,
    ) -> Self {
        let announced = slices.by(Index::Service, &format!("kube-system/{INGRESS_SERVICE}"));
        let mut all = Self::default();
        for (server, shared_with) in announced.iter().filter_map(|slice| announcement(slice)) {
            all.shared_with.extend(shared_with.split(',').map(str::to_owned));
            if server.is_shared {
                all.everywhere.extend(server.ports.values());
                continue;
            }

            let address = server.address;
            let at =
                |ip| server.ports.values().map(move |it| Frontend::new(ip, Protocol::Tcp, *it));
            let is_here = is_here(&server);
            if is_here {
                all.frontends.extend(at(address.family().unspecified()));
            }
            if is_here || !address.is_loopback() {
                all.frontends.extend(at(address));
            }
        }
        all
    }

    /// Whether a proxy listens at this very frontend, whose address may be no Node's.
    pub(super) fn is_bound(&self, frontend: Frontend) -> bool {
        self.frontends.contains(&frontend)
    }

    /// Whether a machine's frontend is kept from the Service or pod with this name in the dirty set.
    pub(super) fn withholds(&self, frontend: Frontend, name: &str) -> bool {
        let key = name.strip_prefix(host_ports::PREFIX).unwrap_or(name);
        // The node's own way to the proxies has no namespace.
        let Some((namespace, _)) = key.split_once('/') else { return false };

        let is_served = self.is_bound(frontend)
            || frontend.protocol == Protocol::Tcp && self.everywhere.contains(&frontend.port);
        is_served && !self.shared_with.contains(namespace)
    }
}
