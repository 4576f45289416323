//! Decides which listeners are reached at the machines' own addresses.
//!
//! All Gateways share the ports of Ingresses. Between namespaces, the owner of each host decides
//! which listener gets its requests. Within a namespace a name goes to the oldest Gateway, and no
//! other gets one that overlaps: `*.example.org` covers `shop.example.org`, and a listener without a
//! name covers all. Any other port is asked for by a load balancer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::Key;
use reverse_proxy::Scheme;
use reverse_proxy::model::ListenerId;

use super::Fault;
use super::gateway::Gateway;
use super::listener::{Listener, Port, Section};
use crate::host_owners::Owners;

/// Each port takes a socket on every master.
pub(crate) const PORTS_MAX: u16 = 1000;
const NAMESPACE_PORTS_MAX: usize = 200;
const GATEWAY_PORTS_MAX: usize = 64;

/// Where a listener is reached, besides the ClusterIP of its Gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Placement {
    /// With a warning if the listener gets only the hosts that its routes name.
    Shared(Scheme, Option<Fault>),
    LoadBalancer,
    /// Nowhere else, for this reason.
    Internal(Fault),
    /// Not even there: it exceeds a limit.
    Nowhere(Fault),
}

/// Places all listeners anew, and returns the Gateways for which that changes something.
pub(super) fn place(gateways: &mut BTreeMap<Key, Gateway>, hosts: &Owners) -> BTreeSet<Key> {
    let mut owners = Vec::new();
    for (key, gateway) in gateways {
        let is_internal = gateway.is_internal();
        let created = gateway.version().created;
        for owner in &mut gateway.owners {
            // A ListenerSet does not come before its Gateway.
            owners.push((owner.version.created.max(created), key, is_internal, owner));
        }
    }
    owners.sort_by_key(|(created, ..)| *created);

    let mut claims = Claims::default();
    let mut changed = BTreeSet::new();
    for (_, key, is_internal, owner) in owners {
        for listener in &mut owner.listeners {
            let is_valid = listener.invalid.is_none() && listener.conflict.is_none();
            let placement = is_valid.then(|| claims.place(listener, is_internal));
            if placement != listener.placement {
                listener.placement = placement;
                changed.insert(key.clone());
            }
        }
    }

    hosts.set_overlapping_listeners(claims.overlapping_listeners);
    changed
}

/// The oldest Gateway with each host name on a shared port, by [`reversed`] name.
type Hostnames = BTreeMap<(u16, String), Key>;

#[derive(Default)]
struct Claims {
    ports: BTreeMap<Key, BTreeSet<Port>>,
    ports_by_namespace: BTreeMap<Option<String>, usize>,
    ports_total: u16,
    hostnames_by_namespace: BTreeMap<String, Hostnames>,
    /// The names of all namespaces.
    hostnames: Hostnames,
    /// The names that overlap none of an older Gateway, in any namespace.
    disjoint_hostnames: Hostnames,
    /// The listeners with all other names.
    overlapping_listeners: BTreeSet<ListenerId>,
}

impl Claims {
    fn place(&mut self, listener: &Listener, is_internal: bool) -> Placement {
        let section = &*listener.section;
        if let Err(limit) = self.claim_port(section) {
            let why = format!("{limit}. Let listeners share a port, or delete some.");
            return Placement::Nowhere(Fault::new("PortUnavailable", why));
        }
        if is_internal {
            let why = "The Gateway asks only for a ClusterIP.";
            return Placement::Internal(Fault::new("NotRequested", why));
        }
        match section.shared_scheme {
            Some(scheme) => match self.claim_hostname(listener) {
                Ok(warning) => Placement::Shared(scheme, warning),
                Err(fault) => Placement::Internal(fault),
            },
            None => Placement::LoadBalancer,
        }
    }

    /// Returns a warning if another namespace has the same wildcard, or also a listener without a
    /// name. Such a listener still serves the narrower names of its routes.
    fn claim_hostname(&mut self, listener: &Listener) -> Result<Option<Fault>, Fault> {
        let section = &*listener.section;
        if let Some(fault) = &listener.foreign_host
            && section.is_exact()
        {
            return Err(fault.clone());
        }

        let port = section.port.number;
        let name = (port, reversed(&section.hostname));
        if overlapping(&self.disjoint_hostnames, &name, &section.gateway).is_some() {
            self.overlapping_listeners.insert(Arc::clone(&section.id));
        } else {
            self.disjoint_hostnames.insert(name.clone(), section.gateway.clone());
        }

        let own = self.hostnames_by_namespace.entry(section.namespace.clone()).or_default();
        let equal = if section.is_exact() { self.hostnames.get(&name) } else { None };
        if let Some(holder) = overlapping(own, &name, &section.gateway).or(equal) {
            let why = format!(
                "The older Gateway {holder} has an overlapping host name on port {port} of the \
                 machines, so this listener is reached only at the ClusterIP. Attach the routes to \
                 that Gateway, or give the listeners of both distinct host names."
            );
            return Err(Fault::new("HostnameInUse", why));
        }
        own.insert(name.clone(), section.gateway.clone());
        if listener.foreign_host.is_some() {
            return Ok(listener.foreign_host.clone());
        }

        let oldest = self.hostnames.entry(name).or_insert_with(|| section.gateway.clone());
        if *oldest == section.gateway {
            return Ok(None);
        }
        let why = format!(
            "On port {port} of the machines, the older Gateway {oldest} comes first for the \
                 hosts that no route names. Give each route its hostnames."
        );
        Ok(Some(Fault::new("OlderGateway", why)))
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
}

/// Another Gateway whose name covers this one, or is covered by it.
fn overlapping<'a>(taken: &'a Hostnames, claim: &(u16, String), gateway: &Key) -> Option<&'a Key> {
    let (port, name) = claim;
    let ends = name.match_indices('.').map(|(at, _)| at + 1).chain([0]);
    let wider = ends.filter_map(|end| taken.get(&(*port, name[..end].to_owned())));
    let later = taken.range(claim..);
    let narrower = later.take_while(|((of, other), _)| of == port && other.starts_with(name));
    wider.chain(narrower.map(|(_, holder)| holder)).find(|holder| *holder != gateway)
}

/// A form of a host name that begins with the form of each name that covers it: `*.a.org` becomes
/// `gro.a.`, and `b.a.org` becomes `gro.a.b/`.
fn reversed(hostname: &str) -> String {
    let is_exact = !hostname.is_empty() && !hostname.starts_with('*');
    hostname.trim_start_matches('*').chars().rev().chain(is_exact.then_some('/')).collect()
}
