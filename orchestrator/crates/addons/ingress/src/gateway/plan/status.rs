//! The status of each kind of object, as the compiled objects and the Services imply it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};

use api::Key;
use reverse_proxy::Scheme;

use super::gateway::{self, Gateway, Owner};
use super::listener::{Listener, Port};
use super::merge::{DesiredStatus, HOST_PORT, HOST_SHARED, INSECURE};
use super::placement::Placement;
use super::route::Attachment;
use super::{Fault, Plan, service_key};
use crate::gateway::CONTROLLER;
use crate::gateway::objects::{GROUP, Id, ObjectKind};

/// What passes the conformance suite, in alphabetical order. The suite runs the tests of these.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute \
    GRPCRouteNamedRouteRule Gateway GatewayAddressEmpty GatewayBackendClientCertificate \
    GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructure GatewayPort8080 \
    GatewayStaticAddresses HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode \
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendTimeout HTTPRouteCORS \
    HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching \
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite \
    HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror \
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout \
    HTTPRouteResponseHeaderModification HTTPRouteSchemeRedirect ListenerSet ReferenceGrant \
    TCPRoute TLSRoute TLSRouteModeMixed TLSRouteModeTerminate UDPRoute";
/// The most addresses that the schema allows in a status.
const ADDRESSES_MAX: usize = 16;

/// The addresses that fit a status. If there are too many, each family gets its half.
fn within_limit(addresses: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
    let (mut first, second): (Vec<IpAddr>, Vec<IpAddr>) =
        addresses.iter().partition(|address| address.is_ipv4() == addresses[0].is_ipv4());
    first.truncate(ADDRESSES_MAX - second.len().min(ADDRESSES_MAX / 2));
    first.into_iter().chain(second).take(ADDRESSES_MAX)
}

/// Where the ports of a Gateway can be reached now.
#[derive(Default)]
pub(crate) struct Exposure {
    pub(crate) cluster_ips: Vec<IpAddr>,
    /// The names of the ports for which a master listens behind the ClusterIP.
    pub(crate) listening: BTreeSet<String>,
    /// The addresses of the ports that are shared with Ingresses.
    pub(crate) shared: BTreeMap<Scheme, Vec<IpAddr>>,
    pub(crate) load_balancers: BTreeMap<Port, Vec<IpAddr>>,
    /// Why the main Service, or the load balancer of a port, could not be written.
    pub(crate) errors: BTreeMap<Option<Port>, String>,
}

impl Exposure {
    /// Whether each listener is reached wherever it should be.
    pub(crate) fn is_complete(&self, gateway: &Gateway) -> bool {
        gateway.listeners().filter(|listener| listener.fault().is_none()).all(|listener| {
            let is_internal = matches!(listener.placement, Some(Placement::Internal(_)));
            self.is_listening(listener) && (is_internal || self.is_on_machines(listener))
        })
    }

    fn is_listening(&self, listener: &Listener) -> bool {
        self.listening.contains(&listener.section.port.name())
    }

    fn is_on_machines(&self, listener: &Listener) -> bool {
        self.on_machines(listener).is_some_and(|found| found.is_ok())
    }

    /// The addresses of machines at which a listener is reached; `None` if it is not served.
    fn on_machines(&self, listener: &Listener) -> Option<Result<&[IpAddr], Fault>> {
        let gateway = &listener.section.gateway;
        let port = listener.section.port;
        let (found, why) = match listener.placement.as_ref()? {
            Placement::Nowhere(_) => return None,
            Placement::Internal(fault) => return Some(Err(fault.clone())),
            _ if listener.fault().is_some() => {
                return Some(Err(Fault::new("Pending", "The listener is not programmed.")));
            }
            Placement::Shared(scheme, _) => {
                let why = "Another program or a load balancer has it. Stop that, or choose another \
                           port with --ingress-http-port or --ingress-https-port.";
                (self.shared.get(scheme), why.to_owned())
            }
            Placement::LoadBalancer => {
                let why = self.errors.get(&Some(port)).cloned().unwrap_or_else(|| {
                    let Key { namespace, name } = service_key(gateway, Some(port));
                    let namespace = namespace.unwrap_or_default();
                    let describe =
                        advice::for_client!("describe service {} -n {}", name, namespace);
                    format!("`{describe}` says why.")
                });
                (self.load_balancers.get(&port), why)
            }
        };
        Some(match found.filter(|addresses| !addresses.is_empty()) {
            Some(addresses) => Ok(addresses),
            None => {
                let why = format!("No machine has port {} open. {why}", port.number);
                Err(Fault::new("PortUnavailable", why))
            }
        })
    }

    fn reaches(&self, listener: &Listener) -> bool {
        self.is_listening(listener) || self.is_on_machines(listener)
    }

