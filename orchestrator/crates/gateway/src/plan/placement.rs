//! Decides which listeners are reached at the machines' own addresses.
//!
//! All Gateways share the ports of Ingresses, so a host name there goes to the oldest that asks for
//! it. No other Gateway gets a name that overlaps: `*.example.org` covers `shop.example.org`, and a
//! listener without a name covers all. Any other port is asked for by a load balancer.

use std::collections::{BTreeMap, BTreeSet};

use super::Fault;
use super::gateway::Gateway;
use super::listener::{Listener, Port, Section, Wire};
use api::Key;
use ingress::model::Scheme;

/// Each port takes a socket on every master.
pub(crate) const PORTS_MAX: u16 = 1000;
const NAMESPACE_PORTS_MAX: usize = 200;
const GATEWAY_PORTS_MAX: usize = 64;

/// Where a listener is reached, besides the ClusterIP of its Gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Placement {
    Shared(Scheme),
    LoadBalancer,
    /// Nowhere else, for this reason.
    Internal(Fault),
    /// Not even there: it exceeds a limit.
    Nowhere(Fault),
}

/// Places all listeners anew, and returns the Gateways for which that changes something.
pub(super) fn place(
    gateways: &mut BTreeMap<Key, Gateway>,
    shared_ports: [u16; 2],
) -> BTreeSet<Key> {
    let mut owners = Vec::new();
    for (key, gateway) in gateways {
        let (is_internal, created) = (gateway.is_internal(), gateway.version().created);
        for owner in &mut gateway.owners {
            // A ListenerSet does not come before its Gateway.
            owners.push((owner.version.created.max(created), key, is_internal, owner));
        }
    }
    owners.sort_by_key(|(created, ..)| *created);
    let (mut claims, mut changed) = (Claims::default(), BTreeSet::new());
    for (_, key, is_internal, owner) in owners {
        for listener in &mut owner.listeners {
            let is_valid = listener.invalid.is_none() && listener.conflict.is_none();
            let placement = is_valid.then(|| claims.place(listener, is_internal, shared_ports));
            if placement != listener.placement {
                listener.placement = placement;
                changed.insert(key.clone());
            }
        }
    }
    changed
}

#[derive(Default)]
struct Claims {
    ports: BTreeMap<Key, BTreeSet<Port>>,
    ports_by_namespace: BTreeMap<Option<String>, usize>,
    ports_total: u16,
    /// The Gateway of each host name on a shared port, by [`reversed`] name.
    hostnames: BTreeMap<(u16, String), Key>,
}

impl Claims {
    fn place(
        &mut self,
        listener: &Listener,
        is_internal: bool,
        [http, https]: [u16; 2],
    ) -> Placement {
        let section = &*listener.section;
        if let Err(limit) = self.claim_port(section) {
            let why = format!("{limit}. Let listeners share a port, or delete some.");
            return Placement::Nowhere(Fault::new("PortUnavailable", why));
        }
        if is_internal {
            let why = "The Gateway asks only for a ClusterIP.";
            return Placement::Internal(Fault::new("NotRequested", why));
        }
        let scheme = match listener.wire {
            Wire::Http if section.port.number == http => Scheme::Http,
            Wire::Tls if section.port.number == https => Scheme::Https,
            Wire::Http | Wire::Tls | Wire::Opaque => return Placement::LoadBalancer,
        };
        let name = (section.port.number, reversed(&section.hostname));
        let Some(holder) = self.holder(&name, &section.gateway) else {
            self.hostnames.insert(name, section.gateway.clone());
            return Placement::Shared(scheme);
        };
        let why = format!(
            "The older Gateway {holder} has an overlapping host name on port {} of the machines, \
             so this listener is reached only at the ClusterIP. Attach the routes to that Gateway, \
             or give the listeners of both distinct host names.",
            name.0,
        );
        Placement::Internal(Fault::new("HostnameInUse", why))
    }

    fn claim_port(&mut self, Section { gateway, port, .. }: &Section) -> Result<(), String> {
        let own = self.ports.entry(gateway.clone()).or_default();
        let of_namespace = self.ports_by_namespace.entry(gateway.namespace.clone()).or_default();
        if own.contains(port) {
            Ok(())
        } else if own.len() == GATEWAY_PORTS_MAX {
            Err(format!("The Gateway has {GATEWAY_PORTS_MAX} ports already"))
        } else if *of_namespace == NAMESPACE_PORTS_MAX {
            Err(format!("The Gateways of its namespace have {NAMESPACE_PORTS_MAX} ports already"))
        } else if self.ports_total == PORTS_MAX {
            Err(format!("The Gateways of the cluster have {PORTS_MAX} ports already"))
        } else {
            own.insert(*port);
            *of_namespace += 1;
            self.ports_total += 1;
            Ok(())
        }
    }

    /// Another Gateway whose name covers this one, or is covered by it.
    fn holder(&self, claim: &(u16, String), gateway: &Key) -> Option<&Key> {
        let (port, name) = claim;
        let ends = name.match_indices('.').map(|(at, _)| at + 1).chain([0]);
        let wider = ends.filter_map(|end| self.hostnames.get(&(*port, name[..end].to_owned())));
        let later = self.hostnames.range(claim..);
        let narrower = later.take_while(|((of, other), _)| of == port && other.starts_with(name));
        wider.chain(narrower.map(|(_, holder)| holder)).find(|holder| *holder != gateway)
    }
}

/// A form of a host name that begins with the form of each name that covers it: `*.a.org` becomes
/// `gro.a.`, and `b.a.org` becomes `gro.a.b/`.
fn reversed(hostname: &str) -> String {
    let is_exact = !hostname.is_empty() && !hostname.starts_with('*');
    hostname.trim_start_matches('*').chars().rev().chain(is_exact.then_some('/')).collect()
}
