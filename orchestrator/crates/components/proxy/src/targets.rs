//! Which endpoints each frontend of a Service leads to. They are of the frontend's family. Pure.
//!
//! A terminating endpoint is chosen only when no ready endpoint is left, and only while it is
//! serving. Topology hints narrow the ready endpoints to those meant for this node or its zone.
//!
//! The external traffic policy `Local` binds clients outside the cluster only. Pods and the node
//! itself get a second, *internal* frontend with the endpoints of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::plan::{Backend, Endpoint, Frontend, Service, ServicePort, Slice};
use api::{HasFamily as _, IpFamily, IpRange};

/// The verdict for a frontend without endpoints, if it needs an element for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    Reject,
    Drop,
}

/// The desired endpoints and options of a frontend.
#[derive(Debug, Clone, Default)]
pub(super) struct Targets {
    /// The backends for new connections.
    pub(super) backends: BTreeSet<Backend>,
    pub(super) remote: BTreeSet<IpAddr>,
    /// The backends that may keep their existing flows, regardless of the traffic policy.
    pub(super) serving: BTreeSet<Backend>,
    pub(super) refusal: Option<Refusal>,
    pub(super) sources: Option<BTreeSet<IpRange>>,
}

/// The frontends of a Service that need elements: those with endpoints or with a refusal, which
/// external addresses without endpoints always have.
pub(super) fn desired_frontends(
    service: &Service,
    slices: &[Slice],
) -> BTreeMap<Frontend, Targets> {
    let mut frontends = BTreeMap::new();
    for port in &service.ports {
        let addresses =
            [&service.addresses, &service.external, &port.balanced, &port.node_addresses];
        for family in IpFamily::ALL {
            if addresses.into_iter().flatten().any(|address| address.family() == family) {
                add_port(&mut frontends, service, slices, port, family);
            }
        }
    }
    frontends
}

/// Adds the frontends that one port of a Service has in one family.
fn add_port(
    frontends: &mut BTreeMap<Frontend, Targets>,
    service: &Service,
    slices: &[Slice],
    port: &ServicePort,
    family: IpFamily,
) {
    let select = |local_only| select_endpoints(local_only, slices, port, family);
    let inside = select(service.local_only);
    let outside = select(service.external_local_only);
    // The external policy `Local` does not bind pods and the node itself.
    let internal = service.external_local_only.then(|| select(false));

    // No other rule keeps packets to an external address from leaving the node.
    let closed = if outside.backends.is_empty() { Some(Refusal::Reject) } else { None };
    let external = Targets { refusal: outside.refusal.or(closed), ..outside.clone() };

    // If all source ranges are of the other family, no client of this one is admitted.
    let mut restricted = Targets { sources: service.sources.clone(), ..external.clone() };
    if let Some(sources) = &mut restricted.sources {
        sources.retain(|range| range.family() == family);
    }

    let at = |address: &IpAddr| Frontend::new(*address, port.protocol, port.port);
    let mut add = |frontend: Frontend, targets: &Targets| {
        let needs_elements = !targets.backends.is_empty() || targets.refusal.is_some();
        if needs_elements && frontend.family() == family {
            frontends.insert(frontend, targets.clone());
        }
    };
    for address in &service.addresses {
        add(at(address), &inside);
    }

    let externals = service.external.iter().map(|address| (at(address), &external));
    let balanced = port.balanced.iter().map(|address| (at(address), &restricted));
    let nodes = port.node_frontends().map(|frontend| (frontend, &outside));
    for (frontend, targets) in externals.chain(balanced).chain(nodes) {
        if service.withheld.contains(&frontend) {
            continue;
        }
        add(frontend, targets);
        if let Some(targets) = &internal {
            add(Frontend { internal: true, ..frontend }, targets);
        }
    }
}

/// The ready endpoints of a port; if there are none, the terminating endpoints that still serve.
fn select_endpoints(
    local_only: bool,
    slices: &[Slice],
    port: &ServicePort,
    family: IpFamily,
) -> Targets {
    let mut usable = Vec::new();
    for slice in slices {
        let is_this =
            |named: &&ServicePort| named.name == port.name && named.protocol == port.protocol;
        for target in slice.ports.iter().filter(is_this) {
            let backend =
                |endpoint: &Endpoint| Backend { address: endpoint.address, port: target.port };
            usable.extend(slice.endpoints.iter().map(|endpoint| (backend(endpoint), endpoint)));
        }
    }

    usable.retain(|(_, endpoint)| endpoint.address.family() == family);
    usable.retain(|(_, endpoint)| endpoint.ready || endpoint.serving);
    let serving = usable.iter().map(|(backend, _)| *backend).collect();

    usable.retain(|(_, endpoint)| endpoint.ready || endpoint.terminating);
    let has_any_in_cluster = !usable.is_empty();
    usable.retain(|(_, endpoint)| endpoint.local || !local_only);
    if usable.iter().any(|(_, endpoint)| endpoint.ready) {
        usable.retain(|(_, endpoint)| endpoint.ready);
        if !local_only {
            follow_hints(&mut usable);
        }
    }

    Targets {
        backends: usable.iter().map(|(backend, _)| *backend).collect(),
        remote: usable
            .iter()
            .filter(|(_, endpoint)| !endpoint.local)
            .map(|(_, endpoint)| endpoint.address)
            .collect(),
        serving,
        refusal: if has_any_in_cluster && usable.is_empty() { Some(Refusal::Drop) } else { None },
        sources: None,
    }
}

/// Keeps the endpoints that are meant for this node, or else for its zone. Hints of one kind count
/// only if every endpoint has them, and one of them applies.
fn follow_hints(ready: &mut Vec<(Backend, &Endpoint)>) {
    let kinds: [fn(&Endpoint) -> Option<bool>; 2] =
        [|endpoint| endpoint.for_node, |endpoint| endpoint.for_zone];
    for hint in kinds {
        let hints = || ready.iter().map(|(_, endpoint)| hint(endpoint));
        if hints().all(|hint| hint.is_some()) && hints().any(|hint| hint == Some(true)) {
            return ready.retain(|(_, endpoint)| hint(endpoint) == Some(true));
        }
    }
}