    /// The addresses at which all served listeners of the Gateway itself are reached: those of
    /// machines if there are such, and else its ClusterIP.
    fn addresses(&self, gateway: &Gateway) -> Result<Vec<IpAddr>, Fault> {
        let served = |listener: &&Listener| listener.fault().is_none();
        let mut listeners = Vec::from_iter(gateway.own().listeners.iter().filter(served));
        if listeners.is_empty() {
            listeners.extend(gateway.listeners().filter(served));
        }
        let found =
            Vec::from_iter(listeners.iter().filter_map(|listener| self.on_machines(listener)));
        let Some(first) = found.first() else {
            return Err(Fault::new("Invalid", "No listener is valid. Their conditions say why."));
        };

        let mut usable = first.clone().unwrap_or_default().to_vec();
        usable.retain(|address| {
            found.iter().all(|one| one.as_ref().is_ok_and(|all| all.contains(address)))
        });
        let is_listening = listeners.iter().all(|listener| self.is_listening(listener));
        if is_listening && (usable.is_empty() || !gateway.requested.is_empty()) {
            usable.extend(&self.cluster_ips);
        }

        match gateway.requested.iter().find(|address| !usable.contains(address)) {
            _ if usable.is_empty() && gateway.requested.is_empty() => Err(self.without_address()),
            Some(address) if self.cluster_ips.contains(address) => Err(self.without_address()),
            Some(address) => {
                let error = self.errors.get(&None).map_or("", String::as_str);
                let why = format!(
                    "{address} is neither a machine at which all listeners are reached, nor a free \
                     address in the range of Services. Correct spec.addresses. {error}"
                );
                Err(Fault::new("AddressNotUsable", why.trim_end()))
            }
            None if gateway.requested.is_empty() => Ok(usable),
            None => Ok(gateway.requested.clone()),
        }
    }

    fn without_address(&self) -> Fault {
        self.errors
            .get(&None)
            .map_or_else(not_listening, |why| Fault::new("AddressNotAssigned", why))
    }
}

fn not_listening() -> Fault {
    Fault::new("Pending", "No master listens for it yet. If that lasts, their logs say why.")
}

/// A condition that is true unless there is a fault.
fn condition(kind: &'static str, fault: Option<&Fault>) -> Value {
    fault.map_or_else(
        || explained(kind, true, &Fault::new(kind, "")),
        |fault| explained(kind, false, fault),
    )
}

fn explained(kind: &str, is_true: bool, why: &Fault) -> Value {
    let status = if is_true { "True" } else { "False" };
    json!({"type": kind, "status": status, "reason": why.reason, "message": why.message})
}

/// Names the first listener of an object that has such a fault.
fn listeners_not_valid(owner: &Owner, fault: fn(&Listener) -> Option<&Fault>) -> Option<Fault> {
    owner.listeners.iter().find_map(|listener| {
        let why = format!("Listener {}: {}", listener.section.name, fault(listener)?.message);
        Some(Fault::new("ListenersNotValid", why))
    })
}

impl Plan {
    /// The status of a class, a route or a policy. `None` if it is not compiled yet, or is the
    /// class of another controller.
    pub(crate) fn status(&self, id: &Id) -> Option<DesiredStatus> {
        if self.is_dirty(id) {
            return None;
        }

        let stored = self.object(id)?;
        let value = match id.kind {
            ObjectKind::Class => {
                let fault = gateway::check_class(&stored.spec())?;
                let features = FEATURES.split(' ').map(|name| json!({"name": name}));
                let features = Vec::from_iter(features);
                json!({
                    "conditions": [condition("Accepted", fault.as_ref())],
                    "supportedFeatures": features,
                })
            }
            ObjectKind::Policy => self.policy_ancestors(&id.key)?,
            kind if kind.route().is_some() => self.route_parents(id, &stored.spec()),
            _ => return None,
        };
        Some(DesiredStatus { id: id.clone(), version: stored.version.clone(), value })
    }

    fn route_parents(&self, id: &Id, spec: &Value) -> Value {
        let Some(route) = self.routes.get(id) else { return json!([]) };
        let entry = |Attachment { index, refusal, foreign_host, shared_host }: &Attachment| {
            let mut conditions = vec![
                condition("Accepted", refusal.as_ref().or(route.invalid.as_ref())),
                condition("ResolvedRefs", route.unresolved.as_ref()),
            ];
            conditions.extend(foreign_host.iter().map(|why| explained(HOST_PORT, false, why)));
            conditions.extend(shared_host.iter().map(|why| explained(HOST_SHARED, true, why)));
            json!({
                "parentRef": spec["parentRefs"][*index], "controllerName": CONTROLLER,
                "conditions": conditions,
            })
        };
        route.parents.iter().map(entry).collect()
    }

