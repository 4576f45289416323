//! The ports of Services that routes lead to. Each is shared by all its routes, and keeps its open
//! connections while they change.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use api::Key;
use controller_runtime::Cache;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Service, ip_families};
use k8s_openapi::api::networking::v1::IngressBackend;
use reverse_proxy::{Protocol, SharedBackend, endpoints, is_routable};

pub(super) struct Backends {
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
    /// By Service and the name of its port.
    used: BTreeMap<Key, BTreeMap<String, Weak<SharedBackend>>>,
}

impl Backends {
    pub(super) fn new(services: Cache<Service>, slices: Cache<EndpointSlice>) -> Self {
        Self { services, slices, used: BTreeMap::new() }
    }

    /// The backend of a rule, or why it has none.
    pub(super) fn get(
        &mut self,
        namespace: &str,
        backend: &IngressBackend,
    ) -> Result<Arc<SharedBackend>, String> {
        let named = backend.service.as_ref().ok_or("resource backends are not supported")?;
        let key = Key::namespaced(namespace, &named.name);
        let service = self.services.get(&key).ok_or_else(|| format!("Service {key} not found"))?;
        if service.spec.kind == "ExternalName" {
            return Err(format!("Service {key} is an ExternalName, which is not supported"));
        }

        let wanted = named.port.clone().unwrap_or_default();
        let port = service.spec.ports.iter().find(|port| {
            let by_name = !port.name.is_empty() && wanted.name.as_ref() == Some(&port.name);
            port.protocol == "TCP" && (by_name || wanted.number.map(i64::from) == Some(port.port))
        });
        let port = port.ok_or_else(|| format!("Service {key} has no such TCP port"))?;
        let protocol = port.app_protocol.as_deref().and_then(Protocol::parse);

        let ports = self.used.entry(key.clone()).or_default();
        let known = ports.get(&port.name).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| known.current().protocol == protocol) {
            return Ok(known);
        }

        let backend = Arc::new(SharedBackend::new(protocol));
        ports.retain(|_, backend| backend.strong_count() > 0);
        ports.insert(port.name.clone(), Arc::downgrade(&backend));
        self.fill(&key, &port.name, &backend);
        Ok(backend)
    }

    /// Gives the backends of a Service its current endpoints.
    pub(super) fn update_endpoints(&self, service: &Key) {
        for (port, backend) in self.used.get(service).into_iter().flatten() {
            if let Some(backend) = backend.upgrade() {
                self.fill(service, port, &backend);
            }
        }
    }

    pub(super) fn forget(&mut self, service: &Key) {
        self.used.remove(service);
    }

    fn fill(&self, service: &Key, port: &str, backend: &SharedBackend) {
        // The routes of a deleted Service are about to be rebuilt.
        let Some(families) = self.services.get(service).map(|it| ip_families(&it)) else {
            return backend.set(backend.current().protocol, Default::default());
        };
        let slices = self.slices.by(Index::Service, &service.to_string());
        let mut addresses = endpoints::of_port(&slices, families, port, "TCP");
        addresses.retain(|address| is_routable(address.ip()));
        backend.set(backend.current().protocol, addresses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_refused_in_each_notation() {
        let is_allowed = |text: &str| is_routable(text.parse().expect("an address"));
        for local in ["127.0.0.1", "::1", "::", "fe80::1", "::ffff:127.0.0.1", "::ffff:0.0.0.0"] {
            assert!(!is_allowed(local), "{local}");
        }
        assert!(is_allowed("fd00::1"));
    }
}
