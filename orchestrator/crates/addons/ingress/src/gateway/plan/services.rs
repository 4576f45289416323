//! The Services of a Gateway. One has all its ports, and gives it a ClusterIP. Each port that it
//! wants at the machines' addresses, unless Ingresses share it, also has a load balancer: so a port
//! that is refused costs no other.

use std::net::IpAddr;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use api::validate::error::entries;
use api::validate::names::dns_1035_label;
use api::{Key, Object, object};
use controller_runtime::view::{Service, cluster_ips};

use super::gateway::Gateway;
use super::listener::Port;
use super::placement::Placement;
use crate::gateway::objects::GROUP;

/// Marks the Services of this controller. Its value is the UID of the Gateway.
const OWNER_LABEL: &str = "orchestrator.local/gateway";
const NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// The `infrastructure` that was last copied, by which its removed entries are found.
const INFRASTRUCTURE: &str = "orchestrator.local/infrastructure";
const LABEL_BYTES_MAX: usize = 63;

/// 40 bits for a name, the same in every release.
pub(crate) fn digest(name: &str) -> u64 {
    Sha256::digest(name).into_iter().take(5).fold(0, |sum, byte| sum << 8 | u64::from(byte))
}

/// The key of a Gateway's main Service, or that of the load balancer for a port.
pub(crate) fn service_key(gateway: &Key, port: Option<Port>) -> Key {
    let suffix = port.map(|port| format!("-{}", port.name())).unwrap_or_default();
    let mut name = format!("{}-orchestrator{suffix}", gateway.name);
    if !dns_1035_label(&name).is_empty() {
        name = format!("gateway-{:010x}{suffix}", digest(&gateway.name));
    }
    Key { namespace: gateway.namespace.clone(), name }
}

/// The key and the UID of the Gateway for which this controller has made a Service.
pub(crate) fn gateway_of(service: &Service) -> Option<(Key, &str)> {
    let meta = &service.meta;
    let owner = service.meta.controller()?;
    let is_ours = meta.labels.get(OWNER_LABEL) == Some(&owner.uid);
    is_ours.then(|| (Key::namespaced(&meta.namespace, &owner.name), owner.uid.as_str()))
}

pub(crate) struct DesiredService {
    pub(crate) key: Key,
    /// The port of a load balancer; `None` for the main Service.
    pub(crate) balanced: Option<Port>,
    /// The ClusterIPs that the Gateway asks for.
    cluster_ips: Vec<IpAddr>,
    is_dual_stack: bool,
    ports: Vec<Port>,
    /// The name and the UID of the Gateway.
    gateway: (String, String),
    infrastructure: Value,
}

impl Gateway {
    pub(crate) fn services(&self) -> Vec<DesiredService> {
        let service = |balanced: Option<Port>, ports: Vec<Port>| DesiredService {
            key: service_key(self.key(), balanced),
            balanced,
            cluster_ips: if balanced.is_none() { self.cluster_ips.clone() } else { Vec::new() },
            is_dual_stack: self.is_dual_stack || self.cluster_ips.len() > 1,
            ports,
            gateway: (self.key().name.clone(), self.version().uid.clone()),
            infrastructure: self.infrastructure.clone(),
        };

        let all = Vec::from_iter(self.ports(|_| true));
        let balanced = self.ports(|placement| *placement == Placement::LoadBalancer);
        let main = (!all.is_empty()).then(|| service(None, all));
        main.into_iter()
            .chain(balanced.into_iter().map(|port| service(Some(port), vec![port])))
            .collect()
    }
}

impl DesiredService {
    /// Whether an update can make the Service as it should be: a ClusterIP cannot be changed.
    pub(crate) fn can_be_made_from(&self, service: &Service) -> bool {
        service.meta.name == self.key.name
            && self.cluster_ips.iter().all(|wanted| cluster_ips(service).any(|has| has == *wanted))
    }

    pub(crate) fn is_met_by(&self, service: &Service) -> bool {
        let ports = service.spec.ports.iter().map(|port| (port.name.clone(), port.port));
        ports.eq(self.ports.iter().map(|port| (port.name(), port.number.into())))
            && (!self.is_dual_stack || cluster_ips(service).count() > 1)
            && service.meta.annotation(INFRASTRUCTURE) == Some(&self.infrastructure.to_string())
    }

    /// Writes it into a new Service or over an earlier one.
    pub(crate) fn write(&self, service: &mut Object) {
        let last =
            service.annotation(INFRASTRUCTURE).and_then(|text| serde_json::from_str(text).ok());
        let last: Value = last.unwrap_or_default();
        for field in ["labels", "annotations"] {
            let pointer = |name: &str| format!("/metadata/{field}/{}", object::escape(name));
            entries(&last, field).for_each(|(name, _)| _ = service.remove(&pointer(name)));
            for (name, value) in entries(&self.infrastructure, field) {
                service.set(&pointer(name), value.clone());
            }
        }
        service.set_annotation(INFRASTRUCTURE, &self.infrastructure.to_string());

        let (name, uid) = &self.gateway;
        service.set_label(OWNER_LABEL, uid);
        if name.len() <= LABEL_BYTES_MAX {
            service.set_label(NAME_LABEL, name);
        }
        let owner = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": name, "uid": uid,
            "controller": true,
        });
        service.set("/metadata/ownerReferences", vec![owner]);

        let port = |port: &Port| {
            json!({
                "name": port.name(), "port": port.number, "protocol": port.protocol(),
            })
        };
        service.set("/spec/ports", self.ports.iter().map(port).collect::<Value>());
        if let Some(first) = self.cluster_ips.first()
            && service.get("/spec/clusterIP").is_none()
        {
            service.set("/spec/clusterIP", first.to_string());
            service.set("/spec/clusterIPs", json!(self.cluster_ips));
        }
        if self.is_dual_stack {
            service.set("/spec/ipFamilyPolicy", "RequireDualStack");
        }
        if self.balanced.is_some() {
            service.set("/spec/type", "LoadBalancer");
            service.set("/spec/allocateLoadBalancerNodePorts", false);
            // Clients go straight to a master, so the proxy sees their addresses.
            service.set("/spec/externalTrafficPolicy", "Local");
        }
    }
}