    fn policy_ancestors(&self, key: &Key) -> Option<Value> {
        let policy = self.sources.policies.get(key)?;
        let conditions = [
            condition("Accepted", self.sources.policies.refusal(key, policy).as_ref()),
            condition("ResolvedRefs", policy.unresolved.as_ref()),
        ];
        let pairs = self.ancestors.range((key.clone(), Key::cluster(""))..).map(|(pair, _)| pair);
        let own = pairs.take_while(|(policy, _)| policy == key);
        let entries = own.map(|(_, Key { namespace, name })| {
            let gateway = json!({
                "group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name,
            });
            json!({"ancestorRef": gateway, "controllerName": CONTROLLER, "conditions": conditions})
        });
        Some(entries.collect())
    }

    /// The statuses of a Gateway's ListenerSets, and then its own.
    pub(crate) fn gateway_statuses(
        &self,
        gateway: &Gateway,
        exposure: &Exposure,
    ) -> Vec<DesiredStatus> {
        let status = |owner: &Owner, mut value: Value| {
            let listeners =
                owner.listeners.iter().map(|listener| self.listener_status(listener, exposure));
            value["listeners"] = listeners.collect();
            DesiredStatus { id: owner.id.clone(), version: owner.version.clone(), value }
        };

        let mut statuses = Vec::new();
        let mut attached = 0;
        for set in &gateway.owners[1..] {
            let is_unusable = set.listeners.iter().all(|listener| listener.fault().is_some());
            let refusal = match &set.fault {
                None if is_unusable => listeners_not_valid(set, Listener::fault),
                fault => fault.clone(),
            };
            let is_reached = set.listeners.iter().any(|listener| exposure.reaches(listener));
            let waiting = refusal.clone().or_else(|| (!is_reached).then(not_listening));
            attached += usize::from(refusal.is_none());
            let conditions = [
                condition("Accepted", refusal.as_ref()),
                condition("Programmed", waiting.as_ref()),
            ];
            statuses.push(status(set, json!({"conditions": conditions})));
        }

        let addresses = match &gateway.own().fault {
            Some(fault) => Err(Fault::new("Invalid", &fault.message)),
            None => exposure.addresses(gateway),
        };
        let listed = within_limit(addresses.as_deref().unwrap_or_default());
        let listed =
            Vec::from_iter(listed.map(|address| json!({"type": "IPAddress", "value": address})));
        let conditions = gateway_conditions(gateway, addresses.as_ref().err());
        let own = json!({
            "addresses": listed, "attachedListenerSets": attached, "conditions": conditions,
        });
        statuses.push(status(gateway.own(), own));
        statuses
    }

    fn listener_status(&self, listener: &Listener, exposure: &Exposure) -> Value {
        let programmed = match (listener.conflict.as_ref(), listener.fault()) {
            (Some(conflict), _) => Some(conflict.clone()),
            (None, Some(fault)) => Some(Fault::new("Invalid", &fault.message)),
            (None, None) => (!exposure.reaches(listener)).then(not_listening),
        };
        let conflict = listener.conflict.clone().unwrap_or_else(|| Fault::new("NoConflicts", ""));
        let mut conditions = vec![
            condition("Accepted", listener.refusal()),
            condition("ResolvedRefs", listener.unresolved.as_ref()),
            condition("Programmed", programmed.as_ref()),
            explained("Conflicted", listener.conflict.is_some(), &conflict),
        ];
        conditions.extend(exposure.on_machines(listener).map(|found| match found {
            Ok(_) => explained(HOST_PORT, true, &Fault::new("Assigned", "")),
            Err(fault) => explained(HOST_PORT, false, &fault),
        }));
        if let Some(Placement::Shared(_, Some(warning))) = &listener.placement {
            conditions.push(explained(HOST_SHARED, true, warning));
        }

        let section = &listener.section;
        let kinds = section.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()}));
        json!({
            "name": section.name, "supportedKinds": Vec::from_iter(kinds), "conditions": conditions,
            "attachedRoutes": self.attached.get(&section.id).unwrap_or(&0),
        })
    }
}

fn gateway_conditions(gateway: &Gateway, without_address: Option<&Fault>) -> Vec<Value> {
    let own = gateway.own();
    let accepted = match listeners_not_valid(own, Listener::refusal) {
        Some(why) => {
            explained("Accepted", gateway.listeners().any(|one| one.refusal().is_none()), &why)
        }
        None => condition("Accepted", own.fault.as_ref()),
    };

    let of_listeners = listeners_not_valid(own, |listener| listener.unresolved.as_ref());
    let of_listeners = of_listeners.map(|fault| Fault::new("ListenersNotResolved", fault.message));
    let unresolved = gateway.client_certificate.as_ref().err().or(of_listeners.as_ref());
    let mut conditions = vec![
        accepted,
        condition("Programmed", without_address),
        condition("ResolvedRefs", unresolved),
    ];
    if gateway.is_insecure {
        let why = "Clients without a valid certificate are admitted. AllowValidOnly refuses them.";
        conditions.push(explained(INSECURE, true, &Fault::new("ConfigurationChanged", why)));
    }
    conditions
}
